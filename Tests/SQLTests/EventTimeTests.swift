// Tests windows and interval joins against an independent slicing of the same records.
import NIOCore
import Samples
import Testing
import Wire

@testable import SQL

private struct Event {
  var id: Int
  var stream: String
  var shard: Int
  var user: Int
  var time: Int64?

  var sample: Sample {
    Sample(#"{"id":\#(id),"unused":[1],"user":\#(user),"ts":\#(time.map(String.init) ?? "null")}"#)
  }
}

/// Runs steps as the server does, and keeps their journal.
private final class Driver {
  private(set) var engine: ContinuousEngine
  private(set) var output: [String] = []
  private(set) var rejected: [RejectedRecord] = []
  private(set) var last = StepResult()
  private let definition: ContinuousDefinition
  private var journal: [ByteBuffer] = []
  private var tails: [[Int]: UInt64] = [:]

  var inputs: [ContinuousPlan.Input] { engine.opening.plan.inputs }

  init(_ definition: ContinuousDefinition) throws {
    self.definition = definition
    engine = try Self.open(definition)
  }

  private static func open(_ definition: ContinuousDefinition) throws -> ContinuousEngine {
    try ContinuousEngine(definition, path: ":memory:", isTemporary: false, stateBytesMax: .max)
  }

  func rebuild() throws {
    engine = try Self.open(definition)
    try engine.replay(journal)
    try engine.commit(StateVersion())
  }

  /// Appends the samples to a shard of an input.
  func batch(_ samples: [Sample], input: Int = 0, shard: Int = 0) -> ContinuousStep.Batch {
    var builder = FrameBuilder(valuesBytesHint: 100)
    for sample in samples { sample.add(to: &builder) }
    let frame = builder.finish().seal(
      shard: ShardID(1), baseOffset: Offset(tails[[input, shard], default: 0]), epoch: Epoch(1),
      timestamp: Timestamp(milliseconds: 0))
    tails[[input, shard], default: 0] += UInt64(samples.count)
    let chunk = FrameChunk([frame])
    return .init(
      input: input, records: ScanBatch(shard: shard, chunk: chunk, range: chunk.start..<chunk.end))
  }

  /// Runs steps until none has more to do, and returns their number.
  @discardableResult
  func run(_ batches: [ContinuousStep.Batch] = [], watermark: Int64?, skips: Bool = false) throws
    -> Int
  {
    var step = ContinuousStep(
      batches: batches, watermarkMilliseconds: watermark, nowMilliseconds: 0)
    step.skipsFailedWindow = skips
    var count = 0
    repeat {
      last = try engine.step(step, timeLimit: .seconds(600))
      try engine.commit(StateVersion())
      #expect(last.isValid(for: step, inputCount: inputs.count))
      journal += last.changes
      output += last.output.map { String(buffer: $0.value) }
      rejected += last.rejected
      for (index, progress) in last.progress.enumerated() {
        step.batches[index].records.range =
          progress.end..<step.batches[index].records.range.upperBound
      }
      step.skipsFailedWindow = false
      count += 1
    } while last.hasMore
    return count
  }

  @discardableResult
  func run(_ values: [String], watermark: Int64? = nil) throws -> Int {
    try run([batch(values.map { Sample($0) })], watermark: watermark)
  }
}

private func query(
  _ sql: String, window: ContinuousDefinition.Window? = nil,
  joins: [ContinuousDefinition.Join] = [], time: String = "ts"
) -> ContinuousDefinition {
  var definition = ContinuousDefinition(kind: .query, sql: sql)
  (definition.window, definition.joins, definition.time) = (window, joins, .all(time))
  return definition
}

private func tumbling(_ size: Int64) -> ContinuousDefinition.Window {
  .fixed(sizeMilliseconds: size, everyMilliseconds: size)
}

private func interval(_ table: String, of stream: String? = nil, _ before: Int64, _ after: Int64)
  -> ContinuousDefinition.Join
{
  .init(
    table: table, stream: stream,
    kind: .interval(beforeMilliseconds: before, afterMilliseconds: after))
}

@Suite struct EventTimeTests {
  /// An event that had a valid time, with the watermark at its arrival.
  private struct Arrival {
    var event: Event
    var time: Int64
    var watermark: Int64
    var isLate = false

    /// The order in which a statement sees records.
    func precedes(_ other: Self) -> Bool {
      (time, event.shard, event.id) < (other.time, other.event.shard, other.event.id)
    }
  }

  /// Feeds disordered events in random batches, with rebuilds in between, and checks the rejections.
  /// - Parameter isLate: Called once for each event, in the order in which its stream is read.
  /// - Parameter missesSome: Whether the event can belong to something that has closed. Called before `isLate`.
  /// - Returns: The events with valid times in the order in which a statement sees them, and the output.
  private func feed(
    _ definition: ContinuousDefinition, _ random: inout Random,
    missesSome: (Arrival) -> Bool, isLate: (Arrival) -> Bool
  ) throws -> (arrivals: [Arrival], output: [String]) {
    let driver = try Driver(definition)
    let streams = Set(driver.inputs.map(\.stream)).sorted()
    let futureTime: Int64 = 3_600_001
    let lateness = Int64(random.below(20))
    var (clock, highest, id) = (Int64(-100), Int64(-1000), 0)
    var arrivals: [Arrival] = []
    var expected: [RejectedRecord.Reason: Int] = [:]
    for _ in 0..<25 {
      let watermark = highest - lateness
      var events: [Event] = []
      for _ in 0..<random.below(9) {
        clock += Int64(random.below(random.oneIn(15) ? 80 : 5))
        id += 1
        var event = Event(
          id: id, stream: streams[random.below(streams.count)], shard: random.below(2),
          user: random.below(3), time: clock - Int64(random.below(random.oneIn(4) ? 50 : 5)))
        if random.oneIn(20) {
          event.time = random.oneIn(2) ? nil : futureTime
          expected[event.time == nil ? .missingTime : .futureTime, default: 0] += 1
        } else if let time = event.time {
          highest = max(highest, time)
        }
        events.append(event)
      }
      for event in events.sorted(by: { ($0.shard, $0.id) < ($1.shard, $1.id) }) {
        guard let time = event.time, time != futureTime else { continue }
        var arrival = Arrival(event: event, time: time, watermark: watermark)
        let isPartlyLate = missesSome(arrival)
        arrival.isLate = isLate(arrival)
        if arrival.isLate || isPartlyLate { expected[.late, default: 0] += 1 }
        arrivals.append(arrival)
      }
      var batches: [ContinuousStep.Batch] = []
      for (index, input) in driver.inputs.enumerated() {
        for shard in 0..<2 {
          let samples = events.filter { $0.stream == input.stream && $0.shard == shard }.map(
            \.sample)
          if !samples.isEmpty { batches.append(driver.batch(samples, input: index, shard: shard)) }
        }
      }
      try driver.run(batches, watermark: watermark)
      #expect(driver.last.nextCloseMilliseconds ?? .max > watermark)
      if random.oneIn(8) { try driver.rebuild() }
    }
    // Following `nextClose` alone must emit everything and empty the state.
    while let next = driver.last.nextCloseMilliseconds { try driver.run(watermark: next) }
    #expect(driver.last.size.rows == 0)
    #expect(Dictionary(grouping: driver.rejected, by: \.reason).mapValues(\.count) == expected)
    arrivals.sort { $0.precedes($1) }
    return (arrivals, driver.output)
  }

  private func ids(_ events: [Arrival]) -> String {
    events.map { "\($0.event.id)" }.joined(separator: ",")
  }

  @Test(arguments: seeds(48))
  func `tumbling and hopping windows equal a slicing`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let every = Int64(1 + random.below(25))
    let size = every + Int64(seed % 2 == 0 ? 0 : random.below(40))
    let starts = (-400 / every...2000 / every).map { $0 * every }
    let joins = seed % 3 == 0
    let sql =
      joins
      ? "SELECT :start AS s, :end AS e, count(*) AS n FROM a JOIN b ON a.user = b.user"
      : "SELECT :start AS s, :end AS e, group_concat(id) AS n FROM a"
    let (arrivals, output) = try feed(
      query(sql, window: .fixed(sizeMilliseconds: size, everyMilliseconds: every)), &random
    ) { arrival in
      starts.contains { ($0..<$0 + size).contains(arrival.time) && $0 + size <= arrival.watermark }
    } isLate: { arrival in
      !starts.contains { ($0..<$0 + size).contains(arrival.time) && $0 + size > arrival.watermark }
    }
    let expected = starts.compactMap { start -> String? in
      let end = start + size
      let slice = arrivals.filter { (start..<end).contains($0.time) && end > $0.watermark }
      guard !slice.isEmpty else { return nil }
      let pairs = slice.filter { $0.event.stream == "a" }.reduce(0) { count, left in
        count + slice.count { $0.event.stream == "b" && $0.event.user == left.event.user }
      }
      return #"{"s":\#(start),"e":\#(end),"n":\#(joins ? "\(pairs)" : "\"\(ids(slice))\"")}"#
    }
    #expect(output == expected)
  }

  @Test(arguments: seeds(32))
  func `sessions equal a slicing`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let gap = Int64(1 + random.below(20))
    let (by, groups) = [("user", 3), ("user % 2", 2), (nil, 1)][Int(seed % 3)]
    let definition = query(
      "SELECT :start AS s, :end AS e, group_concat(id) AS n FROM a",
      window: .session(gapMilliseconds: gap, by: by), time: seed % 2 == 0 ? "ts" : "ts + 0.5")
    typealias Session = (start: Int64, end: Int64, group: Int, events: [Arrival])
    var sessions: [Session] = []
    // An event merges with the open sessions that it overlaps, and is late if the result has already closed.
    var doubtfulBefore = Int64.min
    let (_, output) = try feed(definition, &random) { arrival in
      let own = sessions.filter { $0.group == arrival.event.user % groups }
      let open = own.filter { $0.end > arrival.watermark }
      let isOutside =
        arrival.time < arrival.watermark
        && !open.contains { ($0.start..<$0.end).contains(arrival.time) }
      let isAccepted =
        arrival.time + gap > arrival.watermark || open.contains { $0.start < arrival.time + gap }
      if isOutside, isAccepted { doubtfulBefore = arrival.watermark }
      let isReported = isOutside || arrival.time < doubtfulBefore
      let closed = own.filter { $0.end <= arrival.watermark }
      #expect(isReported || !closed.contains { ($0.start..<$0.end).contains(arrival.time) })
      return isReported
    } isLate: { arrival in
      let own: Session = (arrival.time, arrival.time + gap, arrival.event.user % groups, [arrival])
      func merges(_ other: Session) -> Bool {
        other.group == own.group && other.end > arrival.watermark
          && (other.start..<other.end).overlaps(own.start..<own.end)
      }
      var merged = own
      for other in sessions where merges(other) {
        (merged.start, merged.end) = (min(merged.start, other.start), max(merged.end, other.end))
        merged.events += other.events
      }
      guard merged.end > arrival.watermark else { return true }
      merged.events.sort { $0.precedes($1) }
      sessions.removeAll(where: merges)
      sessions.append(merged)
      return false
    }
    sessions.sort { ($0.end, $0.group) < ($1.end, $1.group) }
    #expect(
      output == sessions.map { #"{"s":\#($0.start),"e":\#($0.end),"n":"\#(ids($0.events))"}"# })
  }

  @Test(arguments: seeds(48))
  func `interval joins equal a comparison of all pairs`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let (before, after) = (Int64(random.below(3) * random.below(15)), Int64(random.below(20)))
    let stream = seed % 2 == 0 ? "a" : "b"
    let statements = [
      "SELECT a.id, group_concat(b.id) AS n FROM a LEFT JOIN b ON b.user = a.user",
      "SELECT a.id, NULL AS n FROM a WHERE NOT EXISTS "
        + "(SELECT 1 FROM b WHERE b.user = a.user AND b.id <> a.id)",
      "SELECT a.id, (SELECT group_concat(b.id) FROM b) AS n FROM a",
    ]
    let form = Int(seed % 3)
    let definition = query(statements[form], joins: [interval("b", of: stream, before, after)])
    let (arrivals, output) = try feed(definition, &random) { arrival in
      arrival.event.stream == stream && arrival.time < arrival.watermark
    } isLate: { arrival in
      let lastSourceTime = arrival.event.stream == "a" ? arrival.time : arrival.time + before
      return lastSourceTime + after < arrival.watermark
    }
    let sources = arrivals.filter { $0.event.stream == "a" && !$0.isLate }
    let expected = sources.compactMap { source -> String? in
      let whileOpen = arrivals.filter { $0.watermark <= source.time + after }
      let matches = whileOpen.filter {
        $0.event.stream == stream && (-before...after).contains($0.time - source.time)
          && (form == 2 || $0.event.user == source.event.user)
          && (form != 1 || $0.event.id != source.event.id)
      }
      if form == 1, !matches.isEmpty { return nil }
      return #"{"id":\#(source.event.id),"n":\#(matches.isEmpty ? "null" : "\"\(ids(matches))\"")}"#
    }
    #expect(output == expected)
  }

  @Test(arguments: 0..<3)
  func `a backlog of output is divided into steps before more records are taken in`(form: Int)
    throws
  {
    let sql = "SELECT a.ts, :pad AS pad FROM a"
    var definition = [
      query(sql, window: tumbling(10)), query(sql, window: .session(gapMilliseconds: 5, by: nil)),
      query(sql + " LEFT JOIN b ON 1", joins: [interval("b", 0, 0)]),
    ][form]
    definition.parameters = Array(#"{"pad":["\#(String(repeating: "x", count: 900_000))"]}"#.utf8)
    let driver = try Driver(definition)
    try driver.run((1...7).map { #"{"ts":\#($0)0}"# })
    #expect(try driver.run([#"{"ts":90}"#], watermark: 90) > 1)
    try driver.run(watermark: .max)
    #expect(
      driver.output.map { $0.prefix(8) } == [1, 2, 3, 4, 5, 6, 7, 9].map { #"{"ts":\#($0)0"# })
  }

  @Test func `a failing window stops the query after the earlier ones, and can be skipped`() throws
  {
    let driver = try Driver(query("SELECT sum(n) AS n FROM a", window: tumbling(1000)))
    let huge = #"{"ts":1000,"n":9223372036854775807}"#
    try driver.run([#"{"ts":0,"n":1}"#, huge, huge, #"{"ts":2000,"n":3}"#])
    let error = #expect(throws: SQLError.self) { try driver.run(watermark: 3000) }
    #expect(error?.kind == .failed)
    #expect(error?.message.hasPrefix("The window from 1970-01-01T00:00:01") == true)
    #expect(driver.output == [#"{"n":1}"#])
    try driver.rebuild()
    try driver.run(watermark: 3000, skips: true)
    #expect(driver.output == [#"{"n":1}"#, #"{"n":3}"#])
  }

  @Test func `a source record that fails in an interval join is rejected with its fields`() throws {
    let driver = try Driver(
      query("SELECT abs(a.n) AS n FROM a LEFT JOIN b ON 1", joins: [interval("b", 0, 5)]))
    try driver.run([#"{"ts":0,"n":-9223372036854775808}"#, #"{"ts":1,"n":-2}"#])
    try driver.run(watermark: 7)
    #expect(driver.output == [#"{"n":2}"#])
    #expect(driver.rejected.map(\.reason) == [.error])
    #expect(
      driver.rejected.first?.stored?.value == ByteBuffer(string: #"{"n":-9223372036854775808}"#))
  }

  @Test func `times are milliseconds or RFC 3339, and only valid ones are reported`() throws {
    let driver = try Driver(query("SELECT count(*) AS n FROM a", window: tumbling(10_000)))
    let times = [
      #""1970-01-01T01:00:02+01:00""#, "1.5", #""soon""#, "true", "[1]", "-1e300", "1e300",
    ]
    try driver.run(times.map { #"{"ts":\#($0)}"# })
    #expect(driver.last.progress.map(\.highestTimeMilliseconds) == [2000])
    #expect(
      driver.rejected.map(\.reason) == Array(repeating: .missingTime, count: 4) + [.futureTime])
    try driver.run([#"{"ts":2}"#], watermark: .max)
    #expect(driver.output == [#"{"n":3}"#])
  }

  @Test func `a window looks up a latest table instead of scanning it`() throws {
    let driver = try Driver(
      query(
        "SELECT u.name, count(*) AS n FROM u JOIN a ON a.user = u.id GROUP BY u.name",
        window: tumbling(10), joins: [.init(table: "u", kind: .latest)]))
    let users = driver.batch([Sample(#"{"id":1,"name":"Ada"}"#, key: "1")], input: 1)
    try driver.run([driver.batch([Sample(#"{"ts":1,"user":1}"#)]), users], watermark: .max)
    #expect(driver.output == [#"{"name":"Ada","n":1}"#])
    #expect(driver.last.fields.notes.isEmpty)
  }

  @Test func `definitions that cannot work are rejected with advice`() {
    let (count, join) = ("SELECT count(*) FROM a", "SELECT 1 FROM a, b")
    var misnamed = query(count + " x", window: tumbling(1))
    misnamed.time = .perTable(["x": "ts"])
    let cases = [
      (query(count, window: .fixed(sizeMilliseconds: 1, everyMilliseconds: 2)), "Swap them"),
      (query(count, window: .fixed(sizeMilliseconds: 9999, everyMilliseconds: 1)), "9999 windows"),
      (query(count, window: tumbling(0)), "`window.size` must be"),
      (query(count, window: tumbling(.max)), "`window.size` must be"),
      (query(count, window: .session(gapMilliseconds: 1, by: "max(x)")), "`window.by` is invalid"),
      (query(count, window: tumbling(1), time: "ms('now')"), "read the clock"),
      (query(count, window: tumbling(1), time: "a, b"), "`time` is invalid"),
      (query(count, window: tumbling(1), time: "a) FROM (b"), "`time` is invalid"),
      (query(join, window: tumbling(1), joins: [interval("b", 0, 1)]), "second query"),
      (query("SELECT 1 FROM b LEFT JOIN a ON 1", joins: [interval("b", 0, 1)]), "Put a first"),
      (misnamed, "not its alias"),
    ]
    for (definition, advice) in cases {
      let error = #expect(throws: SQLError.self) { try ContinuousEngine.validate(definition) }
      #expect(
        error?.kind == .invalid && error?.message.contains(advice) == true,
        "\(advice): \(error?.message ?? "")")
    }
  }
}
