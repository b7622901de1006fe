// A piece of a bound statement, whose expressions and queries have yet to be bound.
import Wire

/// `"pow(\(base), \(exponent))"` creates one. `Binder` expands the parts without recursion.
struct Fragment: ExpressibleByStringInterpolation, StringInterpolationProtocol {
  enum Part {
    case text(String)
    /// Bytes of the user's text.
    case source(Range<Int>)
    case expression(Expression)
    case query(Query)
    /// These two enclose a result column without an alias, which gets this name if its text has changed.
    case resultStart
    case resultEnd(name: String)
  }

  var parts: [Part] = []

  init(parts: [Part]) { self.parts = parts }
  init(stringLiteral text: String) { parts = [.text(text)] }
  init(stringInterpolation: Fragment) { self = stringInterpolation }
  init(literalCapacity: Int, interpolationCount: Int) {}

  mutating func appendLiteral(_ text: String) {
    if case .text(let before) = parts.last {
      parts[parts.count - 1] = .text(before + text)
    } else if !text.isEmpty {
      parts.append(.text(text))
    }
  }

  mutating func appendInterpolation(_ text: String) { appendLiteral(text) }
  mutating func appendInterpolation(_ value: Expression) { parts.append(.expression(value)) }
  mutating func appendInterpolation(_ query: Query) { parts.append(.query(query)) }
  mutating func appendInterpolation(_ fragment: Fragment) { parts += fragment.parts }

  /// Separates the items with commas.
  mutating func appendInterpolation(_ items: [Fragment]) {
    parts += items.map(\.parts).joined(separator: [.text(", ")])
  }

  mutating func appendInterpolation(_ values: [Expression]) {
    appendInterpolation(values.map { Fragment(parts: [.expression($0)]) })
  }
}
