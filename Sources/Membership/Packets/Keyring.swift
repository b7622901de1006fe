// A node's encryption keys. The primary key encrypts, and every key can decrypt.
import Wire

package enum KeyringError: Error, Hashable, Sendable {
  case full(keysMax: Int)
  /// A different key with the same ID is already installed.
  case idTaken(KeyID)
  case notInstalled(KeyID)
  /// The primary key cannot be removed. Make another key primary first.
  case inUse(KeyID)
}

/// Holds 1 to 8 keys. To rotate without downtime, install the new key, use it, and then remove the old key. Finish each
/// step on all nodes before starting the next.
package struct Keyring: Hashable, Sendable {
  package static let keysMax = Profile.keysMax

  /// The primary key comes first.
  package private(set) var keys: [MemberKey]

  /// Returns nil if there are no keys, too many keys or duplicate IDs. The first key is the primary.
  package init?(_ keys: [MemberKey]) {
    guard 1...Self.keysMax ~= keys.count, Set(keys.map(\.id)).count == keys.count else {
      return nil
    }
    self.keys = keys
  }

  package var primary: MemberKey { keys[0] }
  /// The key IDs, in the order of `Profile.keys`.
  package var ids: [KeyID] { keys.map(\.id) }

  package subscript(id: KeyID) -> MemberKey? { keys.first { $0.id == id } }

  /// Adds a key for decryption. Installing the same key again has no effect.
  package mutating func install(_ key: MemberKey) throws(KeyringError) {
    if let known = self[key.id] {
      guard known == key else { throw .idTaken(key.id) }
      return
    }
    guard keys.count < Self.keysMax else { throw .full(keysMax: Self.keysMax) }
    keys.append(key)
  }

  /// Makes an installed key the primary.
  package mutating func use(_ id: KeyID) throws(KeyringError) {
    guard let index = keys.firstIndex(where: { $0.id == id }) else { throw .notInstalled(id) }
    keys.insert(keys.remove(at: index), at: 0)
  }

  /// Removes a key, after which packets encrypted with it are rejected.
  package mutating func remove(_ id: KeyID) throws(KeyringError) {
    guard let index = keys.firstIndex(where: { $0.id == id }) else { throw .notInstalled(id) }
    guard index > 0 else { throw .inUse(id) }
    keys.remove(at: index)
  }
}

// MARK: - Keys

/// A 32-byte secret that the members share. Any process that has it is trusted. It is never transmitted.
package struct MemberKey: Hashable, Sendable {
  package static let byteCount = AES256GCM.keyBytes

  let bytes: [UInt8]
  /// Safe to log.
  package let id: KeyID

  /// Returns nil unless there are exactly 32 bytes.
  package init?(bytes: [UInt8]) {
    guard bytes.count == Self.byteCount else { return nil }
    self.bytes = bytes
    let hash = (Array("millrace member key".utf8) + bytes).withUnsafeBytes { Digest.sha256($0) }
    id = KeyID(hash[0..<4].reduce(0) { $0 << 8 | UInt32($1) })
  }

  /// Returns nil unless the text is the strict base64 encoding of 32 bytes.
  package init?(base64 text: String) {
    guard let bytes = Base64.decode(text) else { return nil }
    self.init(bytes: bytes)
  }

  /// Creates a key with OpenSSL's cryptographic random generator.
  package static func generate() -> MemberKey {
    guard let key = MemberKey(bytes: SecretBytes.generate(count: byteCount)) else {
      preconditionFailure("\(byteCount) bytes are a key")
    }
    return key
  }

  /// The secret in base64, for key files. Never log it.
  package var text: String { bytes.withUnsafeBytes { Base64.encode($0) } }
}

/// Keeps the secret out of string interpolation and reflection.
extension MemberKey: CustomStringConvertible, CustomDebugStringConvertible, CustomReflectable {
  package var description: String { "key \(id)" }
  package var debugDescription: String { description }
  package var customMirror: Mirror { Mirror(self, children: []) }
}
