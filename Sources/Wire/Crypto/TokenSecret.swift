// The secret of a bearer token. The server stores only its hash.
import COpenSSL

/// A secret consists of `mr_`, 40 characters that encode 200 random bits, and a checksum of 7 characters. The prefix
/// and checksum let a scanner recognize a leaked secret, and let the server reject a mistyped one without a lookup.
public struct TokenSecret: Sendable {
  public static let prefix = "mr_"
  public static let characterCount = 50
  /// The minimum length of a secret that was generated elsewhere.
  public static let foreignBytesMin = 32
  private static let checkedCount = 43
  private static let alphabet: StaticString = "0123456789abcdefghjkmnpqrstvwxyz"

  /// The secret in plain text. Never log it.
  public let text: String

  /// Generates a random secret.
  public static func generate() -> TokenSecret {
    var text = Array(prefix.utf8)
    for byte in SecretBytes.generate(count: checkedCount - prefix.utf8.count) {
      text.append(alphabet.utf8Start[Int(byte & 31)])
    }
    text += checksum(of: text)
    return TokenSecret(text: String(decoding: text, as: UTF8.self))
  }

  /// Whether `text` has the format and checksum of a secret.
  public static func isWellFormed(_ text: String) -> Bool {
    let text = Array(text.utf8)
    return text.count == characterCount && text.starts(with: prefix.utf8)
      && text[checkedCount...].elementsEqual(checksum(of: Array(text[..<checkedCount])))
  }

  /// Encodes the CRC32C of `text` with five bits per character.
  private static func checksum(of text: [UInt8]) -> [UInt8] {
    var remaining = text.withUnsafeBytes { CRC32C.checksum($0) }
    return (checkedCount..<characterCount).map { _ in
      defer { remaining >>= 5 }
      return alphabet.utf8Start[Int(remaining & 31)]
    }
  }

  /// The stored form. A secret with 200 random bits needs neither a salt nor a slow hash.
  public var hash: [UInt8] { Self.hash(of: text) }

  public static func hash(of text: String) -> [UInt8] {
    var text = text
    return text.withUTF8 { Digest.sha256(UnsafeRawBufferPointer($0)) }
  }
}

/// Hides the secret from string interpolation and reflection.
extension TokenSecret: CustomStringConvertible, CustomReflectable {
  public var description: String { "mr_…" }
  public var customMirror: Mirror { Mirror(self, children: []) }
}

extension TokenSecret {
  /// Compares two secrets in constant time.
  public static func areEqual(_ left: String, _ right: String) -> Bool {
    var (left, right) = (left, right)
    return left.withUTF8 { left in
      right.withUTF8 { right in
        left.count == right.count
          && (left.isEmpty
            || CRYPTO_memcmp(left.baseAddress, right.baseAddress, left.count) == 0)
      }
    }
  }
}
