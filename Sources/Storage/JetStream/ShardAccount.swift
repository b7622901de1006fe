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

// MARK: - Index
//
// A sparse index of a shard's log: with which message to begin for an offset or a time, and how many bytes lie where.

package struct LogIndex: Equatable, Sendable {
  /// Where a stretch of messages begins; it ends where the next one does.
  package struct Entry: Equatable, Sendable {
    /// Of its first message.
    var sequence: UInt64
    /// Of its first record.
    var offset: Offset
    /// The timestamp of the last frame before the stretch. A message in which time steps back always starts a stretch,
    /// and contributes its own newest timestamp. No frame is therefore newer than both ends of its stretch.
    var timeBefore: Timestamp
    /// Bytes of all frames that were ever written before it.
    var position: Int
  }

  static let entriesMax = 4096
  /// A stretch has about this many bytes, and more once there are too many of them.
  static let strideMin = 256 << 10

  private(set) var entries: [Entry] = []
  private(set) var stride = strideMin
  /// As last asked about: decides how finely stretches are cut.
  private var retention = Retention(age: nil, bytes: nil)

  package init() {}

  /// - Parameter entries: in order.
  package init(_ entries: [Entry], stride: Int) {
    self.entries = entries
    self.stride = stride
  }

  /// Says that a message with records follows. It begins a stretch if the last one is long enough.
  mutating func note(_ next: Entry, stepsBack: Bool = false) {
    if let last = entries.last, !stepsBack, next.timeBefore >= last.timeBefore {
      let bytes = next.position - last.position
      let isLong = bytes >= min(stride, retention.bytes.map { max($0 / 4, 4096) } ?? .max)
      let isOld =
        retention.age.map {
          next.timeBefore.earlier(by: $0 / 8) > last.timeBefore
        } ?? false
      guard isLong || isOld && bytes > 0 else { return }
    }
    entries.append(next)
    guard entries.count > Self.entriesMax else { return }
    entries = entries.indices.filter { $0.isMultiple(of: 2) }.map { index in
      var entry = entries[index]
      entry.timeBefore = max(entry.timeBefore, entries[max(index - 1, 0)].timeBefore)
      return entry
    }
    stride *= 2
  }

  /// Lets go of the stretches that lie wholly below `earliest`.
  mutating func trim(before earliest: Offset, tail: Offset) {
    guard earliest < tail else { return entries = [] }
    let kept = entries.partitionIndex { $0.offset > earliest } - 1
    if kept > 0 { entries.removeFirst(kept) }
  }

  /// The stretch that holds `offset`, which must not be below the first.
  func stretch(holding offset: Offset) -> Entry {
    entries[entries.partitionIndex { $0.offset > offset } - 1]
  }

  /// Where the stretch that holds `offset` ends; nil for the last one.
  func end(ofStretchHolding offset: Offset) -> Offset? {
    let next = entries.partitionIndex { $0.offset > offset }
    return next < entries.count ? entries[next].offset : nil
  }

  /// Advances `search` from `offset` over the stretches that need not be read: those that are entirely before its time
  /// or entirely beyond its horizon.
  /// - Returns: where reading continues, or nil at the end of the log.
  func advance(_ search: inout TimeSearch, from offset: Offset, lastTimestamp: Timestamp) -> Offset?
  {
    for index in entries.indices.dropFirst(
      max(0, entries.partitionIndex { $0.offset > offset } - 1))
    {
      let start = entries[index].timeBefore
      let end = index + 1 < entries.count ? entries[index + 1].timeBefore : lastTimestamp
      let first = max(offset, entries[index].offset)
      guard max(start, end) < search.time || min(start, end) > search.horizon else { return first }
      _ = search.visit(first, stamped: end)
    }
    return nil
  }

  /// The offset below which `policy` lets whole stretches go, or nil.
  /// - Parameter end: where the last stretch ends.
  mutating func expired(_ policy: Retention, now: Timestamp, end: Entry) -> Offset? {
    retention = policy
    var cut: Offset?
    for index in entries.indices {
      let next = index + 1 < entries.count ? entries[index + 1] : end
      // A stretch that was stamped in the future expires together with the next one.
      let start = entries[index].timeBefore
      let newest = start.isFarAhead(of: now) ? next.timeBefore : max(start, next.timeBefore)
      let isOld = policy.age.map { newest < now.earlier(by: $0) } ?? false
      let isSurplus = policy.bytes.map { end.position - next.position >= $0 } ?? false
      if isOld || isSurplus {
        cut = next.offset
      } else if !newest.isFarAhead(of: now) {
        break
      }
    }
    return cut
  }
}

// MARK: - Stamps
//
// Which stamps of a shard may be repeated: the last batches of each producer, and idempotency keys for a while.

/// It follows the log alone: whoever reads the same frames remembers the same.
package struct StampTable: Sendable {
  /// Of each producer; as many as owners ask for.
  static let batchesKept = 5
  /// How long idempotency keys are kept, at least.
  static let keysKept = Duration.seconds(660)
  /// How long an idle producer's last batches are kept, at least.
  static let producersKept = Duration.seconds(7 * 86_400)

  /// Without keys, in offset order.
  private var producers: [String: [StampedRange]] = [:]
  /// Without producers, in offset order; those before `firstKey` are gone.
  private var keys: [StampedRange] = []
  private var firstKey = 0

  package init() {}

  /// - Parameter stamps: in offset order.
  package init(_ stamps: [StampedRange]) {
    for stamp in stamps { remember(stamp) }
  }

  mutating func remember(_ stamp: StampedRange) {
    if let producer = stamp.extras.producer {
      var batch = stamp
      batch.extras.idempotencyKey = nil
      producers[producer.id, default: []].append(batch)
      if producers[producer.id]!.count > Self.batchesKept {
        producers[producer.id]!.removeFirst()
      }
    }
    guard stamp.extras.idempotencyKey != nil else { return }
    var key = stamp
    key.extras.producer = nil
    if keys.last?.timestamp.isFarAhead(of: key.timestamp) == true {
      // The clock was set back. A key from the future would keep all later keys from expiring.
      for index in keys.indices {
        keys[index].timestamp = min(keys[index].timestamp, key.timestamp)
      }
    }
    keys.append(key)
    let horizon = stamp.timestamp.earlier(by: Self.keysKept)
    while keys[firstKey].timestamp < horizon { firstKey += 1 }
    guard firstKey > 1024, firstKey > keys.count / 2 else { return }
    keys.removeFirst(firstKey)
    firstKey = 0
  }

  /// Forgets producers that were silent for long by the time `now`.
  mutating func forgetIdle(now: Timestamp) {
    let horizon = now.earlier(by: Self.producersKept)
    guard producers.contains(where: { $0.value.last!.timestamp < horizon }) else { return }
    producers = producers.filter { $0.value.last!.timestamp >= horizon }
  }

  /// In offset order; a frame that carried both is one stamp again.
  var all: [StampedRange] {
    var all = Array(producers.values.joined())
    all += keys[firstKey...]
    all.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
    var merged: [StampedRange] = []
    merged.reserveCapacity(all.count)
    for stamp in all {
      guard let last = merged.last, last.offsets == stamp.offsets else {
        merged.append(stamp)
        continue
      }
      merged[merged.count - 1].extras = FrameExtras(
        producer: last.extras.producer ?? stamp.extras.producer,
        idempotencyKey: last.extras.idempotencyKey ?? stamp.extras.idempotencyKey,
        digest: last.extras.digest)
    }
    return merged
  }
}
