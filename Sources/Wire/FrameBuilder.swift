// Lays records down as a frame while a request is being read; offsets, time and epoch are sealed in later.
import NIOCore

/// What a record has beside its value. Slices may point into the request; they are copied by `append`.
public struct RecordAttributes {
  public var key: UnsafeRawBufferPointer?
  /// Name and value of each header, in order.
  public var headers: [(name: UnsafeRawBufferPointer, value: UnsafeRawBufferPointer)] = []
  /// nil: the value is JSON. Otherwise the value is opaque bytes of this media type.
  public var contentType: UnsafeRawBufferPointer?
  @inlinable public init() {}
}

/// Builds one frame. Values are copied once, straight to where they will lie on disk.
///
/// Callers check the limits: a frame is below 4 GiB, a producer id or idempotency key at most 255 bytes.
public struct FrameBuilder {
  private var buffer: ByteBuffer
  /// The entries of records that are not plain, and of all once there is one.
  private var meta = ByteBuffer()
  private let valuesStart: Int
  private var flags: FrameFlags = .plain
  /// Value lengths while all records are plain. Empty up to the second record: a single one's is known from the buffer.
  private var plainLengths: [UInt32] = []
  /// What `plainLengths` take as varints.
  private var plainLengthsBytes = 0
  public private(set) var count = 0

  public init(
    extras: FrameExtras = .none, valuesBytesHint: Int, allocator: ByteBufferAllocator = .init()
  ) {
    buffer = allocator.buffer(
      capacity: FrameLayout.headerBytes + 64 + valuesBytesHint + valuesBytesHint / 16)
    buffer.writeRepeatingByte(0, count: FrameLayout.headerBytes)
    flags.formUnion(extras.write(into: &buffer))
    valuesStart = buffer.writerIndex
  }

  /// Bytes of values so far, separators included.
  public var valuesBytes: Int { buffer.writerIndex - valuesStart }

  /// Bytes that the frame would have if it were finished now, without an annex.
  public var byteCount: Int {
    guard flags.contains(.plain) else { return buffer.writerIndex + meta.readableBytes }
    let lengths = count == 1 ? Varint.byteCount(UInt64(valuesBytes - 1)) : plainLengthsBytes
    return buffer.writerIndex + lengths
  }

  /// Adds a JSON value that has neither key nor headers. It must hold no CR or LF.
  public mutating func appendPlain(_ value: UnsafeRawBufferPointer) {
    guard flags.contains(.plain) else { return append(value, RecordAttributes()) }
    if count == 1 { addPlainLength(UInt32(valuesBytes - 1)) }
    writeValue(value)
    if count > 0 { addPlainLength(UInt32(value.count)) }
    count += 1
  }

  private mutating func addPlainLength(_ length: UInt32) {
    plainLengths.append(length)
    plainLengthsBytes &+= Varint.byteCount(UInt64(length))
  }

  /// Adds many plain JSON values at once: `region` is values of the given `lengths`, each followed by one LF; the last
  /// LF may be missing.
  public mutating func appendPlainRegion(_ region: UnsafeRawBufferPointer, lengths: [UInt32]) {
    precondition(flags.contains(.plain), "a region follows only plain records")
    if count == 1 { addPlainLength(UInt32(valuesBytes - 1)) }
    buffer.writeBytes(region)
    if region.last != UInt8(ascii: "\n") { buffer.writeInteger(UInt8(ascii: "\n")) }
    count += lengths.count
    guard count > 1 else { return }
    if plainLengths.isEmpty { plainLengths = lengths } else { plainLengths += lengths }
    plainLengthsBytes = lengths.reduce(plainLengthsBytes) { $0 &+ Varint.byteCount(UInt64($1)) }
  }

  /// Adds a value with its key, headers and type.
  public mutating func append(_ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes) {
    if flags.contains(.plain) {
      if attributes.key == nil, attributes.headers.isEmpty, attributes.contentType == nil {
        return appendPlain(value)
      }
      spellOutPlainRecords()
    }
    writeValue(value)
    if attributes.contentType != nil { flags.insert(.opaque) }
    MetaEntry.write(valueBytes: value.count, attributes, into: &meta)
    count += 1
  }

  private mutating func writeValue(_ value: UnsafeRawBufferPointer) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: value.count + 1) { target in
      target.copyMemory(from: value)
      target[value.count] = UInt8(ascii: "\n")
      return value.count + 1
    }
  }

  private mutating func spellOutPlainRecords() {
    flags.remove(.plain)
    if count == 1 { plainLengths = [UInt32(valuesBytes - 1)] }
    let lengths = plainLengths
    plainLengths = []
    for length in lengths {
      MetaEntry.write(valueBytes: Int(length), RecordAttributes(), into: &meta)
    }
  }

  /// Closes the frame and leaves the builder empty, not to be used again. The draft may be sealed once it has a place.
  ///
  /// - Parameter sequence: replaces the producer stamp's, for a writer that learns it only now. Traps without a stamp.
  /// - Parameter annex: what is to be durable with the records and is none of them.
  public mutating func finish(sequence: UInt64? = nil, annex: ByteBuffer? = nil) -> FrameDraft {
    precondition(count > 0, "handlers refuse empty batches")
    if let sequence {
      precondition(flags.contains(.producer), "a sequence is a producer's")
      buffer.setInteger(sequence, at: FrameExtras.atSequence, endianness: .little)
    }
    let valuesBytes = valuesBytes
    if flags.contains(.plain) {
      if count == 1 {
        Varint.write(UInt64(valuesBytes - 1), into: &buffer)
      } else {
        writePlainMeta()
      }
    } else {
      buffer.writeImmutableBuffer(meta)
    }
    if let annex {
      flags.insert(.annex)
      buffer.writeAnnex(annex)
    }
    defer {
      buffer = ByteBuffer()
      meta = ByteBuffer()
      plainLengths = []
      plainLengthsBytes = 0
      count = 0
    }
    return FrameDraft(
      taking: &buffer, kind: .records, flags: flags, count: count, valuesStart: valuesStart,
      valuesBytes: valuesBytes)
  }

  private mutating func writePlainMeta() {
    let lengths = plainLengths
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: plainLengthsBytes) { target in
      var position = 0
      for length in lengths { Varint.write(UInt64(length), to: target, at: &position) }
      return position
    }
  }
}

extension FrameExtras {
  /// Where a frame's producer sequence lies: behind the header, the digest and the producer's epoch.
  static let atSequence = FrameLayout.headerBytes + 16 + 8

  /// Writes them behind a header. Returns the flags that say what is there.
  func write(into buffer: inout ByteBuffer) -> FrameFlags {
    var flags: FrameFlags = []
    guard let digest, producer != nil || idempotencyKey != nil else { return flags }
    buffer.writeInteger(digest.high, endianness: .little)
    buffer.writeInteger(digest.low, endianness: .little)
    if let producer {
      flags.insert(.producer)
      buffer.writeInteger(producer.epoch, endianness: .little)
      buffer.writeInteger(producer.sequence, endianness: .little)
      buffer.writeShortText(producer.id)
    }
    if let idempotencyKey {
      flags.insert(.idempotency)
      buffer.writeShortText(idempotencyKey)
    }
    return flags
  }
}

extension ByteBuffer {
  fileprivate mutating func writeShortText(_ text: String) {
    precondition(text.utf8.count <= 255, "handlers refuse longer ids")
    writeInteger(UInt8(text.utf8.count))
    writeString(text)
  }

  /// The bytes, then how many they are.
  mutating func writeAnnex(_ annex: ByteBuffer) {
    writeImmutableBuffer(annex)
    writeInteger(UInt32(annex.readableBytes), endianness: .little)
  }
}

/// How one record's entry in a frame's meta is laid out, when the frame is not plain:
/// varint value length; a byte of flags (1 key, 2 headers, 4 content type); then each that is present:
/// varint length and bytes of the key; varint count of headers and of each name and value varint length and bytes;
/// varint length and bytes of the content type.
@usableFromInline
enum MetaEntry {
  @usableFromInline static let key: UInt8 = 1
  @usableFromInline static let headers: UInt8 = 2
  @usableFromInline static let contentType: UInt8 = 4

  static func write(valueBytes: Int, _ attributes: RecordAttributes, into meta: inout ByteBuffer) {
    var flags: UInt8 = 0
    // Varints of numbers below 2^32 take five bytes at most.
    var room = 5 + 1
    if let bytes = attributes.key {
      flags |= key
      room += 5 + bytes.count
    }
    if !attributes.headers.isEmpty {
      flags |= headers
      room += 5
      for (name, value) in attributes.headers { room += 10 + name.count + value.count }
    }
    if let bytes = attributes.contentType {
      flags |= contentType
      room += 5 + bytes.count
    }
    meta.writeWithUnsafeMutableBytes(minimumWritableBytes: room) { target in
      var position = 0
      func put(_ slice: UnsafeRawBufferPointer) {
        Varint.write(UInt64(slice.count), to: target, at: &position)
        UnsafeMutableRawBufferPointer(rebasing: target[position...]).copyMemory(from: slice)
        position += slice.count
      }
      Varint.write(UInt64(valueBytes), to: target, at: &position)
      target[position] = flags
      position += 1
      if let key = attributes.key { put(key) }
      if !attributes.headers.isEmpty {
        Varint.write(UInt64(attributes.headers.count), to: target, at: &position)
        for (name, value) in attributes.headers {
          put(name)
          put(value)
        }
      }
      if let contentType = attributes.contentType { put(contentType) }
      return position
    }
  }

  /// Passes over what follows the value's length; nil if it is not there or of no known kind. Returns its flags.
  static func skipAttributes(_ frame: UnsafeRawBufferPointer, at position: inout Int) -> UInt8? {
    guard position < frame.count else { return nil }
    let flags = frame[position]
    position += 1
    guard flags <= key | headers | contentType else { return nil }
    if flags & key != 0, frame.slice(at: &position) == nil { return nil }
    if flags & headers != 0 {
      guard let count = Varint.read(frame, at: &position) else { return nil }
      // A name and a value take a byte each at least; a claim of more is refused before it is counted out.
      guard count > 0, count <= UInt64(frame.count - position) / 2 else { return nil }
      for _ in 0..<(2 * count) where frame.slice(at: &position) == nil { return nil }
    }
    if flags & contentType != 0, frame.slice(at: &position) == nil { return nil }
    return flags
  }
}

// MARK: - Frame draft
//
// A frame without a place: made by a handler, numbered and closed by the shard's owner.

/// A frame that has everything but its place: shard, offset, epoch and time.
public struct FrameDraft: Sendable {
  let bytes: ByteBuffer
  public let count: Int
  public let flags: FrameFlags
  private let valuesStart: Int
  public var byteCount: Int { bytes.readableBytes }

  /// Takes `buffer` (room for the header, extras, values, meta) and leaves it empty. Being the only holder, it writes
  /// the header in place.
  init(
    taking buffer: inout ByteBuffer, kind: FrameKind, flags: FrameFlags, count: Int,
    valuesStart: Int, valuesBytes: Int
  ) {
    let length = buffer.readableBytes
    precondition(buffer.readerIndex == 0 && length <= UInt32.max, "a frame is below 4 GiB")
    buffer.withUnsafeMutableReadableBytes { raw in
      let payload = UnsafeRawBufferPointer(rebasing: raw[valuesStart...])
      let extrasBytes = valuesStart - FrameLayout.headerBytes
      raw.put(UInt32(length), at: FrameLayout.atLength)
      raw.put(CRC32C.checksum(payload), at: FrameLayout.atPayloadCRC)
      raw.put(UInt32(count), at: FrameLayout.atCount)
      raw.put(UInt32(valuesBytes), at: FrameLayout.atValuesBytes)
      raw.put(UInt16(extrasBytes), at: FrameLayout.atExtrasBytes)
      raw.put(kind.rawValue, at: FrameLayout.atKind)
      raw.put(flags.rawValue, at: FrameLayout.atFlags)
    }
    bytes = buffer
    buffer = ByteBuffer()
    self.count = count
    self.flags = flags
    self.valuesStart = valuesStart
  }

  /// One JSON value without key, headers or extras, as a `FrameBuilder` lays it down, in one pass: most appends are
  /// this. It must hold no CR or LF.
  public init(plain value: UnsafeRawBufferPointer, pool: FramePool? = nil) {
    let start = FrameLayout.headerBytes
    let length = start + value.count + 1 + Varint.byteCount(UInt64(value.count))
    var buffer = pool?.take(length) ?? ByteBufferAllocator().buffer(capacity: length)
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: length) { target in
      UnsafeMutableRawBufferPointer(rebasing: target[..<start]).initializeMemory(
        as: UInt8.self, repeating: 0)
      UnsafeMutableRawBufferPointer(rebasing: target[start...]).copyMemory(from: value)
      target[start + value.count] = UInt8(ascii: "\n")
      var position = start + value.count + 1
      Varint.write(UInt64(value.count), to: target, at: &position)
      return position
    }
    self.init(
      taking: &buffer, kind: .records, flags: .plain, count: 1, valuesStart: start,
      valuesBytes: value.count + 1)
    pool?.lend(bytes)
  }

  /// The records of `frame`, which was checked, byte for byte by one copy, with `producer`'s stamp and `annex` in place
  /// of their own. Its digest stays, else is zero. Traps if it carries an idempotency key: that is of one request.
  public init(copying frame: ByteBuffer, producer: ProducerStamp, annex: ByteBuffer?) {
    self = frame.withUnsafeReadableBytes { raw in
      let header = FrameHeader(validated: raw)
      precondition(header.kind == .records, "only records are copied")
      precondition(!header.flags.contains(.idempotency), "a key's answer has one place")
      let metaEnd = header.annexPlace(in: raw)?.lowerBound ?? header.frameBytes
      let records = UnsafeRawBufferPointer(rebasing: raw[header.valuesStart..<metaEnd])
      let digest = header.extras(in: raw).digest ?? BodyDigest(high: 0, low: 0)
      let annexBytes = annex.map { $0.readableBytes + FrameLayout.annexSizeBytes } ?? 0
      var buffer = ByteBufferAllocator().buffer(
        capacity: FrameLayout.headerBytes + 64 + producer.id.utf8.count + records.count
          + annexBytes)
      buffer.writeRepeatingByte(0, count: FrameLayout.headerBytes)
      var flags = header.flags.subtracting(.annex)
      flags.formUnion(FrameExtras(producer: producer, digest: digest).write(into: &buffer))
      let valuesStart = buffer.writerIndex
      buffer.writeBytes(records)
      if let annex {
        flags.insert(.annex)
        buffer.writeAnnex(annex)
      }
      return FrameDraft(
        taking: &buffer, kind: .records, flags: flags, count: header.count,
        valuesStart: valuesStart, valuesBytes: header.valuesBytes)
    }
  }

  /// A frame without records that says `kind`.
  public static func control(_ kind: FrameKind) -> FrameDraft {
    precondition(kind != .records, "records need a builder")
    var buffer = ByteBuffer(repeating: 0, count: FrameLayout.headerBytes)
    return FrameDraft(
      taking: &buffer, kind: kind, flags: .plain, count: 0, valuesStart: FrameLayout.headerBytes,
      valuesBytes: 0)
  }

  /// Makes a draft again of what was sealed: it takes the place of `frame`, which nobody else may hold.
  public init(reopening frame: consuming Frame) {
    let header = frame.bytes.withUnsafeReadableBytes { FrameHeader(validated: $0) }
    var bytes = frame.bytes
    bytes.setInteger(UInt32(0), at: bytes.readerIndex + FrameLayout.atMagic)
    self.init(
      bytes: bytes, count: header.count, flags: header.flags, valuesStart: header.valuesStart)
  }

  /// A copy that can be sealed, whether this one was or not.
  public func reopened() -> FrameDraft {
    var copy = ByteBufferAllocator().buffer(capacity: bytes.readableBytes)
    copy.writeImmutableBuffer(bytes)
    copy.setInteger(UInt32(0), at: FrameLayout.atMagic)
    return FrameDraft(bytes: copy, count: count, flags: flags, valuesStart: valuesStart)
  }

  private init(bytes: ByteBuffer, count: Int, flags: FrameFlags, valuesStart: Int) {
    self.bytes = bytes
    self.count = count
    self.flags = flags
    self.valuesStart = valuesStart
  }

  /// Checks that its description of the records fits their bytes: number and sum of the lengths, separators, meta. What
  /// did not pass must not get a place in a log, where its readers would be led astray.
  public func check() throws(FrameDamage) {
    try bytes.withUnsafeReadableBytes { raw throws(FrameDamage) in
      try FrameHeader(validated: raw).checkRecords(raw, isNew: true)
    }
  }

  /// What `Frame.extras` will say.
  public var extras: FrameExtras {
    bytes.withUnsafeReadableBytes { FrameHeader(validated: $0).extras(in: $0) }
  }

  /// Writes the frame's place into it and closes it with the header's checksum. A draft is sealed once, whatever
  /// copies of it exist: the second time traps.
  public consuming func seal(
    shard: ShardID, baseOffset: Offset, epoch: Epoch, timestamp: Timestamp
  ) -> Frame {
    let headerEnd = valuesStart
    let header = bytes.withVeryUnsafeBytes { raw in
      // Written past `ByteBuffer`'s copy-on-write: on its way between threads a draft is held by closures too, and a
      // copy here would double the memory traffic of every append. Nobody reads these bytes before they are sealed.
      let target = UnsafeMutableRawBufferPointer(mutating: raw)
      precondition(raw.little(UInt32.self, at: FrameLayout.atMagic) == 0, "a draft is sealed once")
      target.put(FrameLayout.magic, at: FrameLayout.atMagic)
      target.put(shard.rawValue, at: FrameLayout.atShard)
      target.put(baseOffset.rawValue, at: FrameLayout.atBaseOffset)
      target.put(epoch.rawValue, at: FrameLayout.atEpoch)
      target.put(timestamp.milliseconds, at: FrameLayout.atTimestamp)
      let covered = UnsafeRawBufferPointer(rebasing: raw[FrameLayout.atPayloadCRC..<headerEnd])
      target.put(CRC32C.checksum(covered), at: FrameLayout.atHeaderCRC)
      return FrameHeader(validated: raw)
    }
    return Frame(bytes: bytes, header: header)
  }
}

extension UnsafeMutableRawBufferPointer {
  /// Stores `value` little-endian.
  fileprivate func put(_ value: some FixedWidthInteger, at place: Int) {
    storeBytes(of: value.littleEndian, toByteOffset: place, as: type(of: value))
  }
}
