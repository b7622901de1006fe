// Random bytes for secrets, using OpenSSL.
import COpenSSL

public enum SecretBytes {
  /// Returns cryptographically secure random bytes, for keys and unique IDs. Use `Random` for values that a simulation
  /// must reproduce.
  public static func generate(count: Int) -> [UInt8] {
    [UInt8](unsafeUninitializedCapacity: count) { target, initialized in
      let result = RAND_bytes(target.baseAddress, CInt(count))
      precondition(result == 1, "the random number generator failed")
      initialized = count
    }
  }
}
