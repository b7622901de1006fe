// SHA-256 and MD5 digests, using OpenSSL.
import COpenSSL
import NIOCore

public enum Digest {
  public static let sha256Bytes = 32

  /// Returns the digest that deduplication stores: the first 16 bytes of the SHA-256, as two big-endian integers.
  public static func bodyDigest(of bytes: UnsafeRawBufferPointer) -> BodyDigest {
    withUnsafeTemporaryAllocation(byteCount: sha256Bytes, alignment: 8) { digest in
      millrace_SHA256(bytes.baseAddress, bytes.count, digest.baseAddress)
      return BodyDigest(
        high: UInt64(bigEndian: digest.loadUnaligned(fromByteOffset: 0, as: UInt64.self)),
        low: UInt64(bigEndian: digest.loadUnaligned(fromByteOffset: 8, as: UInt64.self)))
    }
  }

  public static func bodyDigest(of body: ByteBuffer) -> BodyDigest {
    body.withUnsafeReadableBytes { bodyDigest(of: $0) }
  }

  public static func sha256(_ bytes: UnsafeRawBufferPointer) -> [UInt8] {
    var digest = [UInt8](repeating: 0, count: sha256Bytes)
    let result = EVP_Digest(bytes.baseAddress, bytes.count, &digest, nil, algorithm, nil)
    precondition(result == 1, "SHA-256 failed")
    return digest
  }

  /// Only for protocols that require MD5. Returns nil if OpenSSL does not offer it, as in FIPS mode.
  package static func md5(_ bytes: UnsafeRawBufferPointer) -> [UInt8]? {
    var digest = [UInt8](repeating: 0, count: 16)
    guard EVP_Digest(bytes.baseAddress, bytes.count, &digest, nil, EVP_md5(), nil) == 1 else {
      ERR_clear_error()
      return nil
    }
    return digest
  }

  /// Cached, because a lookup by name costs more than hashing a kilobyte.
  private nonisolated(unsafe) static let algorithm: OpaquePointer = {
    guard let algorithm = EVP_MD_fetch(nil, "SHA256", nil) else {
      preconditionFailure("OpenSSL has no SHA-256")
    }
    return algorithm
  }()
}
