// What a shard's log says, message by message: its records' bounds, its stamps, and where to find things again.
//
// The owner keeps it while it writes; the next one makes the same from the log. So everything in it follows from the
// messages alone, and whether a message counts is decided here and nowhere else.
import NIOCore
import Wire

package struct ShardAccount: Sendable {
  /// The last whole state that an owner left in the log.
  struct LeftState: Sendable, Equatable {
    /// Its last message; 0: there is none.
    var last: UInt64 = 0
    var first: UInt64 = 0
    /// Bytes of frames that were written before it.
    var position = 0
    /// How long it is.
    var bytes = 0
  }

  package let shard: ShardID
  /// The number of the last message that was taken in.
  private(set) var sequence: UInt64
  /// The highest epoch that was heard of.
  package private(set) var epoch: Epoch
  private(set) var earliest: Offset
  package private(set) var tail: Offset
  private(set) var lastTimestamp: Timestamp
  /// Bytes of all frames that were ever written.
  private(set) var position: Int
  private(set) var index: LogIndex
  private(set) var stamps: StampTable
  /// Messages of owners whose time was over. Readers pass them over.
  private(set) var void: [UInt64]
  var state = LeftState()
  /// Whoever wrote last may not know yet that it is the owner no more.
  var hasFormerOwner = false
  /// The first record whose frame has its first length twice, if there was one.
  private(set) var repeatsLengthAt: Offset?

  /// Of a log without messages.
  package init(_ shard: ShardID) {
    self.init(
      shard, sequence: 0, epoch: Epoch(0), earliest: .zero, tail: .zero,
      lastTimestamp: Timestamp(milliseconds: .min), position: 0, index: LogIndex(),
      stamps: StampTable(), void: [])
  }

  package init(
    _ shard: ShardID, sequence: UInt64, epoch: Epoch, earliest: Offset, tail: Offset,
    lastTimestamp: Timestamp, position: Int, index: LogIndex, stamps: StampTable, void: [UInt64]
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
    self.void = void
  }

  /// Where the kept frames begin, in bytes of all that were ever written.
  var keptFrom: Int { index.entries.first?.position ?? position }
  /// The first message that holds anything kept, or the one that will.
  var keptSequence: UInt64 { index.entries.first?.sequence ?? sequence + 1 }

  var summary: ShardSummary {
    ShardSummary(earliest: earliest, tail: tail, bytes: position - keptFrom)
  }

  var recovery: ShardRecovery {
    ShardRecovery(
      summary: summary, lastTimestamp: lastTimestamp, stamps: stamps.all,
      hasFormerOwner: hasFormerOwner)
  }

  // MARK: Messages

  /// Why a message cannot be believed.
  struct Damage: Error, Equatable {
    var sequence: UInt64
    var what: String
  }

  enum Verdict: Equatable {
    case taken
    /// No frames of this log's owners, or those of an owner whose time was over: it changes nothing.
    case foreign
  }

  /// Takes in the next message as it was read back.
  mutating func apply(_ message: LoggedMessage, names: ShardLogNames) throws(Damage) -> Verdict {
    precondition(message.sequence == sequence + 1, "message \(message.sequence) after \(sequence)")
    if message.subject == names.states {
      sequence = message.sequence
      // Another owner's: the next one that is written here comes after it.
      let part = try? StatePart(reading: message.payload)
      hasFormerOwner = part?.isFarewell != true
      if let part, part.isLast {
        state = LeftState(
          last: message.sequence, first: part.count == 1 ? message.sequence : part.first,
          position: position, bytes: part.bytes.readableBytes * part.count)
      }
      return .taken
    }
    guard message.subject == names.frames, MessageNames.isOurs(message.messageID) else {
      sequence = message.sequence
      return .foreign
    }
    hasFormerOwner = true
    do throws(FrameDamage) {
      return try apply(Self.frames(in: message.payload), at: message.sequence)
    } catch {
      throw Damage(sequence: message.sequence, what: "\(error)")
    }
  }

  /// Passes over a message of the writer's own that holds no frames.
  mutating func pass(_ sequence: UInt64) { self.sequence = sequence }

  /// Takes in the next message, which is known to be an epoch frame alone.
  mutating func enter(_ epoch: Epoch, at sequence: UInt64) {
    self.epoch = epoch
    self.sequence = sequence
  }

  /// Takes in the frames of the next message: all of them or none.
  mutating func apply(_ frames: [Frame], at sequence: UInt64) throws(FrameDamage) -> Verdict {
    var next = tail
    var (previous, newest, stepsBack) = (lastTimestamp, lastTimestamp, false)
    for frame in frames {
      guard frame.shard == shard else { throw .field("shard") }
      guard frame.epoch >= epoch else {
        self.sequence = sequence
        // An owner that came too late and was shut out at once has done nothing wrong.
        if frame.kind == .epoch { return .taken }
        void.append(sequence)
        return .foreign
      }
      switch frame.kind {
      case .records:
        guard frame.baseOffset == next else { throw .field("base offset") }
        next = frame.endOffset
        stepsBack = stepsBack || frame.timestamp < previous
        (previous, newest) = (frame.timestamp, max(newest, frame.timestamp))
      case .trim: guard frame.baseOffset <= next else { throw .field("base offset") }
      case .epoch: break
      }
    }
    self.sequence = sequence
    if next > tail {
      index.note(
        LogIndex.Entry(
          sequence: sequence, offset: tail, timeBefore: stepsBack ? newest : lastTimestamp,
          position: position), stepsBack: stepsBack)
    }
    let before = earliest
    for frame in frames { apply(frame) }
    if earliest > before {
      index.trim(before: earliest, tail: tail)
      if !void.isEmpty { void = void.filter { $0 >= keptSequence } }
    }
    return .taken
  }

  private mutating func apply(_ frame: Frame) {
    epoch = frame.epoch
    switch frame.kind {
    case .epoch: break
    case .trim: earliest = max(earliest, frame.baseOffset)
    case .records:
      tail = frame.endOffset
      lastTimestamp = frame.timestamp
      position += frame.byteCount
      if repeatsLengthAt == nil, frame.repeatsLength { repeatsLengthAt = frame.baseOffset }
      guard !frame.flags.isDisjoint(with: [.producer, .idempotency]) else { return }
      stamps.remember(
        StampedRange(
          extras: frame.extras, offsets: frame.baseOffset..<frame.endOffset,
          timestamp: frame.timestamp))
    }
  }

  /// The frames of a message, each checked.
  static func frames(in payload: ByteBuffer) throws(FrameDamage) -> [Frame] {
    var frames: [Frame] = []
    var rest = payload
    while rest.readableBytes > 0 {
      let header = try rest.withUnsafeReadableBytes { raw throws(FrameDamage) in
        try FrameHeader(checking: raw)
      }
      guard let bytes = rest.readSlice(length: header.frameBytes) else {
        throw .cutOff(have: rest.readableBytes, need: header.frameBytes)
      }
      frames.append(try Frame(checking: bytes))
    }
    return frames
  }

  // MARK: Upkeep

  /// The offset below which `policy` lets whole stretches of messages go, or nil.
  mutating func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    let end = LogIndex.Entry(
      sequence: sequence + 1, offset: tail, timeBefore: lastTimestamp, position: position)
    guard let cut = index.expired(policy, now: now, end: end), cut > earliest else { return nil }
    return cut
  }

  mutating func forgetIdleProducers() { stamps.forgetIdle(now: lastTimestamp) }
}
