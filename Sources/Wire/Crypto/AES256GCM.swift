// Authenticated encryption with AES-256-GCM (NIST SP 800-38D), using OpenSSL.
import COpenSSL
import Synchronization

public enum AES256GCM {
  public static let keyBytes = 32
  public static let nonceBytes = 12
  public static let tagBytes = 16

  /// A 96-bit nonce, as §5.2.1.1 recommends. Never use one twice with the same key: that would reveal both messages and
  /// allow forgery (§8).
  public struct Nonce: Sendable {
    let bytes: (UInt32, UInt32, UInt32)

    public init(high: UInt32, counter: UInt64) {
      bytes = (
        high.bigEndian, UInt32(truncatingIfNeeded: counter >> 32).bigEndian,
        UInt32(truncatingIfNeeded: counter).bigEndian
      )
    }
  }

  /// Encrypts messages with one key, which is expanded only once.
  public final class Sealer: Sendable {
    private let context: Mutex<Context>

    public init(key: [UInt8]) { context = Mutex(Context(key: key, isSealing: true)) }

    /// Encrypts `text` in place and writes its tag. `head` followed by `rest` is the associated data, which is
    /// authenticated but not encrypted.
    public func seal(
      _ nonce: Nonce, head: UnsafeRawBufferPointer, rest: UnsafeRawBufferPointer,
      text: UnsafeMutableRawBufferPointer, tag: UnsafeMutableRawBufferPointer
    ) {
      precondition(tag.count == AES256GCM.tagBytes, "a tag has \(AES256GCM.tagBytes) bytes")
      context.withLock {
        $0.begin(nonce)
        $0.update(head: head, rest: rest, text: text)
        precondition($0.finish(), "encryption failed")
        $0.copyTag(into: tag)
      }
    }
  }

  /// Decrypts and authenticates messages with one key.
  public final class Opener: Sendable {
    private let context: Mutex<Context>

    public init(key: [UInt8]) { context = Mutex(Context(key: key, isSealing: false)) }

    /// Decrypts `text` in place. If authentication fails, it returns false and fills `text` with zeros.
    public func open(
      _ nonce: Nonce, head: UnsafeRawBufferPointer, rest: UnsafeRawBufferPointer,
      text: UnsafeMutableRawBufferPointer, tag: UnsafeRawBufferPointer
    ) -> Bool {
      guard tag.count == AES256GCM.tagBytes else { return false }
      return context.withLock {
        $0.begin(nonce)
        $0.update(head: head, rest: rest, text: text)
        $0.expectTag(tag)
        if $0.finish() { return true }
        _ = text.initializeMemory(as: UInt8.self, repeating: 0)
        return false
      }
    }
  }

  /// Owns an initialized `EVP_CIPHER_CTX`. Any thread may use it, but only one at a time.
  private struct Context: ~Copyable, @unchecked Sendable {
    private let pointer: OpaquePointer
    private let isSealing: CInt

    init(key: [UInt8], isSealing: Bool) {
      precondition(key.count == keyBytes, "a key of \(key.count) bytes; AES-256 needs \(keyBytes)")
      guard let pointer = EVP_CIPHER_CTX_new() else { preconditionFailure("no memory for AES") }
      self.pointer = pointer
      self.isSealing = isSealing ? 1 : 0
      let result = EVP_CipherInit_ex2(pointer, algorithm, key, nil, self.isSealing, nil)
      precondition(result == 1, "AES-256 rejected the key")
    }

    deinit { EVP_CIPHER_CTX_free(pointer) }

    /// Starts a new message and keeps the expanded key.
    func begin(_ nonce: Nonce) {
      let result = withUnsafeBytes(of: nonce.bytes) {
        EVP_CipherInit_ex2(
          pointer, nil, nil, $0.baseAddress?.assumingMemoryBound(to: UInt8.self), isSealing, nil)
      }
      precondition(result == 1, "AES-GCM rejected the nonce")
    }

    func update(
      head: UnsafeRawBufferPointer, rest: UnsafeRawBufferPointer,
      text: UnsafeMutableRawBufferPointer
    ) {
      for part in [head, rest] where !part.isEmpty { update(part, into: nil) }
      if !text.isEmpty { update(UnsafeRawBufferPointer(text), into: text.baseAddress) }
    }

    private func update(_ bytes: UnsafeRawBufferPointer, into target: UnsafeMutableRawPointer?) {
      var written: CInt = 0
      let result = EVP_CipherUpdate(
        pointer, target?.assumingMemoryBound(to: UInt8.self), &written,
        bytes.baseAddress?.assumingMemoryBound(to: UInt8.self), CInt(bytes.count))
      precondition(result == 1 && written == bytes.count, "AES-GCM failed")
    }

    /// Returns false if the tag of a decrypted message does not match.
    func finish() -> Bool {
      // GCM is a stream cipher and writes nothing at the end, but the call requires an output buffer.
      withUnsafeTemporaryAllocation(of: UInt8.self, capacity: tagBytes) { none in
        var written: CInt = 0
        return EVP_CipherFinal_ex(pointer, none.baseAddress, &written) == 1
      }
    }

    func copyTag(into target: UnsafeMutableRawBufferPointer) {
      let result = EVP_CIPHER_CTX_ctrl(
        pointer, EVP_CTRL_AEAD_GET_TAG, CInt(target.count), target.baseAddress)
      precondition(result == 1, "AES-GCM produced no tag")
    }

    func expectTag(_ tag: UnsafeRawBufferPointer) {
      let result = EVP_CIPHER_CTX_ctrl(
        pointer, EVP_CTRL_AEAD_SET_TAG, CInt(tag.count),
        UnsafeMutableRawPointer(mutating: tag.baseAddress))  // OpenSSL copies the tag.
      precondition(result == 1, "AES-GCM rejected the tag")
    }
  }

  /// Cached, because a lookup by name costs more than encrypting a packet.
  private nonisolated(unsafe) static let algorithm: OpaquePointer = {
    guard let algorithm = EVP_CIPHER_fetch(nil, "AES-256-GCM", nil) else {
      preconditionFailure("OpenSSL has no AES-256-GCM")
    }
    return algorithm
  }()
}
