// Tests the exact text of live events, and the scan and list types that live reads use.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords
@testable import HTTPTransport

@Suite struct LiveEventEncoderTests {
  private let cursor = Cursor(incarnation: 7, place: .allShards([Offset(1044)]))

  private func text(_ write: (inout ByteBuffer) -> Void) -> String {
    var buffer = ByteBuffer()
    write(&buffer)
    return String(buffer: buffer)
  }

  @Test func `the open event has the stream name and the reconnection delay`() {
    let text = text {
      LiveEventEncoder.writeOpen(
        ["stream": "orders"], heartbeat: .seconds(15), retry: .seconds(2), at: cursor, into: &$0)
    }
    #expect(
      text == """
        event: open
        data: {"stream":"orders","heartbeat_ms":15000}
        retry: 2000
        id: \(cursor.encoded())


        """)
  }

  @Test func `a record event ends with an ID that resumes after the record`() throws {
    let fixture = LiveFixture()
    fixture.append(1)
    let exchange = fixture.read(from: [0])
    fixture.executor.run()
    let after = Cursor(incarnation: 7, place: .allShards([Offset(1)]))
    #expect(
      exchange.text == """
        event: record
        data: {"shard":0,"offset":"0","timestamp":"2026-01-01T00:00:00.000Z","value":{"n":1}}
        id: \(after.encoded())


        """)
  }

  @Test func `a reader of one shard gets cursors of that shard`() throws {
    let fixture = LiveFixture(shards: 3)
    fixture.append(2, shard: 2)
    let exchange = fixture.read(from: [0], shardIndex: 2)
    fixture.executor.run()
    #expect(exchange.records == ["2:0", "2:1"])
    #expect(try exchange.events[1].cursor.place == .shard(2, Offset(2)))
  }

  @Test func `a problem event has a retry delay and no ID`() {
    let text = text {
      EventStream.writeProblem(
        Problem(.stopping, "bye"), requestID: "r", retry: .milliseconds(1500), into: &$0)
    }
    #expect(text.hasPrefix("event: problem\ndata: {\"type\":"))
    #expect(text.hasSuffix("}\nretry: 1500\n\n"))
    #expect(!text.contains("id: "))
  }

  @Test func `a heartbeat is one comment line, or a blank line of NDJSON`() {
    #expect(String(buffer: LiveEventEncoder.heartbeat(.events(EventFormat())).bytes) == ": hb\n")
    #expect(String(buffer: LiveEventEncoder.heartbeat(.lines).bytes) == "\n")
  }

  @Test func `the size of a batch event is limited`() {
    let fixture = LiveFixture()
    fixture.log.append(Array(repeating: "1", count: 1200), to: fixture.shard)
    let exchange = fixture.read(from: [0], format: .events(EventFormat(isBatched: true)))
    fixture.executor.run()
    let counts = exchange.events.map { $0.data.split(separator: "},{").count }
    #expect(counts == [500, 500, 200])
  }
}

@Suite struct HistoryScanTests {
  @Test func `shards are read in rotation until each reaches its stop`() {
    var scan = HistoryScan(
      from: [Offset(0), Offset(5), Offset(0)], to: [Offset(2), Offset(5), Offset(3)])
    var order: [Int] = []
    while let slot = scan.nextSlot() {
      order.append(slot)
      scan.move(slot, to: scan.offsets[slot] + 1)
      scan.advanceShard(of: slot)
    }
    #expect(order == [0, 2, 0, 2, 2])
    #expect(scan.isAtStops)
  }

  @Test func `a shard remains current until the scan advances`() {
    var scan = HistoryScan(from: [Offset(0), Offset(0)], to: [Offset(2), Offset(1)])
    #expect(scan.nextSlot() == 0)
    scan.move(0, to: Offset(1))
    #expect(scan.nextSlot() == 0)
    scan.advanceShard(of: 0)
    #expect(scan.nextSlot() == 1)
  }
}

@Suite struct RosterTests {
  private final class Member: SlotListMember {
    var listSlot = 0
    let name: Int
    init(_ name: Int) { self.name = name }
  }

  @Test(arguments: UInt64(1)...20)
  func `adding and removing members preserves order and slots`(seed: UInt64) {
    var random = Random(seed: seed)
    var list = SlotList<Member>()
    var model: [Member] = []
    for name in 0..<500 {
      if random.oneIn(2) || model.isEmpty {
        let member = Member(name)
        list.add(member)
        model.append(member)
      } else {
        list.remove(model.remove(at: random.below(model.count)))
      }
      if random.oneIn(10) { list.compact() }
      #expect(list.count == model.count)
      #expect((0..<list.end).compactMap { list[$0]?.name } == model.map(\.name))
      #expect(model.allSatisfy { list[$0.listSlot] === $0 })
      #expect(list.end <= 2 * max(1, model.count) + 8 + 30)
    }
  }
}
