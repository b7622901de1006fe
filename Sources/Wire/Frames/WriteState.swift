// The state that frames set for all later appends to their shard: whether it is closed, and its `Stream-Seq`.
import NIOCore

/// Outlives the frames that set it, so stores keep it beside the shard's offsets. See docs/dev/formats.md.
package struct WriteState: Equatable, Sendable {
  /// The size limit of a `Stream-Seq`, whose length is stored in one byte.
  package static let sequenceBytesMax = 255

  package var isClosed = false
  /// The producer of the closing frame. A close without records has no offsets by which to deduplicate its retry.
  package var closedBy: ProducerStamp?
  /// The latest `Stream-Seq`.
  package var sequence: [UInt8]?

  package init() {}

  /// Whether no frame has set anything.
  package var isEmpty: Bool { !isClosed && sequence == nil }

  /// The changes that one validated frame makes.
  package init(_ header: FrameHeader, in frame: UnsafeRawBufferPointer) {
    if header.flags.contains(.closes) {
      isClosed = true
      closedBy = header.extras(in: frame).producer
    }
    if header.flags.contains(.streamSequence) {
      sequence = Array(frame[(header.streamSequenceStart(in: frame) + 1)..<header.valuesStart])
    }
  }

  package mutating func apply(_ change: WriteState) {
    if change.isClosed { (isClosed, closedBy) = (true, change.closedBy) }
    if let next = change.sequence { sequence = next }
  }

  package func write(into buffer: inout ByteBuffer) {
    buffer.writeInteger(
      UInt8((isClosed ? 1 : 0) | (closedBy == nil ? 0 : 2) | (sequence == nil ? 0 : 4)))
    if let closedBy {
      Varint.write(closedBy.epoch, into: &buffer)
      Varint.write(closedBy.sequence, into: &buffer)
      buffer.writeInteger(UInt8(closedBy.id.utf8.count))
      buffer.writeString(closedBy.id)
    }
    if let sequence {
      buffer.writeInteger(UInt8(sequence.count))
      buffer.writeBytes(sequence)
    }
  }

  package init(from reader: inout some FormatReader) throws(FormatFault) {
    let parts = try reader.byte()
    guard (1...7).contains(parts), parts & 3 != 2 else { throw reader.fault("invalid write state") }
    isClosed = parts & 1 != 0
    if parts & 2 != 0 {
      let (epoch, number, length) = (try reader.varint(), try reader.varint(), try reader.byte())
      closedBy = ProducerStamp(id: try reader.text(Int(length)), epoch: epoch, sequence: number)
    }
    guard parts & 4 != 0 else { return }
    var bytes: [UInt8] = []
    for _ in 0..<(try reader.byte()) { bytes.append(try reader.byte()) }
    sequence = bytes
  }

  /// Decodes exactly what `write` wrote, or returns nil.
  package init?(decoding bytes: [UInt8]) {
    struct Reader: FormatReader {
      let bytes: UnsafeRawBufferPointer
      var position = 0
    }
    let decoded = bytes.withUnsafeBytes { raw -> WriteState? in
      var reader = Reader(bytes: raw)
      let state = try? WriteState(from: &reader)
      return reader.position == raw.count ? state : nil
    }
    guard let decoded else { return nil }
    self = decoded
  }
}

extension FrameFlags {
  /// No frame with records may follow this one.
  package static var closes: FrameFlags { FrameFlags(rawValue: 32) }
  /// The extras end with a `Stream-Seq`.
  package static var streamSequence: FrameFlags { FrameFlags(rawValue: 64) }

  package var changesWriteState: Bool { rawValue & (32 | 64) != 0 }
}

extension FrameHeader {
  /// Returns the position after the deduplication metadata of a validated frame.
  fileprivate func streamSequenceStart(in frame: UnsafeRawBufferPointer) -> Int {
    var position = FrameLayout.headerBytes
    if !flags.isDisjoint(with: [.producer, .idempotency]) { position += 16 }
    if flags.contains(.producer) { position += 17 + Int(frame[position + 16]) }
    if flags.contains(.idempotency) { position += 1 + Int(frame[position]) }
    return position
  }
}

extension Frame {
  /// The changes that this frame makes.
  package var writeState: WriteState {
    bytes.withUnsafeReadableBytes { WriteState(FrameHeader(validated: $0), in: $0) }
  }
}

extension FrameDraft {
  /// The changes that this frame will make.
  package var writeState: WriteState {
    bytes.withUnsafeReadableBytes { WriteState(FrameHeader(validated: $0), in: $0) }
  }

  /// Returns a frame without records that closes its shard.
  package static func close(by producer: ProducerStamp? = nil) -> FrameDraft {
    var buffer = ByteBuffer(repeating: 0, count: FrameLayout.headerBytes)
    let extras = FrameExtras(producer: producer, digest: BodyDigest(high: 0, low: 0))
    let flags = extras.write(into: &buffer).union([.plain, .closes])
    return FrameDraft(
      taking: &buffer, kind: .records, flags: flags, count: 0, valuesStart: buffer.writerIndex,
      valuesBytes: 0)
  }

  /// Returns a copy that also closes its shard or carries a `Stream-Seq`. The draft must not have one yet.
  package func with(closes: Bool, streamSequence: [UInt8]? = nil) -> FrameDraft {
    guard closes || streamSequence != nil else { return self }
    return bytes.withUnsafeReadableBytes { raw in
      let header = FrameHeader(validated: raw)
      var flags = closes ? flags.union(.closes) : flags
      var buffer = ByteBufferAllocator().buffer(
        capacity: raw.count + 1 + (streamSequence?.count ?? 0))
      buffer.writeRepeatingByte(0, count: FrameLayout.headerBytes)
      buffer.writeBytes(
        UnsafeRawBufferPointer(rebasing: raw[FrameLayout.headerBytes..<header.valuesStart]))
      if let streamSequence {
        precondition(!flags.contains(.streamSequence), "a frame has one Stream-Seq")
        flags.insert(.streamSequence)
        buffer.writeInteger(UInt8(streamSequence.count))
        buffer.writeBytes(streamSequence)
      }
      let valuesStart = buffer.writerIndex
      buffer.writeBytes(UnsafeRawBufferPointer(rebasing: raw[header.valuesStart...]))
      return FrameDraft(
        taking: &buffer, kind: .records, flags: flags, count: count, valuesStart: valuesStart,
        valuesBytes: header.valuesBytes)
    }
  }
}
