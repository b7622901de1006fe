// The digits of a decimal of any length, and the SQL value and the sort key that stand for them.
import Glibc
import Wire

/// A decimal has exactly one SQL value, so that SQLite's equality and grouping are right:
///
/// - a real if it is a `ShortDecimal`,
/// - otherwise an integer if it fits,
/// - and otherwise a blob of its digits, which is called a *long decimal*.
///
/// SQLite orders blobs after all numbers. `LongDecimalRules.swift` keeps long decimals from what would misread them.
struct DecimalDigits {
  /// Bounds the zeros that an exponent can add.
  private static let exponentMax = 20_000
  private static let zero = UInt8(ascii: "0")

  /// The number is 0.`digits` times 10 to the power of `exponent`. The digits neither start nor end with a zero.
  private(set) var digits: [UInt8] = []
  private(set) var exponent = 0
  private(set) var isNegative = false

  /// Returns nil unless the text spells a number.
  init?(_ text: some Collection<UInt8>) {
    let trimmed = text.drop { $0 <= 0x20 }
    var rest = trimmed.dropFirst("+-".utf8.contains(trimmed.first ?? 0) ? 1 : 0)
    var (hasPoint, hasDigit) = (false, false)
    digits.reserveCapacity(40)
    while let byte = rest.first, byte &- Self.zero <= 9 || byte == UInt8(ascii: ".") && !hasPoint {
      rest = rest.dropFirst()
      guard byte >= Self.zero else {
        hasPoint = true
        continue
      }
      hasDigit = true
      if byte != Self.zero || !digits.isEmpty { digits.append(byte) } else { exponent -= 1 }
      if !hasPoint { exponent += 1 }
    }
    if rest.contains(where: { $0 > 0x20 }) {
      let power = Int16(String(decoding: rest.dropFirst().filter { $0 > 0x20 }, as: UTF8.self))
      guard rest.first.map({ $0 | 0x20 }) == UInt8(ascii: "e"), let power else { return nil }
      exponent += Int(power)
    }
    guard hasDigit, abs(exponent) <= Self.exponentMax else { return nil }
    isNegative = trimmed.first == UInt8(ascii: "-")
    trimZeros()
  }

  /// A real counts as its shortest digits.
  init?(_ value: SQLValue) {
    switch value {
    case .null: return nil
    case .real(let number): self.init(number.description.utf8)
    case .integer, .boolean: self.init(String(value.exactInteger ?? 0).utf8)
    case .text(let bytes), .json(let bytes), .blob(let bytes): self.init(bytes)
    }
  }

  private mutating func trimZeros() {
    while digits.last == Self.zero { digits.removeLast() }
    if digits.isEmpty { (exponent, isNegative) = (0, false) }
  }

  /// The number of digits after the point.
  var scale: Int { max(digits.count - exponent, 0) }

  /// The number times 10 to the power of `scale`, or nil if that has more than 38 digits.
  var units: Int128? {
    guard max(exponent, digits.count) <= LongDecimal.digitsMax else { return nil }
    let magnitude = digits.reduce(Int128(0)) { $0 &* 10 &+ Int128($1 &- Self.zero) }
    return (isNegative ? -magnitude : magnitude)
      * LongDecimal.powers[max(exponent - digits.count, 0)]
  }

  /// Spells the number without an exponent, and with at least `places` digits after the point.
  func text(places: Int = 0) -> [UInt8] {
    func zeros(_ count: Int) -> Repeated<UInt8> { repeatElement(Self.zero, count: max(count, 0)) }
    var text: [UInt8] = isNegative ? [UInt8(ascii: "-")] : []
    text += digits.prefix(max(exponent, 0))
    text += zeros(exponent > 0 ? exponent - digits.count : 1)
    guard scale > 0 || places > 0 else { return text }
    text.append(UInt8(ascii: "."))
    return text + zeros(-exponent) + digits.dropFirst(max(exponent, 0)) + zeros(places - scale)
  }

  var owned: OwnedValue {
    guard let units = units.flatMap(Int64.init(exactly:)) else { return .json(text()) }
    if let real = ShortDecimal(units: units, scale: scale).real { return .real(real) }
    return scale == 0 ? .integer(units) : .json(text())
  }

  var nearest: Double { Double(String(decoding: text(), as: UTF8.self)) ?? .nan }

  /// The nearest real that compares with every `ShortDecimal` as the number itself does.
  var comparable: Double {
    let real = nearest
    guard ShortDecimal(real) != nil, let other = Self(.real(real))?.key, other != key else {
      return real
    }
    return key.lexicographicallyPrecedes(other) ? real.nextDown : real.nextUp
  }

  enum Rounding: Int32 {
    /// A half is rounded away from zero.
    case round
    case trunc, floor, ceil
  }

  mutating func round(to places: Int, _ rule: Rounding) {
    let kept = exponent + places
    guard kept < digits.count, !digits.isEmpty else { return }
    let grows =
      rule == .round
      ? kept >= 0 && digits[kept] >= Self.zero + 5 : rule == (isNegative ? .floor : .ceil)
    digits.removeLast(digits.count - max(kept, 0))
    guard grows else { return trimZeros() }
    while digits.last == Self.zero + 9 { digits.removeLast() }
    if digits.isEmpty { exponent = max(exponent, -places) + 1 }
    digits.append((digits.popLast() ?? Self.zero) + 1)
  }

  // MARK: Sort keys

  /// Bytes that sort like the numbers. Views store them for `min` and `max`.
  var key: [UInt8] {
    guard !digits.isEmpty else { return [2] }
    let biased = UInt16(exponent + 1 << 15)
    let magnitude = [UInt8(biased >> 8), UInt8(biased & 0xff)] + digits + [0]
    return isNegative ? [1] + magnitude.map { ~$0 } : [3] + magnitude
  }

  init(key: RawBytes) {
    guard key.count > 4 else { return }
    isNegative = key[0] == 1
    let magnitude = key.dropFirst().dropLast().map { [isNegative] in isNegative ? ~$0 : $0 }
    exponent = (Int(magnitude[0]) << 8 | Int(magnitude[1])) - 1 << 15
    digits = Array(magnitude[2...])
  }
}

extension SQLValue {
  /// The digits of a long decimal.
  var longDecimal: DecimalDigits? {
    switch self {
    case .json(let bytes), .blob(let bytes): DecimalDigits(bytes)
    default: nil
    }
  }

  /// Like `decoding(json:_:)`, but keeps all digits of a number if the field is a declared decimal that `mayBeLong`.
  @inline(always)
  static func decoding(json: RawBytes, mayBeLong: Bool, _ body: (SQLValue) -> Void) {
    guard mayBeLong, json.count > 16 || json.contains(where: { $0 | 0x20 == UInt8(ascii: "e") }),
      let digits = DecimalDigits(json)
    else {
      return decoding(json: json, body)
    }
    digits.owned.withValue(body)
  }
}
