// From where in each shard a read begins, and where it may end: names and times become offsets.
import Engine
import Wire

/// What a read covers.
struct ReadTarget {
  let stream: Stream
  /// The one shard's index, or nil for all.
  let shardIndex: Int?

  /// Reading more shards at once is refused: a cursor would be too long.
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

  /// The same offset means something else in each shard, and raw values do not say where they are from.
  private func rejectSingleShardOptions(_ query: ReadQuery) throws(Problem) {
    switch query.start {
    case .offset:
      throw Query.invalid(
        "from", "An offset applies to one shard. Read from \(shardPath).")
    default: break
    }
    if case .offset = query.until {
      throw Query.invalid(
        "until", "An offset applies to one shard. Read from \(shardPath).")
    }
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
    ReadScope(incarnation: stream.incarnation, shardIndex: shardIndex, restores: stream.restores)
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

  /// The places a cursor of this stream holds.
  /// - Throws: `stream_replaced`, `bad_cursor` if the cursor is for other shards, or `beyond_tail` if it had passed
  ///   records that a restore lost.
  func offsets(of cursor: Cursor) throws(Problem) -> [Offset] {
    let validity = stream.restores.validity(of: cursor, incarnation: stream.incarnation)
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
        + "\(stream.name) was restored from a backup that ends at \(restoredTails[slot]). The "
        + "records in between were lost. Continue with the cursor in this response.",
      facts: [
        ("shard", .number(shards[slot].index)), ("tail", .text(shards[slot].tail.description)),
        ("cursor", .text(resumed.encoded())),
      ])
  }
}

/// Where a read begins and ends in each shard.
struct ReadRange {
  var start: [Offset]
  /// Where `until` falls, for reads that end at the tail; nil: not asked.
  var stops: [Offset]?
  /// The start was named, not counted: an offset or cursor, so it means the same tomorrow.
  var isFixed: Bool
}

/// Finds the places of one read; times take a look into each shard.
final class ReadRangeResolver {
  private let target: ReadTarget
  private let query: ReadQuery
  private let source: any RecordSource
  private let executor: any Executor
  private var range: ReadRange
  private var pendingLookups = 1
  private var failure: Problem?
  private let done: (Result<ReadRange, Problem>) -> Void

  /// Calls `done` once, now or later.
  static func find(
    _ target: ReadTarget, _ query: ReadQuery, _ source: any RecordSource,
    on executor: any Executor, done: @escaping (Result<ReadRange, Problem>) -> Void
  ) {
    let confined = Confined((target, query, done), to: executor)
    source.refresh(target.shards, on: executor) { error in
      let (target, query, done) = confined.value
      if let error { return done(.failure(Problem(LogError(error)))) }
      ReadRangeResolver(target, query, source, executor, done).start()
    }
  }

  private init(
    _ target: ReadTarget, _ query: ReadQuery, _ source: any RecordSource,
    _ executor: any Executor, _ done: @escaping (Result<ReadRange, Problem>) -> Void
  ) {
    self.target = target
    self.query = query
    self.source = source
    self.executor = executor
    self.done = done
    range = ReadRange(start: target.tails, stops: nil, isFixed: false)
  }

  private func start() {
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

  /// Only an answer that says beforehand where it ends needs to know; others look at each record.
  private func findStops() {
    guard !query.isLive, !query.isPage, let until = query.until else { return }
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
    done(failure.map { .failure($0) } ?? .success(range))
  }
}

/// The problems of places in a shard.
enum ReadProblem {
  static func beyondTail(_ offset: Offset, tail: Offset, shard: Int) -> Problem {
    Problem(
      .beyondTail, "Offset \(offset) is beyond the tail of shard \(shard), which is \(tail).",
      facts: [("shard", .number(shard)), ("tail", .text(tail.description))])
  }

  /// Records from `places` on are partly gone; the cursor goes on with what is left.
  static func trimmed(_ target: ReadTarget, slot: Int, offsets: [Offset], earliest: Offset)
    -> Problem
  {
    let shards = target.shards
    var resumed = offsets.indices.map { max(offsets[$0], shards[$0].earliest) }
    resumed[slot] = max(resumed[slot], earliest)
    return Problem(
      .trimmed,
      "Offset \(offsets[slot]) of shard \(shards[slot].index) has been trimmed. The earliest "
        + "available offset is \(resumed[slot]).",
      facts: [
        ("shard", .number(shards[slot].index)), ("earliest", .text(resumed[slot].description)),
        ("cursor", .text(target.scope.cursor(at: resumed).encoded())),
      ])
  }
}
