// Parses the unambiguous ways in which databases, logs and spreadsheets write a time.
import Wire

/// The date is `2026-03-05`, `2026/3/5`, `20260305T…`, `5 Mar 2026`, `05-Mar-2026` or `March 5, 2026`. A time of day
/// and an offset can follow.
struct TimeText {
  /// The date and time of day as written, in milliseconds since 1970.
  private(set) var wallMilliseconds: Int64 = 0
  /// The digits below a millisecond.
  private(set) var nanoseconds: Int64 = 0
  private(set) var offsetMilliseconds: Int64?
  private(set) var hasTimeOfDay = false

  /// A time without an offset is in UTC.
  var milliseconds: Int64 { wallMilliseconds - (offsetMilliseconds ?? 0) }

  var isLocalMidnight: Bool {
    offsetMilliseconds ?? 0 != 0 && wallMilliseconds % CalendarUnit.day == 0
  }

  private static let months = [
    "january", "february", "march", "april", "may", "june", "july", "august", "september",
    "october", "november", "december",
  ]
  static let monthNames = months.map { $0.prefix(1).uppercased() + $0.dropFirst() }
  static let dayNames = [
    "Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday",
  ]

  @inline(always)
  init?(_ text: RawBytes) {
    // Most other text ends here.
    guard text.count >= 8, text.count <= 96,
      text[0] &- 0x30 <= 9 || Self.mayStartName(text[0], text[1])
    else { return nil }
    var reader = Reader(text: text)
    guard read(&reader), TimeFunctions.printableTimes.contains(milliseconds) else { return nil }
  }

  /// Parses `12:00`, `12:00:30.5` and so on, as a time of 1970-01-01.
  init?(timeOfDay text: RawBytes) {
    var reader = Reader(text: text)
    guard readTimeOfDay(&reader, isCompact: false), readOffset(&reader) else { return nil }
  }

  /// Returns one bit that depends on a time's separators and offset, or 0 if the text is not a time.
  static func spelling(of text: RawBytes) -> UInt64 {
    guard let time = TimeText(text) else { return 0 }
    var hash = UInt64(truncatingIfNeeded: (time.offsetMilliseconds ?? -60_000) / 60_000)
    for byte in text where byte < UInt8(ascii: "0") || byte == UInt8(ascii: ":") {
      hash = hash &* 31 &+ UInt64(byte)
    }
    return 1 << (hash % 61)
  }

  /// Whether text that is not a time looks like one, as `03/05/2026` and `2026-03-05 12:00 CST` do.
  static func resemblesTime(_ text: RawBytes) -> Bool {
    guard text.count >= 6, text.count <= 64, text[0] &- 0x30 <= 9 else { return false }
    var reader = Reader(text: text)
    if reader.number(digits: 4...4) != nil {
      return reader.skip("-") && reader.number(digits: 2...2) != nil && reader.skip("-")
        && reader.number(digits: 2...2) != nil && (reader.skip(" ") || reader.skip("T"))
        && reader.number(digits: 1...2) != nil && reader.skip(":")
    }
    guard reader.number(digits: 1...2) != nil, case let separator = reader.next,
      reader.skip("/") || reader.skip(".") || reader.skip("-"),
      reader.number(digits: 1...2) != nil, reader.skip(separator),
      reader.number(digits: 4...4) != nil
        || (separator == "/" && reader.number(digits: 2...2) != nil)
    else { return false }
    return reader.isAtEnd || reader.next == " " || reader.next == ","
  }

  /// Whether a month or a day of the week can start with these letters.
  @inline(always)
  private static func mayStartName(_ first: UInt8, _ second: UInt8) -> Bool {
    switch (Unicode.Scalar(first | 0x20), Unicode.Scalar(second | 0x20)) {
    case ("j", "a"), ("j", "u"), ("f", "e"), ("f", "r"), ("m", "a"), ("m", "o"), ("a", "p"),
      ("a", "u"), ("s", "e"), ("s", "a"), ("s", "u"), ("o", "c"), ("n", "o"), ("d", "e"),
      ("t", "u"), ("t", "h"), ("w", "e"):
      true
    default: false
    }
  }

  private mutating func read(_ reader: inout Reader) -> Bool {
    var isCompact = false
    guard let date = Self.readDate(&reader, isCompact: &isCompact), (1...12).contains(date.month),
      date.day >= 1, date.day <= CivilDate.daysIn(month: date.month, year: date.year)
    else { return false }
    wallMilliseconds = date.days * 86_400_000
    if !isCompact {
      _ = reader.skip(",")
      let hasSeparator = reader.skipSpaces()
      if reader.isAtEnd { return true }
      guard hasSeparator || reader.skip("T") || reader.skip("t") || reader.skip(":") else {
        return false
      }
    }
    return readTimeOfDay(&reader, isCompact: isCompact) && readOffset(&reader)
  }

  private static func readDate(_ reader: inout Reader, isCompact: inout Bool) -> CivilDate? {
    if let year = reader.number(digits: 4...4) {
      let separator = reader.next
      if reader.skip("-") || reader.skip("/") {
        guard let month = reader.number(digits: 1...2), reader.skip(separator),
          let day = reader.number(digits: 1...2)
        else { return nil }
        return CivilDate(year: year, month: month, day: day)
      }
      guard let rest = reader.number(digits: 4...4), reader.skip("T") else { return nil }
      isCompact = true
      return CivilDate(year: year, month: rest / 100, day: rest % 100)
    }
    // The names are compared only if the text has a digit, which ordinary words do not.
    guard reader.text.contains(where: { $0 &- 0x30 <= 9 }) else { return nil }
    if reader.next > "9", reader.name(among: dayNames) != nil { reader.skipSeparators() }
    var day = reader.number(digits: 1...2)
    reader.skipSeparators()
    guard reader.next > "9", let month = reader.name(among: months) else { return nil }
    reader.skipSeparators()
    if day == nil {
      day = reader.number(digits: 1...2)
      guard reader.skipSeparators() else { return nil }
    }
    guard let day, let year = reader.number(digits: 4...4) else { return nil }
    return CivilDate(year: year, month: Int64(month + 1), day: day)
  }

  private mutating func readTimeOfDay(_ reader: inout Reader, isCompact: Bool) -> Bool {
    guard var hour = reader.number(digits: isCompact ? 2...2 : 1...2),
      isCompact || reader.skip(":"),
      let minute = reader.number(digits: 2...2), minute < 60
    else { return false }
    var (second, fraction): (Int64, Int64) = (0, 0)
    if isCompact ? reader.isAtDigit : reader.skip(":") {
      guard let read = reader.number(digits: 2...2), read < 60 || (read == 60 && minute == 59)
      else { return false }
      second = read
      if reader.skip(".") || reader.skip(",") {
        guard reader.isAtDigit else { return false }
        var scale: Int64 = 100_000_000
        while let digit = reader.number(digits: 1...1) {
          // A leap second counts as the start of the following second.
          if second < 60 { fraction += digit * scale }
          scale /= 10
        }
      }
    }
    reader.skipSpaces()
    if case let isAfternoon = reader.skip(word: "pm"), isAfternoon || reader.skip(word: "am") {
      guard (1...12).contains(hour) else { return false }
      hour = hour % 12 + (isAfternoon ? 12 : 0)
    }
    guard hour < 24 || (hour == 24 && minute + second + fraction == 0) else { return false }
    wallMilliseconds += ((hour * 60 + minute) * 60 + second) * 1000 + fraction / 1_000_000
    (nanoseconds, hasTimeOfDay) = (fraction % 1_000_000, true)
    return true
  }

  /// Reads to the end of the text. An abbreviation other than UTC and GMT is ambiguous without an offset before it.
  private mutating func readOffset(_ reader: inout Reader) -> Bool {
    reader.skipSpaces()
    if reader.skip(word: "z") || reader.skip(word: "utc") || reader.skip(word: "gmt") {
      offsetMilliseconds = 0
    }
    if case let isWest = reader.skip("-"), isWest || reader.skip("+") {
      guard let hours = reader.number(digits: 2...2), hours < 24 else { return false }
      var seconds = hours * 3600
      for unit: Int64 in [60, 1] where reader.skip(":") || reader.isAtDigit {
        guard let count = reader.number(digits: 2...2), count < 60 else { return false }
        seconds += count * unit
      }
      offsetMilliseconds = (isWest ? -seconds : seconds) * 1000
      if reader.skipSpaces() || reader.next == "[" {
        return reader.text[reader.position...].allSatisfy { $0 &- 0x30 > 9 }
      }
    }
    reader.skipSpaces()
    return reader.isAtEnd
  }

  private struct Reader {
    let text: RawBytes
    var position = 0

    var isAtEnd: Bool { position >= text.count }
    var next: Unicode.Scalar { Unicode.Scalar(isAtEnd ? 0 : text[position]) }
    var isAtDigit: Bool { next.value &- 0x30 <= 9 }

    mutating func skip(_ character: Unicode.Scalar) -> Bool {
      guard !isAtEnd, next == character else { return false }
      position += 1
      return true
    }

    /// - Parameter word: In lowercase. The text can have either case.
    mutating func skip(word: StaticString) -> Bool {
      let letters = RawBytes(literal: word)
      guard text.count - position >= letters.count else { return false }
      for index in letters.indices where text[position + index] | 0x20 != letters[index] {
        return false
      }
      position += letters.count
      return true
    }

    @discardableResult
    mutating func skipSpaces() -> Bool {
      let start = position
      while skip(" ") {}
      return position > start
    }

    @discardableResult
    mutating func skipSeparators() -> Bool {
      let start = position
      while skip(" ") || skip(",") || skip("-") || skip("/") || skip(".") {}
      return position > start
    }

    /// Reads as many digits as it may. It reads nothing if there are too few.
    mutating func number(digits: ClosedRange<Int>) -> Int64? {
      let start = position
      var number: Int64 = 0
      while position - start < digits.upperBound, isAtDigit {
        number = number * 10 + Int64(text[position] - 0x30)
        position += 1
      }
      if position - start >= digits.lowerBound { return number }
      position = start
      return nil
    }

    /// Reads a name or its first three letters, and returns its index.
    mutating func name(among names: [String]) -> Int? {
      let word = text[position...].prefix { ($0 | 0x20) &- 0x61 < 26 }
      let index = names.firstIndex { name in
        (word.count == 3 || word.count == name.utf8.count)
          && zip(word, name.utf8).allSatisfy { $0 | 0x20 == $1 | 0x20 }
      }
      if index != nil { position += word.count }
      return index
    }
  }
}
