// The requests that nodes send to the owner of a shard, and their encoding.
import NIOCore
import Storage
import Synchronization
import Wire

/// A request to the owner of a shard.
enum PeerCall: Sendable {
  /// Appends a frame of records. The owner assigns its offsets.
  case append(Frame, AppendCondition)
  case trim(before: Offset)
  case read(from: Offset, bytesMax: Int)
  case find(Timestamp)
  case claimProducer(String, epoch: UInt64)
  case rememberedKeys
  case claimKey(String, BodyDigest, by: UInt64)
  case settleKey(String, BodyDigest, KeyOutcome, by: UInt64)
  case facts
  /// Requests the status of several shards. The response includes only those that are open on the receiving node.
  case openFacts([ShardID])
  /// Requests all records from an offset, through `PeerNetwork.stream`.
  case follow(from: Offset)
  /// Orders a producer's request among its other requests, for these shards of the stream.
  case takeTurn(ProducerStamp, shards: [Int])
  /// Reports that a producer's request was permanently rejected by these shards, or before it reached any (nil).
  case refused(ProducerStamp, by: [Int]?, atHome: Bool)
  case producerTrace(String)

  private static let version: UInt8 = 1
  /// The longest accepted timeout, in milliseconds.
  private static let timeMax: UInt64 = 3_600_000

  /// - Parameter time: The caller's timeout. The owner must not start the operation after it.
  func message(of shard: ShardID, within time: Duration) -> ByteBuffer {
    var bytesHint = 64
    if case .append(let frame, _) = self { bytesHint += frame.byteCount }
    var buffer = ByteBufferAllocator().buffer(capacity: bytesHint)
    buffer.writeInteger(Self.version)
    buffer.writePeer(shard)
    buffer.writePeer(number: UInt64(max(0, time.milliseconds)))
    func name(_ number: UInt8) { buffer.writeInteger(number) }
    switch self {
    case .append(let frame, let condition):
      name(1)
      buffer.writePeer(optional: condition.expectedTail) { $0.writePeer($1) }
      condition.writeOrder(into: &buffer)
      buffer.writeImmutableBuffer(frame.bytes)
    case .trim(let before):
      name(2)
      buffer.writePeer(before)
    case .read(let from, let bytesMax):
      name(3)
      buffer.writePeer(from)
      buffer.writePeer(bytesMax)
    case .find(let time):
      name(4)
      buffer.writePeer(time)
    case .claimProducer(let producer, let epoch):
      name(5)
      buffer.writePeer(producer)
      buffer.writePeer(number: epoch)
    case .rememberedKeys: name(6)
    case .claimKey(let key, let digest, let claimant):
      name(7)
      buffer.writePeer(key)
      buffer.writePeer(digest)
      buffer.writePeer(number: claimant)
    case .settleKey(let key, let digest, let outcome, let claimant):
      name(8)
      buffer.writePeer(key)
      buffer.writePeer(digest)
      buffer.writeInteger(outcome.rawValue)
      buffer.writePeer(number: claimant)
    case .facts: name(9)
    case .follow(let from):
      name(10)
      buffer.writePeer(from)
    case .openFacts(let shards):
      name(11)
      buffer.writePeer(list: shards) { $0.writePeer($1) }
    case .takeTurn(let stamp, let shards):
      name(12)
      buffer.writePeer(stamp)
      buffer.writePeer(list: shards) { $0.writePeer($1) }
    case .refused(let stamp, let shards, let atHome):
      name(13)
      buffer.writePeer(stamp)
      buffer.writePeer(optional: shards) { $0.writePeer(list: $1) { $0.writePeer($1) } }
      buffer.writeInteger(UInt8(atHome ? 1 : 0))
    case .producerTrace(let producer):
      name(14)
      buffer.writePeer(producer)
    }
    return buffer
  }

  static func read(
    _ message: ByteBuffer
  ) throws(PeerDamage) -> (shard: ShardID, time: Duration, call: PeerCall) {
    var reader = PeerReader(message)
    guard try reader.byte() == version else { throw PeerDamage() }
    let shard = try reader.shard()
    let time = Duration.milliseconds(Int64(min(try reader.number(), timeMax)))
    return (shard, time, try read(&reader))
  }

  private static func read(_ reader: inout PeerReader) throws(PeerDamage) -> PeerCall {
    switch try reader.byte() {
    case 1:
      let tail = try reader.optional { reader throws(PeerDamage) in try reader.offset() }
      var condition = AppendCondition(expectedTail: tail)
      try condition.readOrder(&reader)
      guard let frame = try? Frame(checking: reader.rest()), frame.kind == .records else {
        throw PeerDamage()
      }
      return .append(frame, condition)
    case 2: return .trim(before: try reader.offset())
    case 3: return .read(from: try reader.offset(), bytesMax: try reader.count())
    case 4: return .find(try reader.timestamp())
    case 5: return .claimProducer(try reader.text(), epoch: try reader.number())
    case 6: return .rememberedKeys
    case 7:
      return .claimKey(try reader.text(), try reader.digest(), by: try reader.number())
    case 8:
      let (key, digest) = (try reader.text(), try reader.digest())
      guard let outcome = KeyOutcome(rawValue: try reader.byte()) else { throw PeerDamage() }
      return .settleKey(key, digest, outcome, by: try reader.number())
    case 9: return .facts
    case 10: return .follow(from: try reader.offset())
    case 11:
      return .openFacts(try reader.list { reader throws(PeerDamage) in try reader.shard() })
    case 12: return .takeTurn(try reader.producer(), shards: try reader.counts())
    case 13:
      return .refused(
        try reader.producer(),
        by: try reader.optional { reader throws(PeerDamage) in try reader.counts() },
        atHome: try reader.byte() == 1)
    case 14: return .producerTrace(try reader.text())
    default: throw PeerDamage()
    }
  }
}

/// The first byte of a response. The remainder depends on the request.
enum PeerAnswerKind: UInt8 {
  case done = 0
  /// An `AppendError` follows.
  case failed = 1
  /// The node does not own the shard or does not know it yet. The call had no effect.
  case elsewhere = 2
}

enum PeerAnswer {
  static func elsewhere() -> ByteBuffer { ByteBuffer(integer: PeerAnswerKind.elsewhere.rawValue) }

  /// - Parameter shard: The shard that rejected the request.
  static func failed(_ error: AppendError, of shard: Shard? = nil) -> ByteBuffer {
    var buffer = ByteBuffer(integer: PeerAnswerKind.failed.rawValue)
    error.write(into: &buffer)
    // Version 0.1 neither writes nor reads this field.
    if error.isForWantOfRoom, let shard { buffer.writePeer(shard.roomAt) }
    return buffer
  }

  /// Returns the time at which a full deduplication table has capacity again, if the response includes it.
  static func room(in failure: ByteBuffer) -> Timestamp? {
    var reader = PeerReader(failure)
    guard (try? reader.byte()) != nil, (try? AppendError(&reader)) != nil else { return nil }
    return try? reader.timestamp()
  }

  static func done(_ write: (inout ByteBuffer) -> Void) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: 64)
    buffer.writeInteger(PeerAnswerKind.done.rawValue)
    write(&buffer)
    return buffer
  }

  /// Decodes a response. Returns nil if the node is not the owner.
  static func read<Value>(
    _ message: ByteBuffer, _ read: (inout PeerReader) throws(PeerDamage) -> Value
  ) throws(PeerDamage) -> Result<Value, AppendError>? {
    var reader = PeerReader(message)
    switch PeerAnswerKind(rawValue: try reader.byte()) {
    case .done: return .success(try read(&reader))
    case .failed: return .failure(try AppendError(&reader))
    case .elsewhere: return nil
    case nil: throw PeerDamage()
    }
  }
}

extension AppendCondition {
  /// Version 0.1 understands only the values 0 and 1. `ClusterNode.messages` shows whether a node understands the
  /// others.
  fileprivate func writeOrder(into buffer: inout ByteBuffer) {
    switch order {
    case nil: buffer.writeInteger(UInt8(refusesGap ? 1 : 0))
    case .near: buffer.writeInteger(UInt8(2))
    case .next: buffer.writeInteger(UInt8(3))
    case .after(let other):
      buffer.writeInteger(UInt8(4))
      buffer.writePeer(number: other)
    }
  }

  fileprivate mutating func readOrder(_ reader: inout PeerReader) throws(PeerDamage) {
    switch try reader.byte() {
    case 0: break
    case 1: refusesGap = true
    case 2: order = .near
    case 3: (refusesGap, order) = (true, .next)
    case 4: order = .after(try reader.number())
    default: throw PeerDamage()
    }
  }
}

// MARK: Response values

extension ProducerTrace {
  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(number: epoch)
    buffer.writePeer(list: batches) { buffer, batch in
      buffer.writePeer(number: batch.sequence)
      buffer.writePeer(batch.start)
      buffer.writePeer(list: batch.shards) { $0.writePeer($1) }
    }
  }
  init(_ reader: inout PeerReader) throws(PeerDamage) {
    self.init(
      epoch: try reader.number(),
      batches: try reader.list { reader throws(PeerDamage) in
        Batch(
          sequence: try reader.number(), start: try reader.offset(), shards: try reader.counts())
      })
  }
}

extension Appended {
  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(offsets)
    buffer.writeInteger(UInt8(isDuplicate ? 1 : 0))
  }
  init(_ reader: inout PeerReader) throws(PeerDamage) {
    self.init(offsets: try reader.offsets(), isDuplicate: try reader.byte() == 1)
  }
}

extension ProducerPlace {
  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(number: epoch)
    buffer.writePeer(number: sequence)
    buffer.writePeer(offsets)
  }
  init(_ reader: inout PeerReader) throws(PeerDamage) {
    self.init(
      epoch: try reader.number(), sequence: try reader.number(), offsets: try reader.offsets())
  }
}

extension IdempotencyTable.Entry {
  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(key)
    buffer.writePeer(digest)
    buffer.writePeer(offsets)
    buffer.writePeer(timestamp)
  }
  init(_ reader: inout PeerReader) throws(PeerDamage) {
    self.init(
      key: try reader.text(), digest: try reader.digest(), offsets: try reader.offsets(),
      timestamp: try reader.timestamp())
  }
}

/// A shard's offsets, size and epoch, as reported by its owner.
struct ShardFacts: Sendable {
  var summary: ShardSummary
  var epoch: Epoch

  func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(summary.earliest)
    buffer.writePeer(summary.tail)
    buffer.writePeer(summary.bytes)
    buffer.writePeer(number: epoch.rawValue)
  }
}

extension ShardFacts {
  /// Decodes the response to `openFacts`, in which a shard that is not open is nil.
  static func readOpen(_ reader: inout PeerReader) throws(PeerDamage) -> [ShardFacts?] {
    try reader.list { reader throws(PeerDamage) in
      try reader.optional { reader throws(PeerDamage) in try ShardFacts(&reader) }
    }
  }

  init(_ reader: inout PeerReader) throws(PeerDamage) {
    summary = ShardSummary(
      earliest: try reader.offset(), tail: try reader.offset(), bytes: try reader.count())
    epoch = Epoch(try reader.number())
  }
}

extension ReadOutcome {
  func write(into buffer: inout ByteBuffer) {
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
  init(_ reader: inout PeerReader) throws(PeerDamage) {
    switch try reader.byte() {
    case 0: self = .frames(try FrameChunk(whole: reader.rest()))
    case 1: self = .atTail
    case 2: self = .trimmed(earliest: try reader.offset())
    case 3: self = .beyondTail(try reader.offset())
    case 4: self = .failed(LogError(try AppendError(&reader)))
    default: throw PeerDamage()
    }
  }
}

extension FrameChunk {
  /// Validates frames from another node, which must fill `buffer` exactly.
  init(whole buffer: ByteBuffer) throws(PeerDamage) {
    self.init(emptyAt: .zero)
    guard let taken = try? append(checking: buffer), taken == buffer.readableBytes, !isEmpty else {
      throw PeerDamage()
    }
  }
}

// MARK: - A batch on its way

/// An owner seals a draft in place. The first attempt therefore gets the original, and each retry gets a copy.
final class CarriedDraft: Sendable {
  private let state: Mutex<(draft: FrameDraft, isUsed: Bool)>

  init(_ draft: consuming FrameDraft) { state = Mutex((draft, false)) }

  func nextDraft() -> FrameDraft {
    state.withLock { state in
      if state.isUsed { return state.draft.reopened() }
      state.isUsed = true
      return state.draft
    }
  }

  /// Seals the draft for transmission. The receiver restores it with `FrameDraft(reopening:)`.
  func frame(for shard: ShardID) -> Frame {
    nextDraft().seal(
      shard: shard, baseOffset: .zero, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
  }
}

// MARK: - Errors

extension AppendError {
  /// Writes a tag followed by the error's details. The tags must not change, because versions are mixed during an
  /// upgrade.
  func write(into buffer: inout ByteBuffer) {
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
    }
  }

  init(_ reader: inout PeerReader) throws(PeerDamage) {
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
    default: throw PeerDamage()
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

  fileprivate init(number: UInt64) throws(PeerDamage) {
    switch number {
    case 0: self = .no
    case 1: self = .maybe
    case 2: self = .yes
    default: throw PeerDamage()
    }
  }
}

extension LogError {
  /// Converts an owner's error for a reader.
  public init(_ error: AppendError) {
    switch error {
    case .gone: self = .gone
    case .diskFull: self = .full
    case .device(let reason, _): self = .device(reason)
    case .unavailable(let reason, _): self = .lost(reason)
    default: self = .lost("\(error)")
    }
  }
}

// MARK: - Bytes

/// A message from another node is malformed.
struct PeerDamage: Error {}

/// Decodes the fields of a message in the order in which they were written.
struct PeerReader {
  private(set) var buffer: ByteBuffer
  init(_ buffer: ByteBuffer) { self.buffer = buffer }

  mutating func byte() throws(PeerDamage) -> UInt8 {
    guard let byte = buffer.readInteger(as: UInt8.self) else { throw PeerDamage() }
    return byte
  }

  mutating func number() throws(PeerDamage) -> UInt64 {
    var position = 0
    let value = buffer.withUnsafeReadableBytes { Varint.read($0, at: &position) }
    guard let value else { throw PeerDamage() }
    buffer.moveReaderIndex(forwardBy: position)
    return value
  }

  mutating func count() throws(PeerDamage) -> Int {
    guard let count = Int(exactly: try number()) else { throw PeerDamage() }
    return count
  }

  mutating func text() throws(PeerDamage) -> String {
    guard let text = buffer.readString(length: try length()) else { throw PeerDamage() }
    return text
  }

  private mutating func length() throws(PeerDamage) -> Int {
    let count = try count()
    guard count <= buffer.readableBytes else { throw PeerDamage() }
    return count
  }

  mutating func offset() throws(PeerDamage) -> Offset { Offset(try number()) }
  mutating func shard() throws(PeerDamage) -> ShardID { ShardID(try number()) }

  mutating func offsets() throws(PeerDamage) -> Range<Offset> {
    let (start, end) = (try offset(), try offset())
    guard start <= end else { throw PeerDamage() }
    return start..<end
  }

  mutating func timestamp() throws(PeerDamage) -> Timestamp {
    Timestamp(milliseconds: Int64(bitPattern: try number()))
  }

  mutating func digest() throws(PeerDamage) -> BodyDigest {
    BodyDigest(high: try number(), low: try number())
  }

  mutating func optional<Value>(
    _ read: (inout PeerReader) throws(PeerDamage) -> Value
  ) throws(PeerDamage) -> Value? {
    try byte() == 0 ? nil : try read(&self)
  }

  mutating func list<Value>(
    _ read: (inout PeerReader) throws(PeerDamage) -> Value
  ) throws(PeerDamage) -> [Value] {
    var values: [Value] = []
    // Each element needs at least one byte, which bounds the count.
    let count = try length()
    values.reserveCapacity(count)
    for _ in 0..<count { values.append(try read(&self)) }
    return values
  }

  mutating func counts() throws(PeerDamage) -> [Int] {
    try list { reader throws(PeerDamage) in try reader.count() }
  }

  mutating func producer() throws(PeerDamage) -> ProducerStamp {
    ProducerStamp(id: try text(), epoch: try number(), sequence: try number())
  }

  /// Returns the remaining bytes as a slice.
  mutating func rest() -> ByteBuffer { buffer.readSlice(length: buffer.readableBytes)! }
}

extension ByteBuffer {
  mutating func writePeer(number: UInt64) { Varint.write(number, into: &self) }
  mutating func writePeer(_ count: Int) { writePeer(number: UInt64(count)) }
  mutating func writePeer(_ offset: Offset) { writePeer(number: offset.rawValue) }
  mutating func writePeer(_ shard: ShardID) { writePeer(number: shard.rawValue) }
  mutating func writePeer(_ time: Timestamp) {
    writePeer(number: UInt64(bitPattern: time.milliseconds))
  }
  mutating func writePeer(_ text: String) {
    writePeer(text.utf8.count)
    writeString(text)
  }
  mutating func writePeer(_ offsets: Range<Offset>) {
    writePeer(offsets.lowerBound)
    writePeer(offsets.upperBound)
  }
  mutating func writePeer(_ stamp: ProducerStamp) {
    writePeer(stamp.id)
    writePeer(number: stamp.epoch)
    writePeer(number: stamp.sequence)
  }
  mutating func writePeer(_ digest: BodyDigest) {
    writePeer(number: digest.high)
    writePeer(number: digest.low)
  }
  mutating func writePeer<Value>(
    optional value: Value?, _ write: (inout ByteBuffer, Value) -> Void
  ) {
    writeInteger(UInt8(value == nil ? 0 : 1))
    if let value { write(&self, value) }
  }
  mutating func writePeer<Value>(list: [Value], _ write: (inout ByteBuffer, Value) -> Void) {
    writePeer(list.count)
    for value in list { write(&self, value) }
  }
}
