// Encrypts connector configurations at rest with AES-256-GCM, using a derived key for each configuration.
import Glibc
import Wire

/// The reason why a configuration cannot be decrypted.
package enum VaultError: Error, Equatable, Sendable, CustomStringConvertible {
  /// The configuration was encrypted with a different key. Both values are key IDs.
  case otherKey(sealed: String, here: String)
  /// The ciphertext was modified or belongs to another connector.
  case damaged

  package var description: String {
    switch self {
    case .otherKey(let sealed, let here):
      "it was encrypted with key \(sealed), but this server has key \(here); restore the original "
        + "key file"
    case .damaged: "it is corrupt or belongs to another connector; submit the configuration again"
    }
  }
}

/// Encrypts and decrypts configurations.
///
/// The encrypted form is the base64 of: the version (1), a 4-byte key ID, a 16-byte salt, the encrypted JSON, and a
/// 16-byte tag.
/// - SeeAlso: docs/dev/formats.md
package struct ConfigurationVault: Sendable {
  private let key: [UInt8]
  private let id: [UInt8]

  private static let version: UInt8 = 1
  private static let idBytes = 4
  private static let saltBytes = 16
  private static let headBytes = 1 + idBytes + saltBytes

  /// - Parameter key: 32 random bytes.
  package init(key: [UInt8]) {
    precondition(key.count == AES256GCM.keyBytes, "a key of \(key.count) bytes")
    self.key = key
    id = KeyDerivation.hkdfSHA256(
      secret: key, salt: [], info: Array("millrace connector key id".utf8), count: Self.idBytes)
  }

  /// Identifies the key without revealing it.
  package var keyID: String { Self.text(id: id) }

  /// - Parameter owner: The connector's name. Decryption fails for any other owner.
  package func seal(_ config: JSONValue, for owner: String) -> String {
    let salt = SecretBytes.generate(count: Self.saltBytes)
    return seal(config, for: owner, salt: salt)
  }

  func seal(_ config: JSONValue, for owner: String, salt: [UInt8]) -> String {
    precondition(salt.count == Self.saltBytes, "a salt of \(salt.count) bytes")
    let head = [Self.version] + id + salt
    var text = Array(config.text().utf8)
    var tag = [UInt8](repeating: 0, count: AES256GCM.tagBytes)
    let owner = Array(owner.utf8)
    head.withUnsafeBytes { head in
      owner.withUnsafeBytes { owner in
        text.withUnsafeMutableBytes { text in
          tag.withUnsafeMutableBytes { tag in
            AES256GCM.Sealer(key: textKey(salt: salt)).seal(
              Self.nonce, head: head, rest: owner, text: text, tag: tag)
          }
        }
      }
    }
    return (head + text + tag).withUnsafeBytes { Base64.encode($0) }
  }

  package func open(_ sealed: String, for owner: String) throws(VaultError) -> JSONValue {
    guard let bytes = Base64.decode(sealed), bytes.first == Self.version,
      bytes.count >= Self.headBytes + AES256GCM.tagBytes
    else { throw .damaged }
    let head = Array(bytes[..<Self.headBytes])
    let sealedID = Array(head[1...Self.idBytes])
    guard sealedID == id else { throw .otherKey(sealed: Self.text(id: sealedID), here: keyID) }
    var text = Array(bytes[Self.headBytes...].dropLast(AES256GCM.tagBytes))
    let tag = Array(bytes.suffix(AES256GCM.tagBytes))
    let owner = Array(owner.utf8)
    let opener = AES256GCM.Opener(key: textKey(salt: Array(head.suffix(Self.saltBytes))))
    let isValid = head.withUnsafeBytes { head in
      owner.withUnsafeBytes { owner in
        tag.withUnsafeBytes { tag in
          text.withUnsafeMutableBytes { text in
            opener.open(Self.nonce, head: head, rest: owner, text: text, tag: tag)
          }
        }
      }
    }
    guard isValid, let config = try? JSONValue.parse(String(decoding: text, as: UTF8.self)) else {
      throw .damaged
    }
    return config
  }

  /// A constant nonce is safe, because each derived key encrypts only once.
  private static let nonce = AES256GCM.Nonce(high: 0, counter: 0)

  private func textKey(salt: [UInt8]) -> [UInt8] {
    KeyDerivation.hkdfSHA256(
      secret: key, salt: salt, info: Array("millrace connector configuration 1".utf8),
      count: AES256GCM.keyBytes)
  }

  private static func text(id: [UInt8]) -> String {
    id.map { byte in (byte < 16 ? "0" : "") + String(byte, radix: 16) }.joined()
  }
}

// MARK: - Key file
//
// Loads or creates the vault's key file, which holds one line of base64 and is readable only by its owner.

/// The reason why the key cannot be loaded, and a suggested fix.
package struct VaultKeyError: Error, Equatable, Sendable, CustomStringConvertible {
  package var reason: String
  package var hint: String
  package var description: String { "\(reason). \(hint)" }
}

extension ConfigurationVault {
  private static let keyFileBytesMax = 4096
  private static let keyFileHead =
    "# This key encrypts connector configurations. Back it up: they cannot be read without it.\n"

  /// Loads the key from `path`, and creates the file if it does not exist.
  package init(keyFile path: String) throws(VaultKeyError) {
    let bytes: [UInt8]
    do throws(PrivateFileFault) {
      if let found = try Self.read(path) { bytes = found } else { bytes = try Self.make(path) }
    } catch {
      throw VaultKeyError(error, path: path)
    }
    let lines = SmallFile.lines(of: bytes)
    guard lines.count == 1, let key = Base64.decode(lines[0].text), key.count == AES256GCM.keyBytes
    else {
      throw VaultKeyError(
        reason: "\(path) is corrupt: it must contain one line with 32 bytes in base64",
        hint: """
          Restore the file from a backup. If there is no backup, delete the file. The server then \
          creates a new key, and you must submit every connector's configuration again.
          """)
    }
    self.init(key: key)
  }

  /// Returns nil if the file does not exist.
  private static func read(_ path: String) throws(PrivateFileFault) -> [UInt8]? {
    do throws(PrivateFileFault) {
      return try SmallFile.readPrivate(path, bytesMax: keyFileBytesMax)
    } catch {
      guard case .file(.system(_, ENOENT)) = error else { throw error }
      return nil
    }
  }

  private static func make(_ path: String) throws(PrivateFileFault) -> [UInt8] {
    let key = SecretBytes.generate(count: AES256GCM.keyBytes).withUnsafeBytes { Base64.encode($0) }
    do throws(FileFault) {
      try SmallFile.create(path, with: (keyFileHead + key + "\n").utf8, mode: 0o600)
    } catch {
      // If another process created the file first, use its key.
      guard case .system(_, EEXIST) = error else { throw .file(error) }
    }
    return try SmallFile.readPrivate(path, bytesMax: keyFileBytesMax)
  }
}

extension VaultKeyError {
  fileprivate init(_ failure: PrivateFileFault, path: String) {
    switch failure {
    case .exposed(let mode):
      reason =
        "\(path) is accessible to users other than its owner (mode 0\(String(mode, radix: 8)))"
      hint = "Restrict its permissions: chmod 600 \(path)"
    case .file(.system(let operation, let code)):
      reason = "\(path) cannot be used: \(operation): \(String(cString: strerror(code)))"
      hint = "Check the path and its read and write permissions."
    case .file(.tooLarge):
      reason = "\(path) is too large to be a key file"
      hint = "Check the path."
    }
  }
}
