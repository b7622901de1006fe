// The identifiers of members and keys.
import Wire

/// A member's name: 1 to 64 ASCII letters, digits, dots, underscores and hyphens. It is safe to use in logs, file names
/// and metric labels.
package struct MemberID: Hashable, Comparable, Sendable, CustomStringConvertible {
  package static let bytesMax = 64

  package let text: String
  /// The XXH64 hash of the text, which is also the member's position on the ring. It is cached because most operations
  /// on an ID need it.
  package let place: UInt64

  /// Returns nil if the text is empty, too long or contains other characters.
  package init?(_ text: String) {
    var text = text
    guard text.withUTF8({ Self.isName(UnsafeRawBufferPointer($0)) }) else { return nil }
    place = KeyHash.xxh64(text)
    self.text = text
  }

  package init?(_ bytes: UnsafeRawBufferPointer) {
    guard Self.isName(bytes) else { return nil }
    place = KeyHash.xxh64(bytes)
    text = String(decoding: bytes, as: UTF8.self)
  }

  /// Compares bytewise.
  package static func < (left: MemberID, right: MemberID) -> Bool { left.text < right.text }

  package static func == (left: MemberID, right: MemberID) -> Bool {
    left.place == right.place && left.text == right.text
  }

  package func hash(into hasher: inout Hasher) { hasher.combine(place) }

  package var description: String { text }

  static func isName(_ bytes: UnsafeRawBufferPointer) -> Bool {
    guard 1...bytesMax ~= bytes.count else { return false }
    for byte in bytes {
      let word = byte < 64 ? lowSet : byte < 128 ? highSet : 0
      guard word >> (UInt64(byte) & 63) & 1 == 1 else { return false }
    }
    return true
  }

  /// A bitmap of the allowed characters below 64: - . 0…9
  private static let lowSet: UInt64 = 0x03ff_6000_0000_0000
  /// A bitmap of the allowed characters from 64 to 127: A…Z _ a…z
  private static let highSet: UInt64 = 0x07ff_fffe_87ff_fffe
}

// MARK: - Key IDs

/// Identifies a key without revealing it: the first four bytes of the key's hash, as a big-endian number.
package struct KeyID: Hashable, Comparable, Sendable, CustomStringConvertible {
  package let rawValue: UInt32

  package init(_ rawValue: UInt32) { self.rawValue = rawValue }

  package static func < (left: KeyID, right: KeyID) -> Bool { left.rawValue < right.rawValue }

  /// Eight hexadecimal digits, such as 0badc0de.
  package var description: String {
    let digits = String(rawValue, radix: 16)
    return String(repeating: "0", count: 8 - digits.count) + digits
  }
}
