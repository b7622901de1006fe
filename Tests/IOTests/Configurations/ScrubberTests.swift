// Tests the redaction of secrets in all of their encodings.
import NIOCore
import Testing
import Wire

@testable import IO

@Suite struct `A scrubber` {
  private func scrub(_ text: String, _ secrets: String...) -> String {
    Scrubber(secrets: secrets).scrub(text)
  }

  @Test func `redacts every secret, the longest first`() {
    #expect(scrub("a pass1234 b pass", "pass", "pass1234") == "a **** b ****")
    #expect(scrub("pass", "pass") == "****")
    #expect(scrub("nothing here", "pass", "") == "nothing here")
    #expect(scrub("", "pass") == "" && scrub("text") == "text")
  }

  @Test func `redacts overlapping secrets completely`() {
    #expect(scrub("<abcdefgh>", "abcdef", "defgh") == "<****>")
  }

  @Test func `redacts short secrets only as whole words`() {
    #expect(scrub("x1 1 (1) 11 1", "1") == "x1 **** (****) 11 ****")
    #expect(scrub("abc abcd é_abc abc", "abc") == "**** abcd é_abc ****")
  }

  @Test(arguments: [
    #"{"key":"p\"w\\d/é\n!"}"#, #"{"key":"p\"w\\d\/é\n!"}"#, #"{"key":"p\"w\\d/\u00e9\n!"}"#,
    "?key=p%22w%5Cd%2F%C3%A9%0A%21&", "?key=p%22w%5cd%2f%c3%a9%0a%21&", "/p%22w%5Cd/%C3%A9%0A%21?",
    "?key=p%22w%5Cd%2F%C3%A9%0A!&",
  ])
  func `redacts JSON-escaped and URL-encoded secrets`(text: String) {
    let scrubbed = scrub(text, "p\"w\\d/é\n!")
    #expect(scrubbed.contains("****"))
    #expect(!scrubbed.contains("w"))
  }

  @Test(arguments: ["", "u", "us", "use", "user"], ["", ":", ":1", ":12"])
  func `redacts base64-encoded secrets at any alignment`(before: String, after: String) {
    let secret = "correct horse~~~???"
    for alphabet in [Base64.Alphabet.standard, .url] {
      let encoded = Array((before + secret + after).utf8).withUnsafeBytes {
        Base64.encode($0, alphabet)
      }
      let scrubbed = scrub("Basic \(encoded)", secret)
      #expect(scrubbed.contains("****"))
      // Characters that also encode neighbouring bytes remain.
      #expect(scrubbed.utf8.count <= "Basic ****".utf8.count + (before + after).utf8.count * 2 + 6)
    }
  }

  @Test func `redacts each line of a multi-line key`() {
    let key = "-----BEGIN KEY-----\nMIIEvQIBADANBg\n-----END KEY-----\n"
    #expect(scrub("key: MIIEvQIBADANBg", key) == "key: ****")
  }

  @Test(arguments: 0..<20 as Range<UInt64>)
  func `leaves no secret in any text, and changes nothing else`(seed: UInt64) {
    var random = Random(seed: seed)
    func word() -> String {
      String((0..<(4 + random.below(4))).map { _ in random.oneIn(2) ? "a" : "b" })
    }
    let secrets = (0..<3).map { _ in word() }
    let scrubber = Scrubber(secrets: secrets)
    for _ in 0..<50 {
      let text = (0..<4).map { _ in word() + (random.oneIn(2) ? " " : "") }.joined()
      let scrubbed = scrubber.scrub(text)
      #expect(!secrets.contains { scrubbed.contains($0) })
      if !secrets.contains(where: text.contains) { #expect(scrubbed == text) }
    }
  }
}
