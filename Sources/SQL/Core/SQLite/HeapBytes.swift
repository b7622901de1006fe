// A growable buffer that counts against SQLite's memory limit.
import CSQLite
import Glibc
import Wire

package typealias RawBytes = UnsafeRawBufferPointer

/// All-zero memory is a valid empty buffer, so one can be stored in an aggregate's context. The owner calls `free`.
struct HeapBytes {
  private var base: UnsafeMutableRawPointer?
  private var capacity = 0
  private(set) var count = 0

  var bytes: RawBytes { RawBytes(start: base, count: count) }

  func elements<Element: BitwiseCopyable>(
    of type: Element.Type
  ) -> UnsafeMutableBufferPointer<Element> {
    UnsafeMutableBufferPointer(
      start: base?.assumingMemoryBound(to: type), count: count / MemoryLayout<Element>.stride)
  }

  mutating func append(_ bytes: RawBytes) throws(SQLError) {
    guard let source = bytes.baseAddress, !bytes.isEmpty else { return }
    try extend(by: bytes.count).copyMemory(from: source, byteCount: bytes.count)
  }

  mutating func append<Element: BitwiseCopyable>(element: Element) throws(SQLError) {
    try extend(by: MemoryLayout<Element>.stride).storeBytes(of: element, as: Element.self)
  }

  mutating func removeAll() { count = 0 }

  mutating func free() {
    sqlite3_free(base)
    self = HeapBytes()
  }

  private mutating func extend(by added: Int) throws(SQLError) -> UnsafeMutableRawPointer {
    if count + added > capacity {
      let grown = max(count + added, capacity + capacity / 2, 64)
      guard let moved = sqlite3_realloc64(base, UInt64(grown)) else { throw .outOfMemory }
      (base, capacity) = (moved, grown)
    }
    defer { count += added }
    return base.unsafelyUnwrapped + count
  }
}

extension RawBytes {
  static var empty: RawBytes { RawBytes(start: nil, count: 0) }

  init(literal: StaticString) {
    self.init(start: literal.utf8Start, count: literal.utf8CodeUnitCount)
  }

  var string: String { String(decoding: self, as: UTF8.self) }

  /// The caller guarantees that the range is within the buffer.
  @inline(always)
  func part(from start: Int, to end: Int) -> RawBytes {
    RawBytes(start: baseAddress?.advanced(by: start), count: end &- start)
  }

  @inline(always)
  func hasSameBytes(as other: RawBytes) -> Bool {
    guard count == other.count else { return false }
    if count >= 8, let left = baseAddress, let right = other.baseAddress {
      return memcmp(left, right, count) == 0
    }
    for index in 0..<count where self[index] != other[index] { return false }
    return true
  }

  /// Compares in the order of SQLite's blobs.
  func precedes(_ other: RawBytes) -> Bool {
    guard let left = baseAddress, let right = other.baseAddress else { return count < other.count }
    let order = memcmp(left, right, Swift.min(count, other.count))
    return order == 0 ? count < other.count : order < 0
  }

  var isValidUTF8: Bool {
    guard let base = baseAddress?.assumingMemoryBound(to: UInt8.self) else { return true }
    var position = 0
    while count >= 8, position < count, word(at: position).nonASCIIBytes == 0 { position += 8 }
    while position < count {
      let length = base[position] < 0x80 ? 1 : UTF8Check.sequence(base + position, count - position)
      guard length > 0 else { return false }
      position += length
    }
    return true
  }
}
