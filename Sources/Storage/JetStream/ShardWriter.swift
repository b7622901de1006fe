// The state machine that writes a shard's log, one message at a time, each with the frames queued in the meantime.
//
// Each append is conditional on the last sequence number, so the message at the next number shows whether it succeeded.
// Pipelining would let a fenced owner's late messages match again (docs/design/cluster.md#logs-in-nats).
import NIOCore
import StorageCore
import Wire

/// Invariants, where the pending frames are those in flight followed by `queue`:
/// - `queuedBytes` is their size, and their records are contiguous from the log's tail to `queuedTail`.
/// - The message in flight is conditional on a sequence number that the writer has already seen.
/// - Until the writer has ended, the log's epoch is `epoch`. Afterwards, nothing is pending or in flight.
struct ShardWriter {
  struct Limits: Sendable {
    /// The limit for batching frames into one message.
    var messageBytes = 256 << 10
    /// The maximum size of a frame or snapshot part.
    var frameBytesMax = 4 << 20
    /// A snapshot is written after this many bytes.
    var stateEveryBytes = 64 << 20
    /// A snapshot is also written once this many trimmed bytes cannot be purged without one.
    var stateAfterTrimBytes = 4 << 20
    /// The writer fails if an append's outcome is unknown for this long.
    var lostAfter = Duration.seconds(20)
    init() {}
  }

  enum Step {
    case request(LogRequest)
    /// These records frames are durable in the message `sequence`.
    case committed([Frame], sequence: UInt64)
    /// A trim is durable. `state.summary` has the new earliest offset.
    case trimmed
    case undecided(LogError)
    /// Frame messages and snapshot messages below these sequence numbers can be deleted.
    case purge(frames: UInt64, snapshots: UInt64)
    /// The outcome of `relocate`. If it is true, the following steps refer to the new log.
    case relocated(Bool)
    /// The release has completed.
    case settled
  }

  private enum Content {
    case frames([Frame], bytes: Int)
    case snapshot
    /// The marker that ends this log, and the state of the next one.
    case marker(ShardLogState)
  }
  private struct InFlightMessage {
    var content: Content
    var append: LogAppend
    /// The time of the first attempt.
    var since: Duration
    /// An attempt had no response, so the message may have been appended.
    var isOutcomeUnknown = false
    /// Whether the records that its trims cover have been purged in advance.
    var hasPurgedEarly = false
  }
  /// A snapshot that is being written, one part per message.
  private struct PendingSnapshot {
    var parts: SnapshotEncoder
    var next = 0
    var first: UInt64 = 0
    var position: Int
    var bytes: Int
  }

  let epoch: Epoch
  private let names: ShardLogNames
  private let limits: Limits
  private var ids: MessageIDGenerator
  private var backoff: JitteredBackoff
  private(set) var state: ShardLogState
  private var inFlight: InFlightMessage?
  private var pending: LogRequest?

  private var queue = CircularBuffer<Frame>()
  private(set) var queuedBytes = 0
  private var queuedTail: Offset
  /// Frames were dropped after the release began or the writer ended, and their owner has yet to be notified.
  private var hasRejected = false
  /// Why the writer has ended, or nil while it is active.
  private(set) var end: LogError?
  private var isReleasing = false
  /// Whether the snapshot that marks the release has been written or rejected.
  private var hasTriedFinalSnapshot = false

  private var pendingSnapshot: PendingSnapshot?
  /// The log's `position` when a snapshot was last rejected, or -1. The next attempt waits for more writes.
  private var snapshotRejectedAt = -1
  /// `state.keptFrom` when a snapshot was last rejected. A later trim justifies another attempt.
  private var snapshotRejectedKeptFrom = 0
  private var purgedBelow: UInt64 = 0
  /// While storage is low, trims do not share a message with records, and trimmed records are purged without delay.
  var isStorageLow = false
  /// Whether an erasure waits for a snapshot.
  var isSnapshotRequested = false
  /// While this is set, the queued frames wait for a relocation.
  var isHeld = false
  /// The messages up to this one are stored in a pool, or nil if none are.
  var lastPooledSequence: UInt64?

  private(set) var retries = 0
  private(set) var foreignMessages = 0

  /// - Parameter state: the result of the takeover, including its epoch frame.
  /// - Parameter run: a unique random number, from which message IDs are derived.
  init(
    _ state: ShardLogState, epoch: Epoch, names: ShardLogNames, limits: Limits, run: UInt64
  ) {
    precondition(state.epoch == epoch, "a writer has taken the log over")
    self.state = state
    self.state.hasFormerOwner = false
    self.epoch = epoch
    self.names = names
    self.limits = limits
    ids = MessageIDGenerator(run: run)
    backoff = JitteredBackoff(seed: run)
    queuedTail = state.tail
  }

  var isIdle: Bool { inFlight == nil && queue.isEmpty }
  /// Whether a held writer has stopped changing `state`.
  var isQuiet: Bool { inFlight == nil && pendingSnapshot == nil }

  mutating func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    state.expired(policy, now: now)
  }

  func checkInvariants() {
    guard Invariants.isEnabled else { return }
    var frames = Array(queue)
    if case .frames(let sent, _) = inFlight?.content { frames = sent + frames }
    precondition(queuedBytes == frames.reduce(0) { $0 + $1.byteCount }, "queuedBytes is wrong")
    precondition(frames.endOfContiguousRecords(from: state.tail) == queuedTail, "a gap is queued")
    precondition(state.earliest <= state.tail, "the log is trimmed beyond its tail")
    precondition(end == nil ? state.epoch == epoch : isIdle, "a fenced writer is still writing")
    guard let append = inFlight?.append else { return }
    guard case .last(let expected) = append.expectation, expected <= state.sequence else {
      preconditionFailure("an append is not conditional on a known sequence number")
    }
  }

  /// Queues a frame for the next `flush`.
  mutating func queue(_ frame: Frame) {
    guard end == nil, !isReleasing else { return hasRejected = true }
    precondition(frame.epoch == epoch, "the owner of \(epoch) wrote \(frame.epoch)")
    precondition(frame.byteCount <= limits.frameBytesMax, "a frame of \(frame.byteCount) bytes")
    switch frame.kind {
    case .records:
      precondition(
        frame.baseOffset == queuedTail,
        "shard \(frame.shard): frame at \(frame.baseOffset), tail \(queuedTail)")
      queuedTail = frame.endOffset
    case .trim:
      precondition(
        frame.baseOffset <= state.tail, "trim to \(frame.baseOffset), tail \(state.tail)")
    case .epoch: preconditionFailure("only a takeover writes epoch frames")
    }
    queue.append(frame)
    queuedBytes += frame.byteCount
  }

  /// Sends the next message unless one is in flight. `now` is the monotonic time.
  mutating func flush(now: Duration) -> [Step] {
    if let end { return reportRejected(end) }
    guard inFlight == nil, !isHeld || pendingSnapshot != nil else { return [] }
    if pendingSnapshot == nil, isSnapshotDue { beginSnapshot() }
    if let pendingSnapshot {
      let part = SnapshotPart(
        shard: state.shard, epoch: epoch, previous: state.snapshot.last,
        first: pendingSnapshot.first,
        number: pendingSnapshot.next, count: pendingSnapshot.parts.count,
        isFinal: isReleasing && queue.isEmpty, bytes: pendingSnapshot.parts.current)
      return [send(.snapshot, [part.message], now)]
    }
    guard !queue.isEmpty else { return isReleasing ? settle() : [] }
    let frames = dequeue()
    let bytes = frames.reduce(0) { $0 + $1.byteCount }
    return [send(.frames(frames, bytes: bytes), frames.map(\.bytes), now)]
  }

  /// Writes the queued frames and a snapshot, and rejects further frames.
  mutating func release(now: Duration) -> [Step] {
    precondition(!isReleasing, "a shard is released once")
    (isReleasing, isHeld) = (true, false)
    if end != nil { return [.settled] }
    return flush(now: now)
  }

  /// Ends the log with `marker`, and continues in a copy that has the state `next`.
  mutating func relocate(marker: ByteBuffer, to next: ShardLogState, now: Duration) -> [Step] {
    precondition(isHeld && isQuiet && end == nil, "the log changes during its relocation")
    precondition(next.tail == state.tail && next.earliest == state.earliest, "a copy is outdated")
    return [send(.marker(next), [marker], now)]
  }

  /// Stops, because another owner has relocated the shard. This log can no longer resolve a message in flight.
  mutating func abandon(to owner: Epoch) -> [Step] {
    guard end == nil else { return [] }
    return terminate(
      inFlight == nil ? .fenced(by: owner) : .lost("another node has copied the shard to a new log")
    )
  }

  private mutating func settle() -> [Step] {
    end = .gone
    return reportRejected(.gone) + [.settled]
  }

  private mutating func reportRejected(_ error: LogError) -> [Step] {
    defer { hasRejected = false }
    return hasRejected ? [.undecided(error)] : []
  }

  private mutating func send(_ content: Content, _ payload: [ByteBuffer], _ now: Duration) -> Step {
    var append = LogAppend(
      isSnapshot: false, payload: payload, expectation: .last(state.sequence), id: ids.next())
    switch content {
    case .snapshot: append.isSnapshot = true
    case .marker: break
    case .frames(let frames, _):
      if frames.contains(where: { $0.kind == .records }) {
        append.purpose = .records
      } else if frames.allSatisfy({ $0.baseOffset <= state.earliest }) {
        append.purpose = .proof
      }
    }
    inFlight = InFlightMessage(content: content, append: append, since: now)
    backoff.reset()
    return .request(.append(append))
  }

  /// Removes the frames that fit into one message from the queue, and always at least one.
  private mutating func dequeue() -> [Frame] {
    var bytes = queue.first!.byteCount
    let onlyKind = isStorageLow ? queue.first!.kind : nil
    let count =
      1
      + queue.dropFirst().prefix { frame in
        bytes += frame.byteCount
        return bytes <= limits.messageBytes && (onlyKind == nil || frame.kind == onlyKind)
      }.count
    defer { queue.removeFirst(count) }
    return Array(queue.prefix(count))
  }

  private var isSnapshotDue: Bool {
    let snapshot = state.snapshot
    let written = state.position - snapshot.position
    // Even without new records, only the final snapshot spares the next owner the wait for this one's lease.
    if isReleasing { return queue.isEmpty && !hasTriedFinalSnapshot }
    if isSnapshotRequested { return true }
    // Trimmed records can be purged only after a snapshot covers them.
    // A pooled shard may never trim or write enough bytes to reach the limits below.
    let isPooled = lastPooledSequence.map { snapshot.first <= $0 } ?? false
    if isStorageLow || isPooled, state.keptFrom > max(snapshot.position, snapshotRejectedKeptFrom) {
      return true
    }
    if snapshotRejectedAt >= 0, state.position - snapshotRejectedAt < limits.stateAfterTrimBytes {
      return false
    }
    // Proofs of ownership add messages, but no bytes. A dedicated log of records reaches the size limit instead.
    let messages = Int(clamping: state.sequence - snapshot.last)
    let isMostlyProofs = written / 32 < messages
    if isPooled || isMostlyProofs, messages >= max(1000, snapshot.bytes / 32) { return true }
    // Large snapshots are written less often.
    return written >= max(limits.stateEveryBytes, 8 * snapshot.bytes)
      || state.keptFrom - snapshot.position >= limits.stateAfterTrimBytes
  }

  private mutating func beginSnapshot() {
    if isReleasing { hasTriedFinalSnapshot = true }
    isSnapshotRequested = false
    state.forgetIdleProducers()
    // Encoding or decoding a megabyte of keys takes a few milliseconds.
    let partBytesMax = min(limits.frameBytesMax, 1 << 20) - SnapshotPart.headerBytes
    let parts = SnapshotEncoder(state, partBytesMax: partBytesMax)
    pendingSnapshot = PendingSnapshot(
      parts: parts, position: state.position, bytes: parts.byteCount)
  }

  private mutating func snapshotPartWritten(at sequence: UInt64) -> [Step] {
    state.skip(sequence)
    pendingSnapshot!.next += 1
    pendingSnapshot!.parts.advance()
    if pendingSnapshot!.first == 0 { pendingSnapshot!.first = sequence }
    guard let written = pendingSnapshot, written.next == written.parts.count else { return [] }
    pendingSnapshot = nil
    state.snapshot = ShardLogState.SnapshotLocation(
      last: sequence, first: written.first, position: written.position, bytes: written.bytes)
    purgedBelow = 0
    return purge()
  }

  /// Purges only messages that a snapshot covers, because the next owner must replay the others.
  private mutating func purge() -> [Step] {
    let below = min(state.keptSequence, state.snapshot.first)
    guard below > purgedBelow else { return [] }
    purgedBelow = below
    return [.purge(frames: below, snapshots: state.snapshot.first)]
  }

  /// - Parameter now: the monotonic time.
  mutating func receive(_ reply: LogReply, now: Duration) -> [Step] {
    guard let inFlight else { preconditionFailure("nothing was asked") }
    switch reply {
    case .waited:
      guard let request = pending else { preconditionFailure("no request is pending") }
      pending = nil
      return [.request(request)]
    case .appended(.success(let sequence)):
      guard sequence == state.sequence + 1 else {
        return terminate(
          .lost("message \(state.sequence + 1) was stored with sequence number \(sequence)"))
      }
      return acknowledged(at: sequence, now)
    case .appended(.failure(let error)): return failed(error, inFlight, now)
    case .messages(.success(let messages)): return resolveConflict(messages, inFlight, now)
    case .messages(.failure(let error)): return retryRead("\(error)", now)
    case .wasCreated, .created, .registered, .confirmed, .lastSnapshot:
      preconditionFailure("that was not asked")
    }
  }

  private mutating func acknowledged(at sequence: UInt64, _ now: Duration) -> [Step] {
    let content = inFlight!.content
    inFlight = nil
    switch content {
    case .snapshot:
      let purge = snapshotPartWritten(at: sequence)
      return proceed(purge, now)
    case .marker(let next):
      state = next
      (isHeld, purgedBelow, snapshotRejectedAt) = (false, 0, -1)
      return [.relocated(true)] + flush(now: now)
    case .frames(let frames, let bytes):
      queuedBytes -= bytes
      let earliest = state.earliest
      do throws(FrameDamage) {
        _ = try state.apply(frames, at: sequence)
      } catch {
        preconditionFailure("a frame that was checked when it was queued: \(error)")
      }
      let records = frames.filter { $0.kind == .records }
      var notifications: [Step] = records.isEmpty ? [] : [.committed(records, sequence: sequence)]
      if records.count < frames.count {
        notifications.append(.trimmed)
        if state.earliest > earliest { notifications += purge() }
      }
      return proceed(notifications, now)
    }
  }

  /// Orders the next append before the notifications, so that they overlap. `.settled` always comes last.
  private mutating func proceed(_ notifications: [Step], _ now: Duration) -> [Step] {
    let next = flush(now: now)
    if case .request = next.first { return next + notifications }
    return notifications + next
  }

  private mutating func failed(
    _ error: ReplicatedLogError, _ inFlight: InFlightMessage, _ now: Duration
  ) -> [Step] {
    switch error {
    case .sequenceMoved:
      return [.request(.read(from: state.sequence + 1, snapshotsOnly: false))]
    case .undecided(let reason):
      self.inFlight!.isOutcomeUnknown = true
      return retryAppend(reason, now)
    // An earlier attempt may have been stored, and then been copied to the log's successor.
    case .noLog where inFlight.isOutcomeUnknown: return terminate(.lost("\(error)"))
    case .noLog: return terminate(.gone)
    // An earlier attempt may still have succeeded, so the outcome remains unknown.
    case .full where inFlight.isOutcomeUnknown, .refused where inFlight.isOutcomeUnknown:
      return retryAppend("\(error)", now)
    case .full: return purgeEarly(for: inFlight) ?? rejected(.full, inFlight, now)
    case .refused(let reason): return rejected(.device(reason), inFlight, now)
    }
  }

  private mutating func retryAppend(_ reason: String, _ now: Duration) -> [Step] {
    guard let inFlight else { preconditionFailure("nothing was sent") }
    if isReleasing, queue.isEmpty, case .snapshot = inFlight.content {
      // The final snapshot is only an optimization, so the release does not wait for it.
      self.inFlight = nil
      return settle()
    }
    guard now - inFlight.since < limits.lostAfter else { return terminate(.lost(reason)) }
    retries += 1
    pending = .append(inFlight.append)
    return [.request(.wait(backoff.next()))]
  }

  /// A trim needs space itself, so on full servers its records are purged first. If the trim then fails, readers find
  /// the messages missing and report them as trimmed.
  private mutating func purgeEarly(for inFlight: InFlightMessage) -> [Step]? {
    guard case .frames(let frames, _) = inFlight.content, !inFlight.hasPurgedEarly,
      let trim = frames.filter({ $0.kind == .trim }).map(\.baseOffset).max(),
      trim > state.earliest
    else { return nil }
    let kept =
      trim < state.tail
      ? state.index.range(containing: trim).sequence : state.sequence + 1
    let below = min(kept, state.snapshot.first)
    guard below > purgedBelow else { return nil }
    purgedBelow = below
    self.inFlight!.hasPurgedEarly = true
    self.inFlight!.append.id = ids.next()
    pending = .append(self.inFlight!.append)
    return [
      .purge(frames: below, snapshots: state.snapshot.first), .request(.wait(.milliseconds(100))),
    ]
  }

  /// Handles a message that was rejected without effect. The writer stays active.
  private mutating func rejected(
    _ error: LogError, _ inFlight: InFlightMessage, _ now: Duration
  ) -> [Step] {
    self.inFlight = nil
    if case .marker = inFlight.content {
      isHeld = false
      return [.relocated(false)] + flush(now: now)
    }
    guard case .snapshot = inFlight.content else {
      drop()
      return [.undecided(error)] + flush(now: now)
    }
    pendingSnapshot = nil
    snapshotRejectedAt = state.position
    snapshotRejectedKeptFrom = state.keptFrom
    return flush(now: now)
  }

  private mutating func drop() {
    inFlight = nil
    pendingSnapshot = nil
    queue = []
    queuedBytes = 0
    queuedTail = state.tail
  }

  private mutating func terminate(_ error: LogError) -> [Step] {
    drop()
    end = error
    hasRejected = false
    return [.undecided(error)] + (isReleasing ? [.settled] : [])
  }

  /// Applies messages that others appended while this writer was idle. An append in flight detects them by failing.
  mutating func observe(_ messages: [LoggedMessage]) -> [Step] {
    guard inFlight == nil, end == nil else { return [] }
    let tail = state.tail
    for message in messages where message.sequence == state.sequence + 1 {
      // Leave a corrupt message to the next append, which rereads it until a replica returns it intact.
      guard let disposition = try? state.apply(message, names: names) else { return [] }
      if disposition == .foreign { foreignMessages += 1 }
      if state.epoch > epoch || state.tail > tail {
        return terminate(.fenced(by: state.epoch))
      }
    }
    return []
  }

  /// Resolves a sequence conflict. The next messages show whether an earlier attempt or another writer caused it.
  private mutating func resolveConflict(
    _ messages: [LoggedMessage], _ inFlight: InFlightMessage, _ now: Duration
  ) -> [Step] {
    let tail = state.tail
    let last = state.sequence
    for message in messages where message.sequence > state.sequence {
      guard message.sequence == state.sequence + 1 else {
        return terminate(.lost("message \(state.sequence + 1) was removed by another owner"))
      }
      if message.messageID == inFlight.append.id {
        return acknowledged(at: message.sequence, now)
      }
      do throws(ShardLogState.CorruptMessage) {
        if try state.apply(message, names: names) == .foreign { foreignMessages += 1 }
      } catch {
        return retryRead("message \(error.sequence): \(error.what)", now)
      }
      if state.epoch > epoch || state.tail > tail {
        return terminate(.fenced(by: state.epoch))
      }
    }
    guard state.sequence > last else {
      return retryRead("the end of the log cannot be read", now)
    }
    // Another message has the expected sequence number, so this one was not appended and never can be.
    return [resend(inFlight)]
  }

  private mutating func resend(_ inFlight: InFlightMessage) -> Step {
    var next = inFlight
    next.isOutcomeUnknown = false
    next.append.expectation = .last(state.sequence)
    next.append.id = ids.next()
    self.inFlight = next
    backoff.reset()
    return .request(.append(next.append))
  }

  private mutating func retryRead(_ reason: String, _ now: Duration) -> [Step] {
    guard now - inFlight!.since < limits.lostAfter else { return terminate(.lost(reason)) }
    retries += 1
    pending = .read(from: state.sequence + 1, snapshotsOnly: false)
    return [.request(.wait(backoff.next()))]
  }
}
