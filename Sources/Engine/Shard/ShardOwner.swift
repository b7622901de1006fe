// The owner of one shard: stages appends, answers them when they are durable, and wakes followers.
//
// Lives on the shard's executor. Opens the log under the node's epoch on the first append or trim, not before: ten
// thousand idle shards cost ten thousand handles and nothing else.
import Storage
import Synchronization
import Wire

final class ShardOwner: LogClient, StoppableOwner {
  enum State {
    case closed
    /// Calls that wait for the log to open.
    case opening([(Result<Void, AppendError>) -> Void])
    case open(ShardCore)
    /// Deleted, or the engine stopped: what every later call hears.
    case ended(AppendError)
  }
  private struct Waiter {
    /// Answered once everything before this is durable.
    var offsets: Range<Offset>
    var isDuplicate: Bool
    var executor: any Executor
    var reply: AppendReply
  }
  private struct Trimmer {
    var before: Offset
    var executor: any Executor
    var reply: @Sendable (Result<Offset, AppendError>) -> Void
  }

  /// Appends of one shard that may wait for the log to open.
  private static let openingQueueMax = 10_000

  let shard: Shard
  let services: OwnerServices
  /// Changed by this type alone, in whichever file.
  var state = State.closed
  /// In the order of the offsets that they wait for.
  private var waiters: [Waiter] = []
  private let followers: Followers
  /// Who waits for the one trim that is under way.
  private var trimmers: [Trimmer] = []
  /// Who came since: what the log says to a trim that was sent before they asked proves nothing to them.
  private var nextTrimmers: [Trimmer] = []
  /// What new calls hear while what is under way is finished.
  private var refusal: AppendError?
  /// Under which the log is open.
  private(set) var epoch = Epoch(0)
  /// Frames were dropped that may be found after a crash, unless something durable has followed them.
  private(set) var isInDoubt = false
  /// In a cluster, while the log is open.
  var term: OwnerTerm?
  var isProving = false
  /// Who wants to know whether this is the shard's only owner.
  var termWaiters: [(AppendError?) -> Void] = []
  var early = EarlyRequests()

  init(_ shard: Shard, _ services: OwnerServices) {
    self.shard = shard
    self.services = services
    followers = Followers(on: shard.executor, services.mailboxes)
  }

  // MARK: Appending

  func append(
    _ draft: consuming FrameDraft, if condition: AppendCondition, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    let (bytes, bytesMax) = (draft.byteCount, services.log.frameBytesMax)
    guard bytes <= bytesMax else {
      return answer(executor, reply, .failure(.tooLarge(bytes: bytes, bytesMax: bytesMax)))
    }
    if let refusal = services.refusal(of: draft, for: shard) {
      return answer(executor, reply, .failure(refusal))
    }
    guard case .open(let core) = state, refusal == nil else {
      let draft = draft
      return whenOpen { [self] opened in
        switch opened {
        case .success: append(draft, if: condition, on: executor, reply: reply)
        case .failure(let error): answer(executor, reply, .failure(error))
        }
      }
    }
    if let deadline = condition.deadline, services.time.monotonic >= deadline {
      let late = AppendError.unavailable("the request deadline was exceeded", applied: .no)
      return answer(executor, reply, .failure(late))
    }
    if let order = condition.order, let stamp = draft.extras.producer,
      let early = core.early(stamp, order),
      hold(draft, stamp, early, if: condition, on: executor, reply: reply)
    {
      return
    }
    // Whose others may wait for it.
    let producer = early.isEmpty ? nil : draft.extras.producer?.id
    guard services.log.room(for: shard.id) > 0 else {
      return answer(executor, reply, .failure(.busy))
    }
    let now = services.time.now
    if now.isFarAhead(of: core.lastTimestamp) || core.lastTimestamp.isFarAhead(of: now) {
      services.clock?.check()
    }
    let staged: Result<ShardCore.Staged, AppendError>
    do {
      staged = .success(try core.stage(draft, if: condition, now: now))
    } catch {
      staged = .failure(error)
    }
    if case .failure(let error) = staged, let time = core.nextRoom(after: error) {
      shard.publish(roomAt: time)
    }
    switch staged {
    case .failure(let error):
      refuse(error, condition, on: executor, reply: reply)
    case .success(.duplicate(let offsets)) where offsets.upperBound <= core.durable:
      answer(executor, reply, .success(Appended(offsets: offsets, isDuplicate: true)))
    case .success(.duplicate(let offsets)):
      wait(for: offsets, on: executor, reply: reply)
    case .success(.frame(let frame)):
      waiters.append(
        Waiter(
          offsets: frame.baseOffset..<frame.endOffset, isDuplicate: false, executor: executor,
          reply: reply))
      if term != nil { term!.sent(upTo: frame.endOffset, at: services.time.monotonic) }
      services.log.append(frame)
      if let producer { advance(producer) }
    }
  }

  /// Says no. In a cluster what is missing here may have been written by another node while this one stood still: then
  /// the answer is that one's.
  private func refuse(
    _ error: AppendError, _ condition: AppendCondition, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    let isMissing =
      switch error {
      case .sequenceGap: true
      case .tailMoved(let tail): condition.expectedTail.map { $0 > tail } ?? false
      default: false
      }
    guard services.cluster != nil, isMissing else {
      return answer(executor, reply, .failure(error))
    }
    let mailboxes = services.mailboxes
    confirm(epoch) { doubt in
      mailboxes.post(to: executor) { reply(.failure(doubt ?? error)) }
    }
  }

  /// Calls `then` here with nil once it is certain that nobody else wrote since the log was opened under `epoch`.
  func confirm(_ epoch: Epoch, then: @escaping @Sendable (AppendError?) -> Void) {
    guard case .open = state, epoch == self.epoch else { return then(.fenced) }
    // A trim that takes nothing is the one thing that can follow without leaving a trace.
    send(
      Trimmer(before: shard.earliest, executor: shard.executor) { settled in
        switch settled {
        case .success: then(nil)
        case .failure(.unavailable(let why, _)): then(.unavailable(why, applied: .no))
        case .failure(.device(let why, _)): then(.device(why, applied: .no))
        case .failure(let error): then(error)
        }
      })
  }

  /// Answers with the batch at `offsets`, which is staged: what follows that one may fail.
  func wait(
    for offsets: Range<Offset>, on executor: any Executor, reply: @escaping AppendReply
  ) {
    let place = waiters.firstIndex { $0.offsets.upperBound > offsets.upperBound }
    waiters.insert(
      Waiter(offsets: offsets, isDuplicate: true, executor: executor, reply: reply),
      at: place ?? waiters.endIndex)
  }

  private func answer(
    _ executor: any Executor, _ reply: @escaping AppendReply,
    _ result: Result<Appended, AppendError>
  ) {
    if executor === shard.executor { return reply(result) }
    services.mailboxes.post(to: executor) { reply(result) }
  }

  /// Calls `then` once the log is open for this owner, or with why it cannot be.
  func whenOpen(_ then: @escaping (Result<Void, AppendError>) -> Void) {
    if let refusal { return then(.failure(refusal)) }
    switch state {
    case .open: then(.success(()))
    case .ended(let error): then(.failure(error))
    case .opening(var queue):
      guard queue.count < Self.openingQueueMax else { return then(.failure(.busy)) }
      state = .closed
      queue.append(then)
      state = .opening(queue)
    case .closed:
      state = .opening([then])
      openLog()
    }
  }

  private func openLog() {
    epoch = services.cluster?.terms.current ?? services.epoch
    let owner = Confined(self, to: shard.executor)
    let asked = services.time.monotonic
    services.log.open(shard.id, epoch: epoch, client: self) { result in
      owner.value.opened(result, asked: asked)
    }
  }

  private func opened(_ result: Result<ShardRecovery, LogError>, asked: Duration) {
    guard case .opening(let queue) = state else { return }
    shard.executor.note("opening a shard")
    switch result {
    case .success(var recovery) where services.cluster != nil && recovery.hasFormerOwner:
      // It may not know, and answer reads from what it remembers: nothing is acknowledged here until its term is over.
      recovery.hasFormerOwner = false
      let (owner, epoch, later) = (Confined(self, to: shard.executor), epoch, recovery)
      shard.executor.schedule(after: services.cluster!.ownerTerm) {
        guard owner.value.epoch == epoch else { return }
        owner.value.opened(.success(later), asked: asked)
      }
    case .success(let recovery)
    where services.cluster != nil && recovery.summary.tail < shard.tail:
      // Another owner has written since this one took its place in the log.
      if shard.epoch > epoch { return opened(.failure(.fenced(by: shard.epoch)), asked: asked) }
      // Not a mistake of ours to trap on: servers that lost their disks may have forgotten what they acknowledged.
      opened(
        .failure(
          .device(
            "the log ends at offset \(recovery.summary.tail), but it previously ended at "
              + "\(shard.tail)")),
        asked: asked)
    case .success(let recovery):
      if let cluster = services.cluster {
        shard.learn(recovery.summary, epoch)
        term = OwnerTerm(cluster.ownerTerm, asked: asked)
      }
      precondition(
        recovery.summary.tail == shard.tail,
        "shard \(shard.id) was published at \(shard.tail), its log ends at \(recovery.summary.tail)"
      )
      state = .open(
        ShardCore(shard: shard.id, epoch: epoch, recovery: recovery, limits: services.limits))
      for then in queue { then(.success(())) }
    case .failure(.fenced(let other)) where isOurs:
      overrule(other)
    case .failure(let error):
      // The next call tries again.
      state = .closed
      for then in queue { then(.failure(AppendError(error, applied: .no))) }
    }
  }

  /// Another node had the shard since this one's epoch was claimed: takes it back under a new one.
  private func overrule(_ epoch: Epoch) {
    let owner = Confined(self, to: shard.executor)
    services.cluster!.terms.raise(above: epoch, on: shard.executor) { raised in
      let owner = owner.value
      guard case .opening = owner.state else { return }
      switch raised {
      case .success: owner.openLog()
      case .failure(let error):
        owner.opened(.failure(.lost("\(error)")), asked: owner.services.time.monotonic)
      }
    }
  }

  /// Whether the cluster's nodes, as this one sees them, leave the shard to it.
  private var isOurs: Bool { services.cluster?.home(of: shard) == .here }

  // MARK: The log's answers

  func log(_ shard: ShardID, committed frames: [Frame]) {
    guard case .open(let core) = state, let last = frames.last else { return }
    core.commit(upTo: last.endOffset)
    let durable = core.durable
    isInDoubt = false
    term?.accepted(upTo: durable)
    self.shard.publish(tail: durable, adding: frames)
    if !followers.isEmpty { followers.tell(.records(FrameChunk(frames))) }
    answerWaiters(upTo: durable)
  }

  private func answerWaiters(upTo durable: Offset) {
    var answered = 0
    while answered < waiters.count, waiters[answered].offsets.upperBound <= durable {
      answered += 1
    }
    guard answered > 0 else { return }
    let ready = Array(waiters[..<answered])
    waiters.removeFirst(answered)
    for waiter in ready {
      let appended = Appended(offsets: waiter.offsets, isDuplicate: waiter.isDuplicate)
      if !waiter.isDuplicate {
        services.meters.records.wrappingAdd(
          waiter.offsets.upperBound.distance(from: waiter.offsets.lowerBound), ordering: .relaxed)
      }
      answer(waiter.executor, waiter.reply, .success(appended))
    }
  }

  func log(_ shard: ShardID, undecided error: LogError) {
    var error = error
    if error == .gone, services.cluster != nil, !self.shard.isRemoved {
      // The servers do not know its log, and the catalog knows the shard: whoever opens it next finds out.
      error = .fenced(by: epoch)
    }
    if case .open(let core) = state { core.rollBack() }
    let applied: Applied
    switch error {
    case .full, .fenced, .gone: applied = .no
    case .device, .damaged, .lost:
      applied = .maybe
      isInDoubt = true
    }
    term?.lost()
    let failed = waiters
    waiters = []
    if error == .full, !failed.isEmpty {
      // A trim that was dropped together with rejected records is sent again, because it is what frees space.
      (trimmers, nextTrimmers) = ([], trimmers + nextTrimmers)
      sendNextTrim()
    } else {
      // Trimmers fail first, so that a caller that claimed a producer can start another claim.
      failTrimmers(AppendError(error, applied: applied))
    }
    for waiter in failed {
      answer(waiter.executor, waiter.reply, .failure(AppendError(error, applied: applied)))
    }
    switch error {
    case .fenced, .lost:
      state = .closed
      // Who asked again at once asked a log that is not this owner's any more.
      failTrimmers(AppendError(error, applied: applied))
      // What others have written meanwhile does not come to them from here.
      followers.end(gone: false)
    case .full, .gone, .device, .damaged: break
    }
  }

  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
    self.shard.publish(earliest: earliest, bytes: bytes)
    isInDoubt = false
    let done = trimmers
    trimmers = []
    for trimmer in done {
      services.mailboxes.post(to: trimmer.executor) { trimmer.reply(.success(earliest)) }
    }
    sendNextTrim()
  }

  func log(_ shard: ShardID, mended offsets: Range<Offset>) {
    let stream = services.cluster?.shards[shard]?.stream
    services.notice(
      """
      repaired record lengths in \(stream ?? "an internal log"), shard \(self.shard.index) (id \
      \(shard)): version 0.1.0 stored incorrect lengths for records \(offsets.lowerBound) and \
      \(offsets.lowerBound + 1), and possibly others. The records are now returned as they were \
      sent, but earlier readers may have received corrupt values
      """)
  }

  // MARK: Trimming

  func trim(
    before: Offset, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    whenOpen { [self] opened in
      if case .failure(let error) = opened {
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      let before = min(before, shard.tail)
      guard before > shard.earliest else {
        let earliest = shard.earliest
        return mailboxes.post(to: executor) { reply(.success(earliest)) }
      }
      send(Trimmer(before: before, executor: executor, reply: reply))
    }
  }

  private func send(_ trimmer: Trimmer) {
    nextTrimmers.append(trimmer)
    sendNextTrim()
  }

  /// One for all who wait, unless one is under way.
  private func sendNextTrim() {
    guard trimmers.isEmpty, let before = nextTrimmers.map(\.before).max() else { return }
    swap(&trimmers, &nextTrimmers)
    services.log.trim(shard.id, before: before, epoch: epoch)
  }

  private func failTrimmers(_ error: AppendError) {
    let failed = trimmers + nextTrimmers
    (trimmers, nextTrimmers) = ([], [])
    for trimmer in failed {
      services.mailboxes.post(to: trimmer.executor) { trimmer.reply(.failure(error)) }
    }
  }

  // MARK: Following

  func follow(
    from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    reply: @escaping @Sendable (Engine.FollowOutcome) -> Void
  ) {
    let outcome: Engine.FollowOutcome
    if case .ended = state {
      outcome = .gone
    } else if from == nil || from == shard.tail {
      let leave = followers.add(on: executor, deliver: deliver)
      outcome = .following(Following(start: shard.tail, cancel: leave))
    } else {
      outcome = .behind(tail: shard.tail)
    }
    services.mailboxes.post(to: executor) { reply(outcome) }
  }

  // MARK: Ending

  func refuse() {
    refusal = .stopping
    letGo()
  }

  /// The shard lives on another node from now on: finishes what is under way, and leaves the log to that one.
  func release() {
    guard refusal == nil, isOpen else { return }
    refusal = .fenced
    letGo()
    awaitRelease()
  }

  private func awaitRelease() {
    let owner = Confined(self, to: shard.executor)
    guard isSettled else {
      shard.executor.schedule(after: .milliseconds(1)) { owner.value.awaitRelease() }
      return
    }
    guard case .open = state else { return finishRelease() }
    services.log.release(shard.id) { owner.value.finishRelease() }
  }

  private func finishRelease() {
    if case .ended = state { return }
    state = .closed
    if case .fenced = refusal { refusal = nil }
    followers.end(gone: false)
  }

  /// Whether the log is open for this owner, and stays so.
  var isAnswering: Bool { if refusal == nil, case .open = state { true } else { false } }

  /// Whether the log is open for this owner, or about to be.
  var isOpen: Bool {
    switch state {
    case .open, .opening: true
    case .closed, .ended: false
    }
  }

  /// Nothing is taken from now on: the stream was deleted, or the engine is stopping.
  func end(_ error: AppendError) {
    let opening: [(Result<Void, AppendError>) -> Void]
    if case .opening(let queue) = state { opening = queue } else { opening = [] }
    if error == .gone, case .open(let core) = state, let stream = shard.streamName {
      services.sharedSequences.streamDeleted(stream, traces: core.producerTraces)
    }
    state = .ended(error)
    for then in opening { then(.failure(error)) }
    let failed = waiters
    waiters = []
    for waiter in failed { answer(waiter.executor, waiter.reply, .failure(error)) }
    failTrimmers(error)
    followers.end(gone: error == .gone)
    letGo()
  }

  func stop() { end(.stopping) }

  var isSettled: Bool {
    if case .opening = state { return false }
    return waiters.isEmpty && trimmers.isEmpty && nextTrimmers.isEmpty
  }
}

// MARK: - What owners use
//
// What the owners of shards and subscriptions are given by their node.

/// What every owner of a node shares.
struct OwnerServices: Sendable {
  let log: any LogStore
  let time: any TimeSource
  /// This process's: never another's, and above those of all before it.
  let epoch: Epoch
  let limits: ShardLimits
  let mailboxes: Mailboxes
  let meters: Meters
  /// nil for a node by itself.
  let cluster: Cluster?
  var notice: @Sendable (String) -> Void = { _ in }
  var clock: ClockMonitor?
  var ackNonce: UInt32 = 0
  let sharedSequences = SharedSequences()

  /// Why `draft` must not get a place in `shard`'s log, or nil. Whoever reads a log relies on what frames say of
  /// themselves, so a mistake that was made while this one was built ends here.
  func refusal(of draft: borrowing FrameDraft, for shard: Shard) -> AppendError? {
    do throws(FrameDamage) {
      try draft.check()
      return nil
    } catch {
      let refused = meters.misdescribed.wrappingAdd(1, ordering: .relaxed).newValue
      let reason =
        "the server encoded a batch of \(draft.count) records incorrectly (\(error))"
      // The 1st, 2nd, 4th, 8th …: a client that tries for ever fills no log.
      if refused.nonzeroBitCount == 1 {
        notice(
          "\(reason) and rejected it; shard \(shard.index), id \(shard.id), \(refused) rejected "
            + "since the server started")
      }
      return .device("\(reason), so the batch was not written", applied: .no)
    }
  }
}

// MARK: - Terms
//
// How long an owner in a cluster may rely on being the only one.

/// A log refuses what a former owner writes, but nothing keeps that one from giving out what it remembers: it may have
/// stood still, or be cut off from the others, and not know. So each message that the log accepts gives its owner a
/// term, counted from when it was sent; and the next owner keeps still until the last one's term is surely over, unless
/// that one left a farewell. A lease (Gray and Cheriton, 1989) whose grants are the appends themselves.
struct OwnerTerm {
  private let length: Duration
  /// When the last message that is known to be accepted was sent.
  private var proven: Duration
  /// A frame that is measured, and when it was given to the log.
  private var measured: (end: Offset, sent: Duration)?

  /// - Parameter asked: when the log was asked to let this owner in.
  init(_ length: Duration, asked: Duration) {
    self.length = length
    proven = asked
  }

  /// An eighth is left for clocks that do not go alike, and for the way to the client.
  func holds(at now: Duration) -> Bool { now - proven < length * 7 / 8 }

  /// Time for a new proof, so that nobody waits for one.
  func isAging(at now: Duration) -> Bool { now - proven >= length / 2 }

  mutating func sent(upTo end: Offset, at now: Duration) {
    if measured == nil { measured = (end, now) }
  }

  mutating func accepted(upTo end: Offset) {
    guard let measured, measured.end <= end else { return }
    proved(since: measured.sent)
    self.measured = nil
  }

  /// What was sent came to nothing.
  mutating func lost() { measured = nil }

  mutating func proved(since sent: Duration) { proven = max(proven, sent) }
}

extension ShardOwner {
  /// Calls `then` as soon as this is certain to be the shard's only owner, or with why that cannot be said. At once on
  /// one machine, and usually in a cluster.
  func whenSole(_ then: @escaping (AppendError?) -> Void) {
    guard services.cluster != nil else { return then(nil) }
    guard isAnswering, let term else { return then(.fenced) }
    let now = services.time.monotonic
    if term.isAging(at: now) { prove(now) }
    guard !term.holds(at: now) else { return then(nil) }
    termWaiters.append(then)
  }

  /// The same for whoever only wants to know what is newest. A log that is silent acknowledges nothing to anybody, so
  /// what is known here is the newest then, unless this owner had stood still, too.
  func whenNewest(_ then: @escaping (AppendError?) -> Void) {
    var waiting: ((AppendError?) -> Void)? = then
    func end(_ doubt: AppendError?) {
      guard let then = waiting else { return }
      waiting = nil
      switch doubt {
      case .unavailable, .device: then(nil)
      default: then(doubt)
      }
    }
    whenSole(end)
    guard waiting != nil else { return }
    let late = Confined({ end(nil) }, to: shard.executor)
    shard.executor.schedule(after: Self.silence) { late.value() }
  }

  private static let silence = Duration.seconds(2)

  /// Whether that is certain without a question to the log.
  var isSole: Bool {
    guard isAnswering else { return false }
    guard let term else { return services.cluster == nil }
    return term.holds(at: services.time.monotonic)
  }

  /// Asks the log, once for all who want to know.
  private func prove(_ now: Duration, isAgain: Bool = false) {
    guard !isProving else { return }
    isProving = true
    let (owner, epoch) = (Confined(self, to: shard.executor), epoch)
    confirm(epoch) { doubt in owner.value.heardProof(doubt, since: now, isAgain: isAgain) }
  }

  private func heardProof(_ doubt: AppendError?, since sent: Duration, isAgain: Bool) {
    isProving = false
    if doubt == nil { term?.proved(since: sent) }
    guard !termWaiters.isEmpty else { return }
    let now = services.time.monotonic
    // This process may have stood still since it asked. Twice in a row it is the log that is slow, and then nobody else
    // has taken the shard over in less time than that takes.
    if doubt == nil, let term, !term.holds(at: now), !isAgain { return prove(now, isAgain: true) }
    let waiting = termWaiters
    termWaiters = []
    for then in waiting { then(doubt) }
  }
}

// MARK: - Producers
//
// What a shard's owner knows of producers: their claims, requests that came too early, and what it tells others.

extension ShardOwner {
  /// Keeps a request that came before others of its producer; false if it must not wait any more.
  func hold(
    _ draft: FrameDraft, _ stamp: ProducerStamp, _ early: Early, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) -> Bool {
    let now = services.time.monotonic
    let latest = now + EarlyRequests.pause(early, of: stamp)
    let end = condition.waitsUntil ?? min(latest, condition.deadline ?? latest)
    let request = EarlyRequests.Request(stamp: stamp, early: early) { [self] isLast in
      var condition = condition
      condition.waitsUntil = isLast ? now : end
      append(draft, if: condition, on: executor, reply: reply)
    }
    guard now < end else { return false }
    guard let id = self.early.hold(request) else {
      services.mailboxes.post(to: executor) { reply(.failure(.busy)) }
      return true
    }
    let owner = Confined(self, to: shard.executor)
    shard.executor.schedule(after: end - now) { owner.value.stopWaiting(id) }
    if condition.order == .near, condition.waitsUntil == nil, let stream = shard.streamName {
      services.sharedSequences.watch(
        WaitingRequest(
          stamp: stamp, stream: stream, executor: shard.executor,
          status: { owner.value.early.status(of: stamp) },
          skip: { for stamp in $0 { owner.value.refuse(stamp) } }))
    }
    return true
  }

  /// Lets those of `producer` that wait try again.
  func advance(_ producer: String) {
    for request in early.remove(of: producer) { request.retry(false) }
  }

  func stopWaiting(_ id: UInt64) {
    for (request, isLast) in early.expire(id) { request.retry(isLast) }
  }

  /// A request of a producer was refused before it came here; those behind it need not wait for it.
  func refuse(_ stamp: ProducerStamp) {
    guard case .open(let core) = state else { return }
    core.refuse(stamp)
    advance(stamp.id)
  }

  /// What is remembered of a producer; opens the log for that if need be.
  func trace(
    of producer: String,
    _ reply: @escaping @Sendable (Result<ProducerTrace?, AppendError>) -> Void
  ) {
    whenOpenAndNewest { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        return reply(.failure(opened.failure ?? .stopping))
      }
      guard let trace = core.trace(of: producer) else { return reply(.success(nil)) }
      guard let last = trace.batches.last?.start, last >= core.durable else {
        return readSpread(of: trace, next: 0, reply)
      }
      // Where else a request went is read from the log.
      let owner = Confined(self, to: shard.executor)
      wait(for: last..<(last + 1), on: shard.executor) { stored in
        switch stored {
        case .success: owner.value.readSpread(of: trace, next: 0, reply)
        // It is remembered no more.
        case .failure: owner.executor.execute { owner.value.trace(of: producer, reply) }
        }
      }
    }
  }

  /// Looks up where else the requests went.
  private func readSpread(
    of trace: ProducerTrace, next: Int,
    _ reply: @escaping @Sendable (Result<ProducerTrace?, AppendError>) -> Void
  ) {
    guard next < trace.batches.count else { return reply(.success(trace)) }
    let owner = Confined(self, to: shard.executor)
    services.log.read(
      shard.id, from: trace.batches[next].start, bytesMax: 1, on: shard.executor
    ) { outcome in
      var trace = trace
      if case .frames(let chunk) = outcome, chunk.start == trace.batches[next].start {
        trace.batches[next].shards = SpreadNote.shards(in: chunk) ?? []
      }
      owner.value.readSpread(of: trace, next: next + 1, reply)
    }
  }

  func claim(
    _ producer: String, epoch: UInt64, on executor: any Executor, reply: @escaping ClaimReply
  ) {
    let mailboxes = services.mailboxes
    whenOpenAndNewest { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        let error = opened.failure ?? .stopping
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      let claimed: Result<ProducerPlace?, AppendError>
      do throws(AppendError) {
        claimed = .success(try core.claim(producer, epoch: epoch, now: services.time.now))
      } catch {
        claimed = .failure(error)
      }
      guard case .success(let place) = claimed else {
        return mailboxes.post(to: executor) { reply(claimed) }
      }
      guard let place, place.offsets.upperBound > core.durable else {
        return tellPlace(of: producer, on: executor, reply: reply)
      }
      let owner = Confined(self, to: shard.executor)
      wait(for: place.offsets, on: shard.executor) { _ in
        owner.value.tellPlace(of: producer, on: executor, reply: reply)
      }
    }
  }

  /// Replies with the place of its last batch once no other can come up after a crash.
  private func tellPlace(
    of producer: String, on executor: any Executor, reply: @escaping ClaimReply
  ) {
    let mailboxes = services.mailboxes
    guard case .open = state, isInDoubt else {
      let outcome = place(of: producer)
      return mailboxes.post(to: executor) { reply(outcome) }
    }
    let owner = Confined(self, to: shard.executor)
    confirm(epoch) { doubt in
      let outcome: Result<ProducerPlace?, AppendError> =
        doubt.map { .failure($0) } ?? owner.value.place(of: producer)
      mailboxes.post(to: executor) { reply(outcome) }
    }
  }

  /// Where its last durable batch lies.
  private func place(of producer: String) -> Result<ProducerPlace?, AppendError> {
    switch state {
    case .open(let core): .success(core.place(of: producer))
    case .ended(let error): .failure(error)
    case .closed, .opening: .failure(.fenced)
    }
  }

  /// Says which idempotency keys it remembers; opens the log for that if need be.
  func rememberedKeys(_ reply: @escaping (IdempotencyClaims.Remembered) -> Void) {
    whenOpenAndNewest { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        return reply(.failure(opened.failure ?? .stopping))
      }
      reply(.success(core.rememberedKeys))
    }
  }

  /// What waits for others hears at once that they do not come.
  func letGo() {
    for request in early.removeAll() { request.retry(true) }
  }
}

// MARK: - Reading
//
// What a shard's owner says to other nodes, and to its own: records, places and numbers, once its log is open.

/// In a cluster; on one machine the log is asked itself.
extension ShardOwner {
  func read(
    from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<ReadOutcome, AppendError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    whenOpen { [self] opened in
      if case .failure(let error) = opened {
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      let (owner, epoch, wasSole) = (Confined(self, to: shard.executor), epoch, isSole)
      services.log.read(shard.id, from: from, bytesMax: bytesMax, on: executor) { [shard] outcome in
        let isBeyond: Bool
        switch outcome {
        // It went to another node meanwhile: who asks finds it there.
        case .failed(.fenced): return reply(.failure(.fenced))
        // Who asks has seen more than this owner: another one may have written it.
        case .beyondTail: isBeyond = true
        // What lies before the tail stays as it is. At the tail another owner may have added something.
        case .frames(let chunk) where chunk.end < shard.tail: return reply(.success(outcome))
        case _ where wasSole: return reply(.success(outcome))
        default: isBeyond = false
        }
        let decide: @Sendable (AppendError?) -> Void = { doubt in
          mailboxes.post(to: executor) { reply(doubt.map { .failure($0) } ?? .success(outcome)) }
        }
        mailboxes.post(to: owner.executor) {
          if isBeyond {
            owner.value.confirm(epoch, then: decide)
          } else {
            owner.value.whenNewest(decide)
          }
        }
      }
    }
  }

  /// Calls `then` once the log is open and no other owner can have written what is not known here.
  func whenOpenAndNewest(_ then: @escaping (Result<Void, AppendError>) -> Void) {
    whenOpen { [self] opened in
      guard case .success = opened else { return then(opened) }
      whenNewest { doubt in then(doubt.map { .failure($0) } ?? .success(())) }
    }
  }

  func find(
    _ time: Timestamp, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    whenOpenAndNewest { [self] opened in
      if case .failure(let error) = opened {
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      services.log.find(time, in: shard.id, on: executor) {
        reply($0.mapError { AppendError($0, applied: .no) })
      }
    }
  }

  func facts(_ reply: @escaping (Result<ShardFacts, AppendError>) -> Void) {
    whenOpenAndNewest { [self] opened in reply(opened.map { factsNow }) }
  }

  /// Nil unless they are certain without a question to the log.
  var openFacts: ShardFacts? { isSole ? factsNow : nil }

  private var factsNow: ShardFacts {
    ShardFacts(
      summary: ShardSummary(earliest: shard.earliest, tail: shard.tail, bytes: shard.bytes),
      epoch: epoch)
  }
}
