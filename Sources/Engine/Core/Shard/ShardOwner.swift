// The owner of one shard: stages appends, responds when they are durable, and notifies followers.
//
// An owner is confined to the shard's executor. It opens the log on the first append or trim, so an idle shard costs
// only its handle.
import Synchronization
import Wire

/// Appends, reads, trims and ownership changes stay in one type, because each of them must wait for or interrupt the
/// same opening, fencing and closing of the log. `ShardCore` makes the decisions about offsets and duplicates.
package final class ShardOwner: TrimClient, StoppableOwner {
  private enum State {
    case closed
    /// Calls that wait for the log to open.
    case opening([(Result<Void, AppendError>) -> Void])
    case open(ShardCore)
    /// The shard was deleted or the Engine stopped. Every later call gets this error.
    case ended(AppendError)
  }
  private struct Waiter {
    /// The reply is sent once these offsets are durable.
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

  /// The most calls that may wait for the log to open.
  private static let openingQueueMax = 10_000
  /// A table of more producer batches than this is built off the event loop.
  private static let inlineStampsMax = 512

  let shard: Shard
  let services: OwnerServices
  private var state = State.closed
  /// Sorted by the end of their offsets.
  private var waiters: [Waiter] = []
  private let followers: Followers
  package var hasFollowers: Bool { !followers.isEmpty }
  /// The callers that wait for the trim in flight.
  private var trimmers: [Trimmer] = []
  /// The callers that arrived later. They need a new trim, because the result of an earlier one confirms nothing for
  /// them.
  private var nextTrimmers: [Trimmer] = []
  /// The error for new calls while in-flight work is being finished.
  private var rejection: AppendError?
  /// The epoch with which the log is open.
  private(set) var epoch = Epoch(0)
  /// The number of attempts to open the log, which identifies the current one.
  private var openings = 0
  /// Whether failed frames could reappear after a crash. The next durable write rules that out.
  private var hasUncertainWrites = false
  /// The lease, which exists only in a cluster.
  private var lease: OwnerLease?
  private var isRenewing = false
  /// The callers that wait for the lease to be renewed. Beyond `openingQueueMax`, callers get `.busy`.
  private var leaseWaiters: [(AppendError?) -> Void] = []
  /// Exists if the log was opened before its idempotency keys were loaded.
  private var keyLoader: KeyLoader?
  private var early = OutOfOrderRequests()
  /// The sender of a close without records that is not durable yet.
  private var closer: Waiter?
  /// The appends that arrived after a close that is not durable yet. Each is repeated unless it gets an error.
  private var behindClose: [(AppendError?) -> Void] = []
  /// When the log was released for being idle, unless it has been reopened or assigned to another node since.
  package private(set) var idleSince: Duration?
  /// Producer claims exist only while the log is open, so it stays open until this time.
  private var claimsKeptUntil = Duration.zero

  private let findRetention: () -> Retention?
  package var retention: Retention { findRetention() ?? Retention(age: nil, bytes: nil) }

  /// - Parameter retention: Returns the shard's share of its stream's retention, or nil if it has no stream.
  init(_ shard: Shard, _ services: OwnerServices, retention: @escaping () -> Retention? = { nil }) {
    findRetention = retention
    self.shard = shard
    self.services = services
    followers = Followers(on: shard.executor, services.mailboxes)
  }

  // MARK: Appending

  package func append(
    _ draft: consuming FrameDraft, if condition: AppendCondition, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    let (bytes, bytesMax) = (draft.byteCount, services.log.frameBytesMax)
    guard bytes <= bytesMax else {
      return respond(executor, reply, .failure(.tooLarge(bytes: bytes, bytesMax: bytesMax)))
    }
    if let rejection = services.refusal(of: draft, for: shard) {
      return respond(executor, reply, .failure(rejection))
    }
    guard case .open(let core) = state, rejection == nil else {
      let draft = draft
      return whenOpen { [self] opened in
        switch opened {
        case .success: append(draft, if: condition, on: executor, reply: reply)
        case .failure(let error): respond(executor, reply, .failure(error))
        }
      }
    }
    if let deadline = condition.deadline, services.time.monotonic >= deadline {
      let late = AppendError.unavailable("the request deadline was exceeded", applied: .no)
      return respond(executor, reply, .failure(late))
    }
    if let keyLoader, keyLoader.holdsBack(draft) {
      return append(draft, if: condition, after: keyLoader, on: executor, reply: reply)
    }
    if core.writeState.isClosed {
      return appendAfterClose(draft, if: condition, core, on: executor, reply: reply)
    }
    if condition.isStrict, let latest = draft.extras.producer.flatMap(core.latestBatch(covering:)) {
      return acknowledge(latest, core, on: executor, reply: reply)
    }
    if let order = condition.order, let stamp = draft.extras.producer,
      let early = core.early(stamp, order),
      hold(draft, stamp, early, if: condition, on: executor, reply: reply)
    {
      return
    }
    // The producer whose later requests may be waiting for this one.
    let producer = early.isEmpty ? nil : draft.extras.producer?.id
    guard services.log.room(for: shard.id) > 0 else {
      return respond(executor, reply, .failure(.busy))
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
    if case .failure(let error) = staged, let time = core.nextCapacityAt(after: error) {
      shard.publish(roomAt: time)
    }
    switch staged {
    case .failure(let error):
      refuse(error, condition, on: executor, reply: reply)
    case .success(.duplicate(let offsets)) where offsets.upperBound <= core.durable:
      respond(executor, reply, .success(Appended(offsets: offsets, isDuplicate: true)))
    case .success(.duplicate(let offsets)):
      wait(for: offsets, on: executor, reply: reply)
    case .success(.frame(let frame)) where frame.count == 0:
      closer = Waiter(
        offsets: frame.baseOffset..<frame.endOffset, isDuplicate: false, executor: executor,
        reply: reply)
      services.log.append(frame)
    case .success(.frame(let frame)):
      waiters.append(
        Waiter(
          offsets: frame.baseOffset..<frame.endOffset, isDuplicate: false, executor: executor,
          reply: reply))
      if lease != nil { lease!.sent(upTo: frame.endOffset, at: services.time.monotonic) }
      services.log.append(frame)
      if let producer { advance(producer) }
    }
  }

  private func append(
    _ draft: FrameDraft, if condition: AppendCondition, after keyLoader: KeyLoader,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    keyLoader.wait(producer: draft.extras.producer?.id) { [self] error in
      if let error { return respond(executor, reply, .failure(error)) }
      append(draft, if: condition, on: executor, reply: reply)
    }
  }

  /// The result depends on whether the close becomes durable, so the append waits for that.
  private func appendAfterClose(
    _ draft: FrameDraft, if condition: AppendCondition, _ core: ShardCore,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    if core.durableWriteState.isClosed {
      let result = core.resultAfterClose(of: draft, if: condition, now: services.time.now)
      return respond(executor, reply, result)
    }
    guard behindClose.count < Self.openingQueueMax else {
      return respond(executor, reply, .failure(.busy))
    }
    behindClose.append { [self] error in
      if let error { return respond(executor, reply, .failure(error)) }
      append(draft, if: condition, on: executor, reply: reply)
    }
  }

  private func resumeBehindClose(_ error: AppendError?) {
    let waiting = behindClose
    behindClose = []
    for resume in waiting { resume(error) }
  }

  /// Replies to a strict producer's duplicate once its latest batch is durable.
  private func acknowledge(
    _ latest: ProducerPlace, _ core: ShardCore, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    var appended = Appended(offsets: latest.offsets, isDuplicate: true)
    appended.highestSequence = latest.sequence
    guard latest.offsets.upperBound > core.durable else {
      return respond(executor, reply, .success(appended))
    }
    wait(for: latest.offsets, on: executor) { [appended] in reply($0.map { _ in appended }) }
  }

  /// Rejects an append. In a cluster, another node may have written the missing records while this one was stalled, so
  /// ownership is confirmed first.
  private func refuse(
    _ error: AppendError, _ condition: AppendCondition, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    if case .open(let core) = state, core.tail > core.durable, error == .streamSequenceStale {
      // The client may conclude that its earlier request is stored, so that must be true first.
      return wait(for: core.durable..<core.tail, on: executor) {
        reply($0.flatMap { _ in .failure(error) })
      }
    }
    let isMissing =
      switch error {
      case .sequenceGap: true
      case .tailMoved(let tail): condition.expectedTail.map { $0 > tail } ?? false
      default: false
      }
    guard services.cluster != nil, isMissing else {
      return respond(executor, reply, .failure(error))
    }
    let mailboxes = services.mailboxes
    confirm(epoch) { unconfirmed in
      mailboxes.post(to: executor) { reply(.failure(unconfirmed ?? error)) }
    }
  }

  /// Calls `then` with nil once the log confirms that no other owner has written since it was opened with `epoch`.
  func confirm(_ epoch: Epoch, then: @escaping @Sendable (AppendError?) -> Void) {
    guard case .open = state, epoch == self.epoch else { return then(.fenced) }
    // An empty trim is the only write that passes the fence without changing the log.
    send(
      Trimmer(before: shard.earliest, executor: shard.executor) { settled in
        switch settled {
        case .success: then(nil)
        case .failure(.unavailable(let reason, _)): then(.unavailable(reason, applied: .no))
        case .failure(.device(let reason, _)): then(.device(reason, applied: .no))
        case .failure(let error): then(error)
        }
      })
  }

  /// Like `confirm`, on behalf of the store. Fails with `.fenced` if this owner no longer serves the shard.
  package func confirmForStore(reply: @escaping @Sendable (Result<Void, LogError>) -> Void) {
    guard isServing else { return reply(.failure(.fenced(by: epoch))) }
    confirm(epoch) { [epoch] error in
      switch error {
      case nil: reply(.success(()))
      case .fenced, .gone, .stopping: reply(.failure(.fenced(by: epoch)))
      case let error?: reply(.failure(.lost("cannot trim the local log: \(error)")))
      }
    }
  }

  /// Replies as a duplicate once the already staged batch at `offsets` is durable, even if later batches fail.
  private func wait(
    for offsets: Range<Offset>, on executor: any Executor, reply: @escaping AppendReply
  ) {
    let index = waiters.firstIndex { $0.offsets.upperBound > offsets.upperBound }
    waiters.insert(
      Waiter(offsets: offsets, isDuplicate: true, executor: executor, reply: reply),
      at: index ?? waiters.endIndex)
  }

  private func respond(
    _ executor: any Executor, _ reply: @escaping AppendReply,
    _ result: Result<Appended, AppendError>
  ) {
    if executor === shard.executor { return reply(result) }
    services.mailboxes.post(to: executor) { reply(result) }
  }

  /// Opens the log if needed, and calls `then` with the result.
  package func whenOpen(_ then: @escaping (Result<Void, AppendError>) -> Void) {
    if let rejection { return then(.failure(rejection)) }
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
      openings += 1
      openAfterRelease()
    }
  }

  /// Lets a former owner that is still running release the shard first. A takeover would fence its release, and would
  /// then have to wait for its whole lease.
  private func openAfterRelease() {
    guard let cluster = services.cluster, let former = cluster.formerOwner(of: shard) else {
      return openLog()
    }
    let owner = Confined(self, to: shard.executor)
    let message = PeerCall.awaitRelease.message(of: shard.id, within: cluster.ownerTerm)
    cluster.peers.call(former, message, within: cluster.ownerTerm, on: shard.executor) {
      [openings] _ in
      if case .opening = owner.value.state, owner.value.openings == openings {
        owner.value.openLog()
      }
    }
  }

  private func openLog() {
    idleSince = nil
    epoch = services.cluster?.epochs.current ?? services.epoch
    let owner = Confined(self, to: shard.executor)
    let requestedAt = services.time.monotonic
    services.log.open(shard.id, epoch: epoch, client: self) { [openings] result in
      // The store is about to reopen the log for a later attempt, and would drop the frames that it got meanwhile.
      guard owner.value.openings == openings else { return }
      owner.value.opened(result, requestedAt: requestedAt)
    }
  }

  /// - Parameter core: The core for `result`, if it was built in the background.
  private func opened(
    _ result: Result<ShardRecovery, LogError>, requestedAt: Duration, core: ShardCore? = nil
  ) {
    guard case .opening(let queue) = state else { return }
    shard.executor.note("opening a shard")
    switch result {
    case .success(var recovery) where services.cluster != nil && recovery.hasFormerOwner:
      // The previous owner may still serve reads from memory, so nothing is acknowledged until its lease has expired.
      recovery.hasFormerOwner = false
      let (owner, epoch, later) = (Confined(self, to: shard.executor), epoch, recovery)
      shard.executor.schedule(after: services.cluster!.ownerTerm) { [openings] in
        guard owner.value.epoch == epoch, owner.value.openings == openings else { return }
        owner.value.opened(.success(later), requestedAt: requestedAt)
      }
    case .success(let recovery)
    where services.cluster != nil && recovery.summary.tail < shard.tail:
      // Another owner has written since this one opened the log.
      if shard.epoch > epoch {
        return opened(.failure(.fenced(by: shard.epoch)), requestedAt: requestedAt)
      }
      // This must not trap: NATS servers that lost their disks can lose acknowledged records.
      opened(
        .failure(
          .device(
            "the log ends at offset \(recovery.summary.tail), but it previously ended at "
              + "\(shard.tail)")),
        requestedAt: requestedAt)
    case .success(let recovery)
    where core == nil && recovery.listedStamps.count > Self.inlineStampsMax:
      let owner = Confined(self, to: shard.executor)
      services.keys.background { [services, shard, epoch, openings] in
        let core = Confined(services.makeCore(of: shard, epoch, recovery), to: shard.executor)
        shard.executor.execute {
          guard owner.value.openings == openings else { return }
          owner.value.opened(result, requestedAt: requestedAt, core: core.value)
        }
      }
    case .success(let recovery):
      if let cluster = services.cluster {
        shard.advance(recovery.summary, epoch)
        shard.activity.setLastRecord(at: recovery.lastTimestamp)
        shard.activity.verifiedPlacement.store(cluster.placement, ordering: .relaxed)
        services.meters.activity.resized(shard)
        lease = OwnerLease(cluster.ownerTerm, requestedAt: requestedAt)
      }
      precondition(
        recovery.summary.tail == shard.tail,
        "shard \(shard.id) was published at \(shard.tail), its log ends at \(recovery.summary.tail)"
      )
      let core = core ?? services.makeCore(of: shard, epoch, recovery)
      state = .open(core)
      keyLoader = core.hasKeys ? nil : KeyLoader(recovery, into: core, of: shard, services)
      for then in queue { then(.success(())) }
    case .failure(.fenced(let other)) where isAssignedHere:
      reopenWithNewEpoch(other)
    case .failure(let error):
      services.suspect(shard, after: error)
      // The next call tries again.
      state = .closed
      for then in queue { then(.failure(AppendError(error, applied: .no))) }
    }
  }

  /// Reopens the log with a new epoch, because another node has owned the shard since this epoch was claimed.
  private func reopenWithNewEpoch(_ epoch: Epoch) {
    let owner = Confined(self, to: shard.executor)
    services.cluster!.epochs.raise(above: epoch, on: shard.executor) { [openings] raised in
      let owner = owner.value
      guard case .opening = owner.state, owner.openings == openings else { return }
      switch raised {
      case .success: owner.openLog()
      case .failure(let error):
        owner.opened(.failure(.lost("\(error)")), requestedAt: owner.services.time.monotonic)
      }
    }
  }

  /// Whether the current view assigns the shard to this node.
  private var isAssignedHere: Bool { services.cluster?.home(of: shard) == .here }

  // MARK: Log events

  package func log(_ shard: ShardID, committed frames: [Frame]) {
    guard case .open(let core) = state, let last = frames.last else { return }
    core.commit(upTo: last.endOffset)
    let durable = core.durable
    hasUncertainWrites = false
    lease?.accepted(upTo: durable)
    core.commitWriteState(of: frames)
    let records = last.count > 0 ? frames : Array(frames.dropLast())
    self.shard.publish(tail: durable, adding: records)
    services.meters.activity.committed(records, to: self.shard)
    if !followers.isEmpty, !records.isEmpty { followers.publish(.records(FrameChunk(records))) }
    guard core.durableWriteState.isClosed else { return replyToWaiters(upTo: durable) }
    services.meters.shardsClosed.wrappingAdd(1, ordering: .relaxed)
    self.shard.advance(finalTail: durable)
    if let closer = closer.take() { waiters.append(closer) }
    replyToWaiters(upTo: durable, isClosed: true)
    resumeBehindClose(nil)
  }

  private func replyToWaiters(upTo durable: Offset, isClosed: Bool = false) {
    var readyCount = 0
    while readyCount < waiters.count, waiters[readyCount].offsets.upperBound <= durable {
      readyCount += 1
    }
    guard readyCount > 0 else { return }
    let ready = Array(waiters[..<readyCount])
    waiters.removeFirst(readyCount)
    for waiter in ready {
      var appended = Appended(offsets: waiter.offsets, isDuplicate: waiter.isDuplicate)
      if isClosed { appended.finalTail = durable }
      if !waiter.isDuplicate {
        services.meters.records.wrappingAdd(
          waiter.offsets.upperBound.distance(from: waiter.offsets.lowerBound), ordering: .relaxed)
      }
      respond(waiter.executor, waiter.reply, .success(appended))
    }
  }

  package func log(_ shard: ShardID, undecided error: LogError) {
    var error = error
    if error == .gone, services.cluster != nil, !self.shard.isRemoved {
      // NATS has no such log although the catalog has the shard. Reopening the log determines the cause.
      error = .fenced(by: epoch)
    }
    if case .open(let core) = state { core.rollBack() }
    let applied: Applied
    switch error {
    case .full, .fenced, .gone: applied = .no
    case .device, .damaged, .lost, .bucket:
      applied = .maybe
      hasUncertainWrites = true
    }
    lease?.lost()
    if let closer = closer.take() { waiters.append(closer) }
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
      respond(waiter.executor, waiter.reply, .failure(AppendError(error, applied: applied)))
    }
    switch error {
    case .fenced, .lost, .bucket:
      let former = exchange(&state, with: .closed)
      keyLoader.take()?.resumeWaiters(.fenced)
      // A caller that retried from its reply has sent a trim to a log that this owner has lost.
      failTrimmers(AppendError(error, applied: applied))
      // The followers would miss the records that another owner has written.
      followers.end(gone: false)
      resumeBehindClose(.fenced)
      if case .opening(let queue) = former { for then in queue { then(.failure(.fenced)) } }
    case .gone: resumeBehindClose(.gone)
    case .full, .device, .damaged: resumeBehindClose(nil)
    }
  }

  package func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
    self.shard.publish(earliest: earliest, bytes: bytes)
    services.meters.activity.resized(self.shard)
    hasUncertainWrites = false
    let done = trimmers
    trimmers = []
    for trimmer in done {
      services.mailboxes.post(to: trimmer.executor) { trimmer.reply(.success(earliest)) }
    }
    sendNextTrim()
  }

  package func log(_ shard: ShardID, trimFailed error: LogError) {
    let later = exchange(&nextTrimmers, with: [])
    failTrimmers(AppendError(error, applied: .maybe))
    nextTrimmers += later
    sendNextTrim()
  }

  // MARK: Trimming

  package func trim(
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

  /// Sends one trim for all waiting callers, unless a trim is in flight.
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

  // MARK: Shutdown

  package func refuse() {
    rejection = .stopping
    endOutOfOrderWaits()
  }

  /// Finishes the in-flight work and releases the log, because the shard has moved to another node.
  package func release() {
    idleSince = nil
    guard rejection == nil, isOpen else { return }
    rejection = .fenced
    endOutOfOrderWaits()
    awaitRelease()
  }

  /// Releases the log unless something depends on it. Returns whether it did.
  package func releaseIfIdle() -> Bool {
    let now = services.time.monotonic
    guard isServing, isSettled, followers.isEmpty, early.isEmpty, now >= claimsKeptUntil else {
      return false
    }
    release()
    idleSince = now
    return true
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
    keyLoader.take()?.resumeWaiters(.fenced)
    if case .fenced = rejection { rejection = nil }
    followers.end(gone: false)
  }

  /// Whether the log is open and is not being released.
  var isServing: Bool { if rejection == nil, case .open = state { true } else { false } }

  /// Whether the log is open or being opened.
  package var isOpen: Bool {
    switch state {
    case .open, .opening: true
    case .closed, .ended: false
    }
  }

  /// Fails all current and future calls, because the stream was deleted or the Engine is stopping.
  func end(_ error: AppendError) {
    let opening: [(Result<Void, AppendError>) -> Void]
    if case .opening(let queue) = state { opening = queue } else { opening = [] }
    if error == .gone, case .open(let core) = state, let stream = shard.streamName {
      services.sharedSequences.streamDeleted(stream, histories: core.producerHistories)
    }
    state = .ended(error)
    for then in opening { then(.failure(error)) }
    if let closer = closer.take() { waiters.append(closer) }
    resumeBehindClose(error)
    keyLoader.take()?.resumeWaiters(error)
    let failed = waiters
    waiters = []
    for waiter in failed { respond(waiter.executor, waiter.reply, .failure(error)) }
    failTrimmers(error)
    followers.end(gone: error == .gone)
    endOutOfOrderWaits()
  }

  package func stop() { end(.stopping) }

  package var isSettled: Bool {
    if case .opening = state { return false }
    if keyLoader?.isRunning == true { return false }
    return waiters.isEmpty && closer == nil && trimmers.isEmpty && nextTrimmers.isEmpty
  }
}

// MARK: - Ownership

extension ShardOwner {
  /// Calls `then` once this is certainly the shard's only owner, or with an error. The call is immediate on a single
  /// server, and in a cluster while the lease is valid.
  package func whenExclusive(_ then: @escaping (AppendError?) -> Void) {
    guard services.cluster != nil else { return then(nil) }
    guard isServing, let lease else { return then(.fenced) }
    let now = services.time.monotonic
    if lease.needsRenewal(at: now) { renewLease(now) }
    guard !lease.isValid(at: now) else { return then(nil) }
    guard leaseWaiters.count < Self.openingQueueMax else { return then(.busy) }
    leaseWaiters.append(then)
  }

  /// Like `whenExclusive`, for callers that only need the latest state. An unresponsive log acknowledges no writes from
  /// any node, so the local state is then the latest, unless this owner was also stalled.
  private func whenCurrent(_ then: @escaping (AppendError?) -> Void) {
    var waiting: ((AppendError?) -> Void)? = then
    func end(_ error: AppendError?) {
      guard let then = waiting else { return }
      waiting = nil
      switch error {
      case .unavailable, .device, .bucket: then(nil)
      default: then(error)
      }
    }
    whenExclusive(end)
    guard waiting != nil else { return }
    let late = Confined({ end(nil) }, to: shard.executor)
    shard.executor.schedule(after: Self.silence) { late.value() }
  }

  private static let silence = Duration.seconds(2)

  /// Whether this is certainly the only owner, without a call to the log.
  var isExclusive: Bool {
    guard isServing else { return false }
    guard let lease else { return services.cluster == nil }
    return lease.isValid(at: services.time.monotonic)
  }

  /// Renews the lease with one write for all waiting callers.
  private func renewLease(_ now: Duration, isAgain: Bool = false) {
    guard !isRenewing else { return }
    isRenewing = true
    let (owner, epoch) = (Confined(self, to: shard.executor), epoch)
    confirm(epoch) { error in owner.value.renewalCompleted(error, since: now, isAgain: isAgain) }
  }

  private func renewalCompleted(_ error: AppendError?, since sent: Duration, isAgain: Bool) {
    isRenewing = false
    if error == nil { lease?.renewed(since: sent) }
    guard !leaseWaiters.isEmpty else { return }
    let now = services.time.monotonic
    // This process may have stalled since it sent the renewal. If the lease expires twice in a row, the log itself is
    // slow, and no other node can have taken over the shard faster.
    if error == nil, let lease, !lease.isValid(at: now), !isAgain {
      return renewLease(now, isAgain: true)
    }
    let waiting = leaseWaiters
    leaseWaiters = []
    for then in waiting { then(error) }
  }
}

// MARK: - Producers

extension ShardOwner {
  /// Holds a request that overtook its predecessors. Returns false if its wait has ended.
  private func hold(
    _ draft: FrameDraft, _ stamp: ProducerStamp, _ early: WaitReason, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) -> Bool {
    let now = services.time.monotonic
    let latest = now + OutOfOrderRequests.pause(early, of: stamp)
    let end = condition.waitsUntil ?? min(latest, condition.deadline ?? latest)
    let request = OutOfOrderRequests.Request(stamp: stamp, early: early) { [self] isLast in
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

  /// Retries the waiting requests of `producer`.
  private func advance(_ producer: String) {
    for request in early.remove(of: producer) { request.retry(false) }
  }

  private func stopWaiting(_ id: UInt64) {
    for (request, isLast) in early.expire(id) { request.retry(isLast) }
  }

  /// Records that a request was rejected before it reached this owner, so that later requests do not wait for it.
  package func refuse(_ stamp: ProducerStamp) {
    guard case .open(let core) = state else { return }
    core.refuse(stamp)
    advance(stamp.id)
  }

  /// Replies with the producer's latest batches, and opens the log if needed.
  package func history(
    of producer: String,
    _ reply: @escaping @Sendable (Result<ProducerHistory?, AppendError>) -> Void
  ) {
    whenOpenAndCurrent { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        return reply(.failure(opened.failure ?? .stopping))
      }
      guard let history = core.history(of: producer) else { return reply(.success(nil)) }
      guard let last = history.batches.last?.start, last >= core.durable else {
        return readRequestShards(of: history, next: 0, reply)
      }
      // The request's other shards are read from the log, so the batch must be durable first.
      let owner = Confined(self, to: shard.executor)
      wait(for: last..<(last + 1), on: shard.executor) { stored in
        switch stored {
        case .success: owner.value.readRequestShards(of: history, next: 0, reply)
        // The batch was rolled back, so the history has changed.
        case .failure: owner.executor.execute { owner.value.history(of: producer, reply) }
        }
      }
    }
  }

  /// Reads each batch's annex to find the other shards of its request.
  private func readRequestShards(
    of history: ProducerHistory, next: Int,
    _ reply: @escaping @Sendable (Result<ProducerHistory?, AppendError>) -> Void
  ) {
    guard next < history.batches.count else { return reply(.success(history)) }
    let owner = Confined(self, to: shard.executor)
    services.log.read(
      shard.id, from: history.batches[next].start, bytesMax: 1, on: shard.executor
    ) { outcome in
      var history = history
      if case .frames(let chunk) = outcome, chunk.start == history.batches[next].start {
        history.batches[next].shards = SpreadNote.shards(in: chunk) ?? []
      }
      owner.value.readRequestShards(of: history, next: next + 1, reply)
    }
  }

  package func claim(
    _ producer: String, epoch: UInt64, on executor: any Executor, reply: @escaping ClaimReply
  ) {
    let mailboxes = services.mailboxes
    whenOpenAndCurrent { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        let error = opened.failure ?? .stopping
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      if producer == Engine.barrierProducer {
        guard core.durable < core.tail else {
          return mailboxes.post(to: executor) { reply(.success(nil)) }
        }
        return wait(for: core.durable..<core.tail, on: executor) { reply($0.map { _ in nil }) }
      }
      claimsKeptUntil = services.time.monotonic + .seconds(3600)
      let claimed: Result<ProducerPlace?, AppendError>
      do throws(AppendError) {
        claimed = .success(try core.claim(producer, epoch: epoch, now: services.time.now))
      } catch {
        claimed = .failure(error)
      }
      guard case .success(let latestBatch) = claimed else {
        return mailboxes.post(to: executor) { reply(claimed) }
      }
      guard let latestBatch, latestBatch.offsets.upperBound > core.durable else {
        return replyWithLatestBatch(of: producer, on: executor, reply: reply)
      }
      let owner = Confined(self, to: shard.executor)
      wait(for: latestBatch.offsets, on: shard.executor) { _ in
        owner.value.replyWithLatestBatch(of: producer, on: executor, reply: reply)
      }
    }
  }

  /// Replies with the producer's latest batch, once no failed batch can reappear after a crash.
  private func replyWithLatestBatch(
    of producer: String, on executor: any Executor, reply: @escaping ClaimReply
  ) {
    let mailboxes = services.mailboxes
    guard case .open = state, hasUncertainWrites else {
      let outcome = latestBatch(of: producer)
      return mailboxes.post(to: executor) { reply(outcome) }
    }
    let owner = Confined(self, to: shard.executor)
    confirm(epoch) { error in
      let outcome: Result<ProducerPlace?, AppendError> =
        error.map { .failure($0) } ?? owner.value.latestBatch(of: producer)
      mailboxes.post(to: executor) { reply(outcome) }
    }
  }

  /// Returns the producer's latest durable batch.
  private func latestBatch(of producer: String) -> Result<ProducerPlace?, AppendError> {
    switch state {
    case .open(let core): .success(core.latestBatch(of: producer))
    case .ended(let error): .failure(error)
    case .closed, .opening: .failure(.fenced)
    }
  }

  /// Replies with the shard's idempotency keys, and opens the log if needed.
  package func rememberedKeys(_ reply: @escaping (Result<KeyLog, AppendError>) -> Void) {
    whenOpenAndCurrent { [self] opened in
      guard case .success = opened, case .open(let core) = state else {
        return reply(.failure(opened.failure ?? .stopping))
      }
      guard let keyLoader, !core.hasKeys else { return reply(.success(core.rememberedKeys)) }
      keyLoader.wait { [self] error in
        if let error { reply(.failure(error)) } else { rememberedKeys(reply) }
      }
    }
  }

  func sweepKeys(now: Timestamp) {
    if case .open(let core) = state { core.sweepKeys(now: now) }
  }

  /// Ends the wait of every out-of-order request.
  private func endOutOfOrderWaits() {
    for request in early.removeAll() { request.retry(true) }
  }
}

// MARK: - Reading

/// These reads are used only in a cluster. A single server reads from the log directly.
extension ShardOwner {
  package func read(
    from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<ReadOutcome, AppendError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    whenOpen { [self] opened in
      if case .failure(let error) = opened {
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      let (owner, epoch, wasExclusive) = (Confined(self, to: shard.executor), epoch, isExclusive)
      services.log.read(shard.id, from: from, bytesMax: bytesMax, on: executor) {
        [shard, suspects = services.suspects] outcome in
        suspects.observe(outcome, of: shard, from: from)
        let isBeyond: Bool
        switch outcome {
        // The shard has moved, so the caller retries with the new owner.
        case .failed(.fenced): return reply(.failure(.fenced))
        // The caller knows a later offset than this owner, so another owner may have written it.
        case .beyondTail: isBeyond = true
        // Records before the tail never change. At the tail, another owner may have appended more.
        case .frames(let chunk) where chunk.end < shard.tail: return reply(.success(outcome))
        case _ where wasExclusive: return reply(.success(outcome))
        default: isBeyond = false
        }
        let decide: @Sendable (AppendError?) -> Void = { error in
          mailboxes.post(to: executor) { reply(error.map { .failure($0) } ?? .success(outcome)) }
        }
        mailboxes.post(to: owner.executor) {
          if isBeyond {
            owner.value.confirm(epoch, then: decide)
          } else {
            owner.value.whenCurrent(decide)
          }
        }
      }
    }
  }

  /// Calls `then` once the log is open and no other owner can have written unknown records.
  private func whenOpenAndCurrent(_ then: @escaping (Result<Void, AppendError>) -> Void) {
    whenOpen { [self] opened in
      guard case .success = opened else { return then(opened) }
      whenCurrent { error in then(error.map { .failure($0) } ?? .success(())) }
    }
  }

  package func find(
    _ time: Timestamp, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    whenOpenAndCurrent { [self] opened in
      if case .failure(let error) = opened {
        return mailboxes.post(to: executor) { reply(.failure(error)) }
      }
      services.log.find(time, in: shard.id, on: executor) {
        reply($0.mapError { AppendError($0, applied: .no) })
      }
    }
  }

  package func status(_ reply: @escaping (Result<ShardStatus, AppendError>) -> Void) {
    whenOpenAndCurrent { [self] opened in reply(opened.map { currentStatus }) }
  }

  /// The shard's status, or nil if confirming it would need a call to the log.
  var openStatus: ShardStatus? { isExclusive ? currentStatus : nil }

  private var currentStatus: ShardStatus {
    let isClosed = shard.finalTail != nil
    var summary = ShardSummary(earliest: shard.earliest, tail: shard.tail, bytes: shard.bytes)
    summary.isClosed = isClosed
    return ShardStatus(summary: summary, epoch: epoch)
  }
}
