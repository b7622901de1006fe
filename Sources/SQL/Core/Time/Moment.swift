// The time that SQLite's date functions compute with, its modifiers and its formats.
import Glibc
import NIOCore
import Wire

struct Moment {
  /// 1970-01-01 as a Julian day number, in milliseconds.
  static let julianEpoch: Int64 = 210_866_760_000_000

  /// The date and time of day in `zone`, in milliseconds since 1970.
  private(set) var local: Int64
  private(set) var showsFraction = false
  private var zone: TimeZone?
  /// The time in UTC, while no modifier has changed `local`. It tells the two passes of a repeated hour apart.
  private var exact: Int64?

  init(milliseconds: Int64) { local = milliseconds }

  var milliseconds: Int64 { exact ?? zone?.time(ofLocal: local) ?? local }
  var julianDay: Double { Double(milliseconds + Self.julianEpoch) / 86_400_000 }
  var isPrintable: Bool { TimeFunctions.printableTimes.contains(local) }
  private var days: Int64 { local.flooredQuotient(CalendarUnit.day) }
  private var timeOfDay: Int64 { local - days * CalendarUnit.day }

  mutating func move(to zone: TimeZone) {
    let time = milliseconds
    (self.zone, exact, local) = (zone, time, time + zone.offset(at: time))
  }

  /// Returns false if the modifier is unknown.
  /// - Parameter modifier: In lowercase.
  mutating func apply(_ modifier: String) -> Bool {
    var date = CivilDate(days: days)
    switch modifier {
    case "subsec", "subsecond": showsFraction = true
    case "localtime": break
    case "start of day": set(days * CalendarUnit.day)
    case "start of week": set((days - CalendarUnit.weekday(ofDay: days - 1)) * CalendarUnit.day)
    case "start of month", "start of year":
      date.day = 1
      if modifier == "start of year" { date.month = 1 }
      set(date.days * CalendarUnit.day)
    default:
      if let text = modifier.removing(prefix: "weekday ") {
        guard let day = Int64(text), (0...6).contains(day) else { return false }
        set(local + (day - CalendarUnit.weekday(ofDay: days) + 7) % 7 * CalendarUnit.day)
      } else if modifier.first?.isLetter == true {
        guard let zone = TimeZone.named(modifier) else { return false }
        move(to: zone)
      } else {
        return shift(by: modifier)
      }
    }
    return true
  }

  private mutating func set(_ time: Int64) { (local, exact) = (time, nil) }

  /// Applies `+3 days` or `-01:30`.
  private mutating func shift(by modifier: String) -> Bool {
    let words = modifier.split(separator: " ")
    if words.count == 1 {
      let digits = Array(modifier.utf8.drop { $0 == 0x2b || $0 == 0x2d })
      guard let amount = digits.withUnsafeBytes({ TimeText(timeOfDay: $0) }) else { return false }
      set(local + (modifier.first == "-" ? -amount.milliseconds : amount.milliseconds))
      return true
    }
    guard words.count == 2, var amount = Double(words[0]) else { return false }
    let unit = words[1].last == "s" ? words[1].dropLast() : words[1]
    let sizes: [Substring: Double] = [
      "second": 1, "minute": 60, "hour": 3600, "day": 86_400, "week": 604_800, "month": 2_592_000,
      "year": 31_536_000,
    ]
    guard let seconds = sizes[unit], abs(amount * seconds) < 4e11 else { return false }
    if unit == "month" || unit == "year" {
      // As in SQLite, a day that the month lacks overflows into the next one.
      let date = CivilDate(days: days)
      let months = date.year * 12 + date.month - 1 + Int64(amount) * (unit == "year" ? 12 : 1)
      let year = months.flooredQuotient(12)
      let moved = CivilDate(year: year, month: months - year * 12 + 1, day: date.day)
      set(moved.days * CalendarUnit.day + timeOfDay)
      amount -= amount.rounded(.towardZero)
    }
    let change = Int64((amount * 1000 * seconds).rounded())
    guard let zone, seconds < 86_400 else {
      set(local + change)
      return true
    }
    // Hours are elapsed time, while days keep the time of day.
    exact = milliseconds + change
    move(to: zone)
    return true
  }

  /// Returns false if the format has an unknown code.
  func write(format: RawBytes, into buffer: inout ByteBuffer) -> Bool {
    var isCode = false
    for byte in format {
      if isCode {
        guard write(code: Unicode.Scalar(byte), into: &buffer) else { return false }
      } else if byte != UInt8(ascii: "%") {
        buffer.writeInteger(byte)
      }
      isCode = !isCode && byte == UInt8(ascii: "%")
    }
    return !isCode
  }

  /// Writes RFC 3339 text with the zone's offset.
  func writeWithOffset(into buffer: inout ByteBuffer) {
    let seconds = (local - milliseconds) / 1000
    guard seconds != 0, seconds % 60 == 0, isPrintable else {
      return RFC3339.write(Timestamp(milliseconds: milliseconds), into: &buffer)
    }
    _ = write(format: RawBytes(literal: "%FT%R:%f"), into: &buffer)
    buffer.writeASCII(seconds < 0 ? "-" : "+")
    Self.write(abs(seconds) / 3600, into: &buffer)
    buffer.writeASCII(":")
    Self.write(abs(seconds) / 60 % 60, into: &buffer)
  }

  private func write(code: Unicode.Scalar, into buffer: inout ByteBuffer) -> Bool {
    let date = CivilDate(days: days)
    let (hour, weekday) = (timeOfDay / 3_600_000, CalendarUnit.weekday(ofDay: days))
    func put(_ number: Int64, digits: Int = 2, padding: Unicode.Scalar = "0") {
      Self.write(number, digits: digits, padding: padding, into: &buffer)
    }
    func dayOfYear(_ day: Int64) -> Int64 {
      day - CivilDate(year: CivilDate(days: day).year, month: 1, day: 1).days
    }
    // The Thursday of an ISO week decides its year.
    let thursday = days + 3 - (weekday + 6) % 7
    switch code {
    case "Y": put(date.year, digits: 4)
    case "y": put(date.year % 100)
    case "m": put(date.month)
    case "d", "e": put(date.day, padding: code == "d" ? "0" : " ")
    case "H", "k": put(hour, padding: code == "H" ? "0" : " ")
    case "I", "l": put((hour + 11) % 12 + 1, padding: code == "I" ? "0" : " ")
    case "M": put(timeOfDay / 60_000 % 60)
    case "S": put(timeOfDay / 1000 % 60)
    case "f":
      put(timeOfDay / 1000 % 60)
      buffer.writeASCII(".")
      put(timeOfDay % 1000, digits: 3)
    case "p": buffer.writeString(hour < 12 ? "AM" : "PM")
    case "P": buffer.writeString(hour < 12 ? "am" : "pm")
    case "F": return write(format: RawBytes(literal: "%Y-%m-%d"), into: &buffer)
    case "R": return write(format: RawBytes(literal: "%H:%M"), into: &buffer)
    case "T": return write(format: RawBytes(literal: "%H:%M:%S"), into: &buffer)
    case "j": put(dayOfYear(days) + 1, digits: 3)
    case "w": put(weekday, digits: 1)
    case "u": put((weekday + 6) % 7 + 1, digits: 1)
    case "U": put((dayOfYear(days) + 7 - weekday) / 7)
    case "W": put((dayOfYear(days) + 7 - (weekday + 6) % 7) / 7)
    case "V": put(dayOfYear(thursday) / 7 + 1)
    case "G": put(CivilDate(days: thursday).year, digits: 4)
    case "g": put(CivilDate(days: thursday).year % 100)
    case "a", "A":
      buffer.writeSubstring(TimeText.dayNames[Int(weekday)].prefix(code == "a" ? 3 : .max))
    case "b", "B":
      buffer.writeSubstring(TimeText.monthNames[Int(date.month) - 1].prefix(code == "b" ? 3 : .max))
    case "z":
      let minutes = (local - milliseconds) / 60_000
      buffer.writeASCII(minutes < 0 ? "-" : "+")
      put(abs(minutes) / 60 * 100 + abs(minutes) % 60, digits: 4)
    case "s": buffer.writeString(String(milliseconds.flooredQuotient(1000)))
    case "J":
      var digits = [UInt8](repeating: 0, count: 40)
      let count = withVaList([julianDay]) { vsnprintf(&digits, 40, "%.16g", $0) }
      buffer.writeBytes(digits.prefix(Int(count)))
    case "%": buffer.writeASCII("%")
    default: return false
    }
    return true
  }

  private static func write(
    _ number: Int64, digits: Int = 2, padding: Unicode.Scalar = "0", into buffer: inout ByteBuffer
  ) {
    var limit: Int64 = 10
    for _ in 1..<max(digits, 1) {
      if number < limit { buffer.writeASCII(padding) }
      limit *= 10
    }
    JSONText.writeDecimal(number.magnitude, into: &buffer)
  }
}
