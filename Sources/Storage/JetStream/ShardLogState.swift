// The state of a replicated shard as derived from its log: offsets, deduplication metadata and an index.
//
// The owner updates it while it writes, and the next owner rebuilds it from the log. It must therefore depend only on
// the messages, and only this type decides whether a message is valid.
import NIOCore
import StorageCore
import Wire

package struct ShardLogState: Sendable {
  /// The location of the last complete state snapshot in the log.
  struct SnapshotLocation: Sendable, Equatable {
    /// The sequence number of its last part, or 0 if there is no snapshot.
    var last: UInt64 = 0
    var first: UInt64 = 0
    /// The total size of the frames that were written before it.
    var position = 0
    /// The size of the snapshot.
    var bytes = 0
  }

  package let shard: ShardID
  /// The sequence number of the last message that was applied.
  private(set) var sequence: UInt64
  /// The highest epoch in the log.
  package private(set) var epoch: Epoch
  private(set) var earliest: Offset
  package private(set) var tail: Offset
  private(set) var lastTimestamp: Timestamp
  /// The total size of all frames ever written.
  private(set) var position: Int
  private(set) var index: LogIndex
  var stamps: DeduplicationTable
  package var writeState = WriteState()
  /// The sequence numbers of messages from fenced owners, which readers skip.
  private(set) var fencedSequences: [UInt64]
  var snapshot = SnapshotLocation()
  /// Whether the last writer may not have noticed yet that it is fenced.
  var hasFormerOwner = false

  /// The state of an empty log.
  package init(_ shard: ShardID) {
    self.init(
      shard, sequence: 0, epoch: Epoch(0), earliest: .zero, tail: .zero,
      lastTimestamp: Timestamp(milliseconds: .min), position: 0, index: LogIndex(),
      stamps: DeduplicationTable(), fencedSequences: [])
  }

  package init(
    _ shard: ShardID, sequence: UInt64, epoch: Epoch, earliest: Offset, tail: Offset,
    lastTimestamp: Timestamp, position: Int, index: LogIndex, stamps: DeduplicationTable,
    fencedSequences: [UInt64]
  ) {
    self.shard = shard
    self.sequence = sequence
    self.epoch = epoch
    self.earliest = earliest
    self.tail = tail
    self.lastTimestamp = lastTimestamp
    self.position = position
    self.index = index
    self.stamps = stamps
    self.fencedSequences = fencedSequences
  }

  /// Sizes the index ranges of later messages.
  mutating func setRetention(_ policy: Retention) { index.retention = policy }

  /// The `position` of the first retained frame.
  var keptFrom: Int { index.entries.first?.position ?? position }
  /// The sequence number of the first message with retained records, or of the next message if there is none.
  var keptSequence: UInt64 { index.entries.first?.sequence ?? sequence + 1 }

  var summary: ShardSummary {
    var summary = ShardSummary(earliest: earliest, tail: tail, bytes: position - keptFrom)
    summary.isClosed = writeState.isClosed
    return summary
  }

  var recovery: ShardRecovery {
    var recovery = ShardRecovery(
      summary: summary, lastTimestamp: lastTimestamp, stamps: stamps.producerStamps,
      hasFormerOwner: hasFormerOwner)
    recovery.writeState = writeState
    recovery.keys = stamps.keys
    return recovery
  }

  /// A corrupt message.
  struct CorruptMessage: Error, Equatable {
    var sequence: UInt64
    var what: String
  }

  enum Disposition: Equatable {
    case applied
    /// The message is not from Millrace or is from a fenced owner, so it is ignored.
    case foreign
  }

  /// Applies the next message that was read from the log.
  mutating func apply(_ message: LoggedMessage, names: ShardLogNames) throws(CorruptMessage)
    -> Disposition
  {
    precondition(message.sequence == sequence + 1, "message \(message.sequence) after \(sequence)")
    if message.subject == names.snapshots {
      sequence = message.sequence
      // Another owner wrote this snapshot part, and this owner's next snapshot must refer to it.
      let part = try? SnapshotPart(reading: message.payload)
      hasFormerOwner = part?.isFinal != true
      if let part, part.isLast {
        snapshot = SnapshotLocation(
          last: message.sequence, first: part.count == 1 ? message.sequence : part.first,
          position: position, bytes: part.bytes.readableBytes * part.count)
      }
      return .applied
    }
    guard message.subject == names.frames, MessageIDGenerator.isFromMillrace(message.messageID)
    else {
      sequence = message.sequence
      return .foreign
    }
    do throws(FrameDamage) {
      let frames = try Self.frames(in: message.payload)
      // A takeover with an outdated epoch fails, so it starts no lease. A new owner's first attempt is often one.
      if frames.contains(where: { $0.kind != .epoch || $0.epoch >= epoch }) {
        hasFormerOwner = true
      }
      return try apply(frames, at: message.sequence)
    } catch {
      throw CorruptMessage(sequence: message.sequence, what: "\(error)")
    }
  }

  /// Skips one of the writer's own messages that contains no frames.
  mutating func skip(_ sequence: UInt64) { self.sequence = sequence }

  /// Makes this the state of a copy whose last message is `sequence`. See `LogIndex.renumber`.
  mutating func renumber(_ starts: [(offset: Offset, sequence: UInt64)], through sequence: UInt64) {
    index.renumber(starts, earliest: earliest)
    (self.sequence, fencedSequences, snapshot) = (sequence, [], SnapshotLocation())
  }

  /// Applies the next message, which is known to contain only an epoch frame.
  mutating func applyEpoch(_ epoch: Epoch, at sequence: UInt64) {
    self.epoch = epoch
    self.sequence = sequence
  }

  /// Applies the frames of the next message atomically.
  mutating func apply(_ frames: [Frame], at sequence: UInt64) throws(FrameDamage) -> Disposition {
    var next = tail
    var (previous, newest, stepsBack) = (lastTimestamp, lastTimestamp, false)
    for frame in frames {
      guard frame.shard == shard else { throw .field("shard") }
      guard frame.epoch >= epoch else {
        self.sequence = sequence
        // A late takeover attempt with a lower epoch is normal, so it does not count as foreign.
        if frame.kind == .epoch { return .applied }
        fencedSequences.append(sequence)
        return .foreign
      }
      switch frame.kind {
      case .records:
        guard frame.baseOffset == next else { throw .field("base offset") }
        guard frame.count > 0 else { continue }
        next = frame.endOffset
        stepsBack = stepsBack || frame.timestamp < previous
        (previous, newest) = (frame.timestamp, max(newest, frame.timestamp))
      case .trim: guard frame.baseOffset <= next else { throw .field("base offset") }
      case .epoch: break
      }
    }
    self.sequence = sequence
    if next > tail {
      index.add(
        LogIndex.Entry(
          sequence: sequence, offset: tail, timeBefore: stepsBack ? newest : lastTimestamp,
          position: position), newest: newest, stepsBack: stepsBack)
    }
    let before = earliest
    for frame in frames { apply(frame) }
    if earliest > before {
      index.trim(before: earliest, tail: tail)
      if !fencedSequences.isEmpty {
        fencedSequences = fencedSequences.filter { $0 >= keptSequence }
      }
    }
    return .applied
  }

  private mutating func apply(_ frame: Frame) {
    epoch = frame.epoch
    switch frame.kind {
    case .epoch: break
    case .trim: earliest = max(earliest, frame.baseOffset)
    case .records:
      if frame.flags.changesWriteState { writeState.apply(frame.writeState) }
      guard frame.count > 0 else { return }
      tail = frame.endOffset
      lastTimestamp = frame.timestamp
      position += frame.byteCount
      guard !frame.flags.isDisjoint(with: [.producer, .idempotency]) else { return }
      stamps.remember(
        StampedRange(
          extras: frame.extras, offsets: frame.baseOffset..<frame.endOffset,
          timestamp: frame.timestamp))
    }
  }

  /// Decodes and verifies the frames of a message.
  static func frames(in payload: ByteBuffer) throws(FrameDamage) -> [Frame] {
    var frames: [Frame] = []
    var remaining = payload
    while remaining.readableBytes > 0 {
      let header = try remaining.withUnsafeReadableBytes { raw throws(FrameDamage) in
        try FrameHeader(checking: raw)
      }
      guard let bytes = remaining.readSlice(length: header.frameBytes) else {
        throw .cutOff(have: remaining.readableBytes, need: header.frameBytes)
      }
      frames.append(try Frame(checking: bytes))
    }
    return frames
  }

  /// The offset below which `policy` has expired whole index ranges, or nil.
  mutating func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    let end = LogIndex.Entry(
      sequence: sequence + 1, offset: tail, timeBefore: lastTimestamp, position: position)
    guard let cut = index.expired(policy, now: now, end: end), cut > earliest else { return nil }
    return cut
  }

  /// The part of the state that `expired` needs.
  var withoutDeduplication: ShardLogState {
    var state = self
    state.stamps = DeduplicationTable()
    return state
  }

  mutating func forgetIdleProducers() { stamps.forgetIdle(now: lastTimestamp) }
}
