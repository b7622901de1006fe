// An entry of a merge tree, and a key that is quick to compare.
import NIOCore
import Wire

/// A value or a deletion, encoded like a change in the journal. The bytes are borrowed.
struct RunEntry {
  let key: RunKey
  /// Nil for a deletion.
  let value: RawBytes?
  let encoded: RawBytes

  /// Decodes the entry with which `bytes` start.
  @inline(always)
  init(startOf bytes: RawBytes) {
    // Most entries have two lengths of one byte each.
    guard bytes.count > 2, bytes[1] < 0x80, case let keyEnd = 2 + Int(bytes[1]),
      keyEnd < bytes.count,
      bytes[keyEnd] < 0x80, case let end = keyEnd + 1 + Int(bytes[keyEnd]), end <= bytes.count
    else {
      self = RunEntry(startOfLong: bytes)
      return
    }
    key = RunKey(bytes.part(from: 2, to: keyEnd))
    let isPut = bytes[0] == StateChanges.Operation.put.rawValue
    value = isPut ? bytes.part(from: keyEnd + 1, to: end) : nil
    encoded = bytes.part(from: 0, to: end)
  }

  private init(startOfLong bytes: RawBytes) {
    var decoder = StateDecoder(bytes)
    let (operation, key, value) = (decoder.byte(), decoder.sized(), decoder.sized())
    self.key = RunKey(key)
    self.value = operation == StateChanges.Operation.put.rawValue ? value : nil
    encoded = bytes.part(from: 0, to: bytes.count - decoder.rest.count)
  }

  static func write(_ key: RawBytes, _ value: RawBytes?, into buffer: inout ByteBuffer) {
    buffer.writeInteger((value == nil ? StateChanges.Operation.delete : .put).rawValue)
    buffer.writeSized(key)
    buffer.writeSized(value ?? .empty)
  }

  /// What the entry adds to the size of the state, including its lengths and its share of a filter and a block.
  var liveBytes: Int { value.map { key.bytes.count + $0.count + 12 } ?? 0 }
}

/// A borrowed key, which is comparable with other keys of the same keyspace.
struct RunKey {
  let bytes: RawBytes
  /// The eight bytes after the first one, padded with zeros.
  private var head: UInt64 = 0

  @inline(always)
  init(_ bytes: RawBytes) {
    self.bytes = bytes
    if bytes.count > 8 {
      head = bytes.loadUnaligned(fromByteOffset: 1, as: UInt64.self).bigEndian
    } else {
      for index in 1...8 { head = head << 8 | UInt64(index < bytes.count ? bytes[index] : 0) }
    }
  }

  func precedes(_ other: RunKey) -> Bool {
    head == other.head ? bytes.precedes(other.bytes) : head < other.head
  }

  func equals(_ other: RunKey) -> Bool { head == other.head && bytes.hasSameBytes(as: other.bytes) }
}
