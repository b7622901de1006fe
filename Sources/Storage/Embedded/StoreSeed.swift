// Writes the databases of a new store whose shards start empty at given offsets.
import NIOCore
import StorageCore
import Wire

package struct StoreSeed {
  /// The catalog's entries by bucket. They keep their revisions.
  package var entries: [String: [MetaRecord]] = [:]
  package var shards: [ShardCheckpoint] = []

  package init() {}

  /// Blocks. The first server creates the write-ahead logs, as it does after an interrupted first start.
  /// - Parameter directory: the path of `disk`.
  package func writeDatabases(to disk: any Disk, at directory: String) throws {
    try disk.createDirectory(LaneFiles.directory(0))
    let checkpoint = try SQLiteCheckpoint(
      path: "\(directory)/\(LaneFiles.directory(0))/checkpoint.db")
    defer { checkpoint.close() }
    var change = CheckpointChange()
    change.shards = shards
    try checkpoint.commit(change)
    let catalog = try SQLiteMeta.open("\(directory)/catalog.db")
    defer { catalog.close() }
    try catalog.transaction { () throws(MetaError) in
      let table = try SQLiteEntryTable(catalog)
      for (bucket, records) in entries {
        for record in records {
          try table.put(bucket, record.key, record.value, at: record.revision)
        }
      }
      try table.setLastRevision(entries.values.joined().map(\.revision).max() ?? Revision(0))
    }
  }

  /// The contents of the manifest, which must be written last.
  package static func manifest(salt: UInt64) -> ByteBuffer {
    ByteBuffer(string: StoreManifest(salt: salt, firstLane: 0, laneCount: 1, isReady: false).text)
  }
}
