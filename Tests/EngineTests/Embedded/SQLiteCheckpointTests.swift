// Tests checkpoint databases that a crashed server left behind.
import Testing
import Wire

@testable import Engine
@testable import Storage
@testable import StorageEmbedded

@Suite struct `Checkpoints in SQLite` {
  @Test func `an incomplete schema left by version 0.1.0 is treated as a new store`() throws {
    let directory = TemporaryDirectory()
    let path = "\(directory.path)/checkpoint.db"
    let half = try SQLiteDatabase(path: path)
    try half.run("CREATE TABLE lane (id INTEGER PRIMARY KEY CHECK (id = 1), log_sequence INTEGER)")
    half.close()
    let store = try SQLiteCheckpoint(path: path)
    defer { store.close() }
    #expect(try store.load().isNew)
    var change = CheckpointChange()
    change.logSequence = 7
    try store.commit(change)
    let state = try store.load()
    #expect(!state.isNew && state.logSequence == 7)
  }
}
