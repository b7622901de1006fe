// The encoding of the state snapshots that a shard's owner writes for its successor (docs/formats.md).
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
    var encoded = bytes
    let count = max(1, (encoded.readableBytes + bytesMax - 1) / bytesMax)
    return (0..<count).map { _ in
      encoded.readSlice(length: min(bytesMax, encoded.readableBytes))!
    }
  }

  private var bytes: ByteBuffer {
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
    let stamps = stamps.all
    Varint.write(UInt64(stamps.count), into: &buffer)
    var offset = Offset.zero
    for stamp in stamps {
      buffer.write(stamp, after: offset)
      offset = stamp.offsets.lowerBound
    }
    if !writeState.isEmpty { writeState.write(into: &buffer) }
    return buffer
  }

  /// Decodes the concatenated result of `parts`. `sequence` is the sequence number of the last part.
  package init(_ shard: ShardID, state: ByteBuffer, sequence: UInt64) throws(FormatFault) {
    let read: Result<ShardLogState, FormatFault> = state.withUnsafeReadableBytes { raw in
      var reader = SnapshotReader(bytes: raw)
      do throws(FormatFault) {
        return .success(try reader.decode(shard, sequence))
      } catch {
        return .failure(error)
      }
    }
    self = try read.get()
  }
}

extension LogIndex.Entry {
  fileprivate static let zero = Self(
    sequence: 0, offset: .zero, timeBefore: Timestamp(milliseconds: 0), position: 0)
}

extension ByteBuffer {
  /// Uses zigzag encoding, so that small numbers of either sign are short.
  fileprivate mutating func write(_ time: Timestamp) {
    let value = time.milliseconds
    Varint.write(UInt64(bitPattern: value << 1 ^ value >> 63), into: &self)
  }

  fileprivate mutating func writeText(_ text: String) {
    writeInteger(UInt8(text.utf8.count))
    writeString(text)
  }

  fileprivate mutating func write(_ stamp: StampedRange, after offset: Offset) {
    let (producer, key) = (stamp.extras.producer, stamp.extras.idempotencyKey)
    writeInteger(UInt8((producer == nil ? 0 : 1) | (key == nil ? 0 : 2)))
    Varint.write(stamp.offsets.lowerBound.rawValue - offset.rawValue, into: &self)
    let count = stamp.offsets.upperBound.distance(from: stamp.offsets.lowerBound)
    Varint.write(UInt64(count), into: &self)
    write(stamp.timestamp)
    writeInteger(stamp.extras.digest?.high ?? 0, endianness: .little)
    writeInteger(stamp.extras.digest?.low ?? 0, endianness: .little)
    if let producer {
      Varint.write(producer.epoch, into: &self)
      Varint.write(producer.sequence, into: &self)
      writeText(producer.id)
    }
    if let key { writeText(key) }
  }
}

/// Decodes strictly, and throws instead of trapping on any invalid input.
private struct SnapshotReader: FormatReader {
  let bytes: UnsafeRawBufferPointer
  var position = 0

  init(bytes: UnsafeRawBufferPointer) { self.bytes = bytes }

  mutating func decode(_ shard: ShardID, _ sequence: UInt64) throws(FormatFault) -> ShardLogState {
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
    let stamps = try stamps()
    let writeState = self.position < bytes.count ? try WriteState(from: &self) : WriteState()
    guard self.position == bytes.count else { throw fault("unexpected trailing bytes") }
    var state = ShardLogState(
      shard, sequence: sequence, epoch: epoch, earliest: earliest, tail: tail,
      lastTimestamp: lastTimestamp, position: position,
      index: LogIndex(entries, stride: max(stride, LogIndex.strideMin)),
      stamps: DeduplicationTable(stamps),
      fencedSequences: fencedSequences)
    state.writeState = writeState
    return state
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

  private mutating func stamps() throws(FormatFault) -> [StampedRange] {
    var stamps: [StampedRange] = []
    var last: UInt64 = 0
    for _ in 0..<(try count()) {
      let flags = try byte()
      guard (1...3).contains(flags) else { throw fault("invalid deduplication metadata flags") }
      last = try sum(last, try varint())
      let end = try sum(last, try varint())
      let timestamp = try time()
      var extras = FrameExtras(digest: BodyDigest(high: try integer(), low: try integer()))
      if flags & 1 != 0 {
        let (epoch, sequence) = (try varint(), try varint())
        extras.producer = ProducerStamp(id: try text(), epoch: epoch, sequence: sequence)
      }
      if flags & 2 != 0 { extras.idempotencyKey = try text() }
      stamps.append(
        StampedRange(extras: extras, offsets: Offset(last)..<Offset(end), timestamp: timestamp))
    }
    return stamps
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
