// One prepared secret or public key of an inbox, and the cryptography that checks a signature with it.
import NIOCore
import Wire

/// Secrets and signatures are compared in constant time.
package final class InboxKey: Sendable {
  package enum Material: Sendable {
    case hmac([UInt8], sha256: HMACKey)
    case publicKey(SignatureKey)
    /// The sender presents the secret itself.
    case token
  }

  let material: Material
  /// The hash of the secret's text.
  let hash: [UInt8]
  private let text: String
  private let expiresAt: Timestamp?

  package init(_ material: Material, text: String, expiresAt: Timestamp?) {
    (self.material, hash, self.expiresAt) = (material, TokenSecret.hash(of: text), expiresAt)
    self.text = text
  }

  /// Whether `value` contains the secret, as a URL of the inbox does. A short secret could match other text, and is not
  /// looked for. The time is not constant, so call this only for a request that this key has verified.
  func isQuoted(in value: String) -> Bool {
    text.utf8.count >= 16
      && value.utf8.indices.contains { value.utf8[$0...].starts(with: text.utf8) }
  }

  func isValid(at now: Timestamp) -> Bool { expiresAt.map { now < $0 } != false }

  /// Whether any candidate is the signature of `head` followed by `tail`. An HMAC is computed only once.
  func accepts(
    _ candidates: [[UInt8]], of head: [UInt8], _ tail: ByteBuffer,
    using algorithm: SignatureFormat.Algorithm
  ) -> Bool {
    let expected: [UInt8]
    switch material {
    case .token: expected = hash
    case .hmac(_, let key) where algorithm == .hmacSHA256:
      expected = head.withUnsafeBytes { head in tail.withUnsafeReadableBytes { key.code(head, $0) }
      }
    case .hmac(let secret, _):
      expected = HMACKey.code(
        of: tail.withUnsafeReadableBytes { head + $0 }, key: secret,
        digest: algorithm == .hmacSHA1 ? "sha1" : "sha512")
    case .publicKey(let key):
      let text: [UInt8] = tail.withUnsafeReadableBytes { head + $0 }
      return candidates.contains { candidate in
        let converted = algorithm == .ecdsa ? Self.concatenated(der: candidate, for: key) : nil
        return text.withUnsafeBytes { key.signed($0, converted ?? candidate) }
      }
    }
    return candidates.contains { HMACKey.areEqual($0, expected) }
  }

  /// Converts an ECDSA signature from an ASN.1 sequence of two integers to the fixed-size form that `SignatureKey`
  /// takes. Returns nil if it is not such a sequence.
  private static func concatenated(der: [UInt8], for key: SignatureKey) -> [UInt8]? {
    let numberBytes = key.algorithm == .es256 ? 32 : key.algorithm == .es384 ? 48 : 66
    let (sequenceTag, integerTag, oneLengthByte): (UInt8, UInt8, UInt8) = (0x30, 0x02, 0x81)
    var rest = der[...]
    guard rest.popFirst() == sequenceTag else { return nil }
    if rest.first == oneLengthByte { rest.removeFirst() }
    guard let length = rest.popFirst(), length == rest.count else { return nil }
    var numbers: [UInt8] = []
    for _ in 0..<2 {
      guard rest.popFirst() == integerTag, let count = rest.popFirst(), count <= rest.count else {
        return nil
      }
      let number = rest.prefix(Int(count)).drop { $0 == 0 }
      guard number.count <= numberBytes else { return nil }
      numbers += [UInt8](repeating: 0, count: numberBytes - number.count) + number
      rest.removeFirst(Int(count))
    }
    return rest.isEmpty ? numbers : nil
  }
}
