// Checks that the fast paths for encoding records match encoding each record separately.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords

private func text(_ write: (inout ByteBuffer) -> Void) -> String {
  var buffer = ByteBuffer()
  write(&buffer)
  return String(buffer: buffer)
}

@Suite struct RecordFastPathTests {
  /// Encodes each record, either with one shared encoder or with a new encoder per record.
  private func texts(_ frame: Frame, _ shared: inout RecordEncoder?, shard: Int) -> [String] {
    var texts: [String] = []
    FrameChunk([frame]).forEachRecord(from: frame.baseOffset) { record in
      texts.append(
        text { buffer in
          if shared?.write(record, into: &buffer) != nil { return }
          var own = RecordEncoder(shard: shard)
          own.write(record, into: &buffer)
        })
      return true
    }
    return texts
  }

  @Test(arguments: seeds()) func `the fast path for plain records matches the general path`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    let shard = random.below(1000)
    var shared: RecordEncoder? = RecordEncoder(shard: shard)
    var none: RecordEncoder?
    for _ in 0..<40 {
      let values = (0...random.below(3)).map { _ in random.value() }
      let offset = Offset(random.anySize() >> 1)
      let time = Timestamp(milliseconds: Int64(random.below(3)) * 1_000_000_007)
      func frame(key: String?) -> Frame {
        random.draft(values.map { Sample($0, key: key) }).seal(
          shard: ShardID(1), baseOffset: offset, epoch: Epoch(1), timestamp: time)
      }
      let plain = texts(frame(key: nil), &shared, shard: shard)
      let keyed = texts(frame(key: "k"), &shared, shard: shard)
      // A key that needs an escape takes the general path.
      let general = texts(frame(key: "k\n"), &none, shard: shard).map {
        $0.split(separator: #""key":"k\n","#, maxSplits: 1)
      }
      #expect(plain == general.map { $0.joined() })
      #expect(keyed == general.map { $0.joined(separator: #""key":"k","#) })
      #expect(plain.count == values.count)
    }
  }

  @Test(arguments: seeds()) func `copying whole frames matches copying each raw value`(seed: UInt64)
  {
    var random = Random(seed: seed)
    for _ in 0..<10 {
      let frames = random.frames(1 + random.below(5), from: Offset(random.anySize() >> 8))
      let chunk = FrameChunk(frames.map(\.frame))
      let samples = frames.flatMap(\.samples)
      let first = random.below(samples.count)
      let end = first + random.below(samples.count - first + 1)
      if !chunk.hasOpaque {
        var expected = ByteBuffer()
        for sample in samples[first..<end] {
          sample.value.withUnsafeBytes { RawEncoder.write($0, .newline, into: &expected) }
        }
        var lines = LineSlices()
        lines.append(chunk, (chunk.start + first)..<(chunk.start + end))
        let found = ByteBuffer(bytes: lines.parts.flatMap { Array($0.readableBytesView) })
        #expect(found == expected)
      }
    }
  }

  // MARK: Live

  private static let formats: [LiveFormat] = [
    .lines, .events(EventFormat()), .events(EventFormat(name: .message)),
    .events(EventFormat(isBatched: true)), .events(EventFormat(name: .record, isBatched: true)),
  ]

  @Test(arguments: seeds()) func `a filter that matches every record does not change the output`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for format in Self.formats {
      let frames = random.frames(1 + random.below(6), from: Offset(random.anySize() >> 8))
      let chunk = FrameChunk(frames.map(\.frame))
      let start = chunk.start + random.below(chunk.end.distance(from: chunk.start))
      let scope = ReadScope(incarnation: random.anySize(), shardIndex: nil)
      var all = LiveWriter(format, scope, at: [start])
      let expected = text {
        all.writeAll(chunk, slot: 0, into: &$0)
        all.closeBatch(into: &$0)
      }
      var some = LiveWriter(format, scope, at: [start])
      var filter = RecordFilter.everything
      let found = text {
        let isPast = some.write(chunk, slot: 0, &filter, into: &$0)
        #expect(!isPast)
        some.closeBatch(into: &$0)
      }
      #expect(found == expected)
      #expect(some.offsets == all.offsets && some.records == all.records && !some.hasSkipped)
    }
  }

  /// Caught-up readers share each round's buffer, while filtered or lagging readers encode their own.
  @Test(arguments: seeds(8)) func `shared encoding matches individual encoding`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    var settings = TailSettings()
    settings.unsentBytesMax = 1000 + random.below(4000)
    settings.roundBytesMax = 200 + random.below(2000)
    let fixture = LiveFixture(settings: settings)
    // Batch boundaries depend on when the records arrived.
    let formats = Self.formats.filter {
      if case .events(let events) = $0 { !events.isBatched } else { true }
    }
    var readers: [(exchange: FakeExchange, start: UInt64, format: LiveFormat)] = []
    for _ in 0..<80 {
      switch random.below(8) {
      case 0:
        let (start, format) = (fixture.shard.tail.rawValue, random.element(of: formats))
        let filter = random.oneIn(4) ? RecordFilter.everything : nil
        readers.append((fixture.read(from: [start], format: format, filter: filter), start, format))
      case 1: readers.randomElement(using: &random)?.exchange.takes.toggle()
      case 2: fixture.executor.run(for: .milliseconds(random.below(20)))
      case 3: _ = fixture.executor.turn()
      default:
        let isOpaque = random.oneIn(5)
        fixture.log.append(
          (0...random.below(3)).map { _ in random.value() },
          key: random.element(of: [nil, "a", "é\n"]), contentType: isOpaque ? "text/plain" : nil,
          to: fixture.shard)
      }
    }
    for _ in 0..<10 {
      for reader in readers {
        reader.exchange.takes = true
        reader.exchange.drain()
      }
      fixture.executor.run(for: .milliseconds(10))
    }
    for reader in readers {
      let alone = fixture.read(from: [reader.start], format: reader.format)
      fixture.executor.run()
      #expect(reader.exchange.text == alone.text)
    }
  }

  // MARK: Deliveries

  @Test(arguments: seeds(8)) func `a reused message encoder matches a new encoder per message`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    let salt = random.anySize()
    for framing in [MessageEncoder.Framing.array, .events] {
      var shared = MessageEncoder(framing, salt: salt)
      for _ in 0..<10 {
        let delivery = delivery(&random)
        let together = text { shared.write(delivery, into: &$0) }
        var apart: [String] = []
        for piece in delivery.pieces {
          for pick in piece.picks {
            var single = delivery
            single.pieces = [
              Delivery.Piece(
                track: piece.track, shardIndex: piece.shardIndex, chunk: piece.chunk, picks: [pick])
            ]
            apart.append(
              text {
                var own = MessageEncoder(framing, salt: salt)
                own.write(single, into: &$0)
              })
          }
        }
        #expect(together == apart.joined(separator: "\(framing.separator)"))
      }
    }
  }

  private func delivery(_ random: inout Random) -> Delivery {
    var pieces: [Delivery.Piece] = []
    for track in 0...UInt32(random.below(3)) {
      let frames = random.frames(1 + random.below(3), from: Offset(random.anySize() >> 8))
      let chunk = FrameChunk(frames.map(\.frame))
      var picks: [Delivery.Pick] = []
      for place in 0..<chunk.end.distance(from: chunk.start) where random.oneIn(2) {
        let count = random.element(of: [1, 1, 2, 300]) as UInt32
        picks.append(Delivery.Pick(offset: chunk.start + place, delivery: count))
      }
      if picks.isEmpty { picks = [Delivery.Pick(offset: chunk.start, delivery: 1)] }
      pieces.append(
        Delivery.Piece(track: track, shardIndex: random.below(5), chunk: chunk, picks: picks))
    }
    return Delivery(
      lease: LeaseID(serial: random.anySize(), epoch: UInt32(random.below(9))), pieces: pieces,
      recordCount: pieces.reduce(0) { $0 + $1.picks.count },
      deadline: random.oneIn(3) ? nil : Timestamp(milliseconds: Int64(random.below(1 << 40))),
      isUnit: false)
  }
}
