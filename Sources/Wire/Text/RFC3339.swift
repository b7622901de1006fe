// Parses and formats RFC 3339 timestamps, such as 2026-01-01T00:00:00.000Z.
import NIOCore

public enum RFC3339 {
  /// The length of the text that `write` produces.
  public static let byteCount = 24
  /// The timestamps of the years 0000 to 9999.
  static let range: ClosedRange<Int64> = -62_167_219_200_000...253_402_300_799_999

  /// Writes exactly `byteCount` bytes, in UTC. A time outside the years 0000 to 9999 is clamped to that range.
  public static func write(_ timestamp: Timestamp, into buffer: inout ByteBuffer) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: byteCount) { write(timestamp, to: $0) }
  }

  public static func text(_ timestamp: Timestamp) -> String {
    String(unsafeUninitializedCapacity: byteCount) {
      write(timestamp, to: UnsafeMutableRawBufferPointer($0))
    }
  }

  /// Returns the number of bytes written.
  private static func write(_ timestamp: Timestamp, to target: UnsafeMutableRawBufferPointer) -> Int
  {
    let milliseconds = min(max(timestamp.milliseconds, range.lowerBound), range.upperBound)
    let days = milliseconds.flooredQuotient(86_400_000)
    var remaining = milliseconds - days * 86_400_000
    let date = CivilDate(days: days)
    func put(_ number: Int64, _ position: Int, _ digits: Int) {
      var remaining = number
      for digit in stride(from: position + digits - 1, through: position, by: -1) {
        target[digit] = UInt8(truncatingIfNeeded: remaining % 10) + UInt8(ascii: "0")
        remaining /= 10
      }
    }
    put(date.year, 0, 4)
    target[4] = UInt8(ascii: "-")
    put(date.month, 5, 2)
    target[7] = UInt8(ascii: "-")
    put(date.day, 8, 2)
    target[10] = UInt8(ascii: "T")
    put(remaining / 3_600_000, 11, 2)
    remaining %= 3_600_000
    target[13] = UInt8(ascii: ":")
    put(remaining / 60_000, 14, 2)
    remaining %= 60_000
    target[16] = UInt8(ascii: ":")
    put(remaining / 1000, 17, 2)
    target[19] = UInt8(ascii: ".")
    put(remaining % 1000, 20, 3)
    target[23] = UInt8(ascii: "Z")
    return byteCount
  }

  /// Parses any RFC 3339 timestamp, or returns nil. Fractions of a millisecond are dropped, and a leap second counts as
  /// the following second. The UTC offset may omit its colon, as in the output of `date +%z`.
  public static func parse(_ text: String) -> Timestamp? {
    var text = text
    return text.withUTF8 { bytes in
      var reader = Reader(bytes: bytes)
      return reader.timestamp()
    }
  }

  /// Whether the text is exactly a value of the type `date`, `timestamp` or `timestamptz`.
  package static func isValid(_ text: UnsafeRawBufferPointer, as type: SQLType) -> Bool {
    var reader = Reader(bytes: text.assumingMemoryBound(to: UInt8.self))
    guard reader.date() != nil else { return false }
    if case .date = type { return reader.isAtEnd }
    guard reader.timeOfDay() != nil else { return false }
    if case .timestamp = type { return reader.isAtEnd }
    return reader.offset() != nil && reader.isAtEnd
  }

  private struct Reader {
    let bytes: UnsafeBufferPointer<UInt8>
    var position = 0

    var isAtEnd: Bool { position == bytes.count }

    mutating func timestamp() -> Timestamp? {
      guard let date = date(), let time = timeOfDay(), let offset = offset(), isAtEnd else {
        return nil
      }
      return Timestamp(milliseconds: date.days * 86_400_000 + time - offset * 60_000)
    }

    mutating func date() -> CivilDate? {
      guard let year = number(4), skip("-"), let month = number(2), skip("-"),
        let day = number(2), (1...12).contains(month),
        (1...CivilDate.daysIn(month: month, year: year)).contains(day)
      else { return nil }
      return CivilDate(year: year, month: month, day: day)
    }

    /// Parses the `T` and the time after it, in milliseconds.
    mutating func timeOfDay() -> Int64? {
      guard skip("T") || skip("t"), let hour = number(2), hour < 24, skip(":"),
        let minute = number(2), minute < 60, skip(":"), let second = number(2),
        second < 60 || (second == 60 && minute == 59), let fraction = skip(".") ? milliseconds() : 0
      else { return nil }
      return ((hour * 60 + minute) * 60 + second) * 1000 + (second == 60 ? 0 : fraction)
    }

    mutating func skip(_ letter: Unicode.Scalar) -> Bool {
      guard position < bytes.count, bytes[position] == UInt8(ascii: letter) else { return false }
      position += 1
      return true
    }

    mutating func digit() -> Int64? {
      guard position < bytes.count, bytes[position] &- UInt8(ascii: "0") <= 9 else { return nil }
      defer { position += 1 }
      return Int64(bytes[position] - UInt8(ascii: "0"))
    }

    mutating func number(_ digits: Int) -> Int64? {
      var number: Int64 = 0
      for _ in 0..<digits {
        guard let digit = digit() else { return nil }
        number = number * 10 + digit
      }
      return number
    }

    /// Parses one or more digits after the decimal point.
    mutating func milliseconds() -> Int64? {
      var milliseconds: Int64 = 0
      var scale: Int64 = 100
      guard position < bytes.count, bytes[position] &- UInt8(ascii: "0") <= 9 else { return nil }
      while let digit = digit() {
        milliseconds += digit * scale
        scale /= 10
      }
      return milliseconds
    }

    /// Parses the UTC offset, in minutes east of Greenwich.
    mutating func offset() -> Int64? {
      if skip("Z") || skip("z") { return 0 }
      let isWest = skip("-")
      guard isWest || skip("+"), let hours = number(2), hours < 24 else { return nil }
      _ = skip(":")
      guard let minutes = number(2), minutes < 60 else { return nil }
      return (isWest ? -1 : 1) * (hours * 60 + minutes)
    }
  }
}

// MARK: - Dates

// The conversions follow Howard Hinnant's "chrono-compatible low-level date algorithms". Internally a year starts in
// March, so that the leap day is its last day.

public struct CivilDate: Hashable, Sendable {
  public var year: Int64
  /// January is 1.
  public var month: Int64
  /// The first day of the month is 1.
  public var day: Int64

  public init(year: Int64, month: Int64, day: Int64) {
    self.year = year
    self.month = month
    self.day = day
  }

  /// - Parameter days: Days since 1970-01-01, negative for earlier dates.
  public init(days: Int64) {
    let shifted = days + 719_468
    let era = shifted.flooredQuotient(146_097)
    let dayOfEra = shifted - era * 146_097
    let yearOfEra =
      (dayOfEra - dayOfEra / 1460 + dayOfEra / 36_524 - dayOfEra / 146_096) / 365
    let dayOfYear = dayOfEra - (365 * yearOfEra + yearOfEra / 4 - yearOfEra / 100)
    let shiftedMonth = (5 * dayOfYear + 2) / 153
    month = shiftedMonth < 10 ? shiftedMonth + 3 : shiftedMonth - 9
    year = yearOfEra + era * 400 + (month <= 2 ? 1 : 0)
    day = dayOfYear - (153 * shiftedMonth + 2) / 5 + 1
  }

  /// Days since 1970-01-01.
  public var days: Int64 {
    let year = month <= 2 ? year - 1 : year
    let era = year.flooredQuotient(400)
    let yearOfEra = year - era * 400
    let dayOfYear = (153 * (month + (month > 2 ? -3 : 9)) + 2) / 5 + day - 1
    let dayOfEra = yearOfEra * 365 + yearOfEra / 4 - yearOfEra / 100 + dayOfYear
    return era * 146_097 + dayOfEra - 719_468
  }

  public static func daysIn(month: Int64, year: Int64) -> Int64 {
    switch month {
    case 2: year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) ? 29 : 28
    case 4, 6, 9, 11: 30
    default: 31
    }
  }
}

extension Int64 {
  /// Division that rounds down, for times before 1970.
  public func flooredQuotient(_ divisor: Int64) -> Int64 {
    let (quotient, remainder) = quotientAndRemainder(dividingBy: divisor)
    return remainder < 0 ? quotient - 1 : quotient
  }
}
