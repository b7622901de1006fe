// Parses and evaluates cron expressions in UTC: minute, hour, day of month, month and day of week.
import Wire

/// Supports the syntax of crontab(5): `*`, numbers, ranges, steps, lists, names, and shorthands such as `@daily`.
struct CronExpression: Sendable, Equatable {
  /// Each field is a bitmap of its matching values.
  private var minutes: UInt64 = 0
  private var hours: UInt64 = 0
  private var days: UInt64 = 0
  private var months: UInt64 = 0
  /// Sunday is bit 0.
  private var weekdays: UInt64 = 0
  /// Whether one of the two day fields is enough for a match. Both must match if either starts with `*`.
  /// - SeeAlso: crontab(5), "Note: The day of a command's execution can be specified by two fields"
  private var isEitherDay = false

  private static let shorthands = [
    "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0", "@daily": "0 0 * * *", "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
  ]

  /// Returns nil if the expression is invalid or never matches.
  init?(_ text: String) {
    let fields = (Self.shorthands[text] ?? text).split { $0 == " " || $0 == "\t" }
    guard fields.count == 5,
      let minutes = Field.minute.read(fields[0]), let hours = Field.hour.read(fields[1]),
      let days = Field.day.read(fields[2]), let months = Field.month.read(fields[3]),
      let weekdays = Field.weekday.read(fields[4])
    else { return nil }
    self.minutes = minutes
    self.hours = hours
    self.days = days
    self.months = months
    // Both 0 and 7 mean Sunday.
    self.weekdays = (weekdays | weekdays >> 7) & 0x7f
    isEitherDay = !fields[2].hasPrefix("*") && !fields[4].hasPrefix("*")
    guard next(from: Timestamp(milliseconds: 0)) != nil else { return nil }
  }

  // MARK: Parsing

  private struct Field {
    let range: ClosedRange<Int>
    /// The lowercase names of the values, starting at `firstName`.
    var names: [String] = []
    var firstName = 0

    static let minute = Field(range: 0...59)
    static let hour = Field(range: 0...23)
    static let day = Field(range: 1...31)
    static let month = Field(
      range: 1...12,
      names: [
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
      ], firstName: 1)
    static let weekday = Field(
      range: 0...7, names: ["sun", "mon", "tue", "wed", "thu", "fri", "sat"])

    func read(_ text: Substring) -> UInt64? {
      var bits: UInt64 = 0
      for part in text.split(separator: ",", omittingEmptySubsequences: false) {
        guard let numbers = numbers(part) else { return nil }
        for number in numbers { bits |= 1 << UInt64(number) }
      }
      return bits
    }

    /// Parses `*`, `5`, `1-5`, `*/10` or `1-30/10`.
    private func numbers(_ part: Substring) -> StrideThrough<Int>? {
      let pieces = part.split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
      guard let span = pieces.first, let range = span == "*" ? range : self.range(span) else {
        return nil
      }
      guard pieces.count == 2 else {
        return stride(from: range.lowerBound, through: range.upperBound, by: 1)
      }
      guard span == "*" || span.contains("-"), let step = Self.decimal(pieces[1]), step > 0 else {
        return nil
      }
      return stride(from: range.lowerBound, through: range.upperBound, by: step)
    }

    private func range(_ span: Substring) -> ClosedRange<Int>? {
      let ends = span.split(separator: "-", maxSplits: 1, omittingEmptySubsequences: false)
      guard let first = ends.first.flatMap(number), var last = ends.last.flatMap(number) else {
        return nil
      }
      // A range such as fri-sun can end on Sunday.
      if last == 0, first > 0, range.upperBound == 7 { last = 7 }
      return first <= last ? first...last : nil
    }

    private func number(_ text: Substring) -> Int? {
      if let position = names.firstIndex(of: text.lowercased()) { return position + firstName }
      return Self.decimal(text).flatMap { range.contains($0) ? $0 : nil }
    }

    private static func decimal(_ text: Substring) -> Int? {
      let isDecimal = text.utf8.allSatisfy { UInt8(ascii: "0")...UInt8(ascii: "9") ~= $0 }
      return isDecimal ? Int(text) : nil
    }
  }

  // MARK: Evaluation

  private static let minutesOfDay: Int64 = 24 * 60
  /// 29 February falls on a given weekday every 28 years, or 40 across a century without a leap day.
  private static let daysMax: Int64 = 41 * 366

  /// Returns the first matching minute at or after `time`, or nil if there is none within forty years.
  func next(from time: Timestamp) -> Timestamp? {
    let minute = (time.milliseconds + 59_999).flooredQuotient(60_000)
    let today = minute.flooredQuotient(Self.minutesOfDay)
    for day in today..<(today + Self.daysMax) where holds(day: day) {
      let start = day == today ? Int(minute - today * Self.minutesOfDay) : 0
      guard let found = firstMinute(from: start) else { continue }
      return Timestamp(milliseconds: (day * Self.minutesOfDay + Int64(found)) * 60_000)
    }
    return nil
  }

  private func holds(day: Int64) -> Bool {
    let date = CivilDate(days: day)
    guard months >> UInt64(date.month) & 1 == 1 else { return false }
    // 1970-01-01 was a Thursday.
    let weekday = day + 4 - (day + 4).flooredQuotient(7) * 7
    let isDay = days >> UInt64(date.day) & 1 == 1
    let isWeekday = weekdays >> UInt64(weekday) & 1 == 1
    return isEitherDay ? isDay || isWeekday : isDay && isWeekday
  }

  /// Returns the first matching minute of the day at or after `start`. Both are counted from midnight.
  private func firstMinute(from start: Int) -> Int? {
    for hour in (start / 60)..<24 where hours >> UInt64(hour) & 1 == 1 {
      let first = hour == start / 60 ? start % 60 : 0
      let left = minutes >> UInt64(first)
      if left != 0 { return hour * 60 + first + left.trailingZeroBitCount }
    }
    return nil
  }
}
