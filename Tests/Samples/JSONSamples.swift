// Generates bytes, numbers and JSON from a seed, with a bias towards edge cases.
import Wire

extension Random {
  package mutating func bytes(_ count: Int) -> [UInt8] {
    (0..<count).map { _ in UInt8(truncatingIfNeeded: next()) }
  }

  package mutating func element<Element>(of choices: [Element]) -> Element {
    choices[below(choices.count)]
  }

  /// Returns a number whose size in bytes is uniformly distributed.
  package mutating func anySize() -> UInt64 { next() >> UInt64(below(64)) }

  /// Returns one line of JSON with arbitrary structure, whitespace, escapes and multibyte characters.
  package mutating func json(depth: Int = 0) -> String {
    switch below(depth > 4 ? 5 : 7) {
    case 0: return element(of: ["true", "false", "null"])
    case 1: return "\(Int64(truncatingIfNeeded: next()) >> Int64(below(63)))"
    case 2: return element(of: ["-0", "0.5", "1e9", "-1.25E-3", "0e+1", "12345678901234567890123"])
    case 3, 4: return jsonString()
    case 5:
      return "[" + (0..<below(4)).map { _ in json(depth: depth + 1) }.joined(separator: comma())
        + "]"
    default:
      let members = (0..<below(4)).map { _ in
        jsonString() + element(of: [":", " : ", ":\t"]) + json(depth: depth + 1)
      }
      return "{" + members.joined(separator: comma()) + "}"
    }
  }

  private mutating func comma() -> String { element(of: [",", ", ", " ,  ", "\t,"]) }

  package mutating func jsonString() -> String {
    let pieces = [
      "a", "key", "0123456789abcdef", "é", "水", "🌊", "\\n", "\\\"", "\\\\", "\\/", "\\u0000",
      "\\u00e9", "\\ud83c\\udf0a", " ", "\u{7f}", "\u{2028}",
    ]
    return "\"" + (0..<below(12)).map { _ in element(of: pieces) }.joined() + "\""
  }

  /// Returns a record value of at most 500 bytes: random JSON, or a value at the boundary between varint sizes.
  package mutating func value() -> String {
    guard oneIn(3) else {
      let json = json()
      return json.utf8.count <= 500 ? json : "[]"
    }
    let length = element(of: [1, 2, 3, 126, 127, 128, 129, 300])
    return length == 1 ? "7" : "\"" + String(repeating: "x", count: length - 2) + "\""
  }
}
