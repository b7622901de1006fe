// The state machine that takes over a shard: it appends an epoch frame to fence earlier owners, then replays the log.
//
// A read from a replica cannot prove that the log has ended, so the replay continues until it reaches the epoch frame.
// Sequence numbers have no gaps, so a missing message shows that the snapshot was outdated.
import NIOCore
import Wire

struct ShardTakeover {
  enum Step {
    case ask(LogRequest)
    case done(ShardAccount)
    case failed(LogError)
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
    case noting
    case seekingState
    /// Reading the parts of a snapshot, up to the message `last`.
    case gathering(first: UInt64, last: UInt64, next: UInt64, bytes: ByteBuffer, parts: Int)
    case replaying
  }

  let epoch: Epoch
  private let names: ShardLogNames
  private let lostAfter: Duration
  private var account: ShardAccount
  private var stage = Stage.claiming
  private let claim: LogAppend
  /// The sequence number of the epoch frame.
  private var end: UInt64 = 0
  private var deadline: Duration
  private var pace: RetryPace
  /// Whether the snapshot was written by an owner that released the shard.
  private var isLeft = false
  /// The request to retry after the backoff.
  private var pending: LogRequest?
  private var restarts = 0
  private var hasTriedCreating = false
  /// When the servers first reported that a log that once existed is missing.
  private var missingSince: Duration?
  /// Whether the log is known to be in the `CreatedLogRegistry`.
  private(set) var isNoted: Bool
  private(set) var foreignMessages = 0
  private(set) var retries = 0

  /// - Parameter known: the log's state when it was last open on this node.
  /// - Parameter run: a unique random number, from which message IDs are derived.
  /// - Parameter now: the timestamp of the epoch frame, which is only informational.
  init(
    _ shard: ShardID, epoch: Epoch, names: ShardLogNames, known: ShardAccount?, run: UInt64,
    lostAfter: Duration, now: Timestamp, monotonic: Duration
  ) {
    self.epoch = epoch
    self.names = names
    self.lostAfter = lostAfter
    account = known ?? ShardAccount(shard)
    isNoted = account.sequence > 0
    let frame = FrameDraft.control(.epoch).seal(
      shard: shard, baseOffset: .zero, epoch: epoch, timestamp: now)
    var ids = MessageNames(run: run)
    claim = LogAppend(
      isState: false, payload: [frame.bytes], expectation: .anything, id: ids.next())
    deadline = monotonic + lostAfter
    pace = RetryPace(seed: run)
  }

  /// The first request.
  var start: LogRequest { .append(claim) }

  /// - Parameter now: the monotonic time.
  mutating func receive(_ reply: LogReply, now: Duration) -> Step {
    switch (reply, stage) {
    case (.waited, _):
      guard let request = pending else { preconditionFailure("no request is pending") }
      pending = nil
      return .ask(request)
    case (.appended(let result), .claiming): return claimed(result, now)
    case (.wasMade(let result), .lookingUp): return lookedUp(result, now)
    case (.created(let result), .creating): return created(result, now)
    case (.notedMade(let result), .noting): return noted(result, now)
    case (.lastState(let result), .seekingState): return found(result, now)
    case (.messages(let result), .gathering): return gather(result, now)
    case (.messages(let result), .replaying): return replay(result, now)
    default: preconditionFailure("\(reply) does not answer what was asked")
    }
  }

  /// Retries a failed request, unless the error is permanent.
  private mutating func again(
    _ request: LogRequest, after error: ReplicatedLogError, _ reason: String, _ now: Duration
  ) -> Step {
    switch error {
    case .full: .failed(.full)
    case .refused(let reason): .failed(.device(reason))
    case .undecided, .sequenceMoved, .noLog: again(request, reason, now)
    }
  }

  private mutating func again(_ request: LogRequest, _ reason: String, _ now: Duration) -> Step {
    guard now < deadline else { return .failed(.lost(reason)) }
    retries += 1
    pending = request
    return .ask(.wait(pace.next()))
  }

  private mutating func claimNow() -> Step {
    stage = .claiming
    return .ask(.append(claim))
  }

  private mutating func claimed(_ result: Result<UInt64, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    if result != .failure(.noLog) { missingSince = nil }
    switch result {
    case .success(let sequence):
      end = sequence
      deadline = now + lostAfter
      pace.rest()
      // The log was deleted and recreated, so the known state does not apply to it.
      if account.sequence >= end { account = ShardAccount(account.shard) }
      return account.sequence > 0 || end == 1 ? proceed() : seek()
    // The log existed before. Recreating it would silently lose acknowledged records.
    case .failure(.noLog) where isNoted: return lookAgain(now)
    case .failure(.noLog): return lookUp()
    // A missing log cannot be distinguished from one without a leader, because neither responds.
    case .failure(.undecided) where !hasTriedCreating && !isNoted: return lookUp()
    case .failure(.undecided(let reason)): return again(.append(claim), reason, now)
    case .failure(let error):
      return again(
        .append(claim), after: error, "unexpected sequence conflict on an unconditional append", now
      )
    }
  }

  /// Retries briefly, because servers that have just started may not know all of their logs yet.
  private mutating func lookAgain(_ now: Duration) -> Step {
    let since = missingSince ?? now
    missingSince = since
    let reason = "the shard's log \(names.log.text) is missing from the NATS servers"
    guard now - since < Self.missingAfter else { return .failed(.lost(reason)) }
    return again(.append(claim), reason, now)
  }

  private mutating func lookUp() -> Step {
    stage = .lookingUp
    return .ask(.wasMade)
  }

  private mutating func lookedUp(_ result: Result<Bool, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    switch result {
    case .success(true):
      isNoted = true
      return claimNow()
    case .success(false):
      hasTriedCreating = true
      stage = .creating
      return .ask(.create)
    case .failure(let error):
      return again(.wasMade, "cannot determine whether the log exists: \(error)", now)
    }
  }

  private mutating func created(_ result: Result<Void, ReplicatedLogError>, _ now: Duration)
    -> Step
  {
    switch result {
    case .success:
      stage = .noting
      return .ask(.noteMade)
    case .failure(let error):
      // The log may have been created despite the error.
      stage = .claiming
      return again(.append(claim), after: error, "cannot create the log: \(error)", now)
    }
  }

  private mutating func noted(_ result: Result<Void, ReplicatedLogError>, _ now: Duration) -> Step {
    switch result {
    case .success:
      isNoted = true
      return claimNow()
    case .failure(let error):
      return again(.noteMade, after: error, "cannot record that the log was created: \(error)", now)
    }
  }

  private mutating func seek() -> Step {
    stage = .seekingState
    return .ask(.lastState)
  }

  /// Starts over after inconsistent reads, which an outdated snapshot or a lagging replica can cause.
  private mutating func restart(_ reason: String, _ now: Duration) -> Step {
    restarts += 1
    guard restarts <= Self.restartsMax else {
      return .failed(
        .damaged(file: names.log.text, position: Int(clamping: account.sequence + 1), reason))
    }
    account = ShardAccount(account.shard)
    stage = .seekingState
    return again(.lastState, reason, now)
  }

  private mutating func found(
    _ result: Result<LoggedMessage?, ReplicatedLogError>, _ now: Duration
  ) -> Step {
    switch result {
    case .success(nil): return proceed()
    case .success(let message?): return begin(with: message, now)
    case .failure(let error): return again(.lastState, "\(error)", now)
    }
  }

  /// Loads the snapshot that `message` belongs to, or the previous one if its writer did not complete it.
  private mutating func begin(with message: LoggedMessage, _ now: Duration) -> Step {
    let part: StatePart
    do throws(FormatFault) {
      part = try StatePart(reading: message.payload)
    } catch {
      return restart("message \(message.sequence): \(error.what)", now)
    }
    isLeft = part.isFarewell
    guard part.shard == account.shard else {
      return restart("the state snapshot belongs to another shard", now)
    }
    guard part.epoch <= epoch else { return .failed(.fenced(by: part.epoch)) }
    guard message.sequence < end else {
      return restart("a state snapshot follows the epoch frame", now)
    }
    if part.isLast {
      if part.count == 1 {
        return adopt(part.bytes, first: message.sequence, last: message.sequence, now)
      }
      return seekParts(from: part.first, last: message.sequence)
    }
    guard part.previous > 0 else { return proceed() }
    // The previous snapshot's first part is unknown until its last part has been read.
    return seekParts(from: part.previous, last: 0)
  }

  private mutating func seekParts(from first: UInt64, last: UInt64) -> Step {
    stage = .gathering(first: first, last: last, next: first, bytes: ByteBuffer(), parts: 0)
    return .ask(.read(from: first, statesOnly: true))
  }

  private mutating func gather(
    _ result: Result<[LoggedMessage], ReplicatedLogError>, _ now: Duration
  ) -> Step {
    guard case .gathering(let first, let last, var next, var bytes, var parts) = stage else {
      preconditionFailure("no parts are gathered")
    }
    let messages: [LoggedMessage]
    switch result {
    case .success(let found): messages = found.filter { $0.sequence >= next }
    case .failure(let error): return again(.read(from: next, statesOnly: true), "\(error)", now)
    }
    if last == 0, let message = messages.first {
      guard message.sequence == next else { return restart("a state snapshot is missing", now) }
      return begin(with: message, now)
    }
    for message in messages where message.sequence <= last {
      guard let part = try? StatePart(reading: message.payload), part.number == parts else {
        return restart("message \(message.sequence) is not part \(parts) of a state snapshot", now)
      }
      bytes.writeImmutableBuffer(part.bytes)
      parts += 1
      next = message.sequence + 1
      if message.sequence == last { return adopt(bytes, first: first, last: last, now) }
    }
    stage = .gathering(first: first, last: last, next: next, bytes: bytes, parts: parts)
    guard messages.isEmpty else { return .ask(.read(from: next, statesOnly: true)) }
    return again(
      .read(from: next, statesOnly: true), "parts of a state snapshot cannot be read", now)
  }

  private mutating func adopt(
    _ state: ByteBuffer, first: UInt64, last: UInt64, _ now: Duration
  ) -> Step {
    do throws(FormatFault) {
      account = try ShardAccount(account.shard, state: state, sequence: last)
    } catch {
      return restart(
        "the state snapshot that ends at message \(last) is invalid: \(error.what)", now)
    }
    account.hasFormerOwner = !isLeft
    account.state = ShardAccount.LeftState(
      last: last, first: first, position: account.position, bytes: state.readableBytes)
    return proceed()
  }

  /// Replays the log, unless the next message is this takeover's epoch frame.
  private mutating func proceed() -> Step {
    stage = .replaying
    guard account.epoch <= epoch else { return .failed(.fenced(by: account.epoch)) }
    guard account.sequence + 1 == end else {
      return .ask(.read(from: account.sequence + 1, statesOnly: false))
    }
    account.enter(epoch, at: end)
    return .done(account)
  }

  private mutating func replay(
    _ result: Result<[LoggedMessage], ReplicatedLogError>, _ now: Duration
  ) -> Step {
    let messages: [LoggedMessage]
    switch result {
    case .success(let found): messages = found
    case .failure(let error):
      return again(.read(from: account.sequence + 1, statesOnly: false), "\(error)", now)
    }
    let before = account.sequence
    for message in messages where message.sequence > account.sequence {
      guard message.sequence == account.sequence + 1 else {
        return restart("message \(account.sequence + 1) is missing", now)
      }
      let hasFormerOwner = account.hasFormerOwner
      do throws(ShardAccount.Damage) {
        if try account.apply(message, names: names) == .foreign { foreignMessages += 1 }
      } catch {
        return restart("message \(error.sequence): \(error.what)", now)
      }
      guard account.epoch <= epoch else { return .failed(.fenced(by: account.epoch)) }
      if account.sequence == end {
        // The last message is this takeover's own epoch frame, which does not indicate a former owner.
        account.hasFormerOwner = hasFormerOwner
        return .done(account)
      }
    }
    guard account.sequence > before else {
      let request = LogRequest.read(from: account.sequence + 1, statesOnly: false)
      return again(request, "messages up to \(end) cannot be read", now)
    }
    deadline = now + lostAfter
    pace.rest()
    return .ask(.read(from: account.sequence + 1, statesOnly: false))
  }
}
