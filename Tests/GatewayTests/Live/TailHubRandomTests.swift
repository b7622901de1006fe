// A seeded random test in which live readers connect, stall and disconnect while shards grow.
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords

@Suite struct TailHubRandomTests {
  private struct Reader {
    let exchange: FakeExchange
    let offsets: [UInt64]
    let format: LiveFormat
    let key: String?
    let limit: Int?
    let shardIndex: Int?
    var isDisconnected = false
  }

  @Test(arguments: seeds(30, from: 1))
  func `every reader gets every record once and in order`(seed: UInt64) throws {
    var random = Random(seed: seed)
    var settings = TailSettings()
    settings.sliceReadersMax = 1 + random.below(5)
    settings.unsentBytesMax = 200 + random.below(2000)
    settings.joinBufferBytesMax = 300 + random.below(3000)
    settings.roundBytesMax = 200 + random.below(2000)
    settings.pendingBytesMax = 1000 + random.below(8000)
    let fixture = LiveFixture(shards: 1 + random.below(4), settings: settings)
    fixture.log.repliesAtOnce = random.oneIn(3)
    // The key of each record, by shard and offset.
    var keys: [[String?]] = Array(repeating: [], count: fixture.stream.shards.count)
    var readers: [Reader] = []

    func append() {
      let shard = random.below(keys.count)
      let key: String? = random.oneIn(3) ? nil : random.oneIn(2) ? "a" : "b"
      let count = 1 + random.below(6)
      fixture.log.append(
        (0..<count).map { "{\"n\":\($0)}" }, key: key, to: fixture.stream.shards[shard])
      for _ in 0..<count { keys[shard].append(key) }
    }

    for _ in 0..<random.below(30) { append() }
    for _ in 0..<400 {
      switch random.below(10) {
      case 0 where readers.count < 25: readers.append(makeReader(fixture, keys, &random))
      case 1: if !readers.isEmpty { readers[random.below(readers.count)].exchange.takes.toggle() }
      case 2: if let reader = readers.randomElement(using: &random) { reader.exchange.drain() }
      case 3 where random.oneIn(4):
        if !readers.isEmpty {
          let index = random.below(readers.count)
          readers[index].isDisconnected = true
          readers[index].exchange.goAway()
        }
      case 4, 5, 6: append()
      case 7: fixture.executor.run(for: .milliseconds(random.below(3000)))
      default: for _ in 0..<random.below(4) { _ = fixture.executor.turn() }
      }
    }
    for _ in 0..<20 {
      for reader in readers {
        reader.exchange.takes = true
        reader.exchange.drain()
      }
      fixture.executor.run(for: .milliseconds(1100))
    }
    for reader in readers { try check(reader, keys, fixture) }
  }

  private func makeReader(
    _ fixture: LiveFixture, _ keys: [[String?]], _ random: inout Random
  ) -> Reader {
    let shardIndex: Int? = random.oneIn(3) ? random.below(keys.count) : nil
    let parts = shardIndex.map { [keys[$0]] } ?? keys
    let offsets = parts.map { UInt64(random.oneIn(2) ? $0.count : random.below($0.count + 1)) }
    let formats: [LiveFormat] = [
      .events(EventFormat()), .events(EventFormat(name: .message)),
      .events(EventFormat(isBatched: true)), .lines,
    ]
    let format = formats[random.below(formats.count)]
    let key: String? = random.oneIn(3) ? "a" : nil
    let limit: Int? = random.oneIn(6) ? 1 + random.below(60) : nil
    var filter: RecordFilter?
    if key != nil || limit != nil {
      filter = RecordFilter(key: key.map { Array($0.utf8) }, remaining: limit)
    }
    let exchange = fixture.read(
      from: offsets, format: format, filter: filter, shardIndex: shardIndex)
    return Reader(
      exchange: exchange, offsets: offsets, format: format, key: key, limit: limit,
      shardIndex: shardIndex)
  }

  private func check(_ reader: Reader, _ keys: [[String?]], _ fixture: LiveFixture) throws {
    var next = reader.offsets
    var count = 0
    /// Checks that `position` is the next record that the reader should receive from its shard.
    func advance(_ position: String) throws {
      let parts = position.split(separator: ":").map { Int($0)! }
      let slot = reader.shardIndex == nil ? parts[0] : 0
      #expect(reader.shardIndex == nil || parts[0] == reader.shardIndex)
      if let key = reader.key {
        while next[slot] < parts[1], keys[parts[0]][Int(next[slot])] != key { next[slot] += 1 }
        #expect(keys[parts[0]][parts[1]] == key)
      }
      try #require(Int(next[slot]) == parts[1], "shard \(parts[0])")
      next[slot] += 1
      count += 1
    }
    switch reader.format {
    case .durable: Issue.record("This test creates no Durable Streams readers.")
    case .lines: for position in reader.exchange.lines { try advance(position) }
    case .events:
      for event in reader.exchange.events {
        switch event.name {
        case "record", "message": try advance(event.position)
        case "batch":
          for part in event.data.split(separator: "},{") {
            let isFirst = part.hasPrefix("[")
            try advance(
              ReceivedEvent(data: isFirst ? String(part.dropFirst()) : "{" + part).position)
          }
        default: continue
        }
        let cursor = try event.cursor
        #expect(cursor.incarnation == fixture.stream.incarnation)
        // A cursor may skip records that do not match the filter, but never one that does.
        for (slot, position) in cursor.positions.enumerated() {
          #expect(position.rawValue >= next[slot] || reader.key != nil)
          if reader.key == nil { #expect(position.rawValue == next[slot]) }
        }
      }
    }
    if reader.isDisconnected { return }
    if let limit = reader.limit, count == limit {
      #expect(reader.exchange.isFinished)
      return
    }
    #expect(!reader.exchange.isFinished && !reader.exchange.isAborted)
    for (slot, position) in next.enumerated() {
      let remaining = keys[reader.shardIndex ?? slot][Int(position)...]
      #expect(
        reader.key == nil ? remaining.isEmpty : !remaining.contains(reader.key),
        "unread in slot \(slot)")
    }
  }
}
