// The name-value pairs that a member announces, and their encoding.
import NIOCore
import Wire

package enum MetadataError: Error, Equatable {
  /// Names follow the rules for member IDs: 1 to 64 letters, digits, dots, underscores and hyphens.
  case invalidName(String)
  case repeatedName(String)
  case tooLarge(bytes: Int, bytesMax: Int)
}

/// A member's name-value pairs, such as `gateway` (the HTTP address), `zone`, `capacity` or `load`. Names are unique.
///
/// The pairs are stored in their canonical wire encoding, so sending them only copies bytes. They are sorted bytewise
/// by name, and each name and value is prefixed with its length as a varint.
package struct Metadata: Hashable, Sendable {
  package static let bytesMax = 512

  package let encoded: [UInt8]

  /// Creates empty metadata.
  package init() { encoded = [] }

  package init(pairs: [(name: String, value: String)]) throws(MetadataError) {
    var buffer = ByteBuffer()
    var last: String?
    for (name, value) in pairs.ordered(by: { $0.name < $1.name }) {
      guard MemberID(name) != nil else { throw .invalidName(name) }
      guard name != last else { throw .repeatedName(name) }
      for text in [name, value] {
        Varint.write(UInt64(text.utf8.count), into: &buffer)
        buffer.writeString(text)
      }
      last = name
    }
    guard buffer.readableBytes <= Self.bytesMax else {
      throw .tooLarge(bytes: buffer.readableBytes, bytesMax: Self.bytesMax)
    }
    encoded = Array(buffer.readableBytesView)
  }

  /// Returns nil unless `bytes` is a canonical encoding of valid pairs.
  package init?(encoded bytes: UnsafeRawBufferPointer) {
    guard bytes.count <= Self.bytesMax else { return nil }
    var position = 0
    var last = UnsafeRawBufferPointer(start: nil, count: 0)
    while position < bytes.count {
      guard let name = Self.field(bytes, at: &position), MemberID.isName(name),
        last.lexicographicallyPrecedes(name),
        let value = Self.field(bytes, at: &position),
        String(validating: value, as: UTF8.self) != nil
      else { return nil }
      last = name
    }
    encoded = Array(bytes)
  }

  package var isEmpty: Bool { encoded.isEmpty }

  package var pairs: [(name: String, value: String)] {
    var found: [(name: String, value: String)] = []
    encoded.withUnsafeBytes { bytes in
      var position = 0
      while let name = Self.field(bytes, at: &position),
        let value = Self.field(bytes, at: &position)
      {
        found.append(
          (String(decoding: name, as: UTF8.self), String(decoding: value, as: UTF8.self)))
      }
    }
    return found
  }

  package subscript(name: String) -> String? { pairs.first { $0.name == name }?.value }

  /// Writes the pairs as a JSON object, such as {"gateway":"10.0.0.7:8420","zone":"b"}.
  package func writeJSON(into buffer: inout ByteBuffer) {
    buffer.writeStaticString("{")
    for (index, pair) in pairs.enumerated() {
      if index > 0 { buffer.writeStaticString(",") }
      JSONText.writeEscapedString(pair.name, into: &buffer)
      buffer.writeStaticString(":")
      JSONText.writeEscapedString(pair.value, into: &buffer)
    }
    buffer.writeStaticString("}")
  }

  private static func field(
    _ bytes: UnsafeRawBufferPointer, at position: inout Int
  ) -> UnsafeRawBufferPointer? {
    guard let count = Varint.read(bytes, at: &position), count <= bytes.count - position
    else { return nil }
    defer { position += Int(count) }
    return UnsafeRawBufferPointer(rebasing: bytes[position..<(position + Int(count))])
  }
}
