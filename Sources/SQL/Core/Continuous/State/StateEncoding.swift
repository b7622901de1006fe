// The building blocks of the keys and values in a state file. See docs/dev/formats.md.
import NIOCore
import Wire

/// The first byte of a key.
package enum Keyspace: UInt8 {
  /// The number of rows that `StateSize` reports.
  case rowCount = 0
  /// The groups of a view that have a row.
  case rows = 1
  /// The groups of a view that `HAVING` excludes.
  case hiddenGroups = 2
  /// The values that the `DISTINCT` aggregates of each group have seen. Over tables, also those of `min` and the like.
  case distinctValues = 3
  /// The groups of a view, in the order in which `keep` examines them.
  case expiry = 4
  /// The watermark and other progress of windows and interval joins.
  case eventTime = 5
  /// The records of each input. The second byte is the input's index.
  case records = 6
  /// The partial aggregates of windows.
  case panes = 7
  /// The groups of a view with a top list, whether they are in the list or not.
  case candidates = 8
  /// The order of those groups.
  case ranking = 9
  /// The times of each group, if `keep` was added after the view was created.
  case keepTimes = 10
  /// The rejected changes of joined tables, which are tried again. The second byte is the input's index.
  case deferredChanges = 11
  /// The next value of each group that has changed since the last published commit. An empty one removes the group.
  case heldGroups = 12
  /// The keyspaces of the stages before the last one. The stage's number and then its keyspace follow.
  case stages = 13
  /// The rows of a stage's inputs, in the order in which the clock or a threshold passes them. See `InputGate`.
  case bounds = 14
  /// The hash of the statements of all stages, and under each stage's position its counts.
  case stageCounts = 15
  /// Exists while the rows of a view with `refresh` match its stored inputs.
  case refresh = 16
  /// The progress of `StateMigration`.
  case migration = 17

  func byte(in bank: StateBank) -> UInt8 { bank.rawValue + rawValue }
}

/// One half of a state file. A view builds the state of its next statement in the half that it does not use.
package enum StateBank: UInt8 {
  case first = 0
  case second = 32

  init(ofStatement number: Int64) { self = number & 1 == 0 ? .first : .second }

  var other: StateBank { self == .first ? .second : .first }
  var keys: KeyRange {
    KeyRange(start: ByteBuffer(integer: rawValue), end: ByteBuffer(integer: rawValue + 32))
  }
}

/// The keys of one statement or stage. Only `Keyspace.records` is shared, where each stage has its own inputs.
struct KeyScope {
  var bank: StateBank
  var stage: UInt8 = 0

  func write(_ keyspace: Keyspace, into key: inout ByteBuffer) {
    if stage != 0 { key.writeInteger(UInt16(Keyspace.stages.byte(in: bank)) << 8 | UInt16(stage)) }
    key.writeInteger(keyspace.byte(in: bank))
  }

  subscript(keyspace: Keyspace) -> KeyRange {
    var prefix = ByteBuffer()
    write(keyspace, into: &prefix)
    return KeyRange(prefix: prefix)
  }
}

/// The keys from `start` to before `end`.
package struct KeyRange {
  package var start: ByteBuffer
  package var end: ByteBuffer
}

extension KeyRange {
  /// All keys that start with `prefix`.
  init(prefix: ByteBuffer) {
    var end = Array(buffer: prefix)
    while end.last == .max { end.removeLast() }
    end[end.count - 1] += 1
    self.init(start: prefix, end: ByteBuffer(bytes: end))
  }

  package init(_ keyspace: Keyspace, in bank: StateBank) {
    self.init(prefix: ByteBuffer(integer: keyspace.byte(in: bank)))
  }
}

extension ByteBuffer {
  /// The readable bytes. The caller must keep the buffer alive and unchanged while it uses them, which for a local
  /// variable requires `withExtendedLifetime`. Unlike `withUnsafeReadableBytes`, the accessor below guarantees that its
  /// pointer is valid for as long as the storage is retained.
  var rawBytes: RawBytes { withUnsafeReadableBytesWithStorageManagement { bytes, _ in bytes } }

  func followed(by other: ByteBuffer) -> ByteBuffer {
    var joined = ByteBufferAllocator().buffer(capacity: readableBytes + other.readableBytes)
    joined.writeImmutableBuffer(self)
    joined.writeImmutableBuffer(other)
    return joined
  }

  /// Returns what `body` reads from the bytes.
  package func decode<Value>(_ body: (inout StateDecoder) -> Value) -> Value {
    withUnsafeReadableBytes { bytes in
      var decoder = StateDecoder(bytes)
      return body(&decoder)
    }
  }

  mutating func writeVarint(_ number: Int) { Varint.write(UInt64(number), into: &self) }

  /// Writes a zigzag varint.
  mutating func writeSigned(_ number: Int64) {
    Varint.write(UInt64(bitPattern: number << 1 ^ number >> 63), into: &self)
  }

  mutating func writeSized(_ bytes: RawBytes) {
    writeVarint(bytes.count)
    writeBytes(bytes)
  }

  /// Writes eight bytes that sort like the number.
  mutating func writeOrdered(_ number: Int64) { writeInteger(number ^ .min, endianness: .big) }
}

/// Reads what the methods above wrote. Past the end it returns zeros and sets `isTruncated`.
package struct StateDecoder {
  private(set) var isTruncated = false
  private let bytes: RawBytes
  private var position = 0

  init(_ bytes: RawBytes) { self.bytes = bytes }

  var isAtEnd: Bool { position >= bytes.count }
  package var rest: RawBytes { bytes.part(from: position, to: bytes.count) }

  mutating func byte() -> UInt8 { take(1).first ?? 0 }

  mutating func varint() -> UInt64 {
    if let number = Varint.read(bytes, at: &position) { return number }
    isTruncated = true
    return 0
  }

  mutating func signed() -> Int64 {
    let number = varint()
    return Int64(bitPattern: number >> 1) ^ -Int64(number & 1)
  }

  package mutating func sized() -> RawBytes { take(Int(clamping: varint())) }

  mutating func ordered() -> Int64 { Int64(bitPattern: word()) ^ .min }

  mutating func real() -> Double { Double(bitPattern: word()) }

  private mutating func word() -> UInt64 {
    let word = take(8)
    return word.isEmpty ? 0 : word.loadUnaligned(as: UInt64.self).bigEndian
  }

  private mutating func take(_ count: Int) -> RawBytes {
    guard count <= bytes.count - position else {
      (isTruncated, position) = (true, bytes.count)
      return .empty
    }
    position += count
    return bytes.part(from: position - count, to: position)
  }
}
