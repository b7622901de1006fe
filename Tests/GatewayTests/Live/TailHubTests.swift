// Tests live reads without sockets, in particular that no reader misses or repeats a record.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords
@testable import HTTPTransport

@Suite struct TailHubTests {
  private func offsets(_ range: Range<Int>, shard: Int = 0) -> [String] {
    range.map { "\(shard):\($0)" }
  }

  @Test func `stored records are followed by live records without a gap`() {
    let fixture = LiveFixture()
    fixture.append(5)
    let exchange = fixture.read(from: [2])
    fixture.executor.run()
    #expect(exchange.records == offsets(2..<5))
    fixture.append(3)
    fixture.executor.run()
    #expect(exchange.records == offsets(2..<8))
  }

  @Test func `records that commit while a reader is joining reach it once`() {
    for turns in 0..<24 {
      let fixture = LiveFixture()
      fixture.append(3)
      let exchange = fixture.read(from: [0])
      for _ in 0..<turns { _ = fixture.executor.turn() }
      fixture.append(1)
      _ = fixture.executor.turn()
      fixture.append(1)
      fixture.executor.run()
      #expect(exchange.records == offsets(0..<5), "after \(turns) turns")
    }
  }

  @Test func `caught-up readers share one buffer`() {
    let fixture = LiveFixture()
    let exchanges = (0..<10).map { _ in fixture.read() }
    fixture.executor.run()
    fixture.append(1)
    fixture.executor.run()
    let first = exchanges[0].chunks.last!.bytes
    for exchange in exchanges {
      #expect(exchange.records == ["0:0"])
      let isShared = exchange.chunks.last!.bytes.withUnsafeReadableBytes { bytes in
        first.withUnsafeReadableBytes { $0.baseAddress == bytes.baseAddress }
      }
      #expect(isShared)
    }
    #expect(fixture.log.followerCount == 1)
  }

  @Test func `commits of one event-loop iteration are sent as one chunk`() {
    let fixture = LiveFixture()
    let exchange = fixture.read()
    fixture.executor.run()
    let before = exchange.chunks.count
    fixture.append(16)
    fixture.executor.run()
    #expect(exchange.chunks.count == before + 1)
    #expect(exchange.records == offsets(0..<16))
  }

  @Test func `a reader of a later slice gets the earlier chunk before the later one`() {
    var settings = TailSettings()
    settings.sliceReadersMax = 3
    let fixture = LiveFixture(settings: settings)
    var exchanges = (0..<10).map { _ in fixture.read() }
    fixture.executor.run()
    fixture.append(1)
    // More records and another reader arrive while the round is in progress.
    while exchanges[0].records.isEmpty { _ = fixture.executor.turn() }
    #expect(exchanges[9].records.isEmpty)
    fixture.append(2)
    exchanges.append(fixture.read(from: [0]))
    exchanges[4].goAway()
    fixture.executor.run()
    for (index, exchange) in exchanges.enumerated() where index != 4 {
      #expect(exchange.records == offsets(0..<3), "reader \(index)")
    }
    #expect(exchanges[4].records.isEmpty)
  }

  @Test func `a slow reader falls back to the log without blocking others or losing records`() {
    var settings = TailSettings()
    settings.unsentBytesMax = 100
    let fixture = LiveFixture(settings: settings)
    let slow = fixture.read()
    let fast = fixture.read()
    fixture.executor.run()
    slow.takes = false
    fixture.append(1)
    fixture.executor.run()
    for _ in 0..<50 {
      fixture.append(1)
      fixture.executor.run()
    }
    #expect(fast.records == offsets(0..<51))
    #expect(slow.records == offsets(0..<1))
    let readsBefore = fixture.log.reads
    slow.takes = true
    slow.drain()
    fixture.executor.run()
    #expect(fixture.log.reads > readsBefore)
    #expect(slow.records == offsets(0..<51))
    // The reader has caught up, so the next record needs no read from the log.
    let readsAfter = fixture.log.reads
    fixture.append(1)
    fixture.executor.run()
    #expect(slow.records == offsets(0..<52))
    #expect(fixture.log.reads == readsAfter)
  }

  @Test func `readers fall back to the log when commits exceed the pending limit`() {
    var settings = TailSettings()
    settings.sliceReadersMax = 1
    settings.pendingBytesMax = 1000
    let fixture = LiveFixture(settings: settings)
    let exchanges = (0..<5).map { _ in fixture.read() }
    fixture.executor.run()
    fixture.append(1)
    while exchanges[0].records.isEmpty { _ = fixture.executor.turn() }
    fixture.append(40)
    fixture.executor.run()
    for exchange in exchanges { #expect(exchange.records == offsets(0..<41)) }
    #expect(fixture.log.reads > 0)
  }

  @Test func `records trimmed ahead of a reader are reported as a gap`() throws {
    let fixture = LiveFixture()
    fixture.append(10)
    fixture.log.trim(fixture.shard, before: Offset(6))
    let exchange = fixture.read(from: [2])
    fixture.executor.run()
    let gap = exchange.events[0]
    #expect(gap.name == "gap")
    #expect(gap.data == #"{"shard":0,"from":"2","to":"6","reason":"trimmed"}"#)
    #expect(try gap.cursor.positions == [Offset(6)])
    #expect(exchange.records == offsets(6..<10))
  }

  @Test func `an NDJSON response is aborted when its next records are trimmed`() {
    let fixture = LiveFixture()
    fixture.append(10)
    fixture.log.trim(fixture.shard, before: Offset(6))
    let exchange = fixture.read(from: [2], format: .lines)
    fixture.executor.run()
    #expect(exchange.isAborted)
    #expect(exchange.text.isEmpty)
  }

  @Test func `a key filter sends only matches, and a checkpoint when nothing matches`() throws {
    let fixture = LiveFixture()
    fixture.append(2, key: "a")
    fixture.append(2, key: "b")
    let filter = RecordFilter(key: Array("a".utf8))
    let exchange = fixture.read(from: [0], filter: filter)
    fixture.executor.run()
    #expect(exchange.records == ["0:0", "0:1"])
    fixture.append(1, key: "a")
    fixture.append(3, key: "b")
    fixture.append(1)
    fixture.executor.run()
    #expect(exchange.records == ["0:0", "0:1", "0:4"])
    fixture.executor.run(for: .seconds(16))
    let last = exchange.events.last!
    #expect(last.name == "checkpoint")
    #expect(last.data == #"{"up_to_date":true}"#)
    #expect(try last.cursor.positions == [Offset(9)])
    // The checkpoint is sent once, and heartbeats follow.
    let count = exchange.events.count
    fixture.executor.run(for: .seconds(16))
    #expect(exchange.events.count == count)
    #expect(exchange.heartbeats == 1)
  }

  @Test func `a response ends at its limit with a final ID`() throws {
    let fixture = LiveFixture()
    fixture.append(3)
    let exchange = fixture.read(from: [0], filter: RecordFilter(remaining: 5))
    fixture.executor.run()
    fixture.append(4)
    fixture.executor.run()
    #expect(exchange.records == offsets(0..<5))
    let end = exchange.events.last!
    #expect(end.name == "end")
    #expect(end.data == #"{"reason":"limit"}"#)
    #expect(try end.cursor.isEnded)
    #expect(try end.cursor.positions == [Offset(5)])
    #expect(exchange.isFinished)
  }

  @Test func `a response ends before its until offset`() {
    let fixture = LiveFixture()
    fixture.append(3)
    let exchange = fixture.read(from: [1], filter: RecordFilter(until: .offset(Offset(4))))
    fixture.executor.run()
    #expect(!exchange.isFinished)
    fixture.log.append(["1", "2", "3"], to: fixture.shard)
    fixture.executor.run()
    #expect(exchange.records == offsets(1..<4))
    #expect(exchange.isFinished)
  }

  @Test func `a response ends immediately if its until offset is already reached`() {
    let fixture = LiveFixture()
    fixture.append(3)
    let exchange = fixture.read(from: [3], filter: RecordFilter(until: .offset(Offset(2))))
    #expect(exchange.events.map(\.name) == ["end"])
    #expect(exchange.isFinished)
  }

  @Test func `an until time ends each shard at its first later record`() {
    let fixture = LiveFixture(shards: 2)
    let until = Timestamp(milliseconds: ManualClock.start.milliseconds + 100)
    let later = Timestamp(milliseconds: ManualClock.start.milliseconds + 200)
    let exchange = fixture.read(from: [0, 0], filter: RecordFilter(until: .time(until)))
    fixture.executor.run()
    fixture.log.append(["1"], to: fixture.stream.shards[0])
    fixture.log.append(["2"], to: fixture.stream.shards[0], at: later)
    fixture.log.append(["3"], to: fixture.stream.shards[1])
    fixture.executor.run()
    #expect(!exchange.isFinished)
    fixture.log.append(["4"], to: fixture.stream.shards[1])
    fixture.log.append(["5"], to: fixture.stream.shards[1], at: later)
    fixture.executor.run()
    #expect(exchange.records == ["0:0", "1:0", "1:1"])
    #expect(exchange.isFinished)
  }

  @Test func `an until time ends an idle read after a grace period`() {
    let fixture = LiveFixture()
    let until = Timestamp(milliseconds: ManualClock.start.milliseconds + 2000)
    let exchange = fixture.read(filter: RecordFilter(until: .time(until)))
    fixture.executor.run(for: .seconds(4))
    #expect(!exchange.isFinished)
    fixture.executor.run(for: .seconds(6))
    #expect(exchange.events.last?.name == "end")
    #expect(exchange.isFinished)
  }

  @Test func `readers of a deleted stream get the committed records and then end`() throws {
    let fixture = LiveFixture()
    let caughtUp = fixture.read()
    let keyed = fixture.read(filter: RecordFilter(key: Array("a".utf8)))
    let lines = fixture.read(format: .lines)
    fixture.executor.run()
    fixture.append(1, key: "a")
    fixture.log.delete(fixture.stream)
    fixture.executor.run()
    for exchange in [caughtUp, keyed] {
      #expect(exchange.records == ["0:0"])
      #expect(exchange.events.last?.data == #"{"reason":"deleted"}"#)
      #expect(try exchange.events.last!.cursor.isEnded)
      #expect(exchange.isFinished)
    }
    #expect(lines.lines == ["0:0"])
    #expect(lines.isFinished)
  }

  @Test func `readers get a reconnection delay at shutdown`() {
    let fixture = LiveFixture()
    let caughtUp = fixture.read()
    let lines = fixture.read(format: .lines)
    fixture.executor.run()
    fixture.log.stop(fixture.stream)
    fixture.executor.run()
    let problem = caughtUp.events.last!
    #expect(problem.name == "problem")
    #expect(problem.data.contains(#""code":"stopping""#))
    #expect(problem.retry == "5000")
    #expect(problem.id == nil)
    #expect(caughtUp.isFinished)
    // NDJSON cannot report the shutdown. No record is missing, so the response ends normally.
    #expect(lines.isFinished)
  }

  @Test func `draining reaches readers that are far behind`() {
    var settings = TailSettings()
    settings.unsentBytesMax = 10
    let fixture = LiveFixture(settings: settings)
    fixture.append(100)
    let exchange = fixture.read(from: [0])
    exchange.takes = false
    fixture.executor.run()
    #expect(!exchange.isFinished)
    fixture.hub.drain()
    fixture.executor.run()
    #expect(exchange.events.last?.name == "problem")
    #expect(exchange.isFinished)
  }

  @Test func `a disk failure sends a problem event and closes the response`() {
    let fixture = LiveFixture()
    fixture.append(3)
    fixture.log.readFailure = .device("EIO")
    let exchange = fixture.read(from: [0])
    fixture.executor.run()
    #expect(exchange.events.last?.name == "problem")
    #expect(exchange.isFinished)
  }

  @Test func `an idle response gets a heartbeat every 15 seconds`() {
    let fixture = LiveFixture()
    let exchange = fixture.read()
    let lines = fixture.read(format: .lines)
    fixture.executor.run(for: .seconds(14))
    #expect(exchange.heartbeats == 0)
    fixture.executor.run(for: .seconds(2))
    #expect(exchange.heartbeats == 1)
    #expect(lines.text == "\n")
    fixture.append(1)
    fixture.executor.run(for: .seconds(14))
    #expect(exchange.heartbeats == 1)
    fixture.executor.run(for: .seconds(2))
    #expect(exchange.heartbeats == 2)
    #expect(exchange.text.contains("\n\n: hb\n"), "a comment line without a blank line after it")
  }

  @Test func `a tail without readers stops following its shards`() {
    let fixture = LiveFixture(shards: 3)
    let exchange = fixture.read()
    fixture.executor.run()
    #expect(fixture.log.followerCount == 3)
    exchange.goAway()
    fixture.executor.run(for: .seconds(5))
    #expect(fixture.log.followerCount == 0)
    #expect(exchange.onClose == nil && exchange.onDrain == nil)
  }

  @Test func `a batch event carries an array and one id`() throws {
    let fixture = LiveFixture()
    let format = LiveFormat.events(EventFormat(name: nil, isBatched: true))
    let exchange = fixture.read(format: format)
    fixture.executor.run()
    fixture.append(3)
    fixture.executor.run()
    let event = exchange.events[0]
    #expect(exchange.events.count == 1)
    #expect(event.name == "batch")
    #expect(event.data.hasPrefix(#"[{"shard":0,"offset":"0","#))
    #expect(event.data.hasSuffix("}]"))
    #expect(try event.cursor.positions == [Offset(3)])
  }

  @Test func `events have the requested name`() {
    let fixture = LiveFixture()
    let exchange = fixture.read(format: .events(EventFormat(name: .message)))
    fixture.executor.run()
    fixture.append(1)
    fixture.executor.run()
    #expect(exchange.events.map(\.name) == ["message"])
  }

  @Test func `a long poll is woken once by the next record`() {
    let fixture = LiveFixture()
    var wakes = 0
    let tail = fixture.hub.tail(of: fixture.stream, shardIndex: nil)
    let poller = TailPoller(offsets: [.zero]) { wakes += 1 }
    #expect(tail.add(poller))
    fixture.executor.run()
    #expect(wakes == 0)
    fixture.append(2)
    fixture.executor.run()
    #expect(wakes == 1)
    #expect(!tail.add(TailPoller(offsets: [Offset(1)]) {}), "there is more already")
  }

  @Test func `an idle caught-up reader holds no offsets or read buffers`() {
    let fixture = LiveFixture()
    fixture.append(3)
    let exchange = fixture.read(from: [0])
    fixture.executor.run()
    let reads = fixture.log.reads
    for _ in 0..<100 { fixture.append(1) }
    fixture.executor.run()
    #expect(fixture.log.reads == reads)
    #expect(exchange.records.count == 103)
  }
}
