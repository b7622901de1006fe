// Interval joins: each source record is joined with the records around its event time.
import Wire

/// A source record is held until the watermark has passed the end of all its intervals. A joined record is held until
/// no source record that is held, or that could still arrive in time, has it in its interval.
final class IntervalJoin: TimeGrouping {
  private struct Joined {
    var table: TimedTable
    var before: Int64
    var after: Int64
  }

  private let source: TimedTable
  private let joined: [Joined]
  private let feed: SourceFeed
  /// How far the watermark must be ahead of a source record. A record exactly at the watermark can still arrive.
  private let delay: Int64
  /// Whether `ImmediateJoin` writes the results, so that closing only drops records.
  private let isImmediate: Bool
  private let state: StateFile
  /// The time of the earliest source record whose intervals are open, and of the earliest that can still be accepted.
  private var earliestOpen = EventTime.beforeAll
  private var earliestAccepted = EventTime.beforeAll

  /// - Parameter tables: The source, and then the interval inputs in the order of the definition's joins.
  init(_ statement: ContinuousStatement, tables: [TimedTable], state: StateFile) {
    self.state = state
    isImmediate = statement.definition.joins.contains(where: \.isImmediate)
    let intervals = statement.definition.joins.compactMap { join -> (Int64, Int64)? in
      guard case .interval(let before, let after) = join.kind else { return nil }
      return (before, after)
    }
    source = tables[0]
    joined = zip(tables.dropFirst(), intervals).map { Joined(table: $0, before: $1.0, after: $1.1) }
    feed = SourceFeed(for: statement)
    delay = joined.reduce(0) { max($0, $1.after) } + 1
  }

  func begin(at watermark: Int64) throws(SQLError) {
    earliestOpen = watermark - delay + 1
    earliestAccepted = max(earliestOpen, try state.time(.earliestSource))
  }

  func isLate(_ row: RecordRow, time: Int64, in table: TimedTable) -> Bool {
    guard let join = joined.first(where: { $0.table === table }) else {
      return time < earliestAccepted
    }
    return time + join.before < earliestOpen
  }

  /// The earliest source record whose interval contains a joined record is `after` before it.
  func isPartlyLate(_ row: RecordRow, time: Int64, in table: TimedTable) -> Bool {
    joined.first { $0.table === table }.map { time - $0.after < earliestOpen } ?? false
  }

  func add(_ row: RecordRow, time: Int64, to table: TimedTable) throws(SQLError) {
    try table.add(row, time: time)
  }

  func flush() {}

  func close(upTo watermark: Int64, with emitter: inout Emitter) throws(SQLError) -> Bool {
    var hasSpan = false
    let isComplete = try source.consume(before: watermark - delay + 1) {
      row, time throws(SQLError) in
      if isImmediate { return true }
      // The first record is the earliest, and all intervals end before the watermark.
      for join in joined where !hasSpan { join.table.setSpan(time - join.before..<watermark) }
      hasSpan = true
      feed.show(row)
      for join in joined { join.table.show(time - join.before..<time + join.after + 1) }
      return try emitter.emit(source: row)
    }
    let earliestSource = min(try source.firstTime() ?? watermark, watermark - delay + 1)
    for join in joined {
      guard let first = try join.table.firstTime(), first < earliestSource - join.before else {
        continue
      }
      try join.table.delete(first..<earliestSource - join.before)
    }
    return isComplete
  }

  func nextClose() throws(SQLError) -> Int64? {
    if let first = try source.firstTime() { return first + delay + (isImmediate ? 1000 : 0) }
    var next: Int64?
    for join in joined {
      guard let first = try join.table.firstTime() else { continue }
      // Dropping records is not urgent, so a quiet stream takes a few steps for it instead of one for each record.
      let time = first + join.before + delay + max(join.before / 4, 1000)
      next = min(next ?? time, time)
    }
    return next
  }
}
