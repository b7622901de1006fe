// The types that users can give the columns of a stream, and the JSON values that fit them.

package enum FieldType: Equatable, Sendable {
  case text, boolean, integer, bigint, double, numeric, date, timestamp, timestamptz, uuid, json
  case decimal(precision: UInt8, scale: UInt8)
  /// Text that is one of the column's values.
  case enumeration

  package static let named: KeyValuePairs<String, FieldType> = [
    "text": .text, "boolean": .boolean, "integer": .integer, "bigint": .bigint, "numeric": .numeric,
    "double precision": .double, "date": .date, "timestamp": .timestamp,
    "timestamptz": .timestamptz, "uuid": .uuid, "json": .json, "enum": .enumeration,
  ]
  package static let precisionMax: UInt8 = 38

  /// Accepts the names in `named`, and `numeric(10,2)`.
  package init?(_ name: String) {
    if let type = Self.named.first(where: { $0.key == name })?.value {
      self = type
      return
    }
    let numbers = name.removing(prefix: "numeric(")?.dropLast().split(separator: ",") ?? []
    guard name.hasSuffix(")"), numbers.count == 2, let precision = UInt8(numbers[0]),
      let scale = UInt8(numbers[1].drop { $0 == " " }), scale <= precision,
      (1...Self.precisionMax).contains(precision)
    else { return nil }
    self = .decimal(precision: precision, scale: scale)
  }

  package var name: String {
    if case .decimal(let precision, let scale) = self { return "numeric(\(precision),\(scale))" }
    return Self.named.first { $0.value == self }?.key ?? ""
  }

  /// See `DeclaredColumn.scale`.
  package var scale: Int? {
    if case .decimal(_, let scale) = self { return Int(scale) }
    return self == .numeric ? DeclaredColumn.anyScale : nil
  }

  /// Completes the sentence "The field must be".
  package var expectation: String {
    switch self {
    case .text, .enumeration: "a string"
    case .boolean: "true or false"
    case .integer: "a whole number of up to 32 bits, without quotes"
    case .bigint: "a whole number of up to 64 bits, without quotes"
    case .double, .numeric: "a number without quotes"
    case .decimal(let precision, let scale):
      "a number without quotes, with up to \(precision - scale) digits before the point and "
        + "\(scale) after it"
    case .date: "a date such as \"2026-01-31\""
    case .timestamp: "a time without a zone, such as \"2026-01-31T12:00:00\""
    case .timestamptz: "a time with a zone, such as \"2026-01-31T12:00:00Z\""
    case .uuid: "a UUID in lowercase"
    case .json: "a JSON value"
    }
  }

  /// - Parameter json: A valid JSON value other than null.
  @inline(__always)
  package func accepts(_ json: UnsafeRawBufferPointer) -> Bool {
    let first = json[0]
    let isText = first == UInt8(ascii: "\"")
    let isNumber = !isText && first <= UInt8(ascii: "9")
    var content: UnsafeRawBufferPointer { .init(rebasing: json[1..<json.count - 1]) }
    return switch self {
    case .json: true
    case .text, .enumeration: isText
    case .boolean: first == UInt8(ascii: "t") || first == UInt8(ascii: "f")
    case .integer: isNumber && Self.isInteger(json, upTo: UInt64(Int32.max))
    case .bigint: isNumber && Self.isInteger(json, upTo: UInt64(Int64.max))
    case .double, .numeric: isNumber
    case .decimal(let precision, let scale):
      isNumber && Self.isDecimal(json, wholeDigitsMax: Int(precision - scale), scale: Int(scale))
    case .date: isText && RFC3339.isValid(content, as: .date)
    case .timestamp: isText && RFC3339.isValid(content, as: .timestamp)
    case .timestamptz: isText && RFC3339.isValid(content, as: .timestamptz)
    case .uuid: isText && Self.isUUID(content)
    }
  }

  private static func isInteger(_ json: UnsafeRawBufferPointer, upTo highest: UInt64) -> Bool {
    let start = json[0] == UInt8(ascii: "-") ? 1 : 0
    guard json.count - start <= 19 else { return false }
    var magnitude: UInt64 = 0
    for index in start..<json.count {
      let digit = json[index] &- UInt8(ascii: "0")
      guard digit <= 9 else { return false }
      magnitude = magnitude &* 10 &+ UInt64(digit)
    }
    // As a key, -0 would differ from 0.
    return magnitude <= highest + UInt64(start) && magnitude >= start
  }

  /// Leading and trailing zeros do not count.
  private static func isDecimal(_ json: UnsafeRawBufferPointer, wholeDigitsMax: Int, scale: Int)
    -> Bool
  {
    var (digits, point, exponent) = (0, Int?.none, 0)
    var significant: (first: Int, last: Int)?
    for (index, byte) in json.enumerated() where byte != UInt8(ascii: "-") {
      if byte == UInt8(ascii: ".") {
        point = digits
      } else if byte > UInt8(ascii: "9") {
        exponent = Int(Int16(String(decoding: json[(index + 1)...], as: UTF8.self)) ?? .max)
        break
      } else {
        if byte != UInt8(ascii: "0") { significant = (significant?.first ?? digits, digits) }
        digits += 1
      }
    }
    guard let significant, case let units = (point ?? digits) + exponent else { return true }
    return units - significant.first <= wholeDigitsMax && significant.last - units < scale
  }

  private static func isUUID(_ text: UnsafeRawBufferPointer) -> Bool {
    text.count == 36
      && text.enumerated().allSatisfy { index, byte in
        index == 8 || index == 13 || index == 18 || index == 23
          ? byte == UInt8(ascii: "-")
          : byte &- UInt8(ascii: "0") <= 9 || byte &- UInt8(ascii: "a") <= 5
      }
  }
}
