// The state machine that writes a shard's log, one message at a time, each with the frames queued in the meantime.
//
// Each append is conditional on the last sequence number, so the message at the next number shows whether it succeeded.
// Pipelining would let a fenced owner's late messages match again (docs/decisions/012-jetstream.md).
import NIOCore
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
    case ask(LogRequest)
    /// These records frames are durable in the message `sequence`.
    case committed([Frame], sequence: UInt64)
    /// A trim is durable. `state.summary` has the new earliest offset.
    case trimmed
    case undecided(LogError)
    /// Frame messages and snapshot messages below these sequence numbers can be deleted.
    case purge(frames: UInt64, states: UInt64)
    /// The release has completed.
    case settled
  }

  private enum Content {
    case frames([Frame], bytes: Int)
    case state
  }
  private struct Flight {
    var content: Content
    var append: LogAppend
    /// The time of the first attempt.
    var since: Duration
    /// An attempt had no response, so the message may have been appended.
    var isInDoubt = false
    /// Whether the records that its trims cover have been purged in advance.
    var hasMadeRoom = false
  }
  /// A snapshot that is being written, one part per message.
  private struct Leaving {
    var parts: [ByteBuffer]
    var next = 0
    var first: UInt64 = 0
    var position: Int
    var bytes: Int
  }

  let epoch: Epoch
  private let names: ShardLogNames
  private let limits: Limits
  private var ids: MessageNames
  private var pace: RetryPace
  private(set) var account: ShardAccount
  private var flight: Flight?
  private var pending: LogRequest?

  private var queue = CircularBuffer<Frame>()
  private(set) var queuedBytes = 0
  private var queuedTail: Offset
  /// Frames were dropped after the release began or the writer ended, and their owner has yet to be notified.
  private var hasRefused = false
  /// Why the writer has ended, or nil while it is active.
  private(set) var end: LogError?
  private var isReleasing = false

  private var leaving: Leaving?
  /// The log's `position` when a snapshot was last rejected, or -1. The next attempt waits for more writes.
  private var refusedStateAt = -1
  /// `state.keptFrom` when a snapshot was last rejected. A later trim justifies another attempt.
  private var refusedStateKeptFrom = 0
  private var purgedBelow: UInt64 = 0
  /// While storage is low, trims do not share a message with records, and trimmed records are purged without delay.
  var isStorageLow = false

  private(set) var retries = 0
  private(set) var foreignMessages = 0

  /// - Parameter state: the result of the takeover, including its epoch frame.
  /// - Parameter run: a unique random number, from which message IDs are derived.
  init(
    _ account: ShardAccount, epoch: Epoch, names: ShardLogNames, limits: Limits, run: UInt64
  ) {
    precondition(account.epoch == epoch, "a writer has taken the log over")
    self.account = account
    self.account.hasFormerOwner = false
    self.epoch = epoch
    self.names = names
    self.limits = limits
    ids = MessageNames(run: run)
    pace = RetryPace(seed: run)
    queuedTail = account.tail
  }

  var isIdle: Bool { flight == nil && queue.isEmpty }

  mutating func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    account.expired(policy, now: now)
  }

  func checkInvariants() {
    guard Invariants.isEnabled else { return }
    var frames = Array(queue)
    if case .frames(let sent, _) = flight?.content { frames = sent + frames }
    precondition(queuedBytes == frames.reduce(0) { $0 + $1.byteCount }, "queuedBytes is wrong")
    precondition(frames.endOfContiguousRecords(from: account.tail) == queuedTail, "a gap is queued")
    precondition(account.earliest <= account.tail, "the log is trimmed beyond its tail")
    precondition(end == nil ? account.epoch == epoch : isIdle, "a fenced writer is still writing")
    guard let append = flight?.append else { return }
    guard case .last(let expected) = append.expectation, expected <= account.sequence else {
      preconditionFailure("an append is not conditional on a known sequence number")
    }
  }

  /// Queues a frame for the next `flush`.
  mutating func queue(_ frame: Frame) {
    guard end == nil, !isReleasing else { return hasRefused = true }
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
        frame.baseOffset <= account.tail, "trim to \(frame.baseOffset), tail \(account.tail)")
    case .epoch: preconditionFailure("only a takeover writes epoch frames")
    }
    queue.append(frame)
    queuedBytes += frame.byteCount
  }

  /// Sends the next message unless one is in flight. `now` is the monotonic time.
  mutating func flush(now: Duration) -> [Step] {
    if let end { return tellRefused(end) }
    guard flight == nil else { return [] }
    if leaving == nil, isStateDue { beginState() }
    if let leaving {
      let part = StatePart(
        shard: account.shard, epoch: epoch, previous: account.state.last, first: leaving.first,
        number: leaving.next, count: leaving.parts.count,
        isFarewell: isReleasing && queue.isEmpty, bytes: leaving.parts[leaving.next])
      return [send(.state, [part.message], now)]
    }
    guard !queue.isEmpty else { return isReleasing ? settle() : [] }
    let frames = dequeue()
    let bytes = frames.reduce(0) { $0 + $1.byteCount }
    return [send(.frames(frames, bytes: bytes), frames.map(\.bytes), now)]
  }

  /// Writes the queued frames and a snapshot, and rejects further frames.
  mutating func release(now: Duration) -> [Step] {
    precondition(!isReleasing, "a shard is released once")
    isReleasing = true
    if end != nil { return [.settled] }
    return flush(now: now)
  }

  private mutating func settle() -> [Step] {
    end = .gone
    return tellRefused(.gone) + [.settled]
  }

  private mutating func tellRefused(_ error: LogError) -> [Step] {
    defer { hasRefused = false }
    return hasRefused ? [.undecided(error)] : []
  }

  private mutating func send(_ content: Content, _ payload: [ByteBuffer], _ now: Duration) -> Step {
    var append = LogAppend(
      isState: false, payload: payload, expectation: .last(account.sequence), id: ids.next())
    switch content {
    case .state: append.isState = true
    case .frames(let frames, _):
      if frames.contains(where: { $0.kind == .records }) {
        append.purpose = .records
      } else if frames.allSatisfy({ $0.baseOffset <= account.earliest }) {
        append.purpose = .proof
      }
    }
    flight = Flight(content: content, append: append, since: now)
    pace.rest()
    return .ask(.append(append))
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

  private var isStateDue: Bool {
    let state = account.state
    let written = account.position - state.position
    if isReleasing { return queue.isEmpty && written > 0 && refusedStateAt < account.position }
    // Trimmed records can be purged only after a snapshot covers them.
    if isStorageLow, account.keptFrom > max(state.position, refusedStateKeptFrom) { return true }
    if refusedStateAt >= 0, account.position - refusedStateAt < limits.stateAfterTrimBytes {
      return false
    }
    // Large snapshots are written less often.
    return written >= max(limits.stateEveryBytes, 8 * state.bytes)
      || account.keptFrom - state.position >= limits.stateAfterTrimBytes
  }

  private mutating func beginState() {
    account.forgetIdleProducers()
    let parts = account.parts(bytesMax: limits.frameBytesMax - StatePart.headerBytes)
    leaving = Leaving(
      parts: parts, position: account.position, bytes: parts.reduce(0) { $0 + $1.readableBytes })
  }

  private mutating func leftPart(at sequence: UInt64) -> [Step] {
    account.pass(sequence)
    leaving!.next += 1
    if leaving!.first == 0 { leaving!.first = sequence }
    guard let left = leaving, left.next == left.parts.count else { return [] }
    leaving = nil
    account.state = ShardAccount.LeftState(
      last: sequence, first: left.first, position: left.position, bytes: left.bytes)
    purgedBelow = 0
    return purge()
  }

  /// Purges only messages that a snapshot covers, because the next owner must replay the others.
  private mutating func purge() -> [Step] {
    let below = min(account.keptSequence, account.state.first)
    guard below > purgedBelow else { return [] }
    purgedBelow = below
    return [.purge(frames: below, states: account.state.first)]
  }

  /// - Parameter now: the monotonic time.
  mutating func receive(_ reply: LogReply, now: Duration) -> [Step] {
    guard let flight else { preconditionFailure("nothing was asked") }
    switch reply {
    case .waited:
      guard let request = pending else { preconditionFailure("no request is pending") }
      pending = nil
      return [.ask(request)]
    case .appended(.success(let sequence)):
      guard sequence == account.sequence + 1 else {
        return give(
          up: .lost("message \(account.sequence + 1) was stored with sequence number \(sequence)"))
      }
      return acknowledged(at: sequence, now)
    case .appended(.failure(let error)): return failed(error, flight, now)
    case .messages(.success(let messages)): return look(back: messages, flight, now)
    case .messages(.failure(let error)): return lookAgain("\(error)", now)
    case .wasMade, .created, .notedMade, .lastState: preconditionFailure("that was not asked")
    }
  }

  private mutating func acknowledged(at sequence: UInt64, _ now: Duration) -> [Step] {
    let content = flight!.content
    flight = nil
    switch content {
    case .state:
      let purge = leftPart(at: sequence)
      return proceed(purge, now)
    case .frames(let frames, let bytes):
      queuedBytes -= bytes
      let earliest = account.earliest
      do throws(FrameDamage) {
        _ = try account.apply(frames, at: sequence)
      } catch {
        preconditionFailure("a frame that was checked when it was queued: \(error)")
      }
      let records = frames.filter { $0.kind == .records }
      var told: [Step] = records.isEmpty ? [] : [.committed(records, sequence: sequence)]
      if records.count < frames.count {
        told.append(.trimmed)
        if account.earliest > earliest { told += purge() }
      }
      return proceed(told, now)
    }
  }

  /// Orders the next append before the notifications, so that they overlap. `.settled` always comes last.
  private mutating func proceed(_ told: [Step], _ now: Duration) -> [Step] {
    let next = flush(now: now)
    if case .ask = next.first { return next + told }
    return told + next
  }

  private mutating func failed(
    _ error: ReplicatedLogError, _ flight: Flight, _ now: Duration
  ) -> [Step] {
    switch error {
    case .sequenceMoved:
      return [.ask(.read(from: account.sequence + 1, statesOnly: false))]
    case .undecided(let reason):
      self.flight!.isInDoubt = true
      return tryAgain(reason, now)
    case .noLog: return give(up: .gone)
    // An earlier attempt may still have succeeded, so the outcome remains unknown.
    case .full where flight.isInDoubt, .refused where flight.isInDoubt:
      return tryAgain("\(error)", now)
    case .full: return makeRoom(for: flight) ?? refused(.full, flight, now)
    case .refused(let reason): return refused(.device(reason), flight, now)
    }
  }

  private mutating func tryAgain(_ reason: String, _ now: Duration) -> [Step] {
    guard let flight else { preconditionFailure("nothing was sent") }
    if isReleasing, queue.isEmpty, case .state = flight.content {
      // The final snapshot is only an optimization, so the release does not wait for it.
      self.flight = nil
      return settle()
    }
    guard now - flight.since < limits.lostAfter else { return give(up: .lost(reason)) }
    retries += 1
    pending = .append(flight.append)
    return [.ask(.wait(pace.next()))]
  }

  /// A trim needs space itself, so on full servers its records are purged first. If the trim then fails, readers find
  /// the messages missing and report them as trimmed.
  private mutating func makeRoom(for flight: Flight) -> [Step]? {
    guard case .frames(let frames, _) = flight.content, !flight.hasMadeRoom,
      let trim = frames.filter({ $0.kind == .trim }).map(\.baseOffset).max(),
      trim > account.earliest
    else { return nil }
    let kept =
      trim < account.tail
      ? account.index.stretch(holding: trim).sequence : account.sequence + 1
    let below = min(kept, account.state.first)
    guard below > purgedBelow else { return nil }
    purgedBelow = below
    self.flight!.hasMadeRoom = true
    self.flight!.append.id = ids.next()
    pending = .append(self.flight!.append)
    return [
      .purge(frames: below, states: account.state.first), .ask(.wait(.milliseconds(100))),
    ]
  }

  /// Handles a message that was rejected without effect. The writer stays active.
  private mutating func refused(
    _ error: LogError, _ flight: Flight, _ now: Duration
  ) -> [Step] {
    self.flight = nil
    guard case .state = flight.content else {
      drop()
      return [.undecided(error)] + flush(now: now)
    }
    leaving = nil
    refusedStateAt = account.position
    refusedStateKeptFrom = account.keptFrom
    return flush(now: now)
  }

  private mutating func drop() {
    flight = nil
    leaving = nil
    queue = []
    queuedBytes = 0
    queuedTail = account.tail
  }

  private mutating func give(up error: LogError) -> [Step] {
    drop()
    end = error
    hasRefused = false
    return [.undecided(error)] + (isReleasing ? [.settled] : [])
  }

  /// Applies messages that others appended while this writer was idle. An append in flight detects them by failing.
  mutating func notice(_ messages: [LoggedMessage]) -> [Step] {
    guard flight == nil, end == nil else { return [] }
    let tail = account.tail
    for message in messages where message.sequence == account.sequence + 1 {
      // Leave a corrupt message to the next append, which rereads it until a replica returns it intact.
      guard let verdict = try? account.apply(message, names: names) else { return [] }
      if verdict == .foreign { foreignMessages += 1 }
      if account.epoch > epoch || account.tail > tail {
        return give(up: .fenced(by: account.epoch))
      }
    }
    return []
  }

  /// Resolves a sequence conflict. The next messages show whether an earlier attempt or another writer caused it.
  private mutating func look(
    back messages: [LoggedMessage], _ flight: Flight, _ now: Duration
  ) -> [Step] {
    let tail = account.tail
    let last = account.sequence
    for message in messages where message.sequence > account.sequence {
      guard message.sequence == account.sequence + 1 else {
        return give(up: .lost("message \(account.sequence + 1) was removed by another owner"))
      }
      if message.messageID == flight.append.id {
        return acknowledged(at: message.sequence, now)
      }
      do throws(ShardAccount.Damage) {
        if try account.apply(message, names: names) == .foreign { foreignMessages += 1 }
      } catch {
        return lookAgain("message \(error.sequence): \(error.what)", now)
      }
      if account.epoch > epoch || account.tail > tail {
        return give(up: .fenced(by: account.epoch))
      }
    }
    guard account.sequence > last else {
      return lookAgain("the end of the log cannot be read", now)
    }
    // Another message has the expected sequence number, so this one was not appended and never can be.
    return [resend(flight)]
  }

  private mutating func resend(_ flight: Flight) -> Step {
    var next = flight
    next.isInDoubt = false
    next.append.expectation = .last(account.sequence)
    next.append.id = ids.next()
    self.flight = next
    pace.rest()
    return .ask(.append(next.append))
  }

  private mutating func lookAgain(_ reason: String, _ now: Duration) -> [Step] {
    guard now - flight!.since < limits.lostAfter else { return give(up: .lost(reason)) }
    retries += 1
    pending = .read(from: account.sequence + 1, statesOnly: false)
    return [.ask(.wait(pace.next()))]
  }
}
