// Tests the generation and checksum of token secrets.
import Testing
import Wire

@Suite struct `Token secrets` {
  @Test func `generated secrets are unique and well formed`() {
    let secrets = (0..<100).map { _ in TokenSecret.generate().text }
    #expect(Set(secrets).count == 100)
    #expect(secrets.allSatisfy { $0.hasPrefix("mr_") && TokenSecret.isWellFormed($0) })
  }

  @Test func `a single wrong character is detected`() {
    let secret = Array(TokenSecret.generate().text.utf8)
    for index in secret.indices {
      var wrong = secret
      wrong[index] = wrong[index] == UInt8(ascii: "0") ? UInt8(ascii: "1") : UInt8(ascii: "0")
      #expect(!TokenSecret.isWellFormed(String(decoding: wrong, as: UTF8.self)))
      let short = String(decoding: secret[..<index], as: UTF8.self)
      #expect(!TokenSecret.isWellFormed(short))
    }
  }

  @Test func `printing a secret does not reveal it`() {
    let secret = TokenSecret.generate()
    #expect(!"\(secret) \(String(reflecting: secret))".contains(secret.text.dropFirst(3)))
  }
}
