// The frame: the encoding of a batch of records in memory, in the write-ahead log, in segments and in a cluster's log.
//
//   ┌──────────────┬────────┬─────────────────────────────┬─────────────────────────┬───────┐
//   │ header, 72 B │ extras │ values, each followed by LF │ meta, entry per record  │ annex │
//   └──────────────┴────────┴─────────────────────────────┴─────────────────────────┴───────┘
//
// The values are contiguous, so that a batch of NDJSON is written with one copy and read with one copy. The metadata
// follows them because the lengths are known last. The annex holds data that is committed atomically with the batch but
// is hidden from readers. All integers are little-endian. See docs/dev/formats.md.
import NIOCore

/// Byte positions within a frame. The golden files in `Tests/WireTests/Golden` prevent accidental changes.
public enum FrameLayout {
  /// "MRF1" read as a little-endian integer.
  public static let magic: UInt32 = 0x3146_524d
  public static let headerBytes = 72

  @usableFromInline static let atMagic = 0
  @usableFromInline static let atLength = 4
  /// This checksum covers the bytes from position 12 to the end of the extras.
  @usableFromInline static let atHeaderCRC = 8
  @usableFromInline static let atPayloadCRC = 12  // Covers values, meta and annex.
  @usableFromInline static let atShard = 16
  @usableFromInline static let atBaseOffset = 24
  @usableFromInline static let atEpoch = 32
  @usableFromInline static let atTimestamp = 40
  @usableFromInline static let atCount = 48
  @usableFromInline static let atValuesBytes = 52
  @usableFromInline static let atExtrasBytes = 56  // UInt16
  @usableFromInline static let atKind = 58  // UInt8
  @usableFromInline static let atFlags = 59  // UInt8
  @usableFromInline static let atCompression = 60  // UInt8; always 0 (none)
  /// The bytes from here to the end of the header are zero.
  @usableFromInline static let atReserved = 61

  /// The annex is followed by its size as a `UInt32`, which ends the frame.
  static let annexSizeBytes = 4
}

public enum FrameKind: UInt8, Sendable {
  /// Contains records with consecutive offsets. Only a frame that closes its shard may have none.
  case records = 0
  /// Records a trim. `baseOffset` is the shard's new earliest offset.
  case trim = 1
  /// The first frame of a new owner. Later frames with a lower epoch are ignored.
  case epoch = 2
}

public struct FrameFlags: OptionSet, Sendable {
  public let rawValue: UInt8
  public init(rawValue: UInt8) { self.rawValue = rawValue }
  /// Every record is a JSON value without a key, headers or a content type, so the metadata contains only lengths.
  public static let plain = FrameFlags(rawValue: 1)
  /// The extras contain a producer ID, epoch and sequence number.
  public static let producer = FrameFlags(rawValue: 2)
  /// The extras contain an idempotency key.
  public static let idempotency = FrameFlags(rawValue: 4)
  /// At least one value is binary, so the values cannot be sent as newline-delimited text.
  public static let opaque = FrameFlags(rawValue: 8)
  /// The frame ends with an annex.
  public static let annex = FrameFlags(rawValue: 16)
}

/// The producer ID, epoch and sequence number that deduplicate a batch.
public struct ProducerStamp: Hashable, Sendable {
  public var id: String
  public var epoch: UInt64
  public var sequence: UInt64
  public init(id: String, epoch: UInt64, sequence: UInt64) {
    self.id = id
    self.epoch = epoch
    self.sequence = sequence
  }
}

/// The first 16 bytes of a request body's SHA-256.
public struct BodyDigest: Hashable, Sendable {
  public var high: UInt64
  public var low: UInt64
  public init(high: UInt64, low: UInt64) {
    self.high = high
    self.low = low
  }
}

/// The deduplication metadata of a frame, which identifies a retried request.
public struct FrameExtras: Hashable, Sendable {
  public var producer: ProducerStamp?
  public var idempotencyKey: String?
  /// Always set if `producer` or `idempotencyKey` is set.
  public var digest: BodyDigest?
  public init(
    producer: ProducerStamp? = nil, idempotencyKey: String? = nil, digest: BodyDigest? = nil
  ) {
    precondition(
      digest != nil || (producer == nil && idempotencyKey == nil),
      "a stamp without a digest proves nothing")
    self.producer = producer
    self.idempotencyKey = idempotencyKey
    self.digest = digest
  }
  public static let none = FrameExtras()
}

/// A complete frame with its offsets, timestamp and checksums. Copies share the bytes.
public struct Frame: Sendable {
  /// The readable bytes are exactly one frame.
  public let bytes: ByteBuffer
  public let shard: ShardID
  public let epoch: Epoch
  public let baseOffset: Offset
  public let count: Int
  public let timestamp: Timestamp
  public let kind: FrameKind
  public let flags: FrameFlags

  /// The offset after the last record.
  public var endOffset: Offset { baseOffset + count }
  public var byteCount: Int { bytes.readableBytes }

  /// The deduplication metadata, which is parsed on each access.
  public var extras: FrameExtras {
    bytes.withUnsafeReadableBytes { raw in FrameHeader(validated: raw).extras(in: raw) }
  }

  /// A slice of `bytes` with the annex, if the frame has one.
  public var annex: ByteBuffer? {
    let range = bytes.withUnsafeReadableBytes { raw in
      FrameHeader(validated: raw).annexRange(in: raw)
    }
    return range.flatMap {
      bytes.getSlice(at: bytes.readerIndex + $0.lowerBound, length: $0.count)
    }
  }

  init(bytes: ByteBuffer, header: FrameHeader) {
    self.bytes = bytes
    self.shard = header.shard
    self.epoch = header.epoch
    self.baseOffset = header.baseOffset
    self.count = header.count
    self.timestamp = header.timestamp
    self.kind = header.kind
    self.flags = header.flags
  }

  /// Wraps bytes without validation. The simulator uses this to inject frames with incorrect lengths.
  package init(unchecked bytes: ByteBuffer) {
    self.init(bytes: bytes, header: bytes.withUnsafeReadableBytes { FrameHeader(validated: $0) })
  }

  /// Validates `bytes`, which must be exactly one frame.
  public init(checking bytes: ByteBuffer) throws(FrameDamage) {
    let header = try bytes.withUnsafeReadableBytes { raw throws(FrameDamage) in
      let header = try FrameHeader(checking: raw)
      guard header.frameBytes == raw.count else { throw .length(header.frameBytes) }
      try header.checkPayload(raw)
      return header
    }
    self.init(bytes: bytes, header: header)
  }
}

/// The reason that bytes are not a valid frame.
public enum FrameDamage: Error, Equatable, Sendable, CustomStringConvertible {
  /// The data is shorter than a header, or than the length in the header.
  case cutOff(have: Int, need: Int)
  case magic(UInt32)
  case length(Int)
  case headerChecksum
  case payloadChecksum
  /// A field has a value that this version never writes.
  case field(String)

  public var description: String {
    switch self {
    case .cutOff(let have, let need): "only \(have) of \(need) bytes are present"
    case .magic: "no frame starts at this position"
    case .length(let bytes): "invalid frame length of \(bytes) bytes"
    case .headerChecksum: "frame header checksum mismatch"
    case .payloadChecksum: "frame payload checksum mismatch"
    case .field(let name): "invalid frame field: \(name)"
    }
  }
}

// MARK: - Migration

extension FrameChunk {
  /// Returns the individual frames with their epoch replaced, for copying them into another log. Everything else is
  /// unchanged. Only the headers are read, because the chunk is already validated.
  public consuming func frames(under epoch: Epoch) -> [Frame] {
    var frames: [Frame] = []
    for var buffer in buffers {
      let headers = buffer.withUnsafeMutableReadableBytes { raw in
        var headers: [FrameHeader] = []
        var position = 0
        while position < raw.count {
          let frame = UnsafeMutableRawBufferPointer(rebasing: raw[position...])
          headers.append(FrameHeader(changing: frame, to: epoch))
          position += headers.last!.frameBytes
        }
        return headers
      }
      for header in headers {
        frames.append(Frame(bytes: buffer.readSlice(length: header.frameBytes)!, header: header))
      }
    }
    return frames
  }
}

extension FrameHeader {
  /// Overwrites the epoch and the header checksum of the frame at the start of `frame`.
  fileprivate init(changing frame: UnsafeMutableRawBufferPointer, to epoch: Epoch) {
    let valuesStart = FrameHeader(validated: UnsafeRawBufferPointer(frame)).valuesStart
    frame.storeBytes(
      of: epoch.rawValue.littleEndian, toByteOffset: FrameLayout.atEpoch, as: UInt64.self)
    let covered = UnsafeRawBufferPointer(rebasing: frame[FrameLayout.atPayloadCRC..<valuesStart])
    frame.storeBytes(
      of: CRC32C.checksum(covered).littleEndian, toByteOffset: FrameLayout.atHeaderCRC,
      as: UInt32.self)
    self.init(validated: UnsafeRawBufferPointer(frame))
  }
}
