// The compact encoding of idempotency keys, in memory and in checkpoints (docs/dev/formats.md).
import Wire

/// The request that used an idempotency key.
package struct KeyUse: Sendable, Equatable {
  package var digest: BodyDigest
  package var offsets: Range<Offset>
  package var timestamp: Timestamp

  package init(digest: BodyDigest, offsets: Range<Offset>, timestamp: Timestamp) {
    self.digest = digest
    self.offsets = offsets
    self.timestamp = timestamp
  }
}

/// Up to `capacity` keys in offset order. An entry takes about 23 bytes plus the length of its key.
package struct KeyBlock: Sendable {
  /// With this many of the longest entries, a position still fits in 16 bits.
  package static let capacity = 128
  /// Three varints, the digest, and the key with its length.
  private static let entryBytesMax = 30 + 16 + 256

  /// The offset and timestamp of the first entry, to which all entries are relative.
  package let start: Offset
  package let baseTime: Timestamp
  /// No entry is reported with a later timestamp than this.
  package private(set) var newest: Timestamp
  package private(set) var bytes: [UInt8] = []
  private var positions: [UInt16] = []

  /// - Parameter previous: A full block, whose size predicts the size of this one.
  init(for first: KeyUse, after previous: KeyBlock? = nil) {
    (start, baseTime, newest) = (first.offsets.lowerBound, first.timestamp, first.timestamp)
    guard let previous else { return }
    bytes.reserveCapacity(previous.bytes.count + Self.capacity)
    positions.reserveCapacity(Self.capacity)
  }

  package var count: Int { positions.count }

  @inline(__always)
  mutating func append(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
    positions.append(UInt16(bytes.count))
    newest = max(newest, use.timestamp)
    withUnsafeTemporaryAllocation(of: UInt8.self, capacity: Self.entryBytesMax) { entry in
      let raw = UnsafeMutableRawBufferPointer(entry)
      raw[0] = UInt8(key.count)
      UnsafeMutableRawBufferPointer(rebasing: raw[1...]).copyMemory(from: key)
      var length = 1 + key.count
      raw.storeBytes(of: use.digest.high.littleEndian, toByteOffset: length, as: UInt64.self)
      raw.storeBytes(of: use.digest.low.littleEndian, toByteOffset: length + 8, as: UInt64.self)
      length += 16
      let (first, end) = (use.offsets.lowerBound.rawValue, use.offsets.upperBound.rawValue)
      let time = use.timestamp.milliseconds &- baseTime.milliseconds
      Varint.write(first - start.rawValue, to: raw, at: &length)
      Varint.write(end - first, to: raw, at: &length)
      Varint.write(UInt64(bitPattern: time << 1 ^ time >> 63), to: raw, at: &length)
      bytes.append(contentsOf: UnsafeBufferPointer(rebasing: entry[..<length]))
    }
    if count == Self.capacity, bytes.capacity - bytes.count > bytes.count / 16 {
      bytes = bytes.withUnsafeBufferPointer { Array($0) }
    }
  }

  mutating func removeLast() { bytes.removeSubrange(Int(positions.removeLast())...) }

  /// Lowers all later timestamps to `limit`.
  mutating func limitTimestamps(to limit: Timestamp) {
    newest = min(newest, limit)
    if count < Self.capacity { self = reencoded }
  }

  /// A copy that encodes the timestamps as they are reported, so that `newest` can rise again.
  private var reencoded: KeyBlock {
    var copy = KeyBlock(for: withEntry(at: 0) { $1 })
    for index in 0..<count { withEntry(at: index) { copy.append($0, $1) } }
    return copy
  }

  @inline(__always)
  func withEntry<Value>(at index: Int, _ body: (UnsafeRawBufferPointer, KeyUse) -> Value) -> Value {
    bytes.withUnsafeBytes { raw in
      var reader = Reader(raw, start: start, baseTime: baseTime, newest: newest)
      reader.position = Int(positions[index])
      guard let (key, use) = try? reader.next() else { preconditionFailure("invalid key block") }
      return body(key, use)
    }
  }

  /// Visits the keys from the entry at `first`, without decoding their uses.
  @inline(__always)
  func forEachKey(from first: Int, _ body: (UnsafeRawBufferPointer) -> Void) {
    bytes.withUnsafeBytes { raw in
      for position in positions[first...] {
        let start = Int(position) + 1
        body(UnsafeRawBufferPointer(rebasing: raw[start..<(start + Int(raw[start - 1]))]))
      }
    }
  }

  /// Decodes the `bytes` of a block.
  package struct Reader: FormatReader {
    package let bytes: UnsafeRawBufferPointer
    package var position = 0
    private let start: Offset
    private let baseTime: Timestamp
    private let newest: Timestamp

    package init(
      _ bytes: UnsafeRawBufferPointer, start: Offset, baseTime: Timestamp, newest: Timestamp
    ) {
      (self.bytes, self.start, self.baseTime, self.newest) = (bytes, start, baseTime, newest)
    }

    /// Returns nil at the end of the block.
    package mutating func next() throws(FormatFault) -> (UnsafeRawBufferPointer, KeyUse)? {
      guard position < bytes.count else { return nil }
      let keyEnd = position + 1 + Int(bytes[position])
      guard keyEnd + 16 <= bytes.count else { throw fault("truncated data") }
      guard start.rawValue < 1 << 62 else { throw fault("offset out of range") }
      let key = UnsafeRawBufferPointer(rebasing: bytes[(position + 1)..<keyEnd])
      let digest = BodyDigest(
        high: UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: keyEnd, as: UInt64.self)),
        low: UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: keyEnd + 8, as: UInt64.self)))
      position = keyEnd + 16
      let first = start.rawValue + UInt64(try shortNumber())
      let offsets = Offset(first)..<Offset(first + UInt64(try shortNumber()))
      let time = Timestamp(milliseconds: baseTime.milliseconds &+ (try time().milliseconds))
      return (key, KeyUse(digest: digest, offsets: offsets, timestamp: min(time, newest)))
    }

    /// Like `number`, but makes no call for the usual single byte.
    @inline(__always)
    private mutating func shortNumber() throws(FormatFault) -> Int {
      guard position < bytes.count, bytes[position] < 0x80 else { return try number() }
      position += 1
      return Int(bytes[position - 1])
    }
  }
}

/// A log store that can load idempotency keys in the background.
package protocol KeyLoadingStore: Sendable {
  /// Lets `open` reply before it has read a large number of keys. See `ShardRecovery.loadKeys`. Thread-safe.
  func deferKeyLoading()
}
