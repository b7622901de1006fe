// Message authentication codes, using OpenSSL.
import COpenSSL

/// An immutable key for HMAC-SHA256 (RFC 2104). Each computation copies a prepared `EVP_MAC_CTX`, which costs a third
/// as much as initializing a new one.
public final class HMACKey: @unchecked Sendable {
  public static let codeBytes = 32
  private let keyed: OpaquePointer

  public init(_ key: [UInt8]) {
    guard let algorithm = EVP_MAC_fetch(nil, "HMAC", nil), let keyed = EVP_MAC_CTX_new(algorithm)
    else { preconditionFailure("OpenSSL has no HMAC") }
    EVP_MAC_free(algorithm)  // The context holds its own reference.
    self.keyed = keyed
    let result = millrace_hmac_sha256_init(keyed, key, key.count)
    precondition(result == 1, "HMAC-SHA256 rejected the key")
  }

  deinit { EVP_MAC_CTX_free(keyed) }

  /// Compares two authentication codes in constant time.
  public static func areEqual(_ left: [UInt8], _ right: [UInt8]) -> Bool {
    left.count == right.count && CRYPTO_memcmp(left, right, left.count) == 0
  }

  /// Returns an authentication code that uses another hash function, without preparing the key.
  /// - Parameter digest: A name that OpenSSL knows, such as `sha512`.
  package static func code(of message: [UInt8], key: [UInt8], digest: String) -> [UInt8] {
    [UInt8](unsafeUninitializedCapacity: Int(EVP_MAX_MD_SIZE)) { target, count in
      let result = EVP_Q_mac(
        nil, "HMAC", nil, digest, nil, key, key.count, message, message.count, target.baseAddress,
        target.count, &count)
      precondition(result != nil, "HMAC failed")
    }
  }

  /// Returns the authentication code of `head` followed by `rest`.
  public func code(_ head: UnsafeRawBufferPointer, _ rest: UnsafeRawBufferPointer) -> [UInt8] {
    guard let context = EVP_MAC_CTX_dup(keyed) else { preconditionFailure("no memory for HMAC") }
    defer { EVP_MAC_CTX_free(context) }
    for part in [head, rest] where !part.isEmpty {
      precondition(EVP_MAC_update(context, part.baseAddress, part.count) == 1, "HMAC failed")
    }
    return [UInt8](unsafeUninitializedCapacity: Self.codeBytes) { target, count in
      let result = EVP_MAC_final(context, target.baseAddress, &count, target.count)
      precondition(result == 1 && count == Self.codeBytes, "HMAC failed")
    }
  }
}
