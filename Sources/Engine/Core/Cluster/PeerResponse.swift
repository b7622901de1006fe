// The responses of a shard's owner to other nodes, and their encoding.
import NIOCore
import Wire

/// The first byte of a response. The remainder depends on the request.
package enum PeerResponseKind: UInt8 {
  case done = 0
  /// An `AppendError` follows.
  case failed = 1
  /// The node does not own the shard or does not know it yet. The call had no effect.
  case elsewhere = 2
}

package enum PeerResponse {
  package static func elsewhere() -> ByteBuffer {
    ByteBuffer(integer: PeerResponseKind.elsewhere.rawValue)
  }

  /// - Parameter shard: The shard that rejected the request.
  package static func failed(_ error: AppendError, of shard: Shard? = nil) -> ByteBuffer {
    var buffer = ByteBuffer(integer: PeerResponseKind.failed.rawValue)
    error.write(into: &buffer)
    if error.isForWantOfRoom, let shard { buffer.writePeer(shard.roomAt) }
    return buffer
  }

  /// Returns the time at which a full deduplication table has capacity again, if the response includes it.
  static func capacityTime(in failure: ByteBuffer) -> Timestamp? {
    var reader = PeerReader(failure)
    guard (try? reader.byte()) != nil, (try? AppendError(&reader)) != nil else { return nil }
    return try? reader.timestamp()
  }

  package static func done(_ write: (inout ByteBuffer) -> Void) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: 64)
    buffer.writeInteger(PeerResponseKind.done.rawValue)
    write(&buffer)
    return buffer
  }

  /// Decodes a response. Returns nil if the node is not the owner.
  static func read<Value>(
    _ message: ByteBuffer, _ read: (inout PeerReader) throws(PeerDecodingError) -> Value
  ) throws(PeerDecodingError) -> Result<Value, AppendError>? {
    var reader = PeerReader(message)
    switch PeerResponseKind(rawValue: try reader.byte()) {
    case .done: return .success(try read(&reader))
    case .failed: return .failure(try AppendError(&reader))
    case .elsewhere: return nil
    case nil: throw PeerDecodingError()
    }
  }
}

// MARK: Response values

extension ProducerHistory {
  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(number: epoch)
    buffer.writePeer(list: batches) { buffer, batch in
      buffer.writePeer(number: batch.sequence)
      buffer.writePeer(batch.start)
      buffer.writePeer(list: batch.shards) { $0.writePeer($1) }
    }
  }
  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    self.init(
      epoch: try reader.number(),
      batches: try reader.list { reader throws(PeerDecodingError) in
        Batch(
          sequence: try reader.number(), start: try reader.offset(), shards: try reader.counts())
      })
  }
}

extension Appended {
  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(offsets)
    buffer.writeInteger(UInt8(isDuplicate ? 1 : 0))
    guard finalTail != nil || highestSequence != nil else { return }
    buffer.writePeer(optional: finalTail) { $0.writePeer($1) }
    buffer.writePeer(optional: highestSequence) { $0.writePeer(number: $1) }
  }
  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    self.init(offsets: try reader.offsets(), isDuplicate: try reader.byte() == 1)
    guard reader.buffer.readableBytes > 0 else { return }
    finalTail = try reader.optional { reader throws(PeerDecodingError) in try reader.offset() }
    highestSequence = try reader.optional { reader throws(PeerDecodingError) in try reader.number()
    }
  }
}

extension ProducerPlace {
  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(number: epoch)
    buffer.writePeer(number: sequence)
    buffer.writePeer(offsets)
  }
  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    self.init(
      epoch: try reader.number(), sequence: try reader.number(), offsets: try reader.offsets())
  }
}

/// A shard's offsets, size and epoch, as reported by its owner.
package struct ShardStatus: Sendable {
  var summary: ShardSummary
  var epoch: Epoch

  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(summary.earliest)
    buffer.writePeer(summary.tail)
    buffer.writePeer(summary.bytes)
    buffer.writePeer(number: epoch.rawValue)
  }
}

extension ShardStatus {
  /// Decodes the response to `openStatus`, in which a shard that is not open is nil.
  static func readOpen(_ reader: inout PeerReader) throws(PeerDecodingError) -> [ShardStatus?] {
    var all = try reader.list { reader throws(PeerDecodingError) in
      try reader.optional { reader throws(PeerDecodingError) in try ShardStatus(&reader) }
    }
    for index in all.indices { try all[index]?.readClosed(&reader) }
    return all
  }

  package static func writeOpen(_ all: [ShardStatus?], into buffer: inout ByteBuffer) {
    buffer.writePeer(list: all) { $0.writePeer(optional: $1) { $1.write(into: &$0) } }
    for status in all { status?.writeClosed(into: &buffer) }
  }

  /// Decodes the response to `status`.
  static func readSingle(_ reader: inout PeerReader) throws(PeerDecodingError) -> ShardStatus {
    var status = try ShardStatus(&reader)
    try status.readClosed(&reader)
    return status
  }

  package func writeSingle(into buffer: inout ByteBuffer) {
    write(into: &buffer)
    writeClosed(into: &buffer)
  }

  /// This field follows all other fields of a response.
  private func writeClosed(into buffer: inout ByteBuffer) {
    buffer.writeInteger(UInt8(summary.isClosed ? 1 : 0))
  }

  private mutating func readClosed(_ reader: inout PeerReader) throws(PeerDecodingError) {
    summary.isClosed = try reader.byte() == 1
  }

  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    summary = ShardSummary(
      earliest: try reader.offset(), tail: try reader.offset(), bytes: try reader.count())
    epoch = Epoch(try reader.number())
  }
}

extension ReadOutcome {
  package func write(into buffer: inout ByteBuffer) {
    switch self {
    case .frames(let chunk):
      buffer.writeInteger(UInt8(0))
      buffer.reserveCapacity(minimumWritableBytes: chunk.byteCount)
      for frames in chunk.buffers { buffer.writeImmutableBuffer(frames) }
    case .atTail: buffer.writeInteger(UInt8(1))
    case .trimmed(let earliest):
      buffer.writeInteger(UInt8(2))
      buffer.writePeer(earliest)
    case .beyondTail(let tail):
      buffer.writeInteger(UInt8(3))
      buffer.writePeer(tail)
    case .failed(let error):
      buffer.writeInteger(UInt8(4))
      AppendError(error, applied: .no).write(into: &buffer)
    }
  }
  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    switch try reader.byte() {
    case 0: self = .frames(try FrameChunk(whole: reader.rest()))
    case 1: self = .atTail
    case 2: self = .trimmed(earliest: try reader.offset())
    case 3: self = .beyondTail(try reader.offset())
    case 4: self = .failed(LogError(try AppendError(&reader)))
    default: throw PeerDecodingError()
    }
  }
}

extension FrameChunk {
  /// Validates frames from another node, which must fill `buffer` exactly.
  init(whole buffer: ByteBuffer) throws(PeerDecodingError) {
    self.init(emptyAt: .zero)
    guard let taken = try? append(checking: buffer), taken == buffer.readableBytes, !isEmpty else {
      throw PeerDecodingError()
    }
  }
}

// MARK: Errors

extension AppendError {
  /// Writes a tag followed by the error's details. The tags must not change, because versions are mixed during an
  /// upgrade.
  package func write(into buffer: inout ByteBuffer) {
    func put(_ name: UInt8, _ numbers: UInt64...) {
      buffer.writeInteger(name)
      for number in numbers { buffer.writePeer(number: number) }
    }
    switch self {
    case .tailMoved(let tail): put(1, tail.rawValue)
    case .sequenceReused: put(2)
    case .sequenceTooOld(let oldest): put(3, oldest)
    case .sequenceGap(let expected): put(4, expected)
    case .staleProducer(let current): put(5, current)
    case .producersFull: put(6)
    case .idempotencyMismatch: put(7)
    case .idempotencyInProgress: put(8)
    case .idempotencyFull: put(9)
    case .tooLarge(let bytes, let bytesMax): put(10, UInt64(bytes), UInt64(bytesMax))
    case .fenced: put(11)
    case .busy: put(12)
    case .diskFull: put(13)
    case .device(let reason, let applied):
      put(14, applied.number)
      buffer.writePeer(reason)
    case .gone: put(15)
    case .stopping: put(16)
    case .unavailable(let reason, let applied):
      put(17, applied.number)
      buffer.writePeer(reason)
    case .closed(let tail): put(18, tail.rawValue)
    case .streamSequenceStale: put(19)
    case .epochStartsAboveZero: put(20)
    case .storeReplaced: put(21)
    case .bucket(let reason):
      put(22)
      buffer.writePeer(reason)
    }
  }

  package init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    switch try reader.byte() {
    case 1: self = .tailMoved(tail: try reader.offset())
    case 2: self = .sequenceReused
    case 3: self = .sequenceTooOld(oldest: try reader.number())
    case 4: self = .sequenceGap(expected: try reader.number())
    case 5: self = .staleProducer(current: try reader.number())
    case 6: self = .producersFull
    case 7: self = .idempotencyMismatch
    case 8: self = .idempotencyInProgress
    case 9: self = .idempotencyFull
    case 10: self = .tooLarge(bytes: try reader.count(), bytesMax: try reader.count())
    case 11: self = .fenced
    case 12: self = .busy
    case 13: self = .diskFull
    case 14:
      let applied = try Applied(number: reader.number())
      self = .device(try reader.text(), applied: applied)
    case 15: self = .gone
    case 16: self = .stopping
    case 17:
      let applied = try Applied(number: reader.number())
      self = .unavailable(try reader.text(), applied: applied)
    case 18: self = .closed(tail: try reader.offset())
    case 19: self = .streamSequenceStale
    case 20: self = .epochStartsAboveZero
    case 21: self = .storeReplaced
    case 22: self = .bucket(try reader.text())
    default: throw PeerDecodingError()
    }
  }
}

extension Applied {
  fileprivate var number: UInt64 {
    switch self {
    case .no: 0
    case .maybe: 1
    case .yes: 2
    }
  }

  fileprivate init(number: UInt64) throws(PeerDecodingError) {
    switch number {
    case 0: self = .no
    case 1: self = .maybe
    case 2: self = .yes
    default: throw PeerDecodingError()
    }
  }
}

extension LogError {
  /// Converts an owner's error for a reader.
  package init(_ error: AppendError) {
    switch error {
    case .gone: self = .gone
    case .diskFull: self = .full
    case .device(let reason, _): self = .device(reason)
    case .unavailable(let reason, _): self = .lost(reason)
    case .bucket(let reason): self = .bucket(reason)
    default: self = .lost("\(error)")
    }
  }
}
