// Recognizes a time that follows the clock in steps, such as the start of this month.
import Wire

extension SelectScope {
  /// A value that never decreases, and changes only when the clock enters another bucket.
  struct ClockBucket {
    /// The call of `now()`, or the keyword that reads the clock.
    let call: Expression
    /// The time that is rounded down, and the bucket's size and zone. Without a size it is a day.
    let arguments: [Expression]
    /// Whether the value is rounded again, so that it can jump by more than one bucket.
    var isRoundedAgain = false
    var hasCalendarShift = false
  }

  /// Returns nil unless the expression is a bucket of the clock, possibly converted or shifted by a constant.
  func bucket(in expression: Expression, depth: Int = 0) -> ClockBucket? {
    let (inner, name) = (expression.withoutParentheses, expression.withoutParentheses.name)
    if inner.kind == .literal, name == "current_date", readsClock(inner) {
      return ClockBucket(call: inner, arguments: [inner])
    }
    let isRounding = inner.kind == .call && ["date", "date_trunc", "tumble"].contains(name)
    let isShift =
      inner.kind == .call
      ? ["add_interval", "cast_time", "iso", "ms"].contains(name)
      : inner.kind == .infix && ["+", "-"].contains(name)
    var arguments = inner.children
    if name == "date_trunc", arguments.count > 1 { arguments.swapAt(0, 1) }
    guard depth < 20, isRounding || isShift, let time = arguments.first,
      name != "date" || arguments.count == 1, name != "cast_time" || arguments.last?.name != "time",
      !arguments.dropFirst().contains(where: { argument in
        argument.contains { $0.kind == .column || $0.query != nil || readsClock($0) }
      })
    else { return nil }
    if var found = bucket(in: time, depth: depth + 1) {
      // A date only shows a bucket, unless that is shorter than a day.
      let isSameDay = name == "date" && found.arguments.count == 1
      found.isRoundedAgain = found.isRoundedAgain || isRounding && !isSameDay
      found.hasCalendarShift = found.hasCalendarShift || name == "add_interval"
      return found
    }
    let terms = clockTerms(of: time)
    guard isRounding, terms.count == 1, terms[0].sign == 1,
      !time.contains(where: { $0.kind == .column || $0.query != nil })
    else { return nil }
    return ClockBucket(call: terms[0].call, arguments: arguments)
  }

  /// Returns the SQL for the milliseconds until a row must be compared again, or NULL if the bucket has passed it.
  /// - Parameter gap: The SQL for how far the row is ahead of the bucket.
  func wait(for bucket: ClockBucket, toPass gap: String) throws(SQLError) -> String {
    var arguments = try bucket.arguments.map(sql)
    if arguments.count == 1 { arguments.append("'1d'") }
    // A keyword for the date has lost the time of day.
    if bucket.call.name == "current_date" {
      arguments[0] = String(arguments[0].dropFirst("date".count))
    }
    // A shift by months can make a step up to three days longer.
    let distance = bucket.hasCalendarShift ? "\(gap) - ms('4d')" : gap
    arguments.insert(bucket.isRoundedAgain ? "0" : distance, at: 1)
    return "CASE WHEN \(gap) >= 0 THEN bucket_wait(\(arguments.joined(separator: ", "))) END"
  }
}
