// The state machine that takes over a shard: it appends an epoch frame to fence earlier owners, then replays the log.
//
// A read from a replica cannot prove that the log has ended, so the replay continues until it reaches the epoch frame.
// Sequence numbers have no gaps, so a missing message shows that the snapshot was outdated.
import NIOCore
import StorageCore
import Wire

struct ShardTakeover {
  enum Step {
    case request(LogRequest)
    case done(ShardLogState)
    case failed(LogError)
    /// The log has ended, and the shard must be taken over in its successor.
    case relocated(Relocation)
  }

  /// Shorter than the clients' timeouts, so that they receive the real error.
  private static let missingAfter = Duration.seconds(5)
  /// After this many restarts, missing messages count as corruption.
  private static let restartsMax = 12

  private enum Stage {
    case claiming
    /// Checking whether the log was ever created.
    case lookingUp
    case creating
    case registering
    case seekingSnapshot
    /// Reading the parts of a snapshot, up to the message `last`.
    case gathering(first: UInt64, last: UInt64, next: UInt64, decoder: SnapshotDecoder, parts: Int)
    case replaying
    case confirming
  }

  let epoch: Epoch
  private let names: ShardLogNames
  /// The log that errors name, which is known only once the shard has been located.
  var logName: String
  /// Whether the log is a copy. Its frames lack the trims and the deduplication state, which only its snapshot has.
  var isCopy = false
  /// Whether the log may be an original that a paused node has created again after the shard's relocation.
  var mayBeRecreated = false
  /// The new owner's policy, which also applies to the messages that are replayed.
  var retention = Retention(age: nil, bytes: nil)
  private let lostAfter: Duration
  private var state: ShardLogState
  private var stage = Stage.claiming
  private let claim: LogAppend
  /// The sequence number of the epoch frame.
  private var end: UInt64 = 0
  private var deadline: Duration
  private var backoff: JitteredBackoff
  /// Whether the snapshot was written by an owner that released the shard.
  private var wasReleased = false
  /// The request to retry after the backoff.
  private var pending: LogRequest?
  private var restarts = 0
  private var hasTriedCreating = false
  /// When the servers first reported that a log that once existed is missing.
  private var missingSince: Duration?
  /// Whether the log is known to be in the `CreatedLogRegistry`.
  private(set) var isRegistered: Bool
  private(set) var foreignMessages = 0
  private(set) var retries = 0

  /// - Parameter known: the log's state when it was last open on this node.
  /// - Parameter run: a unique random number, from which message IDs are derived.
  /// - Parameter now: the timestamp of the epoch frame, which is only informational.
  init(
    _ shard: ShardID, epoch: Epoch, names: ShardLogNames, known: ShardLogState?, run: UInt64,
    lostAfter: Duration, now: Timestamp, monotonic: Duration
  ) {
    self.epoch = epoch
    self.names = names
    logName = names.log.text
    self.lostAfter = lostAfter
    state = known ?? ShardLogState(shard)
    isRegistered = state.sequence > 0
    let frame = FrameDraft.control(.epoch).seal(
      shard: shard, baseOffset: .zero, epoch: epoch, timestamp: now)
    var ids = MessageIDGenerator(run: run)
    claim = LogAppend(
      isSnapshot: false, payload: [frame.bytes], expectation: .anything, id: ids.next())
    deadline = monotonic + lostAfter
    backoff = JitteredBackoff(seed: run)
  }

  /// The first request.
  var start: LogRequest { .append(claim) }

  /// - Parameter now: the monotonic time.
  mutating func receive(_ reply: LogReply, now: Duration) -> Step {
    switch (reply, stage) {
    case (.waited, _):
      guard let request = pending else { preconditionFailure("no request is pending") }
      pending = nil
      return .request(request)
    case (.appended(let result), .claiming): return claimed(result, now)
    case (.wasCreated(let result), .lookingUp): return lookedUp(result, now)
    case (.created(let result), .creating): return created(result, now)
    case (.registered(let result), .registering): return registrationCompleted(result, now)
    case (.lastSnapshot(let result), .seekingSnapshot): return found(result, now)
    case (.messages(let result), .gathering): return gather(result, now)
    case (.messages(let result), .replaying): return replay(result, now)
    case (.confirmed(let result), .confirming):
      guard let error = result.failure else { return .done(state) }
      return retry(.confirm, after: error, "cannot confirm the shard's location: \(error)", now)
    default: preconditionFailure("\(reply) does not answer what was asked")
    }
  }

  /// Retries a failed request, unless the error is permanent.
  private mutating func retry(
    _ request: LogRequest, after error: ReplicatedLogError, _ reason: String, _ now: Duration
  ) -> Step {
    switch error {
    case .full: .failed(.full)
    case .refused(let reason): .failed(.device(reason))
    case .undecided, .sequenceMoved, .noLog: retry(request, reason, now)
    }
  }

  private mutating func retry(_ request: LogRequest, _ reason: String, _ now: Duration) -> Step {
    guard now < deadline else { return .failed(.lost(reason)) }
    retries += 1
    pending = request
    return .request(.wait(backoff.next()))
  }

  private mutating func claimNow() -> Step {
    stage = .claiming
    return .request(.append(claim))
  }

  private mutating func claimed(_ result: Result<UInt64, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    if result != .failure(.noLog) { missingSince = nil }
    switch result {
    case .success(let sequence):
      end = sequence
      deadline = now + lostAfter
      backoff.reset()
      // The log was deleted and recreated, so the known state does not apply to it.
      if state.sequence >= end { state = ShardLogState(state.shard) }
      return state.sequence > 0 || end == 1 ? proceed(now) : seek()
    // The log existed before. Recreating it would silently lose acknowledged records.
    case .failure(.noLog) where isRegistered: return retryMissingLog(now)
    case .failure(.noLog): return lookUp()
    // A missing log cannot be distinguished from one without a leader, because neither responds.
    case .failure(.undecided) where !hasTriedCreating && !isRegistered: return lookUp()
    case .failure(.undecided(let reason)): return retry(.append(claim), reason, now)
    case .failure(let error):
      return retry(
        .append(claim), after: error, "unexpected sequence conflict on an unconditional append", now
      )
    }
  }

  /// Retries briefly, because servers that have just started may not know all of their logs yet.
  private mutating func retryMissingLog(_ now: Duration) -> Step {
    let since = missingSince ?? now
    missingSince = since
    let reason = "the shard's log \(logName) is missing from the NATS servers"
    guard now - since < Self.missingAfter else { return .failed(.lost(reason)) }
    return retry(.append(claim), reason, now)
  }

  private mutating func lookUp() -> Step {
    stage = .lookingUp
    return .request(.wasCreated)
  }

  private mutating func lookedUp(_ result: Result<Bool, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    switch result {
    case .success(true):
      isRegistered = true
      return claimNow()
    case .success(false):
      hasTriedCreating = true
      stage = .creating
      return .request(.create)
    case .failure(let error):
      return retry(.wasCreated, "cannot determine whether the log exists: \(error)", now)
    }
  }

  private mutating func created(_ result: Result<Void, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    switch result {
    case .success:
      stage = .registering
      return .request(.register)
    case .failure(let error):
      // The log may have been created despite the error.
      stage = .claiming
      return retry(.append(claim), after: error, "cannot create the log: \(error)", now)
    }
  }

  private mutating func registrationCompleted(
    _ result: Result<Void, ReplicatedLogError>, _ now: Duration
  ) -> Step {
    switch result {
    case .success:
      isRegistered = true
      return claimNow()
    case .failure(let error):
      return retry(.register, after: error, "cannot record that the log was created: \(error)", now)
    }
  }

  private mutating func seek() -> Step {
    stage = .seekingSnapshot
    return .request(.lastSnapshot)
  }

  /// Starts over after inconsistent reads, which an outdated snapshot or a lagging replica can cause.
  private mutating func restart(_ reason: String, _ now: Duration) -> Step {
    restarts += 1
    guard restarts <= Self.restartsMax else {
      return .failed(
        .damaged(file: logName, position: Int(clamping: state.sequence + 1), reason))
    }
    state = ShardLogState(state.shard)
    stage = .seekingSnapshot
    return retry(.lastSnapshot, reason, now)
  }

  private mutating func found(
    _ result: Result<LoggedMessage?, ReplicatedLogError>, _ now: Duration
  ) -> Step {
    switch result {
    case .success(nil): return proceed(now)
    case .success(let message?): return begin(with: message, now)
    case .failure(let error): return retry(.lastSnapshot, "\(error)", now)
    }
  }

  /// Loads the snapshot that `message` belongs to, or the previous one if its writer did not complete it.
  private mutating func begin(with message: LoggedMessage, _ now: Duration) -> Step {
    let part: SnapshotPart
    do throws(FormatFault) {
      part = try SnapshotPart(reading: message.payload)
    } catch {
      return restart("message \(message.sequence): \(error.what)", now)
    }
    wasReleased = part.isFinal
    guard part.shard == state.shard else {
      return restart("the state snapshot belongs to another shard", now)
    }
    guard part.epoch <= epoch else { return .failed(.fenced(by: part.epoch)) }
    guard message.sequence < end else {
      return restart("a state snapshot follows the epoch frame", now)
    }
    if part.isLast {
      if part.count == 1 {
        var decoder = SnapshotDecoder(state.shard, sequence: message.sequence)
        decoder.add(part.bytes)
        return adopt(decoder, first: message.sequence, last: message.sequence, now)
      }
      return seekParts(from: part.first, last: message.sequence)
    }
    guard part.previous > 0 else { return proceed(now) }
    // The previous snapshot's first part is unknown until its last part has been read.
    return seekParts(from: part.previous, last: 0)
  }

  private mutating func seekParts(from first: UInt64, last: UInt64) -> Step {
    let decoder = SnapshotDecoder(state.shard, sequence: last)
    stage = .gathering(first: first, last: last, next: first, decoder: decoder, parts: 0)
    return .request(.read(from: first, snapshotsOnly: true))
  }

  private mutating func gather(
    _ result: Result<[LoggedMessage], ReplicatedLogError>, _ now: Duration
  ) -> Step {
    guard case .gathering(let first, let last, var next, var decoder, var parts) = stage else {
      preconditionFailure("no parts are gathered")
    }
    let messages: [LoggedMessage]
    switch result {
    case .success(let found): messages = found.filter { $0.sequence >= next }
    case .failure(let error): return retry(.read(from: next, snapshotsOnly: true), "\(error)", now)
    }
    if last == 0, let message = messages.first {
      guard message.sequence == next else { return restart("a state snapshot is missing", now) }
      return begin(with: message, now)
    }
    for message in messages where message.sequence <= last {
      guard let part = try? SnapshotPart(reading: message.payload), part.number == parts else {
        return restart("message \(message.sequence) is not part \(parts) of a state snapshot", now)
      }
      decoder.add(part.bytes)
      parts += 1
      next = message.sequence + 1
      if message.sequence == last { return adopt(decoder, first: first, last: last, now) }
    }
    stage = .gathering(first: first, last: last, next: next, decoder: decoder, parts: parts)
    guard messages.isEmpty else { return .request(.read(from: next, snapshotsOnly: true)) }
    return retry(
      .read(from: next, snapshotsOnly: true), "parts of a state snapshot cannot be read", now)
  }

  private mutating func adopt(
    _ decoder: SnapshotDecoder, first: UInt64, last: UInt64, _ now: Duration
  ) -> Step {
    do throws(FormatFault) {
      state = try decoder.finish()
    } catch {
      return restart(
        "the state snapshot that ends at message \(last) is invalid: \(error.what)", now)
    }
    state.hasFormerOwner = !wasReleased
    state.snapshot = ShardLogState.SnapshotLocation(
      last: last, first: first, position: state.position, bytes: decoder.byteCount)
    return proceed(now)
  }

  /// Replays the log, unless the next message is this takeover's epoch frame.
  private mutating func proceed(_ now: Duration) -> Step {
    guard state.sequence > 0 || !isCopy else { return restart("a state snapshot is missing", now) }
    state.setRetention(retention)
    stage = .replaying
    guard state.epoch <= epoch else { return .failed(.fenced(by: state.epoch)) }
    guard state.sequence + 1 == end else {
      return .request(.read(from: state.sequence + 1, snapshotsOnly: false))
    }
    state.applyEpoch(epoch, at: end)
    return finish()
  }

  /// A log that was created again has no records, because every takeover of it ends here.
  private mutating func finish() -> Step {
    guard mayBeRecreated, state.tail == .zero else { return .done(state) }
    stage = .confirming
    return .request(.confirm)
  }

  private mutating func replay(
    _ result: Result<[LoggedMessage], ReplicatedLogError>, _ now: Duration
  ) -> Step {
    let messages: [LoggedMessage]
    switch result {
    case .success(let found): messages = found
    case .failure(let error):
      return retry(.read(from: state.sequence + 1, snapshotsOnly: false), "\(error)", now)
    }
    let before = state.sequence
    for message in messages where message.sequence > state.sequence {
      guard message.sequence == state.sequence + 1 else {
        return restart("message \(state.sequence + 1) is missing", now)
      }
      if MessageIDGenerator.isFromMillrace(message.messageID),
        let successor = Relocation(state.shard, marker: message.payload)
      {
        return .relocated(successor)
      }
      let hasFormerOwner = state.hasFormerOwner
      do throws(ShardLogState.CorruptMessage) {
        if try state.apply(message, names: names) == .foreign { foreignMessages += 1 }
      } catch {
        return restart("message \(error.sequence): \(error.what)", now)
      }
      guard state.epoch <= epoch else { return .failed(.fenced(by: state.epoch)) }
      if state.sequence == end {
        // The last message is this takeover's own epoch frame, which does not indicate a former owner.
        state.hasFormerOwner = hasFormerOwner
        return finish()
      }
    }
    guard state.sequence > before else {
      let request = LogRequest.read(from: state.sequence + 1, snapshotsOnly: false)
      return retry(request, "message \(before + 1) of the log \(logName) cannot be read", now)
    }
    deadline = now + lostAfter
    backoff.reset()
    return .request(.read(from: state.sequence + 1, snapshotsOnly: false))
  }
}
