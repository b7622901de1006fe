// Tests the text rules that several modules share: CSV cells, JSON escapes and ASCII classes.
import NIOCore
import Testing

@testable import Wire

@Suite struct TextRuleTests {
  @Test(arguments: [
    ("plain", "plain"), ("", "\"\""), ("a;b", "\"a;b\""), ("a\"b\"", "\"a\"\"b\"\"\""),
    ("-5", "-5"),
    ("-5+1", "'-5+1"), (" =1", "\"' =1\""), ("'=1", "''=1"), ("'a", "'a"), ("＝1", "'＝1"),
    ("Ａ", "Ａ"), (" \nx", "\"' \nx\""),
    ("\u{1}@x", "\"'\u{1}@x\""),
  ])
  func `a CSV cell is quoted where necessary and never starts a formula`(text: String, cell: String)
  {
    var buffer = ByteBuffer()
    withBytes(of: text) { CSVCell.write($0, into: &buffer) }
    #expect(String(buffer: buffer) == cell)
  }

  @Test(arguments: [
    (#"\u00E9\ud83c\udf0a"#, "é🌊"), (#"\ud83cx"#, "\u{fffd}x"), (#"\udf0a"#, "\u{fffd}"),
    (#"\ud83c\u0041"#, "\u{fffd}A"), (#"\\u0041"#, #"\u0041"#), ("", ""),
  ])
  func `escapes are decoded, and unpaired surrogates are replaced`(content: String, text: String) {
    #expect(withBytes(of: content) { JSONEscape.withUnescaped($0) { string($0) } } == text)
  }

  @Test(arguments: [#"\u12"#, #"\u+123"#, #"\n0041"#, "u00411"])
  func `a malformed Unicode escape is not decoded`(text: String) {
    #expect(withBytes(of: text) { JSONEscape.unicode(in: $0, at: 0)?.byteCount } == nil)
  }

  @Test func `the ASCII classes agree with the standard library`() {
    for byte in UInt8.min...UInt8.max {
      let character = Character(Unicode.Scalar(byte))
      #expect(
        byte.isAlphanumeric == (character.isASCII && (character.isLetter || character.isNumber)))
      #expect(byte.hexDigitValue.map(Int.init) == character.hexDigitValue)
    }
    #expect("a.b/é".percentEncoded(keeping: ".") == "a.b%2F%C3%A9")
  }

  @Test(arguments: [#"{"a":1,"b":"x"#, #"{"a":1,"b":[2"#, #"{"a":1} "b":2 }"#])
  func `iteration ends at a truncated member and at the closing brace`(text: String) {
    var names: [String] = []
    withBytes(of: text) { bytes in
      _ = JSONScanner.forEachMember(in: bytes) { name, _ in
        names.append(name)
        return true
      }
    }
    #expect(names == ["a"])
  }
}
