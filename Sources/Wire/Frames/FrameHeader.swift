// Decodes and validates the header of a frame.

/// The decoded header of a frame. Methods that take a `frame` expect the frame to start at that buffer's first byte.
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

  /// The size of the header and the extras.
  @inlinable public var valuesStart: Int { FrameLayout.headerBytes + extrasBytes }
  @inlinable public var metaStart: Int { valuesStart + valuesBytes }
  @inlinable public var endOffset: Offset { baseOffset + count }

  /// Validates the header and the extras at the start of `bytes`. The payload may be missing. After validation the
  /// sizes are consistent, and `extras(in:)` is safe to call.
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

  /// A checksum does not prove that the writer was correct. Every field must have a value that this version could have
  /// written, because later code reads the frame without bounds checks.
  private static func checkFields(_ bytes: UnsafeRawBufferPointer) throws(FrameDamage) {
    guard let kind = FrameKind(rawValue: bytes[FrameLayout.atKind]) else { throw .field("kind") }
    let flags = FrameFlags(rawValue: bytes[FrameLayout.atFlags])
    guard !flags.contains(.plain) || flags.isDisjoint(with: [.opaque, .placeholders]) else {
      throw .field("flags")
    }
    guard bytes[FrameLayout.atCompression] == 0 else { throw .field("compression") }
    for position in FrameLayout.atReserved..<FrameLayout.headerBytes where bytes[position] != 0 {
      throw .field("reserved")
    }
    let length = Int(bytes.little(UInt32.self, at: FrameLayout.atLength))
    let extras = Int(bytes.little(UInt16.self, at: FrameLayout.atExtrasBytes))
    let values = Int(bytes.little(UInt32.self, at: FrameLayout.atValuesBytes))
    let count = Int(bytes.little(UInt32.self, at: FrameLayout.atCount))
    let base = bytes.little(UInt64.self, at: FrameLayout.atBaseOffset)
    switch kind {
    case .records where count == 0:
      guard flags.isSuperset(of: [.plain, .closes]), !flags.contains(.annex),
        length == FrameLayout.headerBytes + extras
      else { throw .field("count") }
    case .records:
      // Each record needs at least one value byte (its LF) and one metadata byte.
      let annex = flags.contains(.annex) ? FrameLayout.annexSizeBytes : 0
      let meta = length - FrameLayout.headerBytes - extras - values - annex
      guard count <= values, count <= meta else { throw .field("count") }
      guard !base.addingReportingOverflow(UInt64(count)).overflow else {
        throw .field("base offset")
      }
    case .trim, .epoch:
      guard count == 0, flags == .plain, length == FrameLayout.headerBytes else {
        throw .field("control frame")
      }
    }
  }

  /// The extras must contain exactly what the flags announce.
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
    if flags.contains(.streamSequence) { try skipText() }
    guard position == valuesStart else { throw .field("extras") }
  }

  /// Decodes a header that is already validated.
  @usableFromInline
  package init(validated bytes: UnsafeRawBufferPointer) {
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

  /// Validates the payload's checksum, and checks that the metadata describes exactly `count` records that fill the
  /// values. `forEachRecord` relies on this.
  public func checkPayload(_ frame: UnsafeRawBufferPointer) throws(FrameDamage) {
    guard frame.count >= frameBytes else { throw .cutOff(have: frame.count, need: frameBytes) }
    let payload = UnsafeRawBufferPointer(rebasing: frame[valuesStart..<frameBytes])
    guard CRC32C.checksum(payload) == payloadCRC else { throw .payloadChecksum }
    try checkRecords(frame)
  }

  /// Validates the payload's structure without its checksum.
  /// - Parameter isNew: Whether this process built the frame. If so, a repeated first length is rejected.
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
    var required: FrameFlags = []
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
      required.formUnion(MetaEntry.frameFlags(for: entry))
    }
    guard valueEnd + 1 == metaStart else { throw .field("values") }
    guard position == frame.count else { throw .field("meta") }
    guard flags.intersection([.opaque, .placeholders]) == required else { throw .field("flags") }
  }

  /// Returns the position of the first metadata entry. `frame` must end with its metadata.
  ///
  /// A stored plain frame of two records may have its first length twice. Such frames can be in NATS, buckets and
  /// backups, which no migration rewrites, so the repeated length is skipped.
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

  /// Returns the annex of a complete, validated frame, or nil if it has none.
  public func annex(in frame: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer? {
    annexRange(in: frame).map { UnsafeRawBufferPointer(rebasing: frame[$0]) }
  }

  /// Returns the byte range of the annex without its size field. The range is unreliable in an unvalidated frame.
  func annexRange(in frame: UnsafeRawBufferPointer) -> Range<Int>? {
    guard flags.contains(.annex) else { return nil }
    return metaEnd(in: frame)..<(frameBytes - FrameLayout.annexSizeBytes)
  }

  /// Returns the position after the metadata, which is the start of the annex or the end of the frame.
  @usableFromInline
  func metaEnd(in frame: UnsafeRawBufferPointer) -> Int {
    guard flags.contains(.annex) else { return frameBytes }
    let end = frameBytes - FrameLayout.annexSizeBytes
    return end - Int(frame.little(UInt32.self, at: end))
  }

  /// Decodes the deduplication metadata.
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
  /// Loads a little-endian integer at `position`. Release builds do not check the bounds.
  @inlinable
  func little<T: FixedWidthInteger>(_ type: T.Type, at position: Int) -> T {
    T(littleEndian: loadUnaligned(fromByteOffset: position, as: T.self))
  }
}
