// Derives keys for separate purposes from one secret, with HKDF-SHA256 (RFC 5869).
import COpenSSL

public enum KeyDerivation {
  /// The maximum output of HKDF-SHA256 (RFC 5869 §2.3).
  public static let bytesMax = 255 * Digest.sha256Bytes

  /// Derives `count` bytes that reveal nothing about `secret`, or about keys derived with another salt or info.
  public static func hkdfSHA256(
    secret: [UInt8], salt: [UInt8], info: [UInt8], count: Int
  ) -> [UInt8] {
    precondition(1...bytesMax ~= count, "\(count) bytes; HKDF-SHA256 allows 1 to \(bytesMax)")
    guard let context = EVP_KDF_CTX_new(algorithm) else {
      preconditionFailure("no memory for HKDF")
    }
    defer { EVP_KDF_CTX_free(context) }
    return [UInt8](unsafeUninitializedCapacity: count) { target, initialized in
      let result = millrace_hkdf_sha256(
        context, secret, secret.count, salt, salt.count, info, info.count, target.baseAddress, count
      )
      precondition(result == 1, "HKDF-SHA256 failed")
      initialized = count
    }
  }

  private nonisolated(unsafe) static let algorithm: OpaquePointer = {
    guard let algorithm = EVP_KDF_fetch(nil, "HKDF", nil) else {
      preconditionFailure("OpenSSL has no HKDF")
    }
    return algorithm
  }()
}
