// The sizes of time buckets, including those whose length depends on the calendar and the time zone.
import Wire

enum CalendarUnit {
  case milliseconds(Int64)
  /// Weeks start on Monday.
  case weeks(Int64)
  case months(Int64)

  static let day: Int64 = 86_400_000

  /// Parses a duration such as `5m`, `1w` or `3mo`, or words such as `month` and `15 minutes`.
  init?(_ text: String) {
    let digits = text.prefix(while: \.isNumber)
    var name = String(text.dropFirst(digits.count).drop { $0 == " " }).asciiLowercased
    // `1M` could be a minute or a month.
    guard !text.hasSuffix("M"), let count = digits.isEmpty ? 1 : Int64(digits),
      (1...1 << 32).contains(count)
    else { return nil }
    if name.utf8.count > 3, name.last == "s" { name.removeLast() }
    switch name {
    case "ms", "millisecond": self = .milliseconds(count)
    case "s", "second": self = .milliseconds(count * 1000)
    case "m", "minute": self = .milliseconds(count * 60_000)
    case "h", "hour": self = .milliseconds(count * 3_600_000)
    case "d", "day": self = .milliseconds(count * Self.day)
    case "w", "week": self = .weeks(count)
    case "mo", "month": self = .months(count)
    case "quarter": self = .months(3 * count)
    case "y", "year": self = .months(12 * count)
    default: return nil
    }
  }

  /// The length of the longest bucket in UTC.
  var millisecondsMax: Int64 {
    switch self {
    case .milliseconds(let size): min(size, 1 << 50)
    case .weeks(let count): min(count, 1 << 20) * 7 * Self.day
    case .months(let count): min(count, 1 << 18) * 31 * Self.day
    }
  }

  /// Sunday is 0.
  static func weekday(ofDay day: Int64) -> Int64 { day + 4 - (day + 4).flooredQuotient(7) * 7 }

  /// Returns the start of the bucket that contains a time of the years 0000 to 9999.
  func start(containing time: Int64, in zone: TimeZone) -> Int64 {
    let offset = zone.offset(at: time)
    let local = time + offset
    let days = local.flooredQuotient(Self.day)
    switch self {
    case .milliseconds(let size):
      let start = local.flooredQuotient(size) * size
      // The hour that a change repeats is a bucket of its own.
      let isShort = size <= 3_600_000 && zone.offset(at: start - offset) == offset
      return isShort ? start - offset : zone.time(ofLocal: start)
    case .weeks(let count):
      // 1970-01-05 was a Monday.
      return zone.time(ofLocal: ((days - 4).flooredQuotient(7 * count) * 7 * count + 4) * Self.day)
    case .months(let count):
      let date = CivilDate(days: days)
      let months = (date.year * 12 + date.month - 1).flooredQuotient(count) * count
      let first = CivilDate(year: months / 12, month: max(months % 12, 0) + 1, day: 1)
      return zone.time(ofLocal: first.days * Self.day)
    }
  }
}
