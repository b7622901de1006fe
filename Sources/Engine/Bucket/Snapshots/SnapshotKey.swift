// Loads the operator's key, and encrypts catalog snapshots with it, because they contain secrets.
import Glibc
import Wire

/// A sealed snapshot is the magic, a 16-byte salt, the AES-256-GCM ciphertext and its tag. See docs/dev/formats.md.
package struct SnapshotKey: Sendable {
  private static let magic = Array("MRS1".utf8)
  private static let saltBytes = 16
  /// A constant nonce is safe, because each derived key encrypts only once.
  private static let nonce = AES256GCM.Nonce(high: 0, counter: 0)

  private let secret: [UInt8]

  package static let creationHint = """
    Create a key with `openssl rand -base64 32 > tier.key`, and pass --tier-key-file tier.key to \
    every node. Keep a copy on another machine: without it, a lost server cannot be restored from \
    the bucket.
    """

  package static func load(_ path: String?, hint: String = creationHint) throws(BucketFailure)
    -> SnapshotKey
  {
    guard let path else {
      throw BucketFailure(
        reason: "--tier-key-file is required, because the catalog snapshots in the bucket are "
          + "encrypted", hint: hint)
    }
    var bytes: [UInt8] = []
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: 4096)
    } catch {
      if case .system(_, let code) = error {
        throw BucketFailure(
          reason: "--tier-key-file: cannot read \(path): \(String(cString: strerror(code)))",
          hint: hint)
      }
    }
    let lines = SmallFile.lines(of: bytes)
    guard lines.count == 1, let secret = Base64.decode(lines[0].text),
      secret.count == AES256GCM.keyBytes
    else {
      throw BucketFailure(
        reason: "--tier-key-file: \(path) must contain one line with 32 bytes in base64", hint: hint
      )
    }
    return SnapshotKey(secret: secret)
  }

  /// Eight hexadecimal digits that identify the key without revealing it.
  var id: String {
    derive("millrace snapshot key id", salt: []).prefix(4)
      .map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined()
  }

  /// - Parameter name: The object's name. Decryption fails under any other name.
  func seal(_ content: [UInt8], as name: String) -> [UInt8] {
    let salt = SecretBytes.generate(count: Self.saltBytes)
    let sealer = AES256GCM.Sealer(key: derive(name, salt: salt))
    let none = UnsafeRawBufferPointer(start: nil, count: 0)
    var text = content
    var tag = [UInt8](repeating: 0, count: AES256GCM.tagBytes)
    text.withUnsafeMutableBytes { text in
      tag.withUnsafeMutableBytes {
        sealer.seal(Self.nonce, head: none, rest: none, text: text, tag: $0)
      }
    }
    return Self.magic + salt + text + tag
  }

  /// Returns nil if the bytes were modified, or have another key or version.
  func open(_ sealed: [UInt8], as name: String) -> [UInt8]? {
    let start = Self.magic.count + Self.saltBytes
    guard sealed.starts(with: Self.magic), sealed.count >= start + AES256GCM.tagBytes else {
      return nil
    }
    let opener = AES256GCM.Opener(key: derive(name, salt: Array(sealed[Self.magic.count..<start])))
    let none = UnsafeRawBufferPointer(start: nil, count: 0)
    let end = sealed.count - AES256GCM.tagBytes
    var text = Array(sealed[start..<end])
    let isValid = sealed[end...].withUnsafeBytes { tag in
      text.withUnsafeMutableBytes {
        opener.open(Self.nonce, head: none, rest: none, text: $0, tag: tag)
      }
    }
    return isValid ? text : nil
  }

  private func derive(_ purpose: String, salt: [UInt8]) -> [UInt8] {
    KeyDerivation.hkdfSHA256(
      secret: secret, salt: salt, info: Array(purpose.utf8), count: AES256GCM.keyBytes)
  }
}
