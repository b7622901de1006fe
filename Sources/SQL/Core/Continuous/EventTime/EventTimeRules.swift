// Checks the `window`, `join` and `time` of a definition that uses event time.
import Wire

extension ContinuousStatement {
  /// Ten years.
  private static let durationMillisecondsMax: Int64 = 3650 * 86_400_000
  /// The statement reads each record once for each window that contains it.
  private static let overlapMax: Int64 = 3600

  func checkEventTime() throws(SQLError) {
    try checkTimeNames()
    for join in definition.joins {
      guard case .interval(let before, let after) = join.kind else { continue }
      guard definition.window == nil else {
        throw SQLError(
          .invalid,
          "A query cannot have both a window and an interval join. To join the records of "
            + "\(join.table) that are in the same window, remove its entry from `join`. Otherwise "
            + "write the join to a stream, and apply the window in a second query.")
      }
      try Self.check(before, "join.\(join.table).before", atLeast: 0)
      try Self.check(after, "join.\(join.table).after", atLeast: 0)
    }
    switch definition.window {
    case nil: try checkSourceUse(allowsAggregates: true)
    case .calendar: break
    case .session(let gap, _):
      try Self.check(gap, "window.gap", atLeast: 1)
      guard definition.windowFilter == nil, let view = try? ViewSelect(self),
        view.select.condition != nil
      else { break }
      connection.checks.notes.insert(
        "WHERE applies after a session has formed, so the records that it excludes still keep "
          + "the session open. To exclude them first, move the condition to `window.where`.")
    case .fixed(let size, let every): try Self.checkWindow(size: size, every: every)
    }
  }

  func timeExpression(ofInput index: Int) -> String {
    switch definition.time {
    case nil: "_time"
    case .all(let expression): expression
    case .perTable(let expressions):
      expressions[inputs[index].table] ?? expressions[inputs[index].stream] ?? "_time"
    }
  }

  private func checkTimeNames() throws(SQLError) {
    guard case .perTable(let expressions) = definition.time else { return }
    let timed = inputs.filter { $0.role != .latest }
    for name in expressions.keys.ordered()
    where !timed.contains(where: { $0.table == name || $0.stream == name }) {
      throw SQLError(
        .invalid,
        "`time` lists \(name), which is not one of the tables that have an event time: "
          + "\(timed.map(\.table).joined(separator: ", ")). Use the name that follows FROM or "
          + "JOIN, not its alias.")
    }
  }

  private static func checkWindow(size: Int64, every: Int64) throws(SQLError) {
    try check(size, "window.size", atLeast: 1)
    try check(every, "window.every", atLeast: 1)
    guard every <= size else {
      throw SQLError(
        .invalid,
        "`window.every` is \(format(every)), which is longer than `window.size` "
          + "(\(format(size))), so some records would be in no window. Swap them, or omit "
          + "`every`.")
    }
    guard size <= every * overlapMax else {
      throw SQLError(
        .invalid,
        "Each record would be in \((size + every - 1) / every) windows. The limit is "
          + "\(overlapMax). Raise `window.every` or lower `window.size`.")
    }
  }

  private static func check(_ duration: Int64, _ name: String, atLeast least: Int64)
    throws(SQLError)
  {
    guard !(least...durationMillisecondsMax).contains(duration) else { return }
    throw SQLError(
      .invalid,
      "`\(name)` must be between \(format(least)) and \(format(durationMillisecondsMax)), but is "
        + "\(duration) ms.")
  }

  private static func format(_ milliseconds: Int64) -> String {
    DurationText.format(.milliseconds(milliseconds))
  }
}
