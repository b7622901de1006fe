// Reads the text of a filter's expression without a worker, to insert its parameters and to recognize simple forms.
import Wire

/// The values of named parameters, as JSON text.
package struct FilterParameters {
  /// Its message is a complete sentence.
  package struct Fault: Error { package let message: String }

  fileprivate var values: [String: [UInt8]] = [:]

  /// - Parameter json: An object, or nil for no parameters.
  package init(json: String?) throws(Fault) {
    guard let json else { return }
    var values: [String: [UInt8]] = [:]
    let isObject = Array(json.utf8).withUnsafeBytes { bytes -> Bool in
      guard let range = try? JSONScanner.value(bytes) else { return false }
      let object = UnsafeRawBufferPointer(rebasing: bytes[range])
      return JSONScanner.forEachMember(in: object) { name, range in
        values[name] = Array(object[range])
        return true
      }
    }
    guard isObject else {
      throw Fault(message: "The value must be a JSON object, such as {\"id\":7} for :id.")
    }
    self.values = values
  }
}

package struct FilterText {
  private let bytes: [UInt8]
  private let tokens: [SQLToken]

  package init(_ text: String) {
    bytes = Array(text.utf8)
    tokens = SQLToken.all(in: bytes)
  }

  /// Returns the text of a token, or an empty string if there is none at `index`.
  private func text(at index: Int) -> String {
    tokens.indices.contains(index)
      ? String(decoding: bytes[tokens[index].range], as: UTF8.self) : ""
  }

  // MARK: Parameters

  /// Returns the expression with a literal in place of each parameter. An array provides the list of `IN (:name)`.
  package func inserting(_ parameters: FilterParameters) throws(FilterParameters.Fault) -> String {
    var result: [UInt8] = []
    var copied = 0
    // Parentheses tell a ticket's pattern from the values in it, which must not act as wildcards.
    let hasPattern = tokens.indices.contains {
      ["like", "ilike", "glob"].contains(text(at: $0).lowercased())
    }
    for (index, token) in tokens.enumerated() where token.kind == .parameter {
      let label = text(at: index)
      // The worker rejects the other forms.
      guard label.utf8.count > 1, !"?#".utf8.contains(bytes[token.range.lowerBound]) else {
        continue
      }
      let name = String(decoding: bytes[token.range].dropFirst(), as: UTF8.self)
      guard let json = parameters.values[name] else {
        throw FilterParameters.Fault(
          message: "The parameter \(label) has no value. Send it in `params`.")
      }
      let isList = [-2, -1, 1].map { text(at: index + $0).lowercased() } == ["in", "(", ")"]
      let literals = json.withUnsafeBytes { json -> [[UInt8]?] in
        guard isList, json.first == UInt8(ascii: "[") else { return [Self.literal(json)] }
        var elements: [[UInt8]?] = []
        JSONScanner.forEachElement(in: json) { range in
          elements.append(Self.literal(UnsafeRawBufferPointer(rebasing: json[range])))
          return true
        }
        return elements
      }
      guard !literals.contains(nil) else {
        throw FilterParameters.Fault(
          message: "The parameter \(label) must be a number, a boolean, null or text without "
            + "U+0000. An array of such values requires the form IN (\(label)).")
      }
      // The spaces keep a literal from merging with an adjacent token.
      result += bytes[copied..<token.range.lowerBound]
      result += (hasPattern && !isList ? " (" : " ").utf8
      result += literals.compactMap { $0 }.joined(separator: [UInt8(ascii: ",")])
      result += (hasPattern && !isList ? ") " : " ").utf8
      copied = token.range.upperBound
    }
    result += bytes[copied...]
    return String(decoding: result, as: UTF8.self)
  }

  /// Returns nil if the JSON value has no SQL literal.
  private static func literal(_ json: UnsafeRawBufferPointer) -> [UInt8]? {
    switch Unicode.Scalar(json[0]) {
    case "{", "[": return nil
    // Without parentheses, `x = NULL` would be rejected as a mistake.
    case "n": return Array("(NULL)".utf8)
    case "t": return Array("1".utf8)
    case "f": return Array("0".utf8)
    case "-": return Array("(\(String(decoding: json, as: UTF8.self)))".utf8)
    case "\"":
      let quote = UInt8(ascii: "'")
      var literal = [quote]
      for byte in JSONScanner.unescaped(json) {
        guard byte != 0 else { return nil }
        if byte == quote { literal.append(quote) }
        literal.append(byte)
      }
      return literal + [quote]
    default: return Array(json)
    }
  }

  // MARK: Forms

  /// Returns the first of `names` that the expression uses as a column, with or without quotes.
  package func firstColumn(of names: [String]) -> String? {
    for token in tokens where token.kind == .word || token.kind == .quotedName {
      let name =
        token.kind == .word ? bytes[token.range] : bytes[token.range].dropFirst().dropLast()
      if let found = names.first(where: { $0.utf8.elementsEqual(name) }) { return found }
    }
    return nil
  }

  /// Whether a `*` stands for all columns.
  package var hasStar: Bool {
    tokens.indices.contains {
      text(at: $0) == "*"
        && ["", "select", "distinct", "all", ",", "."].contains(text(at: $0 - 1).lowercased())
    }
  }

  /// The number of comparisons, if the expression consists only of `name = literal` and `name IN (literals)`, joined
  /// with AND.
  var comparisonCount: Int? {
    let shape = tokens.indices.map { index -> Character in
      let text = text(at: index)
      switch tokens[index].kind {
      case .string: return "l"
      case .quotedName: return "n"
      case .number where text.utf8.allSatisfy({ "0123456789".utf8.contains($0) }): return "l"
      case .word: return text.lowercased() == "and" ? "&" : text.lowercased() == "in" ? "i" : "n"
      case .symbol where ["=", "(", ")", ","].contains(text): return Character(text)
      default: return "?"
      }
    }
    let comparisons = shape.split(separator: "&", omittingEmptySubsequences: false).map {
      String($0)
    }
    let areSimple = comparisons.allSatisfy { comparison in
      let furtherItems = String(repeating: ",l", count: max(0, comparison.count - 5) / 2)
      return ["n=l", "n==l", "ni(l\(furtherItems))"].contains(comparison)
    }
    return areSimple ? comparisons.count : nil
  }
}
