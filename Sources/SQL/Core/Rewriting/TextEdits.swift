// Collects changes to the tokens of a statement, and applies them in the right nesting.

struct TextEdits {
  private struct Wrapper {
    var range: ClosedRange<Int>
    var prefix: String
    var suffix: String
    /// A wrapper with a higher layer encloses one with the same range and a lower layer.
    var layer: Int
  }

  private let text: SQLText
  private var replacements: [Int: String] = [:]
  private var starting: [Int: [Wrapper]] = [:]
  private var ending: [Int: [Wrapper]] = [:]
  private(set) var count = 0

  init(_ text: SQLText) { self.text = text }

  mutating func replace(_ token: Int, with text: String) {
    count += 1
    replacements[token] = text
  }

  /// - Parameter isInnermost: Whether the text completes the expression itself, instead of taking its value.
  mutating func wrap(
    _ range: ClosedRange<Int>, _ prefix: String, _ suffix: String, isInnermost: Bool = false
  ) {
    count += 1
    let wrapper = Wrapper(
      range: range, prefix: prefix, suffix: suffix, layer: isInnermost ? -count : count)
    starting[range.lowerBound, default: []].append(wrapper)
    ending[range.upperBound, default: []].append(wrapper)
  }

  /// Adds text after a token and after all expressions that end there.
  mutating func append(_ text: String, after token: Int) { wrap(-1...token, "", text) }

  /// Replaces the tokens and the edits within them. Text that was appended after the last token stays.
  mutating func replace(_ range: ClosedRange<Int>, with text: String) {
    for token in range {
      replace(token, with: token == range.lowerBound ? text : "")
      starting[token]?.removeAll { $0.range.upperBound <= range.upperBound }
      ending[token]?.removeAll {
        $0.range.lowerBound >= range.lowerBound || token < range.upperBound
      }
    }
  }

  /// Returns the edited text of an expression or a source.
  func render(_ range: ClosedRange<Int>) -> String {
    func inside(_ wrappers: [Wrapper]?) -> [Wrapper] {
      (wrappers ?? []).filter {
        $0.range.lowerBound >= range.lowerBound
          ? $0.range.upperBound <= range.upperBound : $0.range.upperBound < range.upperBound
      }.sorted { ($0.range.count, $0.layer) < ($1.range.count, $1.layer) }
    }
    var parts: [String] = []
    for token in range where token >= 0 {
      parts += inside(starting[token]).reversed().map(\.prefix)
      parts.append(replacements[token] ?? text.source(of: token..<token + 1))
      parts += inside(ending[token]).map(\.suffix)
    }
    return parts.joined(separator: " ")
  }

  var result: String { render(-1...(text.tokens.count - 1)) }
}
