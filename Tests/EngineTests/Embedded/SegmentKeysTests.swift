// Tests that key filters never skip a matching record, even after crashes and with corrupt filter files.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import Storage
@testable import StorageEmbedded

@Suite struct `Key filters` {
  private static let keys = (0..<12).map { "key \($0)" }

  /// Appends a batch of records with random keys or none, and returns the keys in offset order.
  private func append(
    _ fixture: StoreFixture, _ owner: Confined<Owner>, _ random: inout Random
  ) -> [String?] {
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 64)
    let keys = (0...random.below(4)).map { _ in
      random.below(4) == 0 ? nil : Self.keys[random.below(random.below(Self.keys.count) + 1)]
    }
    for key in keys {
      let value = Array("\"\(String(repeating: "v", count: random.below(60)))\"".utf8)
      value.withUnsafeBytes { value in
        guard var key else { return builder.appendPlain(value) }
        key.withUTF8 { key in
          var attributes = RecordAttributes()
          attributes.key = UnsafeRawBufferPointer(key)
          builder.append(value, attributes)
        }
      }
    }
    let draft = builder.finish()
    fixture.scheduler.on(owner.executor) { owner.value.append(draft) }
    return keys
  }

  /// Reads the shard by key. Returns the matching offsets and the number of records that were read.
  private func find(
    _ key: String, _ fixture: StoreFixture, tail: Offset
  ) throws -> (found: [Offset], read: Int) {
    let executor = fixture.executor(of: 1)
    let (digest, bytes) = (KeyDigest(Array(key.utf8)), Array(key.utf8))
    var (found, read, offset): ([Offset], Int, Offset) = ([], 0, .zero)
    while offset < tail {
      let reply = Box<KeyRun>()
      fixture.scheduler.on(executor) {
        fixture.store.seek(digest, in: ShardID(1), from: offset, on: executor) { reply.set($0) }
      }
      let run = try #require(reply.value)
      #expect(run.offsets.lowerBound >= offset)
      try #require(
        !run.offsets.isEmpty || run.offsets.lowerBound > offset, "the search must make progress")
      offset = max(offset, run.offsets.lowerBound)
      while run.offsets.contains(offset), offset < tail {
        let outcome = Box<ReadOutcome>()
        fixture.scheduler.on(executor) {
          fixture.store.read(ShardID(1), from: offset, bytesMax: 1, on: executor) {
            outcome.set($0)
          }
        }
        guard case .frames(let chunk)? = outcome.value else {
          Issue.record("\(String(describing: outcome.value)) at \(offset)")
          return (found, read)
        }
        chunk.forEachRecord(from: offset) { record in
          read += 1
          if record.key?.elementsEqual(bytes) ?? false { found.append(record.offset) }
          return true
        }
        offset = chunk.end
      }
    }
    return (found, read)
  }

  @Test(arguments: seeds()) func `a read by key skips no matching record`(seed: UInt64) throws {
    var random = Random(seed: seed)
    var fixture = try StoreFixture.opened()
    var keys: [String?] = []
    for epoch in 1...3 {
      let owner = Confined(
        try fixture.owner(1, epoch: UInt64(epoch)), to: fixture.executor(of: 1))
      for _ in 0..<60 {
        keys += append(fixture, owner, &random)
        if random.below(12) == 0 { fixture.makeCheckpoint() }
      }
      if random.below(2) == 0 { fixture.makeCheckpoint() }
      for path in fixture.disk.paths(below: "shards/") where path.hasSuffix(".keys") {
        let size = fixture.disk.bytes(of: path).count
        if random.below(8) == 0, size > 0 {
          fixture.disk.spoil(path, at: random.below(size), by: 1 << UInt8(random.below(8)))
        }
      }
      for key in Self.keys {
        let wanted = keys.indices.filter { keys[$0] == key }.map { Offset(UInt64($0)) }
        let (found, _) = try find(key, fixture, tail: Offset(UInt64(keys.count)))
        #expect(found == wanted, "\(key) in epoch \(epoch)")
      }
      fixture = fixture.crashed()
      try fixture.open()
    }
  }

  @Test func `runs that cannot contain the key are not read`() throws {
    let fixture = try StoreFixture.opened()
    let owner = Confined(try fixture.owner(1), to: fixture.executor(of: 1))
    var random = Random(seed: 3)
    var count = 0
    while count < 400 { count += append(fixture, owner, &random).count }
    fixture.makeCheckpoint()
    let (found, read) = try find("absent key", fixture, tail: Offset(UInt64(count)))
    #expect(found.isEmpty && read < count / 10, "\(read) of \(count)")
  }
}
