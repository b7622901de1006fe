// The encoding of the state snapshots that a shard's owner writes for its successor (docs/dev/formats.md).
import NIOCore
import StorageCore
import Wire

/// One message of a state snapshot.
package struct SnapshotPart: Sendable {
  /// "MRS1" read as a little-endian integer.
  static let magic: UInt32 = 0x3153_524d
  package static let headerBytes = 48

  var shard: ShardID
  /// The epoch of the writer.
  var epoch: Epoch
  /// The sequence number of the previous snapshot's last part, or 0 if there is none.
  var previous: UInt64
  /// The sequence number of this snapshot's first part, or 0 in that part itself.
  var first: UInt64
  var number: Int
  var count: Int
  /// Whether the writer is releasing the shard and writes nothing after this snapshot.
  var isFinal = false
  var bytes: ByteBuffer

  private static let finalFlag: UInt32 = 1 << 31

  var isLast: Bool { number == count - 1 }

  package var message: ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: Self.headerBytes + bytes.readableBytes)
    buffer.writeInteger(Self.magic, endianness: .little)
    buffer.writeInteger(UInt32(0))
    buffer.writeInteger(shard.rawValue, endianness: .little)
    buffer.writeInteger(epoch.rawValue, endianness: .little)
    buffer.writeInteger(previous, endianness: .little)
    buffer.writeInteger(first, endianness: .little)
    buffer.writeInteger(UInt32(number), endianness: .little)
    buffer.writeInteger(UInt32(count) | (isFinal ? Self.finalFlag : 0), endianness: .little)
    buffer.writeImmutableBuffer(bytes)
    buffer.setInteger(Self.checksum(buffer), at: 4, endianness: .little)
    return buffer
  }

  private static func checksum(_ message: ByteBuffer) -> UInt32 {
    message.withUnsafeReadableBytes { CRC32C.checksum(UnsafeRawBufferPointer(rebasing: $0[8...])) }
  }

  package init(
    shard: ShardID, epoch: Epoch, previous: UInt64, first: UInt64, number: Int, count: Int,
    isFinal: Bool = false, bytes: ByteBuffer
  ) {
    self.shard = shard
    self.epoch = epoch
    self.previous = previous
    self.first = first
    self.number = number
    self.count = count
    self.isFinal = isFinal
    self.bytes = bytes
  }

  package init(reading message: ByteBuffer) throws(FormatFault) {
    var remaining = message
    guard remaining.readableBytes >= Self.headerBytes,
      remaining.readInteger(endianness: .little, as: UInt32.self) == Self.magic,
      remaining.readInteger(endianness: .little, as: UInt32.self) == Self.checksum(message),
      let shard = remaining.readInteger(endianness: .little, as: UInt64.self),
      let epoch = remaining.readInteger(endianness: .little, as: UInt64.self),
      let previous = remaining.readInteger(endianness: .little, as: UInt64.self),
      let first = remaining.readInteger(endianness: .little, as: UInt64.self),
      let number = remaining.readInteger(endianness: .little, as: UInt32.self),
      let word = remaining.readInteger(endianness: .little, as: UInt32.self),
      case let count = word & ~Self.finalFlag, number < count, (number == 0) == (first == 0)
    else { throw FormatFault(position: 0, what: "invalid state snapshot part") }
    self.init(
      shard: ShardID(shard), epoch: Epoch(epoch), previous: previous, first: first,
      number: Int(number), count: Int(count), isFinal: count != word, bytes: remaining)
  }
}

extension ShardLogState {
  /// Encodes the state as one or more parts of at most `bytesMax` bytes.
  package func parts(bytesMax: Int) -> [ByteBuffer] {
    var encoder = SnapshotEncoder(self, partBytesMax: bytesMax)
    return (0..<encoder.count).map { _ in
      defer { encoder.advance() }
      return encoder.current
    }
  }

  /// The fields that precede the deduplication entries.
  var snapshotHead: ByteBuffer {
    var buffer = ByteBuffer()
    Varint.write(earliest.rawValue, into: &buffer)
    Varint.write(tail.rawValue, into: &buffer)
    Varint.write(epoch.rawValue, into: &buffer)
    buffer.write(lastTimestamp)
    Varint.write(UInt64(position), into: &buffer)
    Varint.write(UInt64(index.stride), into: &buffer)
    Varint.write(UInt64(index.entries.count), into: &buffer)
    var last = LogIndex.Entry.zero
    for entry in index.entries {
      Varint.write(entry.sequence - last.sequence, into: &buffer)
      Varint.write(entry.offset.rawValue - last.offset.rawValue, into: &buffer)
      buffer.write(entry.timeBefore)
      Varint.write(UInt64(entry.position - last.position), into: &buffer)
      last = entry
    }
    Varint.write(UInt64(fencedSequences.count), into: &buffer)
    for sequence in fencedSequences { Varint.write(sequence, into: &buffer) }
    return buffer
  }

  /// Decodes the concatenated result of `parts`. `sequence` is the sequence number of the last part.
  package init(_ shard: ShardID, state: ByteBuffer, sequence: UInt64) throws(FormatFault) {
    var decoder = SnapshotDecoder(shard, sequence: sequence)
    decoder.add(state)
    self = try decoder.finish()
  }
}

extension LogIndex.Entry {
  fileprivate static let zero = Self(
    sequence: 0, offset: .zero, timeBefore: Timestamp(milliseconds: 0), position: 0)
}

extension ByteBuffer {
  /// Uses zigzag encoding, so that small numbers of either sign are short.
  mutating func write(_ time: Timestamp) {
    let value = time.milliseconds
    Varint.write(UInt64(bitPattern: value << 1 ^ value >> 63), into: &self)
  }
}

/// Decodes strictly, and throws instead of trapping on any invalid input.
struct SnapshotReader: FormatReader {
  let bytes: UnsafeRawBufferPointer
  var position = 0

  init(bytes: UnsafeRawBufferPointer) { self.bytes = bytes }

  mutating func head(_ shard: ShardID, _ sequence: UInt64) throws(FormatFault) -> ShardLogState {
    let earliest = try offset()
    let tail = try offset()
    guard earliest <= tail else { throw fault("earliest offset beyond the tail") }
    let epoch = Epoch(try varint())
    let lastTimestamp = try time()
    let position = try number()
    let stride = try number()
    let entries = try entries()
    if let last = entries.last {
      guard last.position <= position, last.offset < tail, last.sequence <= sequence else {
        throw fault("index extends beyond the tail")
      }
    }
    guard entries.isEmpty == (earliest == tail), (entries.first?.offset ?? earliest) <= earliest
    else { throw fault("index starts after the earliest offset") }
    var fencedSequences: [UInt64] = []
    for _ in 0..<(try count()) { fencedSequences.append(try varint()) }
    return ShardLogState(
      shard, sequence: sequence, epoch: epoch, earliest: earliest, tail: tail,
      lastTimestamp: lastTimestamp, position: position,
      index: LogIndex(entries, stride: max(stride, LogIndex.strideMin)),
      stamps: DeduplicationTable(),
      fencedSequences: fencedSequences)
  }

  private mutating func entries() throws(FormatFault) -> [LogIndex.Entry] {
    var entries: [LogIndex.Entry] = []
    var last = LogIndex.Entry.zero
    for _ in 0..<(try count()) {
      last.sequence = try sum(last.sequence, try varint())
      last.offset = Offset(try sum(last.offset.rawValue, try varint()))
      last.timeBefore = try time()
      last.position = Int(try sum(UInt64(last.position), try varint()))
      entries.append(last)
    }
    return entries
  }

  /// Reads one deduplication entry and returns its offset. A failure leaves `table` unchanged.
  mutating func readEntry(after previous: UInt64, into table: inout DeduplicationTable)
    throws(FormatFault) -> UInt64
  {
    let flags = try byte()
    guard (1...3).contains(flags) else { throw fault("invalid deduplication metadata flags") }
    let start = try sum(previous, try varint())
    let offsets = Offset(start)..<Offset(try sum(start, try varint()))
    let timestamp = try time()
    let digest = BodyDigest(high: try integer(), low: try integer())
    var producer: ProducerStamp?
    if flags & 1 != 0 {
      let (epoch, sequence) = (try varint(), try varint())
      producer = ProducerStamp(id: try text(), epoch: epoch, sequence: sequence)
    }
    if flags & 2 != 0 {
      let length = Int(try byte())
      guard length <= bytes.count - position else { throw fault("truncated data") }
      let key = UnsafeRawBufferPointer(rebasing: bytes[position..<(position + length)])
      position += length
      table.restore(key, KeyUse(digest: digest, offsets: offsets, timestamp: timestamp))
    }
    if let producer {
      let extras = FrameExtras(producer: producer, digest: digest)
      table.remember(StampedRange(extras: extras, offsets: offsets, timestamp: timestamp))
    }
    return start
  }

  private func sum(_ left: UInt64, _ right: UInt64) throws(FormatFault) -> UInt64 {
    let (sum, overflow) = left.addingReportingOverflow(right)
    guard !overflow, sum < 1 << 62 else { throw fault("number out of range") }
    return sum
  }

  private mutating func integer() throws(FormatFault) -> UInt64 {
    guard bytes.count - position >= 8 else { throw fault("truncated data") }
    defer { position += 8 }
    return UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: position, as: UInt64.self))
  }

  private mutating func text() throws(FormatFault) -> String { try text(Int(try byte())) }
}
