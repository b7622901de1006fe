// Message authentication codes, using OpenSSL.
import COpenSSL

/// An immutable key for HMAC-SHA256 (RFC 2104). It keeps the hash states that follow the two padded keys, as §4
/// suggests. Copying those takes a quarter of the time that OpenSSL needs to copy a prepared `EVP_MAC_CTX`.
public final class HMACKey: @unchecked Sendable {
  public static let codeBytes = 32
  private static let blockBytes = 64
  private let inner: OpaquePointer
  private let outer: OpaquePointer

  public init(_ key: [UInt8]) {
    let key = key.count > Self.blockBytes ? key.withUnsafeBytes { Digest.sha256($0) } : key
    inner = Self.state(after: key, pad: 0x36)
    outer = Self.state(after: key, pad: 0x5c)
  }

  deinit {
    EVP_MD_CTX_free(inner)
    EVP_MD_CTX_free(outer)
  }

  private static func state(after key: [UInt8], pad: UInt8) -> OpaquePointer {
    let block = key.map { $0 ^ pad } + repeatElement(pad, count: blockBytes - key.count)
    guard let state = EVP_MD_CTX_new(), EVP_DigestInit_ex(state, EVP_sha256(), nil) == 1,
      EVP_DigestUpdate(state, block, blockBytes) == 1
    else { preconditionFailure("SHA-256 failed") }
    return state
  }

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
    guard let state = EVP_MD_CTX_new() else { preconditionFailure("no memory for HMAC") }
    defer { EVP_MD_CTX_free(state) }
    return [UInt8](unsafeUninitializedCapacity: Self.codeBytes) { code, count in
      guard EVP_MD_CTX_copy_ex(state, inner) == 1,
        EVP_DigestUpdate(state, head.baseAddress, head.count) == 1,
        EVP_DigestUpdate(state, rest.baseAddress, rest.count) == 1,
        EVP_DigestFinal_ex(state, code.baseAddress, nil) == 1,
        EVP_MD_CTX_copy_ex(state, outer) == 1,
        EVP_DigestUpdate(state, code.baseAddress, Self.codeBytes) == 1,
        EVP_DigestFinal_ex(state, code.baseAddress, nil) == 1
      else { preconditionFailure("HMAC failed") }
      count = Self.codeBytes
    }
  }
}
