// Tests live reads with SQL filters against a scripted evaluator that is slow, stops early or fails.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords
@testable import HTTPTransport

/// The condition "3" matches every third offset. Offsets that end in 7 raise an error.
private final class ScriptedEvaluator: FilterEvaluator, @unchecked Sendable {
  private let executor: ManualExecutor
  /// If set, replies are delayed and cover only a part of their range.
  var random: Random?
  var errors: [SQLError] = []
  private(set) var calls = 0

  init(_ executor: ManualExecutor) { self.executor = executor }

  func check(_ spec: FilterSpec, reply: @escaping @Sendable (SQLError?) -> Void) {
    executor.execute { reply(nil) }
  }

  func findEqualities(
    in spec: FilterSpec, reply: @escaping @Sendable (Result<FilterEqualities, SQLError>) -> Void
  ) {
    executor.execute { reply(.success([:])) }
  }

  func evaluate(
    _ spec: FilterSpec, chunk: FrameChunk, range: Range<Offset>, shard: Int,
    reply: @escaping @Sendable (Result<FilterResult, SQLError>) -> Void
  ) {
    precondition(!range.isEmpty && chunk.start <= range.lowerBound && range.upperBound <= chunk.end)
    calls += 1
    if let error = errors.popLast() { return executor.execute { reply(.failure(error)) } }
    var count = range.upperBound.distance(from: range.lowerBound)
    if random?.oneIn(3) == true { count = 1 + (random?.below(count) ?? 0) }
    var result = FilterResult(end: range.lowerBound + count)
    for offset in range.lowerBound.rawValue..<result.end.rawValue {
      if offset % 10 == 7 {
        result.failures.append(.init(offset: Offset(offset), message: "overflow"))
      } else if offset % (spec.condition.flatMap { UInt64($0) } ?? 1) == 0 {
        result.matches.append(.init(offset: Offset(offset), value: nil))
      }
    }
    if let delay = random?.below(3), delay > 0 {
      executor.schedule(after: .milliseconds(delay * 200)) { [result] in reply(.success(result)) }
    } else {
      executor.execute { [result] in reply(.success(result)) }
    }
  }

  func use(_ condition: String, in registry: LiveFilterRegistry) throws(Problem) -> LiveFilter {
    let spec = FilterSpec(condition: condition, projection: nil)!
    return try LiveFilter(SQLFilter(spec, self), meter: nil, in: registry)
  }
}

@Suite struct LiveFilterTests {
  private let registry = LiveFilterRegistry(filtersMax: 2)

  @Test func `readers with the same filter share one evaluation and one buffer`() throws {
    let fixture = LiveFixture()
    let evaluator = ScriptedEvaluator(fixture.executor)
    let readers = try (0..<50).map { _ in
      fixture.read(liveFilter: try evaluator.use("3", in: registry))
    }
    fixture.executor.run()
    fixture.append(5)
    fixture.executor.run()
    #expect(evaluator.calls == 1)
    #expect(readers.allSatisfy { $0.records == ["0:0", "0:3"] })
    let addresses = readers.map {
      $0.chunks[0].bytes.withUnsafeReadableBytes { Int(bitPattern: $0.baseAddress) }
    }
    #expect(Set(addresses).count == 1)
    fixture.executor.run(for: .seconds(20))
    let last = try #require(readers[0].events.last)
    #expect(try last.name == "checkpoint" && last.cursor.positions == [Offset(5)])
  }

  @Test func `distinct filters are limited, and a closed reader frees its filter`() throws {
    let fixture = LiveFixture()
    let evaluator = ScriptedEvaluator(fixture.executor)
    // Swift considers the first two equal, but SQL does not.
    let readers = try ["\u{e9}", "e\u{301}", "\u{e9}"].map {
      fixture.read(liveFilter: try evaluator.use($0, in: registry))
    }
    fixture.executor.run()
    let problem = #expect(throws: Problem.self) { try evaluator.use("3", in: registry) }
    #expect(problem?.errorCode == .sqlBusy)
    readers[1].goAway()
    _ = try evaluator.use("3", in: registry)
  }

  @Test(arguments: [true, false])
  func `a lost worker ends the response visibly and leaves other readers alone`(isCaughtUp: Bool)
    throws
  {
    let fixture = LiveFixture()
    let evaluator = ScriptedEvaluator(fixture.executor)
    evaluator.errors = Array(repeating: SQLError(.unavailable, "The worker exited."), count: 2)
    if !isCaughtUp { fixture.append(1) }
    let events = fixture.read(from: [0], liveFilter: try evaluator.use("1", in: registry))
    let lines = fixture.read(
      from: [0], format: .lines, liveFilter: try evaluator.use("1", in: registry))
    let plain = fixture.read(from: [0])
    fixture.executor.run()
    if isCaughtUp { fixture.append(1) }
    fixture.executor.run()
    #expect(events.isFinished && events.events.map(\.name) == ["problem"])
    #expect(
      lines.isAborted && lines.text.hasPrefix("{\"problem\":")
        && lines.text.contains("sql_unavailable"))
    #expect(plain.records == ["0:0"] && !plain.isFinished)
  }

  @Test func `a busy evaluator is retried`() throws {
    let fixture = LiveFixture()
    let evaluator = ScriptedEvaluator(fixture.executor)
    evaluator.errors = Array(repeating: SQLError(.busy, "The queue is full."), count: 3)
    fixture.append(1)
    let reader = fixture.read(from: [0], liveFilter: try evaluator.use("1", in: registry))
    fixture.executor.run(for: .seconds(1))
    #expect(reader.records == ["0:0"] && !reader.isFinished)
  }

  @Test(arguments: seeds(30, from: 1))
  func `every reader gets each match and each error once and in order`(seed: UInt64) throws {
    var random = Random(seed: seed)
    var settings = TailSettings()
    settings.sliceReadersMax = 1 + random.below(5)
    settings.unsentBytesMax = 200 + random.below(2000)
    settings.joinBufferBytesMax = 300 + random.below(3000)
    settings.roundBytesMax = 200 + random.below(2000)
    settings.pendingBytesMax = 500 + random.below(4000)
    settings.readBytesMax = 100 + random.below(2000)
    let fixture = LiveFixture(shards: 1 + random.below(3), settings: settings)
    fixture.log.repliesAtOnce = random.oneIn(3)
    let evaluator = ScriptedEvaluator(fixture.executor)
    evaluator.random = Random(seed: seed + 1)
    let shards = fixture.stream.shards
    var readers: [(exchange: FakeExchange, start: [UInt64], step: UInt64)] = []
    for _ in 0..<300 {
      switch random.below(9) {
      case 0 where readers.count < 10:
        let start = shards.map {
          random.oneIn(2) ? $0.tail.rawValue : UInt64(random.below(Int($0.tail.rawValue) + 1))
        }
        let step: UInt64 = random.oneIn(2) ? 2 : 9
        let exchange = fixture.read(
          from: start, filter: random.oneIn(3) ? RecordFilter(remaining: 10_000) : nil,
          liveFilter: try evaluator.use(String(step), in: registry))
        readers.append((exchange, start, step))
      case 1: readers.randomElement(using: &random)?.exchange.takes.toggle()
      case 2: readers.randomElement(using: &random)?.exchange.drain()
      case 3, 4, 5:
        fixture.log.append(
          Array(repeating: "1", count: 1 + random.below(6)), key: nil,
          to: shards[random.below(shards.count)])
      case 6: fixture.executor.run(for: .milliseconds(random.below(1500)))
      default: for _ in 0..<random.below(4) { _ = fixture.executor.turn() }
      }
    }
    for reader in readers {
      reader.exchange.takes = true
      reader.exchange.drain()
    }
    fixture.executor.run(for: .seconds(120))
    for (exchange, start, step) in readers {
      let events = exchange.events.filter { $0.name != "checkpoint" }
      for (slot, shard) in shards.enumerated() {
        let expected = (start[slot]..<shard.tail.rawValue).compactMap {
          $0 % 10 == 7 ? "skipped \(slot):\($0)" : $0 % step == 0 ? "record \(slot):\($0)" : nil
        }
        #expect(
          events.filter { $0.position.hasPrefix("\(slot):") }.map { "\($0.name) \($0.position)" }
            == expected)
      }
      if let last = exchange.events.last {
        #expect(try last.cursor.positions == shards.map(\.tail))
      }
    }
  }
}
