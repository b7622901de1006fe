// Validates a read against its stream, and resolves its start and end to an offset in each shard.
import GatewayCore
import Wire

/// A validated read with resolved offsets. `PageReader`, `StreamedResponse` and `TailReader` each execute one,
/// whichever protocol supplied the query.
struct ReadPlan {
  let query: ReadQuery
  let target: ReadTarget
  let range: ReadRange

  /// Checks the SQL filter of a read and resolves its offsets. Calls `done` exactly once on the hub's event loop,
  /// possibly before returning.
  static func resolve(
    _ query: ReadQuery, _ target: ReadTarget, on hub: TailHub,
    done: @escaping (Result<ReadPlan, Problem>) -> Void
  ) {
    guard let sql = query.filter.sql, !hub.liveFilters.contains(sql.spec) else {
      return resolveRange(query, target, on: hub, done: done)
    }
    sql.check(on: hub.executor) { problem in
      if let problem { return done(.failure(problem)) }
      resolveRange(query, target, on: hub, done: done)
    }
  }

  private static func resolveRange(
    _ query: ReadQuery, _ target: ReadTarget, on hub: TailHub,
    done: @escaping (Result<ReadPlan, Problem>) -> Void
  ) {
    let (source, executor) = (hub.source, hub.executor)
    let confined = Confined((target, query, done), to: executor)
    source.refresh(target.shards, on: executor) { error in
      let (target, query, done) = confined.value
      if let error { return done(.failure(Problem(LogError(error)))) }
      ReadRangeResolver(target, query, source, executor, done).start()
    }
  }

  /// Returns a reader for the stored records of the range.
  /// - Parameter meter: Is charged for the bytes that a SQL filter scans.
  func historyReader(key: [UInt8]?, meter: MeteredExchange?, on hub: TailHub) -> HistoryReader {
    let scan = HistoryScan(from: range.start, to: range.stops ?? target.tails)
    return HistoryReader(
      target.shards, scan, key: key, sql: query.filter.sql, meter: meter, on: hub)
  }
}

/// The shards that a read covers. A *slot* is an index into `shards`.
struct ReadTarget {
  let stream: Stream
  /// The index of the single shard to read, or nil for all shards.
  let shardIndex: Int?

  /// The maximum number of shards in one read, which limits the length of a cursor.
  static let shardsMax = 64

  init(_ stream: Stream, _ shardIndex: Int?, _ query: ReadQuery) throws(Problem) {
    self.stream = stream
    self.shardIndex = shardIndex
    if let incarnation = query.incarnation, incarnation != stream.incarnation {
      throw replaced(by: incarnation)
    }
    guard shards.count <= Self.shardsMax else {
      throw Problem(
        .tooManyShards,
        "The stream has \(shards.count) shards, but a whole-stream read supports at most "
          + "\(Self.shardsMax). Read each shard from \(shardPath).",
        facts: [("shard_count", .number(shards.count)), ("shards_max", .number(Self.shardsMax))])
    }
    if shards.count > 1 { try rejectSingleShardOptions(query) }
  }

  /// Offsets are specific to one shard, and raw values do not identify their shard.
  private func rejectSingleShardOptions(_ query: ReadQuery) throws(Problem) {
    let reason = { "An offset applies to one shard. Read from \(shardPath)." }
    if case .offset = query.start { throw Query.invalid("from", reason()) }
    if case .offset = query.filter.until { throw Query.invalid("until", reason()) }
    if case .raw = query.format {
      throw Problem(
        .notAcceptable,
        "Raw values (\(ReadFormat.octets)) can be read from only one shard at a time. Read from "
          + "\(shardPath).")
    }
  }

  var shards: [Shard] { shardIndex.map { [stream.shards[$0]] } ?? stream.shards }
  private var shardPath: String { "/v1/streams/\(stream.name)/shards/{shard}/records" }
  var tails: [Offset] { shards.map(\.tail) }
  var scope: ReadScope {
    ReadScope(
      incarnation: stream.incarnation, shardIndex: shardIndex, restores: stream.cursorHistory)
  }

  private func replaced(by requested: UInt64) -> Problem {
    Problem(
      .streamReplaced,
      "The request or its cursor refers to incarnation \(requested), but the stream "
        + "\"\(stream.name)\" has incarnation \(stream.incarnation). Either the value belongs to "
        + "another stream, or this stream was deleted and recreated"
        + (stream.restores.isEmpty ? "." : ", or restored from a backup."),
      facts: [("incarnation", .text(String(stream.incarnation)))])
  }

  /// Returns the offsets in `cursor`.
  /// - Throws: `stream_replaced`, `bad_cursor` if the cursor is for other shards, or `beyond_tail` if it is past
  ///   records that were lost in a restore.
  func offsets(of cursor: Cursor) throws(Problem) -> [Offset] {
    let validity = stream.cursorHistory.validity(of: cursor, incarnation: stream.incarnation)
    if validity == .unknown { throw replaced(by: cursor.incarnation) }
    guard cursor.shardIndex == shardIndex, cursor.positions.count == shards.count else {
      let whose = cursor.shardIndex.map { "shard \($0)" } ?? "all shards"
      throw Problem(.badCursor, "The cursor was issued for \(whose) and is not valid for this URL.")
    }
    if case .beyondRestore(let tails) = validity { throw lostInRestore(cursor.positions, tails) }
    return cursor.positions
  }

  /// The problem's cursor continues with the first record that was appended after the restore.
  private func lostInRestore(_ positions: [Offset], _ restoredTails: [Offset]) -> Problem {
    let slot = positions.indices.first { positions[$0] > restoredTails[$0] } ?? 0
    let resumed = scope.cursor(at: zip(positions, restoredTails).map { min($0, $1) })
    return Problem(
      .beyondTail,
      "The cursor is at offset \(positions[slot]) of shard \(shards[slot].index), but the stream "
        + "\(stream.name) was restored from a backup or snapshot that ends at "
        + "\(restoredTails[slot]). The records in between were lost. Continue with the cursor in "
        + "this response.",
      facts: [
        ("shard", .number(shards[slot].index)), ("tail", .text(shards[slot].tail.description)),
        ("cursor", .text(resumed.encoded())),
      ])
  }
}

/// The start and end offsets of a read, by slot.
struct ReadRange {
  var start: [Offset]
  /// The offsets that correspond to `until`. Set only for streamed reads that have that parameter.
  var stops: [Offset]?
  /// Whether the start is an explicit offset or cursor, and so does not change over time.
  var isFixed: Bool
}

/// Resolves the range of one read. A timestamp requires a lookup in each shard.
private final class ReadRangeResolver {
  private let target: ReadTarget
  private let query: ReadQuery
  private let source: any RecordSource
  private let executor: any Executor
  private var range: ReadRange
  private var pendingLookups = 1
  private var failure: Problem?
  private let done: (Result<ReadPlan, Problem>) -> Void

  init(
    _ target: ReadTarget, _ query: ReadQuery, _ source: any RecordSource,
    _ executor: any Executor, _ done: @escaping (Result<ReadPlan, Problem>) -> Void
  ) {
    self.target = target
    self.query = query
    self.source = source
    self.executor = executor
    self.done = done
    range = ReadRange(start: target.tails, stops: nil, isFixed: false)
  }

  func start() {
    do throws(Problem) {
      try findStart()
    } catch {
      return done(.failure(error))
    }
    findStops()
    finishLookup()
  }

  private func findStart() throws(Problem) {
    switch query.start {
    case .earliest: range.start = target.shards.map(\.earliest)
    case .tail: break
    case .offset(let offset):
      range.start = [offset]
      range.isFixed = true
      try checkTails()
    case .last(let count):
      range.start = target.shards.map { shard in
        let tail = shard.tail.rawValue
        return max(shard.earliest, Offset(tail - min(count, tail)))
      }
    case .cursor(let cursor):
      range.start = try target.offsets(of: cursor)
      range.isFixed = true
      try checkTails()
    case .time(let time):
      resolve(for: time) { $0.range.start[$1] = $2 }
    }
  }

  private func checkTails() throws(Problem) {
    for (slot, shard) in target.shards.enumerated() where range.start[slot] > shard.tail {
      throw ReadProblem.beyondTail(range.start[slot], tail: shard.tail, shard: shard.index)
    }
  }

  /// Only a streamed response needs its end in advance, for its cursor header. Other reads check each record.
  private func findStops() {
    guard !query.isLive, !query.isPage, let until = query.filter.until else { return }
    let tails = target.tails
    range.stops = tails
    switch until {
    case .offset(let offset): range.stops![0] = min(offset, tails[0])
    case .time(let time):
      resolve(for: time) { $0.range.stops![$1] = min($2, tails[$1]) }
    }
  }

  private func resolve(
    for time: Timestamp, found: @escaping (ReadRangeResolver, Int, Offset) -> Void
  ) {
    for (slot, shard) in target.shards.enumerated() {
      pendingLookups += 1
      let resolver = Confined((self, found), to: executor)
      source.find(time, in: shard, on: executor) { result in
        let (resolver, found) = resolver.value
        switch result {
        case .success(let offset): found(resolver, slot, offset)
        case .failure(let error): resolver.failure = Problem(error)
        }
        resolver.finishLookup()
      }
    }
  }

  private func finishLookup() {
    pendingLookups -= 1
    guard pendingLookups == 0 else { return }
    done(
      failure.map { .failure($0) } ?? .success(ReadPlan(query: query, target: target, range: range))
    )
  }
}

/// Errors for offsets outside a shard's stored range.
enum ReadProblem {
  /// The log ended before an offset that was at or below its tail when the read began. A tail never decreases.
  static func endedEarly(shard: Int) -> Problem {
    Problem(.internalError, "The log of shard \(shard) ended unexpectedly.")
  }

  static func beyondTail(_ offset: Offset, tail: Offset, shard: Int) -> Problem {
    Problem(
      .beyondTail, "Offset \(offset) is beyond the tail of shard \(shard), which is \(tail).",
      facts: [("shard", .number(shard)), ("tail", .text(tail.description))])
  }

  /// Reports that the next records of `slot` were trimmed. The problem's cursor resumes at the earliest remaining
  /// records.
  static func trimmed(_ target: ReadTarget, slot: Int, offsets: [Offset], earliest: Offset)
    -> Problem
  {
    trimmed(target.shards, target.scope, slot: slot, offsets: offsets, earliest: earliest)
  }

  static func trimmed(
    _ shards: [Shard], _ scope: ReadScope, slot: Int, offsets: [Offset], earliest: Offset
  ) -> Problem {
    var resumed = offsets.indices.map { max(offsets[$0], shards[$0].earliest) }
    resumed[slot] = max(resumed[slot], earliest)
    return Problem(
      .trimmed,
      "Offset \(offsets[slot]) of shard \(shards[slot].index) has been trimmed. The earliest "
        + "available offset is \(resumed[slot]).",
      facts: [
        ("shard", .number(shards[slot].index)), ("earliest", .text(resumed[slot].description)),
        ("cursor", .text(scope.cursor(at: resumed).encoded())),
      ])
  }
}
