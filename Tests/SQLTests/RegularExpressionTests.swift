// Tests the matcher behind REGEXP, also against the standard library's on seeded random patterns.
import Samples
import Testing
import Wire

@testable import SQL
@testable import SQLCore

@Suite struct RegularExpressionTests {
  private func occurs(_ pattern: String, in text: String) throws -> Bool {
    let expression = try RegularExpression(pattern)
    return try Array(text.utf8).withUnsafeBytes { try expression.occurs(in: $0) { false } }
  }

  @Test(arguments: [
    ("(?i)^[a-c]+X$", "AbCx", true), ("(?i)[^a]", "A", false), ("^.$", "🌊", true), ("", "", true),
    ("\\bcat\\b", "a cat.", true), ("\\bcat\\b", "cats", false), ("[]-]", "-", true),
    ("^\\u00e9{2}$", "éé", true), ("a{x", "a{x", true), ("[\\d.]+\\s\\W", "1.5 %", true),
    ("^(a+)+$", String(repeating: "a", count: 2000) + "b", false),
  ])
  func matches(pattern: String, text: String, expected: Bool) throws {
    #expect(try occurs(pattern, in: text) == expected)
  }

  @Test(arguments: [
    "(", ")", "[a", "*", "a**", "(a)\\1", "(?=a)", "[b-a]", "a{2,1}", "a{1001,}", "\\",
    "[[:alpha:]]",
    "(a{1000}){1000}", "((){1000}){1000}", String(repeating: "(", count: 1000),
  ])
  func rejects(pattern: String) {
    #expect(throws: SQLError.self) { try RegularExpression(pattern) }
  }

  @Test(arguments: seeds(20)) func agreesWithTheStandardLibrary(seed: UInt64) throws {
    var random = Random(seed: seed)
    func pattern(depth: Int) -> String {
      (0...random.below(3)).map { _ in
        let atom =
          depth < 2 && random.oneIn(4)
          ? "(?:\(pattern(depth: depth + 1))|\(pattern(depth: depth + 1)))"
          : random.element(of: ["a", "b", ".", "[ab]", "[^a]", "\\d", "é"])
        return atom + random.element(of: ["", "", "", "*", "+", "?", "{2}", "{1,2}", "+?"])
      }.joined()
    }
    for _ in 0..<40 {
      let pattern = (random.oneIn(2) ? "^" : "") + pattern(depth: 0) + (random.oneIn(2) ? "$" : "")
      let reference = try Regex(pattern)
      for _ in 0..<8 {
        let text = (0..<random.below(6)).map { _ in random.element(of: ["a", "b", "1", "é"]) }
          .joined()
        #expect(try occurs(pattern, in: text) == text.contains(reference), "\(pattern) in \(text)")
      }
    }
  }
}
