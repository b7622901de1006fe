// Encodes and decodes a state snapshot one part at a time, because it can hold millions of deduplication entries.
import NIOCore
import StorageCore
import Wire

/// The parts of the snapshot of one state.
struct SnapshotEncoder: Sendable {
  /// A snapshot up to this size is encoded at once, so that its size is exact.
  private static let exactBytesMax = 256 << 10

  private let partBytesMax: Int
  private let writeState: WriteState
  private let keys: ShardKeys
  /// The entries that are not encoded yet.
  private var producers: ArraySlice<StampedRange>
  private var requests: Range<Int>
  private var deliveries: Range<Int>
  private var previous = Offset.zero
  private var isComplete = false
  /// Starts with the current part.
  private var encoded: ByteBuffer
  /// For a large snapshot this is an upper bound, and the last parts may be empty.
  private(set) var byteCount = 0

  init(_ state: ShardLogState, partBytesMax: Int) {
    self.partBytesMax = partBytesMax
    (writeState, keys, encoded) = (state.writeState, state.stamps.keys, state.snapshotHead)
    producers = state.stamps.producerStamps[...]
    (requests, deliveries) = (keys.requests.numbers, keys.deliveries.numbers)
    Varint.write(UInt64(producers.count + keys.count), into: &encoded)
    let headBytes = encoded.readableBytes
    let producerBytes = producers.reduce(0) { $0 + 68 + $1.extras.producer!.id.utf8.count }
    encode(upTo: max(partBytesMax, Self.exactBytesMax))
    byteCount = encoded.readableBytes
    if isComplete { return }
    // A key gains a type byte and at most nine bytes of timestamp. Only a block's first offset can become longer.
    let keyBytes = [keys.requests, keys.deliveries].reduce(0) { sum, log in
      log.blocks.reduce(sum) { $0 + $1.bytes.count + 10 * ($1.count + 1) }
    }
    let writeStateBytesMax = 1024
    byteCount = headBytes + producerBytes + keyBytes + writeStateBytesMax
  }

  var count: Int { max(1, (byteCount + partBytesMax - 1) / partBytesMax) }

  var current: ByteBuffer {
    encoded.getSlice(at: encoded.readerIndex, length: min(partBytesMax, encoded.readableBytes))!
  }

  mutating func advance() {
    encoded.moveReaderIndex(forwardBy: min(partBytesMax, encoded.readableBytes))
    guard !isComplete, encoded.readableBytes < partBytesMax else { return }
    encoded.discardReadBytes()
    encode(upTo: partBytesMax)
  }

  private mutating func encode(upTo bytes: Int) {
    let (keys, end) = (keys, Offset(.max))
    func start(_ log: KeyLog, _ numbers: Range<Int>) -> Offset {
      numbers.isEmpty ? end : log[numbers.lowerBound].offsets.lowerBound
    }
    var (request, delivery) = (start(keys.requests, requests), start(keys.deliveries, deliveries))
    while encoded.readableBytes < bytes, !isComplete {
      if let stamp = producers.first, stamp.offsets.lowerBound <= min(request, delivery) {
        write(producers.removeFirst())
      } else if request < delivery {
        keys.requests.withEntry(requests.removeFirst()) { write($0, $1) }
        request = start(keys.requests, requests)
      } else if delivery < end {
        keys.deliveries.withEntry(deliveries.removeFirst()) { write($0, $1) }
        delivery = start(keys.deliveries, deliveries)
      } else {
        if !writeState.isEmpty { writeState.write(into: &encoded) }
        isComplete = true
      }
    }
  }

  private mutating func write(_ stamp: StampedRange) {
    let producer = stamp.extras.producer!
    let digest = stamp.extras.digest ?? BodyDigest(high: 0, low: 0)
    write(type: 1, KeyUse(digest: digest, offsets: stamp.offsets, timestamp: stamp.timestamp))
    Varint.write(producer.epoch, into: &encoded)
    Varint.write(producer.sequence, into: &encoded)
    encoded.writeInteger(UInt8(producer.id.utf8.count))
    encoded.writeString(producer.id)
  }

  private mutating func write(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
    write(type: 2, use)
    encoded.writeInteger(UInt8(key.count))
    encoded.writeBytes(key)
  }

  private mutating func write(type: UInt8, _ use: KeyUse) {
    let start = use.offsets.lowerBound
    encoded.writeInteger(type)
    Varint.write(start.rawValue - previous.rawValue, into: &encoded)
    Varint.write(use.offsets.upperBound.rawValue - start.rawValue, into: &encoded)
    encoded.write(use.timestamp)
    encoded.writeInteger(use.digest.high, endianness: .little)
    encoded.writeInteger(use.digest.low, endianness: .little)
    previous = start
  }
}

/// Rebuilds a state from the parts of its snapshot.
struct SnapshotDecoder: Sendable {
  private let shard: ShardID
  private let sequence: UInt64
  /// Nil until the fields before the deduplication entries have arrived.
  private var head: ShardLogState?
  private var stamps = DeduplicationTable()
  private var entriesLeft = 0
  private var previous: UInt64 = 0
  private var undecoded = ByteBuffer()
  /// Why decoding has stopped. The next part resolves this if an entry spans both.
  private var fault: FormatFault?
  private(set) var byteCount = 0

  /// - Parameter sequence: The sequence number of the last part.
  init(_ shard: ShardID, sequence: UInt64) { (self.shard, self.sequence) = (shard, sequence) }

  mutating func add(_ part: ByteBuffer) {
    byteCount += part.readableBytes
    var input = undecoded
    input.writeImmutableBuffer(part)
    input.readWithUnsafeReadableBytes { decode($0) }
    undecoded = ByteBuffer(bytes: input.readableBytesView)
  }

  /// Returns the number of bytes that were consumed.
  private mutating func decode(_ bytes: UnsafeRawBufferPointer) -> Int {
    var (reader, consumed) = (SnapshotReader(bytes: bytes), 0)
    do throws(FormatFault) {
      if head == nil {
        (head, entriesLeft) = (try reader.head(shard, sequence), try reader.number())
        consumed = reader.position
      }
      while entriesLeft > 0 {
        previous = try reader.readEntry(after: previous, into: &stamps)
        (entriesLeft, consumed) = (entriesLeft - 1, reader.position)
      }
      fault = nil
    } catch {
      fault = error
    }
    return consumed
  }

  /// Returns the state after the last part was added.
  func finish() throws(FormatFault) -> ShardLogState {
    guard fault == nil, var state = head else {
      throw fault ?? FormatFault(position: 0, what: "truncated data")
    }
    state.stamps = stamps
    guard undecoded.readableBytes > 0 else { return state }
    guard let writeState = WriteState(decoding: Array(undecoded.readableBytesView)) else {
      throw FormatFault(
        position: byteCount - undecoded.readableBytes, what: "unexpected trailing bytes")
    }
    state.writeState = writeState
    return state
  }
}
