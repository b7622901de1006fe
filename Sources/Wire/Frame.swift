// The batch frame: the one encoding of records in memory, in the write-ahead log, in segments and in the cluster's log.
//
//   ┌──────────────┬──────────────┬─────────────────────────────┬──────────────────┬─────────┐
//   │ header, 72 B │ extras       │ values, each followed by LF │ meta, a record … │ annex   │
//   └──────────────┴──────────────┴─────────────────────────────┴──────────────────┴─────────┘
//
// Values stand together so that a batch of NDJSON is laid down by one copy and read back by another. Meta comes behind
// them because lengths are known last. An annex is bytes that belong to the batch and that no reader of records sees:
// durable with its records or not at all. All integers are little-endian. docs/formats.md describes every byte.
import NIOCore

/// Byte positions within a frame. `docs/formats.md` and the golden files in `Tests/WireTests/Golden` hold them still.
public enum FrameLayout {
  /// "MRF1" read as a little-endian integer.
  public static let magic: UInt32 = 0x3146_524d
  public static let headerBytes = 72

  @usableFromInline static let atMagic = 0
  @usableFromInline static let atLength = 4
  /// Covers everything from 12 to the end of the extras.
  @usableFromInline static let atHeaderCRC = 8
  @usableFromInline static let atPayloadCRC = 12  // covers values, meta and annex
  @usableFromInline static let atShard = 16
  @usableFromInline static let atBaseOffset = 24
  @usableFromInline static let atEpoch = 32
  @usableFromInline static let atTimestamp = 40
  @usableFromInline static let atCount = 48
  @usableFromInline static let atValuesBytes = 52
  @usableFromInline static let atExtrasBytes = 56  // UInt16
  @usableFromInline static let atKind = 58  // UInt8
  @usableFromInline static let atFlags = 59  // UInt8
  @usableFromInline static let atCompression = 60  // UInt8; 0 = none, the only one so far
  /// Zero, up to the end of the header.
  @usableFromInline static let atReserved = 61

  /// An annex is followed by its size, a UInt32: the frame's last bytes.
  static let annexSizeBytes = 4
}

/// What a frame says.
public enum FrameKind: UInt8, Sendable {
  /// Records with dense offsets.
  case records = 0
  /// `baseOffset` is the shard's new earliest offset; no records.
  case trim = 1
  /// A new owner's first frame: later frames of lower epochs are void; no records.
  case epoch = 2
}

public struct FrameFlags: OptionSet, Sendable {
  public let rawValue: UInt8
  public init(rawValue: UInt8) { self.rawValue = rawValue }
  /// Every record is a JSON value without key, headers or content type; meta holds only value lengths.
  public static let plain = FrameFlags(rawValue: 1)
  /// Extras hold a producer's id, epoch and sequence.
  public static let producer = FrameFlags(rawValue: 2)
  /// Extras hold an idempotency key.
  public static let idempotency = FrameFlags(rawValue: 4)
  /// At least one value is opaque bytes: newline framing cannot carry it.
  public static let opaque = FrameFlags(rawValue: 8)
  /// The frame ends with an annex.
  public static let annex = FrameFlags(rawValue: 16)
  static let known: FrameFlags = [.plain, .producer, .idempotency, .opaque, .annex]
}

/// Who sent a batch, for exactly-once appends.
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

/// What a frame carries beside its records so that a repeated request can be told.
public struct FrameExtras: Hashable, Sendable {
  public var producer: ProducerStamp?
  public var idempotencyKey: String?
  /// Set whenever one of the others is.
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

/// A sealed frame: numbered, stamped and checksummed. Cheap to copy; the bytes are shared.
public struct Frame: Sendable {
  /// The whole frame, from reader index to writer index.
  public let bytes: ByteBuffer
  public let shard: ShardID
  public let epoch: Epoch
  public let baseOffset: Offset
  public let count: Int
  public let timestamp: Timestamp
  public let kind: FrameKind
  public let flags: FrameFlags

  /// One past the last record.
  public var endOffset: Offset { baseOffset + count }
  public var byteCount: Int { bytes.readableBytes }

  /// The producer, key and digest it carries; parsed on each call.
  public var extras: FrameExtras {
    bytes.withUnsafeReadableBytes { raw in FrameHeader(validated: raw).extras(in: raw) }
  }

  /// See `FrameHeader.repeatsLength(in:)`.
  public var repeatsLength: Bool {
    count == 2 && bytes.withUnsafeReadableBytes { FrameHeader(validated: $0).repeatsLength(in: $0) }
  }

  /// The bytes that its writer put beside the records, if any: a slice.
  public var annex: ByteBuffer? {
    let place = bytes.withUnsafeReadableBytes { raw in
      FrameHeader(validated: raw).annexPlace(in: raw)
    }
    return place.flatMap {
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

  /// Takes what was not checked. `package`, because the simulator plants a bug with it: frames that say wrong lengths.
  package init(unchecked bytes: ByteBuffer) {
    self.init(bytes: bytes, header: bytes.withUnsafeReadableBytes { FrameHeader(validated: $0) })
  }

  /// Checks `bytes`, which must be exactly one frame.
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

/// Why bytes are not a frame.
public enum FrameDamage: Error, Equatable, Sendable, CustomStringConvertible {
  /// Fewer bytes than the header, or than the length it names.
  case cutOff(have: Int, need: Int)
  case magic(UInt32)
  case length(Int)
  case headerChecksum
  case payloadChecksum
  /// A field that no writer of this version writes.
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

// MARK: - Moving
//
// Frames of one log on their way into another: the same in everything but their owner's epoch.

extension FrameChunk {
  /// The frames one by one, as an owner of `epoch` would have written them: offsets, time, stamps, records and annex
  /// stay. They were checked when the chunk was made, so nothing but heads is read.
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
  /// Writes another epoch into the frame that starts at `frame`'s first byte, and the checksum that goes with it.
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

// MARK: - Frame header
//
// The head of a frame: its numbers, and the checks that make a frame safe to walk.

/// The numbers at the head of a frame.
public struct FrameHeader: Sendable {
  public let frameBytes: Int
  public let shard: ShardID
  public let baseOffset: Offset
  public let epoch: Epoch
  public let timestamp: Timestamp
  public let count: Int
  public let valuesBytes: Int
  public let extrasBytes: Int
  public let kind: FrameKind
  public let flags: FrameFlags
  @usableFromInline let payloadCRC: UInt32

  /// Header and extras: where the values begin.
  @inlinable public var valuesStart: Int { FrameLayout.headerBytes + extrasBytes }
  @inlinable public var metaStart: Int { valuesStart + valuesBytes }
  @inlinable public var endOffset: Offset { baseOffset + count }

  /// Reads the header and the extras at the start of `bytes` and checks them; the payload need not be there yet. What
  /// follows from a header that passed: sizes add up, `extras(in:)` finds what it looks for.
  public init(checking bytes: UnsafeRawBufferPointer) throws(FrameDamage) {
    guard bytes.count >= FrameLayout.headerBytes else {
      throw .cutOff(have: bytes.count, need: FrameLayout.headerBytes)
    }
    let magic = bytes.little(UInt32.self, at: FrameLayout.atMagic)
    guard magic == FrameLayout.magic else { throw .magic(magic) }
    let length = Int(bytes.little(UInt32.self, at: FrameLayout.atLength))
    let extras = Int(bytes.little(UInt16.self, at: FrameLayout.atExtrasBytes))
    let values = Int(bytes.little(UInt32.self, at: FrameLayout.atValuesBytes))
    guard length >= FrameLayout.headerBytes + extras + values else { throw .length(length) }
    let headerEnd = FrameLayout.headerBytes + extras
    guard bytes.count >= headerEnd else { throw .cutOff(have: bytes.count, need: headerEnd) }
    let covered = UnsafeRawBufferPointer(rebasing: bytes[FrameLayout.atPayloadCRC..<headerEnd])
    guard CRC32C.checksum(covered) == bytes.little(UInt32.self, at: FrameLayout.atHeaderCRC) else {
      throw .headerChecksum
    }
    try Self.checkFields(bytes)
    self.init(validated: bytes)
    try checkExtras(bytes)
  }

  /// A good checksum proves that a header is as it was written, not who wrote it: every field must be one that this
  /// version could have written, so that nothing that reads the frame later can be led astray.
  private static func checkFields(_ bytes: UnsafeRawBufferPointer) throws(FrameDamage) {
    guard let kind = FrameKind(rawValue: bytes[FrameLayout.atKind]) else { throw .field("kind") }
    let flags = FrameFlags(rawValue: bytes[FrameLayout.atFlags])
    guard flags.isSubset(of: .known), !flags.isSuperset(of: [.plain, .opaque]) else {
      throw .field("flags")
    }
    guard bytes[FrameLayout.atCompression] == 0 else { throw .field("compression") }
    for place in FrameLayout.atReserved..<FrameLayout.headerBytes where bytes[place] != 0 {
      throw .field("reserved")
    }
    let length = Int(bytes.little(UInt32.self, at: FrameLayout.atLength))
    let extras = Int(bytes.little(UInt16.self, at: FrameLayout.atExtrasBytes))
    let values = Int(bytes.little(UInt32.self, at: FrameLayout.atValuesBytes))
    let count = Int(bytes.little(UInt32.self, at: FrameLayout.atCount))
    let base = bytes.little(UInt64.self, at: FrameLayout.atBaseOffset)
    switch kind {
    case .records:
      // A record takes a byte of values (its LF) and one of meta at least; an annex ends with its size.
      let annex = flags.contains(.annex) ? FrameLayout.annexSizeBytes : 0
      let meta = length - FrameLayout.headerBytes - extras - values - annex
      guard count > 0, count <= values, count <= meta else { throw .field("count") }
      guard !base.addingReportingOverflow(UInt64(count)).overflow else {
        throw .field("base offset")
      }
    case .trim, .epoch:
      guard count == 0, flags == .plain, length == FrameLayout.headerBytes else {
        throw .field("control frame")
      }
    }
  }

  /// Extras must hold what the flags say and not a byte more.
  private func checkExtras(_ bytes: UnsafeRawBufferPointer) throws(FrameDamage) {
    var position = FrameLayout.headerBytes
    func skip(_ count: Int) throws(FrameDamage) {
      guard count <= valuesStart - position else { throw .field("extras") }
      position += count
    }
    func skipText() throws(FrameDamage) {
      let start = position
      try skip(1)
      try skip(Int(bytes[start]))
    }
    if !flags.isDisjoint(with: [.producer, .idempotency]) { try skip(16) }
    if flags.contains(.producer) {
      try skip(16)
      try skipText()
    }
    if flags.contains(.idempotency) { try skipText() }
    guard position == valuesStart else { throw .field("extras") }
  }

  /// Reads a header that was checked before.
  @usableFromInline
  init(validated bytes: UnsafeRawBufferPointer) {
    frameBytes = Int(bytes.little(UInt32.self, at: FrameLayout.atLength))
    shard = ShardID(bytes.little(UInt64.self, at: FrameLayout.atShard))
    baseOffset = Offset(bytes.little(UInt64.self, at: FrameLayout.atBaseOffset))
    epoch = Epoch(bytes.little(UInt64.self, at: FrameLayout.atEpoch))
    timestamp = Timestamp(milliseconds: bytes.little(Int64.self, at: FrameLayout.atTimestamp))
    count = Int(bytes.little(UInt32.self, at: FrameLayout.atCount))
    valuesBytes = Int(bytes.little(UInt32.self, at: FrameLayout.atValuesBytes))
    extrasBytes = Int(bytes.little(UInt16.self, at: FrameLayout.atExtrasBytes))
    kind = FrameKind(rawValue: bytes[FrameLayout.atKind])!
    flags = FrameFlags(rawValue: bytes[FrameLayout.atFlags])
    payloadCRC = bytes.little(UInt32.self, at: FrameLayout.atPayloadCRC)
  }

  /// Checks values, meta and annex of the frame that starts at `frame`'s first byte: their checksum, and that meta says
  /// exactly `count` records that fill the values, so that `forEachRecord` need not look again.
  public func checkPayload(_ frame: UnsafeRawBufferPointer) throws(FrameDamage) {
    guard frame.count >= frameBytes else { throw .cutOff(have: frame.count, need: frameBytes) }
    let payload = UnsafeRawBufferPointer(rebasing: frame[valuesStart..<frameBytes])
    guard CRC32C.checksum(payload) == payloadCRC else { throw .payloadChecksum }
    try checkRecords(frame)
  }

  /// The same without the checksum.
  /// - Parameter isNew: no release has written it yet, so that none of their mistakes is let pass.
  func checkRecords(
    _ frame: UnsafeRawBufferPointer, isNew: Bool = false
  ) throws(FrameDamage) {
    guard kind == .records else { return }
    let metaEnd = metaEnd(in: frame)
    guard metaEnd >= metaStart else { throw .field("annex") }
    let frame = UnsafeRawBufferPointer(rebasing: frame[..<metaEnd])
    var position = isNew ? metaStart : firstEntry(in: frame)
    var valueEnd = valuesStart - 1
    let isPlain = flags.contains(.plain)
    var hasOpaque = false
    for _ in 0..<count {
      guard let length = Varint.read(frame, at: &position),
        length < UInt64(metaStart - valueEnd - 1)
      else { throw .field("value length") }
      valueEnd += 1 + Int(length)
      guard frame[valueEnd] == UInt8(ascii: "\n") else { throw .field("value separator") }
      if isPlain { continue }
      guard let entry = MetaEntry.skipAttributes(frame, at: &position) else {
        throw .field("attributes")
      }
      hasOpaque = hasOpaque || entry & MetaEntry.contentType != 0
    }
    guard valueEnd + 1 == metaStart else { throw .field("values") }
    guard position == frame.count else { throw .field("meta") }
    guard flags.contains(.opaque) == hasOpaque else { throw .field("flags") }
  }

  /// Where the first record's entry lies in `frame`, which ends where its meta does.
  ///
  /// Version 0.1.0 wrote two lines without a last line end with three lengths, the first one twice. Such frames stay in
  /// logs as they are; the lengths behind the first are right.
  @usableFromInline
  func firstEntry(in frame: UnsafeRawBufferPointer) -> Int {
    guard count == 2, flags.contains(.plain) else { return metaStart }
    var position = metaStart
    let length = Varint.read(frame, at: &position)
    let second = position
    guard length != nil, Varint.read(frame, at: &position) == length, position < frame.count else {
      return metaStart
    }
    return second
  }

  /// Whether the checked frame that starts at `frame`'s first byte has its first length twice. It reads as it was sent;
  /// version 0.1.0, which wrote it, gave out broken values.
  public func repeatsLength(in frame: UnsafeRawBufferPointer) -> Bool {
    guard kind == .records else { return false }
    let meta = UnsafeRawBufferPointer(rebasing: frame[..<metaEnd(in: frame)])
    return firstEntry(in: meta) > metaStart
  }

  /// The annex of the frame that starts at `frame`'s first byte, all of it there and checked; nil if it has none.
  public func annex(in frame: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer? {
    annexPlace(in: frame).map { UnsafeRawBufferPointer(rebasing: frame[$0]) }
  }

  /// Where the annex lies, without its size; in a frame that was not checked it may begin anywhere.
  func annexPlace(in frame: UnsafeRawBufferPointer) -> Range<Int>? {
    guard flags.contains(.annex) else { return nil }
    return metaEnd(in: frame)..<(frameBytes - FrameLayout.annexSizeBytes)
  }

  /// Where meta ends: the frame's end, or the annex's beginning.
  @usableFromInline
  func metaEnd(in frame: UnsafeRawBufferPointer) -> Int {
    guard flags.contains(.annex) else { return frameBytes }
    let end = frameBytes - FrameLayout.annexSizeBytes
    return end - Int(frame.little(UInt32.self, at: end))
  }

  /// Producer, idempotency key and digest of the frame that starts at `frame`'s first byte.
  public func extras(in frame: UnsafeRawBufferPointer) -> FrameExtras {
    guard !flags.isDisjoint(with: [.producer, .idempotency]) else { return .none }
    var position = FrameLayout.headerBytes
    func text() -> String {
      let count = Int(frame[position])
      defer { position += 1 + count }
      return String(decoding: frame[(position + 1)..<(position + 1 + count)], as: UTF8.self)
    }
    func integer() -> UInt64 {
      defer { position += 8 }
      return frame.little(UInt64.self, at: position)
    }
    var extras = FrameExtras.none
    extras.digest = BodyDigest(high: integer(), low: integer())
    if flags.contains(.producer) {
      let epoch = integer()
      let sequence = integer()
      extras.producer = ProducerStamp(id: text(), epoch: epoch, sequence: sequence)
    }
    if flags.contains(.idempotency) { extras.idempotencyKey = text() }
    return extras
  }
}

extension UnsafeRawBufferPointer {
  /// The little-endian integer that starts at byte `position`, all of it in the buffer: release builds do not check.
  @inlinable
  func little<T: FixedWidthInteger>(_ type: T.Type, at position: Int) -> T {
    T(littleEndian: loadUnaligned(fromByteOffset: position, as: T.self))
  }
}
