// The lifecycle of one subscription on the node that owns it: loading, running, backing off, unloading and ending.
import EngineCore
import Wire

/// Confined to the executor of the journal's shard, like all objects that it owns. The state is loaded only while the
/// subscription is in use. If the journal fails, the owner discards that state and reloads it after a backoff. See
/// docs/dev/subscription-internals.md.
///
/// A reply to a caller on the same executor runs immediately and may call the owner again.
package final class SubscriptionOwner: SubscriptionService {
  typealias Waiter = (Result<ActiveSubscription, SubscriptionError>) -> Void

  private enum Phase {
    case idle
    case loading
    case active(ActiveSubscription)
    /// The outstanding requests of the active phase are being failed. Their replies must not start a new load.
    case deactivating
    /// The journal could not be read or written. Requests fail with this error until the given time.
    case backingOff(until: Duration, SubscriptionError)
    /// All requests fail with this error.
    case ended(SubscriptionError)
  }

  private static let waitersMax = 10_000

  let services: OwnerServices
  let tuning: SubscriptionTuning
  let executor: any Executor
  private(set) var subscription: Subscription
  /// The Engine, or nil after the owner has ended.
  private(set) var engine: Engine?
  /// The source stream, from the first load until the owner ends.
  private(set) var stream: Stream?
  /// Whether new requests are rejected because the Engine is stopping.
  private(set) var isStopping = false

  // These parts outlive each active phase.
  package private(set) lazy var consumers = ConsumerGroup(self)
  private(set) lazy var sender = DeliverySender(self)
  private(set) lazy var settlements = SettlementHandler(self)
  package private(set) lazy var stats = StatsPublisher(self)
  private lazy var housekeeping = Housekeeping(self)
  private var cache: ChunkCache?
  /// The dead-letter appends in flight, including those that earlier dispatchers started.
  var deadLetterAppendsInFlight = 0
  /// Called after each commit with the total number of dead letters and dropped records.
  var deadLetterWatcher: (@Sendable (Int) -> Void)?

  private var phase = Phase.idle
  /// Changes with every load and every dispatcher, so that late results and old ack IDs are recognized.
  private var generation: UInt32 = 0
  private var nextLease: UInt64 = 1
  private var waiters: [Waiter] = []
  private var consecutiveJournalFailures = 0
  /// The number of journals that still owe replies after the subscription moved to another node.
  private var drainingJournals = 0
  /// Pull requests keep the grace period of the reads that were in flight when the last active phase ended.
  private var inactivePullGrace = PullGrace.none
  private var isPassScheduled = false
  private var timer: (due: Duration, job: ScheduledJob)?

  init(_ subscription: Subscription, _ engine: Engine) {
    self.subscription = subscription
    self.engine = engine
    services = engine.services
    tuning = engine.settings.subscriptions
    executor = subscription.journal.executor
  }

  var confined: Confined<SubscriptionOwner> { Confined(self, to: executor) }
  var now: Instants { Instants(monotonic: services.time.monotonic, wall: services.time.now) }
  package var active: ActiveSubscription? {
    if case .active(let active) = phase { active } else { nil }
  }
  var isDelivering: Bool { subscription.spec.state == .active && !isStopping }
  var isOwnedLocally: Bool { engine?.home(of: subscription.journal) == .here }

  /// The error for new requests if the owner has ended or is stopping.
  var rejection: SubscriptionError? { endError ?? (isStopping ? .stopping : nil) }

  package var backoff: (until: Duration, error: SubscriptionError)? {
    if case .backingOff(let until, let error) = phase { (until, error) } else { nil }
  }

  private var endError: SubscriptionError? {
    if case .ended(let error) = phase { error } else { nil }
  }

  private var policy: DispatchPolicy {
    DispatchPolicy(subscription.spec, windowMax: tuning.windowMax)
  }

  // MARK: Loading

  /// Calls `body` when the subscription is loaded and no seek is in progress, or with the error that prevents it.
  func whenActive(_ body: @escaping Waiter) {
    if let rejection { return body(.failure(rejection)) }
    // Two nodes must never dispatch the same subscription.
    guard isOwnedLocally else { return body(.failure(.fenced)) }
    if let shard = stream?.shards.first, shard.isRemoved { streamRemoved() }
    switch phase {
    case .active(let active) where !active.session.isSeeking: body(.success(active))
    case .backingOff(let until, let error) where until > services.time.monotonic:
      body(.failure(error))
    case .ended(let error): body(.failure(error))
    case .idle, .loading, .active, .deactivating, .backingOff:
      guard waiters.count < Self.waitersMax else {
        return body(.failure(.busy("too many requests are waiting for the subscription's journal")))
      }
      waiters.append(body)
      load()
    }
  }

  /// Calls `body` like `whenActive`, but sends an error directly to `reply`.
  func whenActive<Value>(
    orFail reply: SubscriptionReply<Value>, _ body: @escaping (ActiveSubscription) -> Void
  ) {
    whenActive { result in
      switch result {
      case .success(let active): body(active)
      case .failure(let error): reply(.failure(error))
      }
    }
  }

  /// Calls `body` like `whenActive`, after the stream's tails have been refreshed from their owners.
  func whenRefreshed<Value>(
    orFail reply: SubscriptionReply<Value>, _ body: @escaping (ActiveSubscription) -> Void
  ) {
    whenActive(orFail: reply) { [self] active in
      let (owner, body) = (confined, Confined(body, to: executor))
      active.session.engine.refresh(active.session.stream.shards, on: executor) { error in
        if let error {
          return reply(.failure(SubscriptionError(error, of: owner.value.subscription)))
        }
        owner.value.whenActive(orFail: reply, body.value)
      }
    }
  }

  /// Starts to load the journal if the owner is idle or its backoff has ended.
  func load() {
    guard let engine, !isStopping, isOwnedLocally else { return }
    switch phase {
    case .idle: break
    case .backingOff(let until, _) where until <= services.time.monotonic: break
    default: return
    }
    guard let source = engine.source(of: subscription) else { return end(.streamReplaced) }
    generation &+= 1
    stream = source
    phase = .loading
    let (owner, generation) = (confined, generation)
    JournalLoader(engine, subscription, source) { owner.value.loaded($0, generation) }.start()
  }

  private func loaded(
    _ result: Result<JournalLoader.Outcome, SubscriptionError>, _ generation: UInt32
  ) {
    guard case .loading = phase, generation == self.generation, let engine, let stream else {
      return
    }
    let outcome: JournalLoader.Outcome
    do { outcome = try result.get() } catch { return backOff(after: error) }
    let journal = SubscriptionJournal(self, engine, after: outcome)
    let cache =
      cache
      ?? ChunkCache(
        shardCount: stream.shards.count, bytesMax: tuning.shelfBytes,
        budget: engine.chunkCacheBudget)
    self.cache = cache
    // A trim can unblock records that a consumer is waiting for, and a close can end its wait.
    let (owner, mailboxes) = (confined, services.mailboxes)
    let wake: @Sendable () -> Void = {
      mailboxes.queue(to: owner.executor) { owner.value.schedulePass() }
    }
    let trimWatches = stream.shards.flatMap { [$0.watchTrims(wake), $0.watchClose(wake)] }
    // The truncated state must be journaled before any change that builds on it.
    if outcome.isTruncated {
      services.notice(
        "subscription \(subscription.name) was ahead of its stream \(stream.name), which lost "
          + "records in a restore or a repair. It continues with the first record appended since")
      journal.appendSnapshot(of: outcome.state) { _ in }
      guard case .loading = phase else { return }
    }
    let session = DispatchSession(
      self, engine, stream, cache, makeDispatcher(outcome.state, outcome.undeliverable))
    activate(ActiveSubscription(session, journal, trimWatches))
  }

  /// Replaces the dispatcher with one that starts from `state`, which must already be in the journal.
  func restart(_ active: ActiveSubscription, from state: DispatchState) {
    let old = active.session
    retire(active)
    active.fetcher.stopFollowing()
    generation &+= 1
    let session = DispatchSession(
      self, old.engine, old.stream, old.cache, makeDispatcher(state, nil))
    activate(ActiveSubscription(session, active.journal, active.trimWatches))
  }

  private func makeDispatcher(_ state: DispatchState, _ undeliverable: UndeliverableOffsets?)
    -> Dispatcher
  {
    executor.note("taking up a subscription's state")
    let epoch =
      (UInt32(truncatingIfNeeded: services.epoch.rawValue) << 16 | generation & 0xffff)
      ^ services.ackNonce
    return Dispatcher(
      policy, epoch: epoch, state: state, undeliverable: undeliverable, firstLease: nextLease,
      now: now)
  }

  private func activate(_ active: ActiveSubscription) {
    phase = .active(active)
    housekeeping.reset()
    consumers.joinAll(active.session)
    stats.publish()
    schedulePass()
    for waiter in takeWaiters() { whenActive(waiter) }
  }

  private func takeWaiters() -> [Waiter] {
    defer { waiters = [] }
    return waiters
  }

  // MARK: Unloading

  func journalCommitted() {
    consecutiveJournalFailures = 0
    if stream?.isClosed == true { schedulePass() }
  }

  /// Discards the loaded state after a journal failure. Consumers stay connected until the reload.
  func backOff(after error: SubscriptionError) {
    consecutiveJournalFailures += 1
    let until =
      services.time.monotonic + tuning.retryDelay(afterFailures: consecutiveJournalFailures)
    deactivate(error, entering: .backingOff(until: until, error))
    armTimer()
  }

  /// Releases the memory of a subscription that has no consumers and no outstanding work.
  func unloadIfUnused() {
    guard let active, active.isIdle, consumers.isEmpty, waiters.isEmpty, settlements.isIdle else {
      return
    }
    deactivate(.stopping, entering: .idle)
    releaseCache()
  }

  package var isUnloaded: Bool { if case .idle = phase { true } else { false } }

  /// Leaves the current phase, and fails all requests that depend on it with `error`.
  private func deactivate(_ error: SubscriptionError, entering next: Phase) {
    self.active?.fetcher.skipper.leave()
    stats.publish()
    let active = active
    phase = .deactivating
    generation &+= 1
    if let active {
      retire(active)
      settlements.failAll(error)
      active.fetcher.stopFollowing()
      inactivePullGrace = active.fetcher.pullGrace
      active.journal.close(failingWith: error)
      sender.abandonUnconfirmed()
    }
    // A reply may have ended the owner.
    if endError == nil { phase = next }
    for waiter in takeWaiters() { waiter(.failure(error)) }
  }

  private func retire(_ active: ActiveSubscription) {
    active.session.close()
    stats.addTotals(of: active.session.dispatcher)
    nextLease = active.session.dispatcher.nextLease
    consumers.dispatcherClosed()
  }

  private func releaseCache() {
    cache?.clear()
    cache = nil
  }

  // MARK: Processing

  /// Schedules one processing pass for everything that happens in the current event-loop iteration. The changes of
  /// many requests thus become one journal record.
  func schedulePass() {
    guard !isPassScheduled else { return }
    isPassScheduled = true
    executor.execute { [owner = confined] in owner.value.runPass() }
  }

  private func runPass() {
    isPassScheduled = false
    executor.note("a subscription's turn")
    consumers.removeCancelledPulls()
    if let active {
      let now = now
      active.runPass(now)
      expirePulls()
      if consumers.queue.isEmpty { active.fetcher.skipper.stopWaiting() }
      housekeeping.run(at: now.monotonic)
    } else {
      expirePulls()
      if !consumers.queue.isEmpty { load() }
    }
    armTimer()
  }

  /// The time at which the next pull request gets an empty response.
  private var pullDeadline: Duration? {
    // While the journal is loading, it is unknown whether there are records.
    if case .loading = phase { return nil }
    return consumers.queue.nextExpiry.map { pullGrace.deadline(for: $0) }
  }

  private var pullGrace: PullGrace { active?.fetcher.pullGrace ?? inactivePullGrace }

  private func expirePulls() {
    let time = services.time.monotonic
    if let pullDeadline, pullDeadline <= time { consumers.expirePulls(at: time, grace: pullGrace) }
  }

  private func armTimer() {
    var due = pullDeadline
    if let active, !active.session.isSeeking {
      due.lower(to: active.nextDue)
      due.lower(to: housekeeping.due)
    } else if let backoff, !consumers.isEmpty {
      due.lower(to: backoff.until)
    }
    guard let due else { return }
    if let timer, timer.due <= due { return }
    timer?.job.cancel()
    let delay = max(due - services.time.monotonic, .milliseconds(1))
    timer = (
      due, executor.schedule(after: delay) { [owner = confined] in owner.value.timerFired(due) }
    )
  }

  private func timerFired(_ due: Duration) {
    guard timer?.due == due else { return }
    timer = nil
    if backoff != nil, !consumers.isEmpty { load() }
    schedulePass()
  }

  // MARK: Notifications

  package func changed(to changed: Subscription) {
    guard endError == nil, changed.revision > subscription.revision else { return }
    let wasWebhook = subscription.spec.webhook != nil
    let isFilterChanged = subscription.spec.filter != changed.spec.filter
    if subscription.spec.delay != changed.spec.delay { active?.fetcher.delayChanged() }
    active?.fetcher.skipper.leave()
    subscription = changed
    if isFilterChanged {
      stats.filterDiagnostics = FilterDiagnostics()
      active?.filter.specChanged()
      active?.fetcher.stopFollowing()
    }
    active?.session.dispatcher.policy = policy
    if wasWebhook != (changed.spec.webhook != nil) { consumers.disconnectWrongKinds() }
    schedulePass()
  }

  package func delete() { end(.notFound) }

  func streamRemoved() { end(.streamReplaced) }

  package func refuse() {
    guard !isStopping else { return }
    isStopping = true
    active?.fetcher.skipper.leave()
    consumers.disconnectAll(endError ?? .stopping)
  }

  package var isSettled: Bool {
    if case .loading = phase { return false }
    return drainingJournals == 0 && settlements.isIdle && active?.hasWritesInFlight != true
  }

  package func stop() { end(.stopping) }

  package func moveAway() {
    guard endError == nil else { return }
    if active?.journal.drain(then: { [self] in drainingJournals -= 1 }) == true {
      drainingJournals += 1
    }
    if case .idle = phase {} else { deactivate(.fenced, entering: .idle) }
    consumers.disconnectAll(.fenced)
    releaseCache()
  }

  private func end(_ error: SubscriptionError) {
    guard endError == nil else { return }
    deactivate(error, entering: .ended(error))
    timer?.job.cancel()
    timer = nil
    consumers.disconnectAll(error)
    releaseCache()
    stream = nil
    engine = nil
    deadLetterWatcher = nil
  }
}

/// Sends the result of a request to the caller's executor, immediately if that is the current one.
struct SubscriptionReply<Value: Sendable>: Sendable {
  let mailboxes: Mailboxes
  let executor: any Executor
  let reply: @Sendable (Result<Value, SubscriptionError>) -> Void

  func callAsFunction(_ result: Result<Value, SubscriptionError>) {
    mailboxes.post(to: executor) { [reply] in reply(result) }
  }
}

extension Duration? {
  /// Keeps the earlier of two due times, where nil means never.
  mutating func lower(to other: Duration?) {
    if let other { self = min(self ?? other, other) }
  }
}

extension DispatchPolicy {
  fileprivate init(_ spec: SubscriptionSpec, windowMax: Int) {
    self.init(
      maxInFlight: spec.maxInFlight, hasDeadLetterStream: spec.deadLetter != nil,
      windowMax: windowMax)
    switch spec.ordering {
    case .key: ordering = .key
    case .shard: ordering = .shard
    case .none: ordering = .none
    }
    // The webhook runner applies its own timeout and retry schedule.
    let isWebhook = spec.webhook != nil
    ackDeadline = isWebhook ? nil : spec.ackDeadline
    maxDeliveries = isWebhook ? nil : spec.maxDeliveries
    backoff = isWebhook ? [] : spec.backoff
  }
}
