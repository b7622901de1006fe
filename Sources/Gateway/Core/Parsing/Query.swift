// Parses and validates a query string. Unknown and repeated parameters are rejected.
import Wire

package struct Query {
  private var items: [(name: String, value: String)] = []

  static let encodingHint = "With curl, use -G --data-urlencode 'NAME=VALUE'."

  init() {}

  package init(_ raw: String, known: [String]) throws(Problem) {
    for part in raw.utf8.split(separator: UInt8(ascii: "&")) {
      let equals = part.firstIndex(of: UInt8(ascii: "=")) ?? part.endIndex
      let rawName = Substring(part[..<equals])
      let rawValue = equals == part.endIndex ? "" : Substring(part[part.index(after: equals)...])
      guard let name = PercentCoding.decoded(rawName, plusIsSpace: true),
        let value = PercentCoding.decoded(rawValue, plusIsSpace: true)
      else {
        throw Problem(
          .badParameter,
          "The query parameter \(rawName) has invalid percent-encoding or is not valid UTF-8. "
            + "Write a literal % as %25. \(Self.encodingHint)",
          facts: [("parameter", .text(String(rawName)))])
      }
      guard known.contains(name) else {
        var hint =
          known.isEmpty
          ? "This endpoint has no query parameters."
          : "Valid parameters: \(known.joined(separator: ", "))."
        if let previous = items.last?.name, previous == "where" || previous == "select" {
          hint +=
            " If this is part of `\(previous)`, join conditions with AND, and write a "
            + "literal & as %26."
        }
        throw Problem(
          .unknownField, "Unknown query parameter \(name). \(hint)",
          facts: [("parameter", .text(name))])
      }
      guard self[name] == nil else {
        throw Self.invalid(name, "The parameter appears more than once.")
      }
      items.append((name, value))
    }
  }

  /// The decoded value of a parameter. It is empty if the parameter has no value, and nil if it is absent.
  package subscript(name: String) -> String? { items.first { $0.name == name }?.value }

  package func without(_ names: [String]) -> Query {
    var query = self
    query.items.removeAll { names.contains($0.name) }
    return query
  }

  package static func invalid(_ name: String, _ reason: String) -> Problem {
    Problem(.badParameter, "\(name): \(reason)", facts: [("parameter", .text(name))])
  }

  package func integer(_ name: String, in range: ClosedRange<Int>) throws(Problem) -> Int? {
    guard let text = self[name] else { return nil }
    guard let value = Int(decimal: text), range.contains(value) else {
      throw Self.invalid(
        name, "The value must be an integer from \(range.lowerBound) to \(range.upperBound).")
    }
    return value
  }

  package func flag(_ name: String) throws(Problem) -> Bool? {
    switch self[name] {
    case nil: nil
    case "true": true
    case "false": false
    default: throw Self.invalid(name, "The value must be true or false.")
    }
  }

  /// Parses a duration such as `30s`, from zero to `max`.
  package func duration(_ name: String, max: Duration) throws(Problem) -> Duration? {
    guard let text = self[name] else { return nil }
    guard let value = DurationText.parse(text), value >= .zero, value <= max else {
      throw Self.invalid(
        name, "The value must be a duration such as 30s, up to \(DurationText.format(max)).")
    }
    return value
  }
}

/// Percent-encoding, RFC 3986 §2.1.
package enum PercentCoding {
  /// Returns the decoded text, or nil if an escape is invalid or the result is not UTF-8.
  package static func decoded(_ raw: some StringProtocol, plusIsSpace: Bool) -> String? {
    let bytes = raw.utf8
    let plus = UInt8(ascii: "+")
    if !bytes.contains(where: { $0 == UInt8(ascii: "%") || (plusIsSpace && $0 == plus) }) {
      return String(raw)
    }
    var decoded: [UInt8] = []
    decoded.reserveCapacity(bytes.count)
    var iterator = bytes.makeIterator()
    while let byte = iterator.next() {
      if byte == UInt8(ascii: "%") {
        guard let high = iterator.next()?.hexDigitValue, let low = iterator.next()?.hexDigitValue
        else { return nil }
        decoded.append(high << 4 | low)
      } else {
        decoded.append(plusIsSpace && byte == plus ? UInt8(ascii: " ") : byte)
      }
    }
    return String(validating: decoded, as: UTF8.self)
  }
}
