// PostgreSQL's `interval`, and a time with microseconds to which one can be added.
import Wire

struct Interval {
  static let dayMicroseconds: Int64 = 86_400_000_000

  var months: Int64 = 0
  var days: Int64 = 0
  var microseconds: Int64 = 0

  /// The months and microseconds of each unit.
  private static let units: [String: (months: Double, microseconds: Double)] = {
    let all: [(String, Double, Double)] = [
      ("us microsecond", 0, 1), ("ms millisecond", 0, 1e3), ("s sec second", 0, 1e6),
      ("m min minute", 0, 6e7), ("h hr hour", 0, 3.6e9), ("d day", 0, 8.64e10),
      ("w week", 0, 6.048e11), ("mon month", 1, 0), ("y yr year", 12, 0), ("decade", 120, 0),
    ]
    return Dictionary(
      uniqueKeysWithValues: all.flatMap { names, months, microseconds in
        Set(words: names).map { ($0, (months, microseconds)) }
      })
  }()

  static func explainInvalid(_ text: String) -> String {
    "\(String(text.prefix(80)).sqlLiteral) is not an interval such as '90 minutes', "
      + "'1 month 2 days', '01:30:00' or 'P1DT2H'."
  }

  /// A number is in milliseconds, like the difference of two times.
  init?(_ value: SQLValue) {
    if case .text(let text) = value {
      self.init(text.string)
    } else if let number = value.number, abs(number) < 4e14 {
      self.init()
      let total = Int64((number * 1000).rounded())
      (days, microseconds) = total.quotientAndRemainder(dividingBy: Self.dayMicroseconds)
    } else {
      return nil
    }
  }

  /// Reads `1 year 2 mons 3 days 04:05:06`, `2 hours ago`, `1.5h` or ISO 8601.
  init?(_ text: String) {
    var rest = text.asciiLowercased.drop { $0 == " " || $0 == "@" }
    let isISO = rest.first == "p"
    if isISO { rest.removeFirst() }
    var (isInTime, isEmpty) = (false, true)
    while true {
      rest = rest.drop { $0 == " " || $0 == "," }
      if isISO, rest.first == "t" { (isInTime, rest) = (true, rest.dropFirst()) }
      if rest.isEmpty || rest == "ago" { break }
      let quantity =
        rest.prefix(1) + rest.dropFirst().prefix { $0.isNumber || $0 == "." || $0 == ":" }
      rest = rest.dropFirst(quantity.count).drop { $0 == " " }
      isEmpty = false
      if quantity.contains(":") {
        guard addClock(quantity) else { return nil }
        continue
      }
      var name = String(isISO ? rest.prefix(1) : rest.prefix(while: \.isLetter))
      rest = rest.dropFirst(name.count)
      if isISO, !isInTime, name == "m" { name = "mon" }
      if name.isEmpty, rest.isEmpty { name = "s" }
      guard let count = Double(quantity),
        let unit = Self.units[name]
          ?? (name.last == "s" ? Self.units[String(name.dropLast())] : nil),
        add(
          months: count * unit.months,
          days: unit.microseconds >= 8.64e10 ? count * unit.microseconds / 8.64e10 : 0,
          microseconds: unit.microseconds < 8.64e10 ? count * unit.microseconds : 0)
      else { return nil }
    }
    guard !isEmpty else { return nil }
    if rest == "ago" { (months, days, microseconds) = (-months, -days, -microseconds) }
  }

  private init() {}

  private mutating func addClock(_ text: Substring) -> Bool {
    let parts = text.drop { $0 == "-" || $0 == "+" }.split(
      separator: ":", omittingEmptySubsequences: false)
    let numbers = parts.compactMap { Double($0) }
    guard numbers.count == parts.count, numbers.count <= 3,
      numbers.dropFirst().allSatisfy({ $0 < 60 })
    else { return false }
    let seconds = zip(numbers, [3600, 60, 1]).reduce(0) { $0 + $1.0 * $1.1 }
    return add(months: 0, days: 0, microseconds: (text.first == "-" ? -1e6 : 1e6) * seconds)
  }

  /// A fraction of a month counts as 30 days, and one of a day as 24 hours. Returns false beyond 10,000 years.
  private mutating func add(months: Double, days: Double, microseconds: Double) -> Bool {
    let days = days + ((months - months.rounded(.towardZero)) * 3e7).rounded() / 1e6
    let microseconds = microseconds + (days - days.rounded(.towardZero)) * 8.64e10
    guard abs(Double(self.months) + months) <= 12e4, abs(Double(self.days) + days) <= 4e6,
      abs(Double(self.microseconds) + microseconds) <= 4e17
    else { return false }
    self.months += Int64(months)
    self.days += Int64(days)
    self.microseconds += Int64(microseconds.rounded())
    return true
  }

  func multiplied(by factor: Double) -> Interval? {
    var product = Interval()
    let fits = product.add(
      months: Double(months) * factor, days: Double(days) * factor,
      microseconds: Double(microseconds) * factor)
    return fits ? product : nil
  }

  /// The length by which intervals are compared, in which a month has 30 days.
  var totalMicroseconds: Int64 { (months * 30 + days) * Self.dayMicroseconds + microseconds }

  /// Nil if the length depends on the calendar, or is not a whole number of milliseconds.
  var fixedMilliseconds: Int64? {
    months == 0 && microseconds % 1000 == 0 ? totalMicroseconds / 1000 : nil
  }
}

/// A time of the years 0000 to 9999.
struct Instant {
  /// Since 1970.
  private(set) var microseconds: Int64

  init?(microseconds: Int64) {
    guard TimeFunctions.printableTimes.contains(microseconds.flooredQuotient(1000)) else {
      return nil
    }
    self.microseconds = microseconds
  }

  /// Takes a time in text, or a number of milliseconds.
  init?(_ value: SQLValue) {
    switch value {
    case .text(let text):
      guard let time = TimeText(text) else { return nil }
      self.init(microseconds: time.milliseconds * 1000 + (time.nanoseconds + 500) / 1000)
    case .integer(let number) where number.magnitude < 1 << 50:
      self.init(microseconds: number * 1000)
    case .real(let number) where abs(number) < 1e15:
      self.init(microseconds: Int64((number * 1000).rounded()))
    default: return nil
    }
  }

  var milliseconds: Int64 { microseconds.flooredQuotient(1000) }
  var days: Int64 { microseconds.flooredQuotient(Interval.dayMicroseconds) }
  var microsecondsOfDay: Int64 { microseconds - days * Interval.dayMicroseconds }

  /// A day that the new month lacks becomes its last day.
  func adding(_ interval: Interval) -> Instant? {
    var date = CivilDate(days: days)
    let months = date.year * 12 + date.month - 1 + interval.months
    date.year = months.flooredQuotient(12)
    date.month = months - date.year * 12 + 1
    date.day = min(date.day, CivilDate.daysIn(month: date.month, year: date.year))
    return Instant(
      microseconds: (date.days + interval.days) * Interval.dayMicroseconds + microsecondsOfDay
        + interval.microseconds)
  }

  /// RFC 3339 without the final `Z`, with three decimals or, if necessary, six.
  var localText: String {
    let rest = microseconds - milliseconds * 1000
    return RFC3339.text(Timestamp(milliseconds: milliseconds)).dropLast()
      + (rest == 0 ? "" : String(String(1000 + rest).dropFirst()))
  }
}
