// Reads and writes a state file with keys and values that own their bytes, where a copy does not matter.
import NIOCore
import Wire

extension StateFile {
  package typealias OwnedEntry = (key: ByteBuffer, value: ByteBuffer)

  package func get(_ key: ByteBuffer) throws(SQLError) -> ByteBuffer? {
    defer { withExtendedLifetime(key) {} }
    return try get(key.rawBytes).map { ByteBuffer(bytes: $0) }
  }

  /// Returns 0 if the key is absent.
  func number(at key: ByteBuffer) throws(SQLError) -> Int64 {
    try get(key)?.decode { $0.signed() } ?? 0
  }

  /// Returns the first entries of the range, and about 2 MiB at most.
  package func first(_ count: Int, in keys: KeyRange) throws(SQLError) -> [OwnedEntry] {
    defer { withExtendedLifetime(keys) {} }
    var (entries, bytes) = ([OwnedEntry](), 0)
    try scan(from: keys.start.rawBytes, to: keys.end.rawBytes) { entry in
      entries.append((ByteBuffer(bytes: entry.key), ByteBuffer(bytes: entry.value)))
      bytes += entry.key.count + entry.value.count
      return entries.count < count && bytes < 2 << 20
    }
    return entries
  }

  package func put(_ key: ByteBuffer, _ value: ByteBuffer) throws(SQLError) {
    defer { withExtendedLifetime((key, value)) {} }
    try put(key.rawBytes, value.rawBytes)
  }

  func put(_ key: ByteBuffer, number: Int64) throws(SQLError) {
    var value = ByteBuffer()
    value.writeSigned(number)
    try put(key, value)
  }

  package func delete(_ key: ByteBuffer) throws(SQLError) {
    defer { withExtendedLifetime(key) {} }
    try delete(key.rawBytes)
  }

  @discardableResult
  func delete(_ keys: KeyRange) throws(SQLError) -> Int {
    defer { withExtendedLifetime(keys) {} }
    return try delete(from: keys.start.rawBytes, to: keys.end.rawBytes)
  }
}

extension ByteBuffer {
  /// The lowest key that follows this one.
  package var successor: ByteBuffer { followed(by: ByteBuffer(integer: UInt8(0))) }

  package func dropping(first count: Int) -> ByteBuffer {
    var rest = self
    rest.moveReaderIndex(forwardBy: count)
    return rest
  }

  package func precedes(_ other: ByteBuffer) -> Bool {
    withUnsafeReadableBytes { bytes in other.withUnsafeReadableBytes(bytes.precedes) }
  }
}
