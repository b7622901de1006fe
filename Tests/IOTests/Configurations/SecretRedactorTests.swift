// Tests the redaction of secrets in all of their encodings.
import NIOCore
import Testing
import Wire

@testable import IO

@Suite struct `A redactor` {
  private func redact(_ text: String, _ secrets: String...) -> String {
    SecretRedactor(secrets: secrets).redact(text)
  }

  @Test func `redacts every secret, the longest first`() {
    #expect(redact("a pass1234 b pass", "pass", "pass1234") == "a **** b ****")
    #expect(redact("pass", "pass") == "****")
    #expect(redact("nothing here", "pass", "") == "nothing here")
    #expect(redact("", "pass") == "" && redact("text") == "text")
  }

  @Test func `redacts overlapping secrets completely`() {
    #expect(redact("<abcdefgh>", "abcdef", "defgh") == "<****>")
  }

  @Test func `redacts short secrets only as whole words`() {
    #expect(redact("x1 1 (1) 11 1", "1") == "x1 **** (****) 11 ****")
    #expect(redact("abc abcd é_abc abc", "abc") == "**** abcd é_abc ****")
  }

  @Test(arguments: [
    #"{"key":"p\"w\\d/é\n!"}"#, #"{"key":"p\"w\\d\/é\n!"}"#, #"{"key":"p\"w\\d/\u00e9\n!"}"#,
    "?key=p%22w%5Cd%2F%C3%A9%0A%21&", "?key=p%22w%5cd%2f%c3%a9%0a%21&", "/p%22w%5Cd/%C3%A9%0A%21?",
    "?key=p%22w%5Cd%2F%C3%A9%0A!&",
  ])
  func `redacts JSON-escaped and URL-encoded secrets`(text: String) {
    let redacted = redact(text, "p\"w\\d/é\n!")
    #expect(redacted.contains("****"))
    #expect(!redacted.contains("w"))
  }

  @Test(arguments: ["", "u", "us", "use", "user"], ["", ":", ":1", ":12"])
  func `redacts base64-encoded secrets at any alignment`(before: String, after: String) {
    let secret = "correct horse~~~???"
    for alphabet in [Base64.Alphabet.standard, .url] {
      let encoded = Array((before + secret + after).utf8).withUnsafeBytes {
        Base64.encode($0, alphabet)
      }
      let redacted = redact("Basic \(encoded)", secret)
      #expect(redacted.contains("****"))
      // Characters that also encode neighbouring bytes remain.
      #expect(redacted.utf8.count <= "Basic ****".utf8.count + (before + after).utf8.count * 2 + 6)
    }
  }

  @Test func `redacts each line of a multi-line key`() {
    let key = "-----BEGIN KEY-----\nMIIEvQIBADANBg\n-----END KEY-----\n"
    #expect(redact("key: MIIEvQIBADANBg", key) == "key: ****")
  }

  @Test(arguments: 0..<20 as Range<UInt64>)
  func `leaves no secret in any text, and changes nothing else`(seed: UInt64) {
    var random = Random(seed: seed)
    func word() -> String {
      String((0..<(4 + random.below(4))).map { _ in random.oneIn(2) ? "a" : "b" })
    }
    let secrets = (0..<3).map { _ in word() }
    let redactor = SecretRedactor(secrets: secrets)
    for _ in 0..<50 {
      let text = (0..<4).map { _ in word() + (random.oneIn(2) ? " " : "") }.joined()
      let redacted = redactor.redact(text)
      #expect(!secrets.contains { redacted.contains($0) })
      if !secrets.contains(where: text.contains) { #expect(redacted == text) }
    }
  }
}
