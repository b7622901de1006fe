// The owner of one subscription: takes calls, asks the dispatcher, journals what it decides, and answers.
//
// Lives on the executor of the journal's shard. It has a dispatcher only while somebody uses it: ten thousand idle
// subscriptions cost their documents. What it decides within one turn of the executor is one set of changes: acks of
// many requests are one record of the journal. `ok` is said once that is durable. When the journal fails, everything in
// memory is forgotten, and the next life begins with what the journal says.
import Storage
import Wire

final class SubscriptionOwner: SubscriptionService {
  enum Phase {
    /// Nobody uses it.
    case asleep
    /// The journal is being read.
    case activating
    case active
    /// The journal could not be read or written; nothing is tried before then.
    case resting(until: Duration, SubscriptionError)
    /// What every later call hears.
    case ended(SubscriptionError)
  }
  /// A set of changes on its way to the journal, and what its commit brings about.
  struct OpenSet {
    var replies: [SettleReply] = []
    /// Batches that nobody may see before they are durable.
    var batches: [Handover] = []
    var then: ((Result<Offset, SubscriptionError>) -> Void)?
    /// Only `then` is to be called: the dispatcher knows nothing of it.
    var isSnapshot = false
  }
  struct SettleReply {
    var statuses: [SettleStatus]
    var executor: any Executor
    var reply: @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  }

  static let waitersMax = 10_000
  static let consumersMax = 10_000
  static let pullsMax = 10_000

  private(set) var subscription: Subscription
  /// nil once it has ended.
  private(set) var engine: Engine?
  let services: OwnerServices
  let tuning: SubscriptionTuning
  let executor: any Executor
  private(set) var phase = Phase.asleep
  private(set) var stream: Stream?
  /// While active: what was trimmed may have held others up, which somebody waits for.
  private var trimWatches: [Shard.TrimWatch] = []
  /// There while active.
  var core: Dispatcher?
  /// Counts dispatchers: what comes back from an earlier one's questions means nothing.
  private(set) var life: UInt32 = 0
  /// Counts writers, likewise.
  private var journalLife: UInt32 = 0
  /// Of the next dispatcher's first lease.
  private var nextLease: UInt64 = 1
  private var writer: JournalWriter?
  private var open: [OpenSet] = []
  /// Who waits still for sets that were on their way when the subscription moved away; by the writers' lives.
  private var parting: [UInt32: [[SettleReply]]] = [:]
  /// What the changes that were not taken yet will bring about.
  var next = OpenSet()
  /// What waits until no other node can have the subscription.
  var doubtful: [Handover] = []
  /// A seek is on its way to the journal: nothing is decided meanwhile.
  var isSeeking = false
  /// Requests that are settled in part: the journal gets each as a whole.
  private var settling: [LongSettlement] = []
  private var waiters: [(SubscriptionError?) -> Void] = []
  /// In a row.
  private var journalFailures = 0
  private var isTurnDue = false
  private(set) var isRefusing = false
  private var timer: (due: Duration, job: ScheduledJob)?

  var line = ConsumerQueue()
  var roster = ConsumerRegistry()
  var fetching = Fetching()
  var cachedChunks: ChunkCache?
  var deadLetterWriter = DeadLetterWriter()
  var upkeep = Upkeep()
  var replayCursors: [ReplayCursor] = []
  /// Those that the journal does not have yet. Nothing is read for them: after a crash their numbers are others'.
  private var unwrittenReplays: Set<CursorID> = []

  init(_ subscription: Subscription, _ engine: Engine) {
    self.subscription = subscription
    self.engine = engine
    services = engine.services
    tuning = engine.settings.subscriptions
    executor = subscription.journal.executor
  }

  var confined: Confined<SubscriptionOwner> { Confined(self, to: executor) }
  var stats: SubscriptionStats { subscription.local.stats }
  var now: Instants { Instants(monotonic: services.time.monotonic, wall: services.time.now) }
  var isPaused: Bool { subscription.spec.state != .active }
  private var policy: DispatchPolicy {
    var policy = subscription.spec.policy
    policy.windowMax = tuning.windowMax
    return policy
  }
  /// Identifies the leases of this activation in this process. Leases with another value are stale.
  var epoch: UInt32 {
    (UInt32(truncatingIfNeeded: services.epoch.rawValue) << 16 | life & 0xffff) ^ services.ackNonce
  }

  var endError: SubscriptionError? { if case .ended(let error) = phase { error } else { nil } }

  func post(_ target: any Executor, _ job: @escaping @Sendable () -> Void) {
    services.mailboxes.post(to: target, job)
  }

  // MARK: Lives

  /// Calls `then` once there is a dispatcher, or with why there is none.
  func whenActive(_ then: @escaping (SubscriptionError?) -> Void) {
    if isRefusing { return then(endError ?? .stopping) }
    // Another node knows: two that decide would both be wrong.
    if let engine, engine.home(of: subscription.journal) != .here { return then(.fenced) }
    if let shard = stream?.shards.first, shard.isRemoved { streamRemoved() }
    switch phase {
    case .active where !isSeeking: then(nil)
    case .resting(let until, let error) where until > services.time.monotonic: then(error)
    case .ended(let error): then(error)
    case .resting, .asleep, .activating, .active:
      guard waiters.count < Self.waitersMax else {
        return then(.busy("too many requests are waiting for the subscription's journal"))
      }
      waiters.append(then)
      activate()
    }
  }

  /// Reads the journal, unless that is being done or may not be done yet.
  func activate() {
    guard let engine, !isRefusing, engine.home(of: subscription.journal) == .here else { return }
    switch phase {
    case .asleep: break
    case .resting(let until, _) where until <= services.time.monotonic: break
    default: return
    }
    guard let source = engine.source(of: subscription) else { return end(.streamReplaced) }
    life &+= 1
    stream = source
    phase = .activating
    let (owner, life) = (confined, life)
    let activation = JournalLoader(engine, subscription, source) { result in
      owner.value.activated(result, life)
    }
    activation.start()
  }

  private func activated(
    _ result: Result<JournalLoader.Outcome, SubscriptionError>, _ life: UInt32
  ) {
    guard case .activating = phase, life == self.life, let engine, let stream else { return }
    let outcome: JournalLoader.Outcome
    switch result {
    case .failure(let error): return takeRest(error)
    case .success(let found): outcome = found
    }
    phase = .active
    journalLife &+= 1
    let (owner, journalLife) = (confined, journalLife)
    writer = JournalWriter(
      engine, subscription.journal, end: outcome.end,
      bytesSinceSnapshot: outcome.bytesSinceSnapshot, snapshotBytes: outcome.snapshotBytes,
      snapshotAfterBytes: tuning.snapshotAfterBytes
    ) { error in
      owner.value.journalFailed(error, journalLife)
    }
    if cachedChunks == nil {
      cachedChunks = ChunkCache(
        shardCount: stream.shards.count, bytesMax: tuning.shelfBytes, budget: engine.shelfBudget)
    }
    let mailboxes = services.mailboxes
    trimWatches = stream.shards.map { shard in
      shard.watchTrims { mailboxes.queue(to: owner.executor) { owner.value.scheduleTurn() } }
    }
    // Before anything that goes on from there.
    if outcome.isTruncated {
      services.notice(
        "subscription \(subscription.name) was ahead of its stream \(stream.name), which lost "
          + "records in a restore or a repair. It continues with the first record appended since")
      appendSnapshot(of: outcome.state) { _ in }
    }
    if case .active = phase { begin(outcome.state, outcome.undeliverable) }
  }

  /// A new dispatcher; whoever consumes joins it, and what waited for it goes on.
  func begin(_ state: DispatchState, _ undeliverable: UndeliverableOffsets? = nil) {
    executor.note("taking up a subscription's state")
    core = Dispatcher(
      policy, epoch: epoch, state: state, undeliverable: undeliverable, firstLease: nextLease,
      now: now)
    fetching.begin(shardCount: stream!.shards.count)
    deadLetterWriter.begin()
    upkeep.begin()
    learnReplays()
    for consumer in roster.all {
      consumer.id = core!.join(share: consumer.share, isConnection: consumer.kind == .sse)
      roster.joined(consumer)
      core!.setWaiting(consumer.isWaiting, consumer.id!)
    }
    publishFigures()
    scheduleTurn()
    let waiting = waiters
    waiters = []
    for then in waiting { whenActive(then) }
  }

  /// The dispatcher goes, and another begins with `state`, which the journal holds.
  func replace(with state: DispatchState) {
    cancelFollowings()
    upkeep.forget(core)
    roster.forgetDispatcher()
    nextLease = core!.nextLease
    life &+= 1
    begin(state)
  }

  private func journalFailed(_ error: AppendError, _ life: UInt32) {
    let error = SubscriptionError(error, of: subscription)
    for reply in (parting.removeValue(forKey: life) ?? []).joined() {
      post(reply.executor) { reply.reply(.failure(error)) }
    }
    if life == journalLife { takeRest(error) }
  }

  /// Forgets everything but who waits; begins anew after a while.
  func takeRest(_ error: SubscriptionError) {
    journalFailures += 1
    let until = services.time.monotonic + tuning.retryDelay(afterFailures: journalFailures)
    forget(error)
    phase = .resting(until: until, error)
    let waiting = waiters
    waiters = []
    for then in waiting { then(error) }
    armTimer()
  }

  /// Lets go of the dispatcher and of what was open.
  private func forget(_ error: SubscriptionError) {
    publishFigures()
    upkeep.forget(core)
    life &+= 1
    journalLife &+= 1
    writer?.abandon()
    writer = nil
    trimWatches = []
    nextLease = core?.nextLease ?? nextLease
    core = nil
    isSeeking = false
    for long in settling { post(long.executor) { [reply = long.reply] in reply(.failure(error)) } }
    settling = []
    let failed = open + [next]
    open = []
    next = OpenSet()
    cancelFollowings()
    for consumer in roster.all { consumer.id = nil }
    roster.forgetDispatcher()
    for set in failed {
      for reply in set.replies { post(reply.executor) { reply.reply(.failure(error)) } }
      set.then?(.failure(error))
      // One that is not whole is being read still, and dropped when that is over.
      for batch in set.batches where batch.isWhole { drop(batch) }
    }
    let doubtful = doubtful
    self.doubtful = []
    for handover in doubtful { drop(handover) }
  }

  /// Gives back its memory when nobody has used it for a while.
  func fallAsleep() {
    guard case .active = phase, line.isEmpty, roster.isEmpty, open.isEmpty, waiters.isEmpty,
      writer?.isIdle ?? true, !isSeeking, settling.isEmpty, deadLetterWriter.isIdle
    else { return }
    forget(.stopping)
    cachedChunks?.clear()
    cachedChunks = nil
    phase = .asleep
  }

  // MARK: Turns

  /// Serves, journals and fetches at the end of the executor's tick, once for all that happened in it.
  func scheduleTurn() {
    guard !isTurnDue else { return }
    isTurnDue = true
    let owner = confined
    executor.execute { owner.value.turn() }
  }

  private func turn() {
    isTurnDue = false
    executor.note("a subscription's turn")
    forgetAbandoned()
    guard case .active = phase else {
      answerExpired()
      if !line.isEmpty { activate() }
      return armTimer()
    }
    let now = now
    if !isSeeking {
      noticeTrims()
      if let due = core!.nextDue, due <= now.monotonic {
        core!.tick(now: now)
        upkeep.isDirty = true
      }
      fetching.retry.tick(now.monotonic)
      for cursor in fetching.failures.keys { fetching.failures[cursor]!.tick(now.monotonic) }
      fetching.prefetch.tick(now.monotonic)
      let wasShort = isShort
      if wasShort { fetch(now) }
      serve(now)
      writeDeadLetters()
      journal(now)
      // Also when nobody waits any more: that is noted there.
      if core != nil, !wasShort || line.isEmpty { fetch(now) }
      cachedChunks?.yieldToOthers()
    }
    answerExpired()
    keepUp(now)
    armTimer()
  }

  /// Hands what was decided to the journal.
  func journal(_ now: Instants, evenIfFull: Bool = false) {
    guard let writer, evenIfFull || !writer.isFull && settling.isEmpty else { return }
    guard let changes = core!.drainChanges() else { return answerUnchanged() }
    open.append(next)
    next = OpenSet()
    let (owner, life) = (confined, journalLife)
    writer.append(JournalFormat.records(of: changes, bytesMax: writer.recordBytesMax)) { place in
      owner.value.committed(at: place, life)
    }
    // It may have failed at once.
    guard core != nil else { return }
    if writer.isSnapshotDue, !evenIfFull { appendSnapshot(of: core!.state(now: now)) { _ in } }
  }

  /// Answers what was settled without anything to be journaled.
  private func answerUnchanged() {
    // Batches that were formed before, given to others now: what says so is on its way.
    if let last = open.indices.last {
      open[last].batches += next.batches
      next.batches = []
    }
    answer(next.replies)
    next.replies = []
  }

  private func answer(_ replies: [SettleReply]) {
    for reply in replies {
      let statuses = reply.statuses
      post(reply.executor) { reply.reply(.success(statuses)) }
    }
  }

  /// Appends a snapshot behind what was taken; once it is durable the journal begins with it.
  func appendSnapshot(
    of state: DispatchState, then: @escaping (Result<Void, SubscriptionError>) -> Void
  ) {
    guard let writer else { return }
    let (owner, life) = (confined, journalLife)
    var set = OpenSet()
    set.isSnapshot = true
    set.then = { [weak self] result in
      if case .success(let start) = result, let self, let engine = self.engine {
        engine.trim(self.subscription.journal, before: start, on: self.executor) { _ in }
      }
      then(result.map { _ in () })
    }
    open.append(set)
    let bytesMax = min(JournalFormat.partBytesMax, writer.recordBytesMax)
    writer.append(
      JournalFormat.snapshot(of: state, partBytesMax: bytesMax), isSnapshot: true
    ) { place in
      owner.value.committed(at: place, life)
    }
  }

  private func committed(at place: Offset, _ life: UInt32) {
    if var left = parting.removeValue(forKey: life) {
      answer(left.removeFirst())
      if !left.isEmpty { parting[life] = left }
      return
    }
    guard life == journalLife, !open.isEmpty, core != nil else { return }
    journalFailures = 0
    let set = open.removeFirst()
    if !set.isSnapshot { core!.committed(now: now) }
    upkeep.isDirty = true
    upkeep.hasMoved = true
    answer(set.replies)
    for batch in set.batches {
      batch.isDurable = true
      hand(over: batch)
    }
    set.then?(.success(place))
    if !replayCursors.isEmpty { learnReplays() }
    scheduleTurn()
  }

  // MARK: Time

  /// Wakes at the next moment at which something is due.
  func armTimer() {
    var due = expiryDue
    func consider(_ time: Duration?) {
      guard let time else { return }
      due = min(due ?? time, time)
    }
    switch phase {
    case .active where !isSeeking:
      consider(core!.nextDue)
      consider(fetching.retry.retryAt)
      for failure in fetching.failures.values { consider(failure.retryAt) }
      consider(fetching.prefetch.resumesAt)
      if !isRefusing { consider(deadLetterWriter.retry.retryAt) }
      consider(lingerDue)
      if !line.isEmpty { consider(gatheringEnd) }
      consider(upkeep.due)
    case .resting(let until, _) where !line.isEmpty || !roster.isEmpty: consider(until)
    default: break
    }
    guard let due else { return }
    if let timer, timer.due <= due { return }
    timer?.job.cancel()
    let owner = confined
    let delay = max(due - services.time.monotonic, .milliseconds(1))
    let job = executor.schedule(after: delay) { owner.value.timerFired(due) }
    timer = (due, job)
  }

  private func timerFired(_ due: Duration) {
    guard timer?.due == due else { return }
    timer = nil
    if case .resting(let until, _) = phase, until <= services.time.monotonic,
      !line.isEmpty || !roster.isEmpty
    {
      activate()
    }
    scheduleTurn()
  }

  // MARK: Changes from outside

  func changed(to changed: Subscription) {
    guard endError == nil, changed.revision > subscription.revision else { return }
    let before = subscription
    subscription = changed
    core?.policy = policy
    if (before.spec.webhook == nil) != (changed.spec.webhook == nil) {
      for consumer in roster.all where consumer.push != nil && !takes(consumer.kind) {
        dismiss(consumer, .wrongDelivery)
      }
      dismissPulls(.wrongDelivery) { !takes($0.consumer.kind) }
    }
    scheduleTurn()
  }

  /// Whether consumers of this kind may have its records.
  func takes(_ kind: ConsumerOptions.Kind) -> Bool {
    (kind == .webhook) == (subscription.spec.webhook != nil)
  }

  func delete() { end(.notFound) }

  /// The stream that it reads was deleted.
  func streamRemoved() { end(.streamReplaced) }

  // MARK: The end

  func refuse() {
    guard !isRefusing else { return }
    isRefusing = true
    dismissAll(endError ?? .stopping)
  }

  var isSettled: Bool {
    guard parting.isEmpty else { return false }
    return switch phase {
    case .activating: false
    case .active:
      open.isEmpty && next.replies.isEmpty && settling.isEmpty && !deadLetterWriter.isUnderWay
    default: true
    }
  }

  func stop() { end(.stopping) }

  func moveAway() {
    guard endError == nil else { return }
    let waiting = waiters
    waiters = []
    finishJournal()
    if case .asleep = phase {} else { forget(.fenced) }
    phase = .asleep
    for then in waiting { then(.fenced) }
    dismissAll(.fenced)
    cachedChunks?.clear()
    cachedChunks = nil
  }

  /// What the log was given is still answered by what becomes of it. To say of an `ack` that nothing was done would
  /// have it made again at the next owner, for whom it is stale.
  private func finishJournal() {
    guard let writer else { return }
    let count = writer.stopSending()
    self.writer = nil
    guard count > 0 else { return }
    parting[journalLife] = open.prefix(count).map(\.replies)
    for place in 0..<count { open[place].replies = [] }
  }

  private func end(_ error: SubscriptionError) {
    guard endError == nil else { return }
    forget(error)
    phase = .ended(error)
    timer?.job.cancel()
    timer = nil
    let waiting = waiters
    waiters = []
    for then in waiting { then(error) }
    dismissAll(error)
    cachedChunks?.clear()
    cachedChunks = nil
    stream = nil
    engine = nil
  }

  private func dismissPulls(_ error: SubscriptionError, where goes: (WaitingPull) -> Bool) {
    for pull in line.remove(where: goes) {
      leftLine(pull)
      answer(pull, .failure(error))
    }
  }

  private func dismissAll(_ error: SubscriptionError) {
    dismissPulls(error) { _ in true }
    // At once, and the last first: ten thousand are not to be looked for one by one.
    line = ConsumerQueue()
    for consumer in roster.all.reversed() where consumer.push != nil {
      dismiss(consumer, ConsumerEnd(error))
    }
  }
}

extension SubscriptionSpec {
  var policy: DispatchPolicy {
    var policy = DispatchPolicy()
    switch ordering {
    case .key: policy.ordering = .key
    case .shard: policy.ordering = .shard
    case .none: policy.ordering = .none
    }
    policy.maxInFlight = maxInFlight
    policy.hasDeadLetterStream = deadLetter != nil
    // A webhook's own times and tries take the place of these.
    let isWebhook = webhook != nil
    policy.ackDeadline = isWebhook ? nil : ackDeadline
    policy.maxDeliveries = isWebhook ? nil : maxDeliveries
    policy.backoff = isWebhook ? [] : backoff
    return policy
  }
}

// MARK: - Getting records
//
// How an owner gets records: pages of the log while it is behind, the live tail once it is level, and no more than
// consumers ask for.

/// Whether to fetch more than the cache holds: as long as consumers take a good part of what comes.
///
/// In the order of keys most of what comes may wait for keys that are in flight. Fetched all the same it would have
/// left the cache by the time that its key is free, and each record be read again for itself. So fetching slows down
/// then; it does not stop, for a key that is stuck must not stop the others.
struct PrefetchGate {
  /// Judged by so many records.
  private static let offeredMin = 256
  /// A good part.
  private static let partMin = 8
  private static let pause = Duration.milliseconds(50)

  private var offered = 0
  private var taken = 0
  private(set) var isGood = true
  private var isRested = false
  /// When fetching may go on; nil: it may, or nobody asked.
  private(set) var resumesAt: Duration?

  /// Of records that consumers were asked for the first time, how many went at once.
  mutating func learn(offered: Int, taken: Int) {
    self.offered += offered
    self.taken += taken
    guard self.offered >= Self.offeredMin else { return }
    isGood = self.taken * Self.partMin >= self.offered
    (self.offered, self.taken) = (0, 0)
  }

  mutating func tick(_ now: Duration) {
    guard let due = resumesAt, due <= now else { return }
    resumesAt = nil
    isRested = true
  }

  /// May more be fetched than the cache holds?
  mutating func allows(_ now: Duration) -> Bool {
    if isGood || isRested {
      isRested = false
      return true
    }
    if resumesAt == nil { resumesAt = now + Self.pause }
    return false
  }
}

/// How much is fetched at a time: what consumers ask for, and more while they go on at once. So a subscription that is
/// looked into now and then costs little, however many small records it has.
struct FetchPace {
  private static let recordsMin = 64
  private static let recordsMax = 1 << 14
  private static let bytesMin = 16 << 10
  /// What a record is taken for that nobody has seen yet.
  private static let recordBytes = 4 << 10
  static let bytesMax = 256 << 10
  private static let pause = Duration.seconds(1)

  private(set) var records = recordsMin
  private(set) var bytes = bytesMin
  private var last: Duration?
  /// When it began anew, after a pause, and how many records came since.
  private(set) var begunAt: Duration?
  var recordsSince = 0

  /// - Parameter asked: how many records consumers would take now.
  mutating func next(asked: Int, _ now: Duration) {
    guard last != now else { return }
    let goesOn = last.map { now - $0 < Self.pause } ?? false
    last = now
    if !goesOn { (begunAt, recordsSince) = (now, 0) }
    records = max(goesOn ? min(4 * records, Self.recordsMax) : Self.recordsMin, asked)
    let bytesAsked = asked * Self.recordBytes
    bytes = goesOn ? Self.bytesMax : min(max(Self.bytesMin, bytesAsked), Self.bytesMax)
  }
}

/// What is being fetched.
struct Fetching {
  struct DeliveryCursor {
    var isReading = false
    var isJoining = false
    var following: Following?
  }
  /// By track: the shards' own, then replays.
  var shards: [DeliveryCursor] = []
  var replays: [CursorID: DeliveryCursor] = [:]
  /// The track that is looked at first the next time, so that all have their turn.
  var turn = 0
  var reads = 0
  /// Bytes that came since somebody last asked for more.
  var bytesAhead = 0
  /// Records that were already leased could not be read again. Nothing is fetched or delivered until the retry.
  var retry = RetryState()
  /// Tracks whose next records could not be read. Their earlier records, and other tracks, are still delivered.
  var failures: [CursorID: RetryState] = [:]
  /// When followings are given up, unless somebody asks for more before.
  var idleSince: Duration?
  var prefetch = PrefetchGate()
  var pace = FetchPace()
  /// Counts what was given up: answers to earlier questions mean nothing.
  var round: UInt64 = 0

  mutating func begin(shardCount: Int) {
    let round = round + 1
    self = Fetching()
    self.round = round
    shards = Array(repeating: DeliveryCursor(), count: shardCount)
  }

  subscript(_ cursor: CursorID) -> DeliveryCursor {
    get {
      let index = Int(cursor.rawValue)
      return index < shards.count ? shards[index] : replays[cursor] ?? DeliveryCursor()
    }
    set {
      let index = Int(cursor.rawValue)
      if index < shards.count { shards[index] = newValue } else { replays[cursor] = newValue }
    }
  }

  var isFollowing: Bool { shards.contains { $0.following != nil } }
}

extension SubscriptionOwner {
  private static let readsMax = 8
  /// What may be at hand beyond what was asked for.
  private static let bytesAheadMax = 1 << 20
  private static let recordsAheadMax = 1000

  func fetch(_ now: Instants) {
    guard !isPaused, !isRefusing, let stream else { return }
    guard !line.isEmpty, core!.demand > 0 else {
      if fetching.isFollowing || cachedChunks!.byteCount > 0, fetching.idleSince == nil {
        fetching.idleSince = now.monotonic
      }
      return
    }
    fetching.idleSince = nil
    let ready = core!.ready
    if ready == 0 { fetching.bytesAhead = 0 }
    guard ready < Self.recordsAheadMax, fetching.bytesAhead < Self.bytesAheadMax else { return }
    guard !fetching.retry.isBackingOff, isWorthwhile(now) else { return }
    let count = stream.shards.count + replayCursors.count
    var looked = 0
    while looked < count, fetching.reads < Self.readsMax {
      let index = (fetching.turn + looked) % count
      looked += 1
      if index < stream.shards.count {
        fetch(CursorID(UInt32(index)), stream.shards[index], end: nil, now)
      } else {
        let replay = replayCursors[index - stream.shards.count]
        if unwrittenReplays.contains(replay.cursor) { continue }
        fetch(replay.cursor, stream.shards[replay.shardIndex], end: replay.end, now)
      }
    }
    fetching.turn = (fetching.turn + looked) % count
  }

  /// Less is at hand than consumers would take, and they may take more.
  var isShort: Bool {
    let ready = core!.ready
    return !line.isEmpty && ready < min(line.requestedRecords, ready + core!.demand)
  }

  private func isWorthwhile(_ now: Instants) -> Bool {
    fetching.prefetch.learn(offered: core!.yield.offered, taken: core!.yield.taken)
    core!.yield = (0, 0)
    guard !fetching.prefetch.isGood, cachedChunks!.isFull(for: FetchPace.bytesMax) else {
      return true
    }
    for index in stream!.shards.indices { clearShelf(index) }
    guard cachedChunks!.isFull(for: FetchPace.bytesMax) else { return true }
    return fetching.prefetch.allows(now.monotonic)
  }

  /// What lies below a shard's floor comes to nobody any more, unless a replay passes there.
  private func clearShelf(_ shard: Int) {
    guard !replayCursors.contains(where: { $0.shardIndex == shard }) else { return }
    cachedChunks!.drop(shard, below: core!.floor(of: CursorID(UInt32(shard)))!)
  }

  private func fetch(_ cursor: CursorID, _ shard: Shard, end: Offset?, _ now: Instants) {
    let state = fetching[cursor]
    guard !state.isReading, !state.isJoining, let engine,
      core!.cursorIndex(of: cursor) != nil, let place = core!.fetchWindow(cursor)?.offset,
      end.map({ place < $0 }) ?? true
    else { return }
    if let chunk = cachedChunks!.chunk(shard.index, at: place) {
      setPace(now)
      arrived(chunk, cursor, shard, end: end)
      return scheduleTurn()
    }
    guard state.following == nil, fetching.failures[cursor]?.isBackingOff != true else { return }
    let (owner, life, round) = (confined, life, fetching.round)
    if place < shard.tail {
      setPace(now)
      fetching[cursor].isReading = true
      fetching.reads += 1
      engine.read(shard, from: place, bytesMax: fetching.pace.bytes, on: executor) { outcome in
        owner.value.fetched(outcome, cursor, shard, end: end, life, round)
      }
    } else if end == nil {
      fetching[cursor].isJoining = true
      engine.follow(
        shard, from: place, on: executor,
        deliver: { owner.value.followed($0, cursor, shard, life, round) },
        reply: { owner.value.joined($0, cursor, shard, life, round) })
    }
  }

  /// Once for all that is asked for in a turn, not again for its next shard, nor when it comes: that would look like
  /// going on.
  private func setPace(_ now: Instants) {
    fetching.pace.next(asked: min(line.requestedRecords, core!.demand), now.monotonic)
  }

  private func fetched(
    _ outcome: ReadOutcome, _ cursor: CursorID, _ shard: Shard, end: Offset?, _ life: UInt32,
    _ round: UInt64
  ) {
    guard life == self.life, round == fetching.round, core != nil else { return }
    fetching[cursor].isReading = false
    fetching.reads -= 1
    switch outcome {
    case .frames(let chunk):
      fetching.retry.succeed()
      arrived(chunk, cursor, shard, end: end)
    case .atTail: break
    case .trimmed(let earliest): missing(cursor, below: earliest)
    case .beyondTail(let tail):
      fetchFailed(
        cursor,
        "shard \(shard.index) ends at offset \(tail), before records that were already delivered")
    case .failed where shard.isRemoved: streamRemoved()
    case .failed(let error): fetchFailed(cursor, "shard \(shard.index) cannot be read: \(error)")
    }
    scheduleTurn()
  }

  private func fetchFailed(_ cursor: CursorID, _ reason: String) {
    fetching.failures[cursor, default: RetryState()].fail(
      reason, now: services.time.monotonic, tuning)
  }

  func readFailed(_ error: LogError, _ shard: Shard) {
    if shard.isRemoved { return streamRemoved() }
    readFailed("shard \(shard.index) cannot be read: \(error)")
  }

  /// Tries again after a while; meanwhile nothing is fetched.
  func readFailed(_ what: String) {
    fetching.retry.fail(what, now: services.time.monotonic, tuning)
  }

  /// What was trimmed is delivered no more, though it may be in the cache still, and holds nobody up. What nobody asked
  /// for yet is a gap all the same.
  func noticeTrims() {
    guard core != nil, !isSeeking, let stream else { return }
    for shard in stream.shards {
      notice(trimOf: shard, CursorID(UInt32(shard.index)))
    }
    for replay in replayCursors { notice(trimOf: stream.shards[replay.shardIndex], replay.cursor) }
  }

  private func notice(trimOf shard: Shard, _ cursor: CursorID) {
    let earliest = shard.earliest
    guard let floor = core!.floor(of: cursor), floor < earliest else { return }
    missing(cursor, below: earliest)
    scheduleTurn()
  }

  /// Records were trimmed before they were settled.
  func missing(_ cursor: CursorID, below earliest: Offset) {
    guard core!.cursorIndex(of: cursor) != nil else { return }
    fetching.failures[cursor] = nil
    core!.missing(cursor, below: earliest, now: now)
    upkeep.isDirty = true
    upkeep.hasMoved = true
  }

  /// Hands the dispatcher as many of the chunk's records as are worth their slots now. The others are in the cache when
  /// `fetch` comes to them.
  private func arrived(_ chunk: FrameChunk, _ cursor: CursorID, _ shard: Shard, end: Offset?) {
    guard core!.cursorIndex(of: cursor) != nil, let place = core!.fetchWindow(cursor)?.offset,
      chunk.start <= place, place < chunk.end
    else { return }
    let most = Offset(place.rawValue + UInt64(fetching.pace.records))
    let offsets = place..<min(chunk.end, end ?? chunk.end, most)
    guard !offsets.isEmpty else { return }
    fetching.failures[cursor] = nil
    let count = offsets.upperBound.distance(from: place)
    fetching.pace.recordsSince += count
    let keys = core!.policy.ordering == .key ? chunk.keyHashes(of: offsets) : []
    fetching.bytesAhead += chunk.byteCount * count / chunk.end.distance(from: chunk.start)
    clearShelf(shard.index)
    cachedChunks!.put(chunk, shard.index)
    if place == core!.floor(of: CursorID(UInt32(shard.index))) {
      learnOldest(place, inShard: shard.index, chunk)
    }
    core!.arrived(cursor, offsets, keys: keys, now: now)
  }

  // MARK: Live

  private func joined(
    _ outcome: Engine.FollowOutcome, _ cursor: CursorID, _ shard: Shard, _ life: UInt32,
    _ round: UInt64
  ) {
    guard life == self.life, round == fetching.round, core != nil else {
      if case .following(let following) = outcome { following.cancel() }
      return
    }
    fetching[cursor].isJoining = false
    switch outcome {
    case .following(let following): fetching[cursor].following = following
    case .behind: scheduleTurn()
    case .gone: if shard.isRemoved { streamRemoved() }
    }
  }

  private func followed(
    _ event: Engine.FollowEvent, _ cursor: CursorID, _ shard: Shard, _ life: UInt32,
    _ round: UInt64
  ) {
    // Whatever still comes after a following was given up is read from the log when its time comes.
    guard life == self.life, round == fetching.round, core != nil,
      fetching[cursor].following != nil
    else { return }
    switch event {
    case .records(let chunk):
      guard fetching.bytesAhead <= Self.bytesAheadMax, isWorthwhile(now),
        core!.fetchWindow(cursor)?.offset == chunk.start
      else {
        cancelFollowing(cursor)
        // Somebody may wait for it, and nothing else may be due.
        return scheduleTurn()
      }
      setPace(now)
      arrived(chunk, cursor, shard, end: nil)
      scheduleTurn()
    case .ended(let gone):
      fetching[cursor].following = nil
      if gone { streamRemoved() }
    }
  }

  private func cancelFollowing(_ cursor: CursorID) {
    fetching[cursor].following?.cancel()
    fetching[cursor].following = nil
  }

  func cancelFollowings() {
    for index in fetching.shards.indices { cancelFollowing(CursorID(UInt32(index))) }
    fetching.idleSince = nil
  }
}

// MARK: - Delivering
//
// How records reach consumers: in turns, from chunks in the cache or read again, as much as each may have.

/// A lease on its way to the one who gets it.
final class Handover {
  enum Recipient {
    case pull(WaitingPull)
    case push(RegisteredConsumer)
  }
  let lease: DispatchLease
  let recipient: Recipient
  let life: UInt32
  let bytesMax: Int
  var pieces: [Delivery.Piece] = []
  /// How far the lease's picks have found their chunks.
  var piece = 0
  var pick = 0
  /// True as long as the turn lasts in which it was leased.
  var isFresh = true
  /// Every record has its chunk.
  var isWhole = false
  /// May be shown: a new batch only once its membership is durable.
  var isDurable: Bool

  var consumer: RegisteredConsumer {
    switch recipient {
    case .pull(let pull): pull.consumer
    case .push(let consumer): consumer
    }
  }

  init(_ lease: DispatchLease, to recipient: Recipient, life: UInt32, bytesMax: Int) {
    self.lease = lease
    self.recipient = recipient
    self.life = life
    self.bytesMax = bytesMax
    isDurable = !lease.isNewBatch
  }
}

extension SubscriptionOwner {
  /// Records that one turn leases, so that the executor has time for others.
  private static let turnRecordsMax = 20_000
  private static let rereadBytes = 128 << 10

  // MARK: Turns

  /// Gives everybody in the line something, one after the other, until there is nothing to give.
  func serve(_ now: Instants) {
    guard !isPaused, !isRefusing, !fetching.retry.isBackingOff else { return }
    var budget = Self.turnRecordsMax
    // Those in a row for whom there was nothing.
    var misses = 0
    while misses < line.count, core!.ready > 0 {
      guard budget > 0 else { return scheduleTurn() }
      guard let place = line.next() else { break }
      switch place {
      case .pull(let pull):
        guard !pull.ticket.isDecided else {
          leftLine(pull)
          continue
        }
        if core!.ready < pull.countMax, fetching.reads > 0, awaitsRest(pull, now) {
          line.append(place)
          misses += 1
          continue
        }
        guard
          let lease = core!.lease(
            pull.consumer.id!, max: pull.countMax, asBatch: false, now: now)
        else {
          line.append(place)
          misses += 1
          continue
        }
        leftLine(pull)
        misses = 0
        budget -= lease.count
        handOver(lease, to: .pull(pull), bytesMax: pull.bytesMax)
      case .push(let consumer):
        guard let lease = lease(for: consumer, now) else {
          line.append(place)
          misses += 1
          continue
        }
        misses = 0
        budget -= lease.count
        consumer.credit -= 1
        if consumer.isWaiting {
          line.append(place)
        } else {
          core!.setWaiting(false, consumer.id!)
        }
        handOver(lease, to: .push(consumer), bytesMax: consumer.push!.options.bytesMax)
      }
    }
  }

  /// What is being read is most likely the rest of what it asks for. That is waited for once; and after a pause, when
  /// nothing is at hand and there are many shards and chunks to read, until all have come: who does not wait wants what
  /// is there, not what was read first.
  private func awaitsRest(_ pull: WaitingPull, _ now: Instants) -> Bool {
    defer { pull.hasWaited = true }
    return !pull.hasWaited || gatheringEnd.map { now.monotonic < $0 } ?? false
  }

  /// Until when a pull may wait for the rest while something is there for it.
  private var gatheringEnd: Duration? {
    // Of more than that most wait for their keys.
    guard fetching.reads > 0, let begunAt = fetching.pace.begunAt,
      fetching.pace.recordsSince < 2 * Self.recordsAheadMax
    else { return nil }
    let end = begunAt + Self.readPatience / 2
    return end > services.time.monotonic ? end : nil
  }

  /// A read takes milliseconds, but for a machine that is very busy.
  private static let readPatience = Duration.seconds(2)

  private func lease(for consumer: RegisteredConsumer, _ now: Instants) -> DispatchLease? {
    if consumer.wantsNewFirst, !consumer.hasWaitedForNew, core!.freshTotal == 0, isBehind {
      // It is read in this turn. If that takes too long, what is due again will do.
      consumer.hasWaitedForNew = true
      let owner = confined
      executor.schedule(after: .milliseconds(200)) { owner.value.scheduleTurn() }
      return nil
    }
    let options = consumer.push!.options
    guard let batches = options.units else {
      return core!.lease(
        consumer.id!, max: options.recordsMax, asBatch: false, newFirst: consumer.wantsNewFirst,
        now: now)
    }
    // A batch that is not full waits for more, but not for long.
    if batches.recordsMax > core!.ready, batches.linger > .zero {
      let until = consumer.lingersUntil ?? now.monotonic + batches.linger
      consumer.lingersUntil = until
      guard until <= now.monotonic else { return nil }
    }
    consumer.lingersUntil = nil
    return core!.lease(
      consumer.id!, max: batches.recordsMax, asBatch: true, newFirst: consumer.wantsNewFirst,
      now: now)
  }

  /// The stream has records that were not looked at yet.
  private var isBehind: Bool {
    stream!.shards.contains { shard in
      core!.fetchWindow(CursorID(UInt32(shard.index))).map { $0.offset < shard.tail } ?? false
    }
  }

  /// When the next batch has waited for long enough. One whose time is over waits for something else, which wakes it.
  var lingerDue: Duration? {
    guard subscription.spec.webhook != nil else { return nil }
    let time = services.time.monotonic
    return roster.all.compactMap(\.lingersUntil).filter { $0 > time }.min()
  }

  // MARK: Handing over

  private func handOver(
    _ lease: DispatchLease, to recipient: Handover.Recipient, bytesMax: Int
  ) {
    let handover = Handover(lease, to: recipient, life: life, bytesMax: bytesMax)
    handover.consumer.pendingDeliveries += 1
    upkeep.isDirty = true
    if lease.isNewBatch { next.batches.append(handover) }
    findChunks(handover)
    handover.isFresh = false
  }

  /// Finds the chunks of the picks that have none yet; what is not in the cache is read.
  private func findChunks(_ handover: Handover) {
    while handover.piece < handover.lease.pieces.count {
      let piece = handover.lease.pieces[handover.piece]
      while handover.pick < piece.picks.count {
        let first = piece.picks[handover.pick].offset
        guard let chunk = cachedChunks!.chunk(piece.shardIndex, at: first) else {
          return read(first, inShard: piece.shardIndex, for: handover)
        }
        add(chunk, piece, to: handover)
      }
      handover.piece += 1
      handover.pick = 0
    }
    finish(handover)
  }

  private func add(_ chunk: FrameChunk, _ piece: DispatchLease.Piece, to handover: Handover) {
    let start = handover.pick
    var end = start
    while end < piece.picks.count, piece.picks[end].offset < chunk.end { end += 1 }
    let picks = [Delivery.Pick](unsafeUninitializedCapacity: end - start) { target, count in
      for index in start..<end {
        let pick = piece.picks[index]
        target.initializeElement(
          at: index - start,
          to: Delivery.Pick(offset: pick.offset, delivery: UInt32(clamping: pick.delivery)))
      }
      count = end - start
    }
    handover.pieces.append(
      Delivery.Piece(
        track: piece.cursor.rawValue, shardIndex: piece.shardIndex, chunk: chunk, picks: picks))
    handover.pick = end
  }

  private func read(_ place: Offset, inShard shardIndex: Int, for handover: Handover) {
    guard let engine, let shard = stream?.shards[shardIndex] else { return drop(handover) }
    let owner = confined
    let confinedHandover = Confined(handover, to: executor)
    engine.read(shard, from: place, bytesMax: Self.rereadBytes, on: executor) { outcome in
      owner.value.reread(outcome, shard, for: confinedHandover.value)
    }
  }

  private func reread(_ outcome: ReadOutcome, _ shard: Shard, for handover: Handover) {
    guard handover.life == life, core != nil else { return drop(handover) }
    let piece = handover.lease.pieces[handover.piece]
    switch outcome {
    case .frames(let chunk):
      cachedChunks!.put(chunk, shard.index)
      add(chunk, piece, to: handover)
      findChunks(handover)
    case .trimmed(let earliest):
      // They are no longer anybody's.
      missing(piece.cursor, below: earliest)
      while handover.pick < piece.picks.count, piece.picks[handover.pick].offset < earliest {
        handover.pick += 1
      }
      findChunks(handover)
    case .atTail, .beyondTail:
      core!.giveBack(handover.lease.serial, now: now)
      readFailed("shard \(shard.index) ends before records that were already delivered")
      drop(handover)
    case .failed(let error):
      core!.giveBack(handover.lease.serial, now: now)
      readFailed(error, shard)
      drop(handover)
    }
    scheduleTurn()
  }

  /// It comes to nothing: a pull goes back to where it was in the line, others have their credit back.
  func drop(_ handover: Handover) {
    handover.consumer.pendingDeliveries -= 1
    switch handover.recipient {
    case .push(let consumer):
      guard !consumer.isRemoved else { return }
      setCredit(consumer.credit + 1, of: consumer)
    case .pull(let pull):
      guard !pull.ticket.isDecided else { return }
      if let error = endError ?? (isRefusing ? .stopping : nil) {
        return answer(pull, .failure(error))
      }
      line.prepend(pull)
      joinLine(pull)
      scheduleTurn()
    }
  }

  private func finish(_ handover: Handover) {
    let lease = handover.lease
    if lease.batch == nil || lease.mayShrink && handover.isFresh { cut(handover) }
    guard !handover.pieces.isEmpty else { return drop(handover) }
    handover.isWhole = true
    hand(over: handover)
  }

  /// Gives back what would make the answer longer than it may be.
  private func cut(_ handover: Handover) {
    var last: Int?
    let bytes = handover.pieces.enumerated().reduce(0) { sum, next in
      // A chunk that several pieces share in a row counts once.
      defer { last = next.offset }
      if let last, handover.pieces[last].chunk.start == next.element.chunk.start,
        handover.pieces[last].shardIndex == next.element.shardIndex
      {
        return sum
      }
      return sum + next.element.chunk.byteCount
    }
    guard bytes > handover.bytesMax else { return }
    var left = handover.bytesMax
    var isFirst = true
    var back: [AckID] = []
    for index in handover.pieces.indices {
      let piece = handover.pieces[index]
      var kept = 0
      if left > 0 || isFirst {
        piece.forEachRecord { record, _ in
          left -= record.value.count + (record.key?.count ?? 0) + 64
          guard left >= 0 || isFirst else { return false }
          isFirst = false
          kept += 1
          return true
        }
      }
      guard kept < piece.picks.count else { continue }
      left = 0
      for pick in piece.picks[kept...] {
        back.append(
          AckID(
            track: piece.track, offset: pick.offset, lease: handover.lease.serial, epoch: epoch))
      }
      handover.pieces[index].picks.removeLast(piece.picks.count - kept)
    }
    guard !back.isEmpty else { return }
    handover.pieces.removeAll { $0.picks.isEmpty }
    core!.giveBack(back, now: now)
    scheduleTurn()
  }

  /// Everything is there and durable: it goes to whom it was leased for, unless another node may have it given out by
  /// now, and heard that it is settled.
  func hand(over handover: Handover) {
    guard handover.isWhole, handover.isDurable else { return }
    guard let engine, services.cluster != nil else { return deliver(handover) }
    doubtful.append(handover)
    guard doubtful.count == 1 else { return }
    engine.owner(of: subscription.journal).whenSole { [self] doubt in
      guard core != nil else { return }
      if let doubt { return doubted(doubt) }
      let certain = doubtful
      doubtful = []
      for handover in certain { deliver(handover) }
    }
  }

  /// Later, for whoever is giving records out may have heard it at once, and goes on with the dispatcher.
  private func doubted(_ doubt: AppendError) {
    let owner = confined
    executor.execute {
      let owner = owner.value
      guard owner.core != nil else { return }
      if case .fenced = doubt { return owner.moveAway() }
      owner.takeRest(SubscriptionError(doubt, of: owner.subscription))
    }
  }

  private func deliver(_ handover: Handover) {
    // Lost while it was read: others may have its records by now, or be done with them.
    guard handover.life == life, core?.left(of: handover.lease.serial) ?? 0 > 0 else {
      return drop(handover)
    }
    // A trim that was answered meanwhile holds.
    for index in handover.pieces.indices {
      let earliest = stream!.shards[handover.pieces[index].shardIndex].earliest
      guard handover.pieces[index].picks[0].offset < earliest else { continue }
      handover.pieces[index].picks.removeAll { $0.offset < earliest }
    }
    handover.pieces.removeAll { $0.picks.isEmpty }
    guard !handover.pieces.isEmpty else { return drop(handover) }
    handover.consumer.pendingDeliveries -= 1
    let delivery = Delivery(
      lease: LeaseID(serial: handover.lease.serial, epoch: epoch), pieces: handover.pieces,
      recordCount: handover.pieces.reduce(0) { $0 + $1.picks.count },
      deadline: handover.lease.deadline.map { wall($0) }, isUnit: handover.lease.batch != nil)
    switch handover.recipient {
    case .pull(let pull):
      answer(
        pull,
        .success(
          Pulled(delivery: delivery, backlog: backlog, state: subscription.spec.state)))
    case .push(let consumer):
      guard !consumer.isRemoved, let push = consumer.push else { return }
      let deliver = push.deliver
      post(push.executor) { deliver(.delivery(delivery)) }
    }
  }

  /// A moment of the monotonic clock on the wall's.
  func wall(_ time: Duration) -> Timestamp {
    let now = now
    return Timestamp(
      milliseconds: now.wall.milliseconds + (time - now.monotonic).milliseconds)
  }

  // MARK: Pulling

  func pull(
    named name: String, countMax: Int, bytesMax: Int, wait: Duration, on target: any Executor,
    ticket: PullState, reply: @escaping @Sendable (Result<Pulled, SubscriptionError>) -> Void
  ) {
    func refuse(_ error: SubscriptionError) {
      if ticket.decide() { post(target) { reply(.failure(error)) } }
    }
    if let error = endError ?? (isRefusing ? .stopping : nil) { return refuse(error) }
    guard engine?.home(of: subscription.journal) == .here else { return refuse(.fenced) }
    guard takes(.pull) else { return refuse(.wrongDelivery) }
    guard line.pullCount < Self.pullsMax else {
      return refuse(.busy("too many pull requests are waiting on this subscription"))
    }
    let now = now
    let consumer: RegisteredConsumer
    if let known = roster.puller(named: name) {
      consumer = known
    } else {
      guard roster.count < Self.consumersMax else {
        return refuse(.tooManyConsumers(max: Self.consumersMax))
      }
      consumer = add(name, push: nil, now)
    }
    consumer.lastSeen = now.wall
    consumer.lastSeenMonotonic = now.monotonic
    let pull = WaitingPull(
      consumer, countMax: countMax, bytesMax: bytesMax, expiry: now.monotonic + wait,
      executor: target, ticket: ticket, reply: reply)
    line.append(.pull(pull))
    joinLine(pull)
    activate()
    scheduleTurn()
  }

  func add(_ name: String, push: RegisteredConsumer.Push?, _ now: Instants) -> RegisteredConsumer {
    let consumer = roster.add(name, push: push, now: now)
    if core != nil {
      consumer.id = core!.join(share: consumer.share, isConnection: consumer.kind == .sse)
      roster.joined(consumer)
      core!.setWaiting(consumer.isWaiting, consumer.id!)
    }
    return consumer
  }

  private func joinLine(_ pull: WaitingPull) {
    pull.consumer.pullsWaiting += 1
    if pull.consumer.pullsWaiting == 1, let id = pull.consumer.id { core?.setWaiting(true, id) }
  }

  func leftLine(_ pull: WaitingPull) {
    pull.consumer.pullsWaiting -= 1
    if pull.consumer.pullsWaiting == 0, let id = pull.consumer.id { core?.setWaiting(false, id) }
  }

  /// The client of a pull went away.
  func abandon() {
    // They often go together, ten thousand at once: one look at the line is for all of a tick.
    line.hasAbandoned = true
    scheduleTurn()
  }

  func forgetAbandoned() {
    guard line.hasAbandoned else { return }
    line.hasAbandoned = false
    for pull in line.remove(where: { $0.ticket.isDecided }) { leftLine(pull) }
  }

  /// When the next pull's time is over.
  var expiryDue: Duration? {
    // Before there is a dispatcher nobody knows whether there is something to give.
    if case .activating = phase { return nil }
    return line.nextExpiry.map(end)
  }

  /// When a pull gets an empty answer that may wait until `expiry`: what is being read may be just what it asks for.
  private func end(of expiry: Duration) -> Duration {
    if fetching.reads > 0 {
      return max(expiry, fetching.pace.begunAt ?? expiry) + Self.readPatience
    }
    return isAwaitingTail ? expiry + .seconds(1) : expiry
  }

  /// Records are known to be on their way from another node.
  private var isAwaitingTail: Bool {
    guard services.cluster != nil, let core, let stream else { return false }
    return stream.shards.contains { shard in
      let cursor = CursorID(UInt32(shard.index))
      guard fetching[cursor].following != nil, let place = core.fetchWindow(cursor)?.offset else {
        return false
      }
      return place < shard.tail
    }
  }

  /// Pulls whose time is over get an empty answer.
  func answerExpired() {
    let time = services.time.monotonic
    guard let due = expiryDue, due <= time else { return }
    let isOver = line.remove { end(of: $0.expiry) <= time }
    for pull in isOver {
      leftLine(pull)
      if case .resting(_, let error) = phase {
        answer(pull, .failure(error))
      } else {
        let empty = Pulled(delivery: nil, backlog: backlog, state: subscription.spec.state)
        answer(pull, .success(empty))
      }
    }
  }

  /// On the pull's own executor, unless it was cancelled there before: then what was leased comes back.
  func answer(_ pull: WaitingPull, _ result: Result<Pulled, SubscriptionError>) {
    let (ticket, reply, owner) = (pull.ticket, pull.reply, confined)
    let mailboxes = services.mailboxes
    post(pull.executor) {
      if ticket.decide() { return reply(result) }
      guard case .success(let pulled) = result, let lease = pulled.delivery?.lease else { return }
      mailboxes.post(to: owner.executor) { owner.value.giveBack(lease) }
    }
  }

  func giveBack(_ lease: LeaseID) {
    guard core != nil, !isSeeking, lease.epoch == epoch else { return }
    core!.giveBack(lease.serial, now: now)
    scheduleTurn()
  }
}

// MARK: - What consumers ask beside records
//
// What consumers ask of an owner beside records: to settle, to come and go.

/// A request with so many words that others on the executor have their turn in between.
private final class LongSettlement {
  let whole: Settlement
  let executor: any Executor
  let reply: @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  /// Not settled yet.
  var parts: ArraySlice<(settlement: Settlement, statusIndex: Int)>
  var statuses: [SettleStatus]

  init(
    _ whole: Settlement, partsOf countMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  ) {
    self.whole = whole
    self.executor = executor
    self.reply = reply
    parts = whole.parts(of: countMax)[...]
    statuses = Array(repeating: .stale, count: whole.count)
  }
}

extension SubscriptionOwner {
  // MARK: Settling

  /// Words of a request that are settled in one turn.
  static let settledAtOnce = 1000

  func settle(
    _ settlement: Settlement, on target: any Executor,
    reply: @escaping @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  ) {
    whenActive { [self] error in
      if let error { return post(target) { reply(.failure(error)) } }
      guard settlement.count > Self.settledAtOnce else {
        return settled(settlement, core!.settle(settlement, now: now), on: target, reply: reply)
      }
      let long = LongSettlement(settlement, partsOf: Self.settledAtOnce, on: target, reply: reply)
      settling.append(long)
      settleNextPart(of: long)
    }
  }

  private func settleNextPart(of long: LongSettlement) {
    // Whoever let go of the dispatcher has answered it.
    guard settling.contains(where: { $0 === long }) else { return }
    // Behind a seek the rest is stale.
    if !isSeeking, let part = long.parts.popFirst() {
      let statuses = core!.settle(part.settlement, now: now)
      long.statuses.replaceSubrange(
        part.statusIndex..<(part.statusIndex + statuses.count), with: statuses)
      guard long.parts.isEmpty else {
        let (owner, long) = (confined, Confined(long, to: executor))
        return executor.execute { owner.value.settleNextPart(of: long.value) }
      }
    }
    settling.removeAll { $0 === long }
    settled(long.whole, long.statuses, on: long.executor, reply: long.reply)
  }

  private func settled(
    _ settlement: Settlement, _ statuses: [SettleStatus], on target: any Executor,
    reply: @escaping @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  ) {
    let acked = statuses.prefix(settlement.ack.count).count { $0 == .ok }
    let termed = statuses.suffix(settlement.term.count).contains(.ok)
    upkeep.acked += acked
    upkeep.isDirty = true
    scheduleTurn()
    // What is not for ever need not wait for the journal.
    guard acked > 0 || termed else { return post(target) { reply(.success(statuses)) } }
    next.replies.append(SettleReply(statuses: statuses, executor: target, reply: reply))
  }

  /// Settles a whole delivery of an attached consumer.
  private func settle(
    _ lease: LeaseID, _ verdict: UnitVerdict, of consumer: RegisteredConsumer,
    reply: @escaping @Sendable (Result<SettleStatus, SubscriptionError>) -> Void
  ) {
    let target = consumer.push!.executor
    whenActive { [self] error in
      if let error { return post(target) { reply(.failure(error)) } }
      let count = core!.left(of: lease.serial)
      let isKnown = lease.epoch == epoch && core!.settleBatch(lease.serial, verdict, now: now)
      scheduleTurn()
      guard isKnown else { return post(target) { reply(.success(.stale)) } }
      if verdict == .delivered { upkeep.acked += count }
      next.replies.append(
        SettleReply(statuses: [.ok], executor: target) { result in
          reply(result.map { $0[0] })
        })
    }
  }

  // MARK: Attaching

  func attach(
    _ options: ConsumerOptions, on target: any Executor,
    deliver: @escaping @Sendable (ConsumerEvent) -> Void,
    reply: @escaping @Sendable (Result<Attachment, SubscriptionError>) -> Void
  ) {
    whenActive { [self] error in
      func refuse(_ error: SubscriptionError) { post(target) { reply(.failure(error)) } }
      if let error { return refuse(error) }
      guard takes(options.kind) else { return refuse(.wrongDelivery) }
      guard roster.count < Self.consumersMax else {
        return refuse(.tooManyConsumers(max: Self.consumersMax))
      }
      let push = RegisteredConsumer.Push(options: options, executor: target, deliver: deliver)
      let consumer = add(options.name, push: push, now)
      if consumer.isWaiting { line.append(.push(consumer)) }
      let attachment = attachment(of: consumer)
      post(target) { reply(.success(attachment)) }
      scheduleTurn()
    }
  }

  private func attachment(of consumer: RegisteredConsumer) -> Attachment {
    let (owner, held) = (confined, Confined(consumer, to: executor))
    let mailboxes = services.mailboxes
    return Attachment { word in
      mailboxes.post(to: owner.executor) { owner.value.hear(word, from: held.value) }
    }
  }

  private func hear(_ word: Attachment.Command, from consumer: RegisteredConsumer) {
    switch word {
    case .credit(let deliveries, let newFirst):
      consumer.wantsNewFirst = newFirst
      consumer.hasWaitedForNew = false
      // What is on its way comes out of that.
      setCredit(max(0, deliveries) - consumer.pendingDeliveries, of: consumer)
    case .more(let deliveries):
      setCredit(consumer.credit + deliveries, of: consumer)
    case .close: remove(consumer)
    case .settle(let lease, let verdict, let reply):
      settle(lease, verdict, of: consumer, reply: reply)
    }
  }

  func setCredit(_ deliveries: Int, of consumer: RegisteredConsumer) {
    guard !consumer.isRemoved else { return }
    let wasWaiting = consumer.isWaiting
    consumer.credit = deliveries
    consumer.lastSeen = services.time.now
    guard consumer.isWaiting != wasWaiting else { return }
    if let id = consumer.id { core?.setWaiting(consumer.isWaiting, id) }
    if consumer.isWaiting {
      line.append(.push(consumer))
      scheduleTurn()
    } else {
      line.remove(consumer)
    }
  }

  /// It leaves; what it has goes to others.
  func remove(_ consumer: RegisteredConsumer) {
    guard !consumer.isRemoved else { return }
    consumer.isRemoved = true
    if consumer.push != nil { line.remove(consumer) }
    if let id = consumer.id, core != nil {
      // A connection that broke may have been a delivery too many; a webhook's runner says itself what failed.
      core!.leave(id, countsAsFailure: consumer.kind != .webhook, now: now)
    }
    roster.remove(consumer)
    scheduleTurn()
  }

  /// An attached consumer has to go, and is told why.
  func dismiss(_ consumer: RegisteredConsumer, _ end: ConsumerEnd) {
    guard !consumer.isRemoved, let push = consumer.push else { return }
    remove(consumer)
    let deliver = push.deliver
    post(push.executor) { deliver(.ended(end)) }
  }
}

// MARK: - Seeking and replaying
//
// Sending a subscription elsewhere, and delivering records again.

/// A track beside the shards' own.
struct ReplayCursor: Sendable {
  var cursor: CursorID
  var shardIndex: Int
  var end: Offset
  var isFailedOnly: Bool
}

extension SubscriptionOwner {
  /// Tracks of replays for each shard of the stream.
  private static let replaysMax = 16

  // MARK: Seeking

  func seek(
    to target: SeekTarget, on executor: any Executor,
    reply: @escaping @Sendable (Result<[Offset], SubscriptionError>) -> Void
  ) {
    let answer: (Result<[Offset], SubscriptionError>) -> Void = { [self] result in
      post(executor) { reply(result) }
    }
    whenLevel { [self] error in
      if let error { return answer(.failure(error)) }
      let floors = core!.summary.cursors.prefix(stream!.shards.count).map(\.floor)
      find(target, otherwise: floors) { [self] found in
        whenActive { [self] error in
          if let error { return answer(.failure(error)) }
          switch found {
          case .failure(let error): answer(.failure(error))
          case .success(let places): seek(to: places, answer)
          }
        }
      }
    }
  }

  private func seek(
    to places: [Offset], _ answer: @escaping (Result<[Offset], SubscriptionError>) -> Void
  ) {
    // What was decided before goes into the journal first; behind it, nothing is decided before the seek is durable.
    journal(now, evenIfFull: true)
    // It may have failed at once.
    if case .resting(_, let error) = phase { return answer(.failure(error)) }
    isSeeking = true
    let state = core!.state(now: now).afterSeek(to: places)
    appendSnapshot(of: state) { [self] result in
      switch result {
      case .failure(let error): answer(.failure(error))
      case .success:
        isSeeking = false
        replace(with: state)
        answer(.success(places))
      }
    }
  }

  // MARK: Replaying

  func replay(
    _ request: ReplayRequest, on executor: any Executor,
    reply: @escaping @Sendable (Result<[SubscriptionStatus.Replay], SubscriptionError>) -> Void
  ) {
    let answer: (Result<[SubscriptionStatus.Replay], SubscriptionError>) -> Void = {
      [self] result in post(executor) { reply(result) }
    }
    whenLevel { [self] error in
      if let error { return answer(.failure(error)) }
      let (earliest, tails) = (stream!.shards.map(\.earliest), stream!.shards.map(\.tail))
      find(request.from, otherwise: earliest) { [self] from in
        find(request.to, otherwise: tails) { [self] to in
          whenActive { [self] error in
            if let error { return answer(.failure(error)) }
            do throws(SubscriptionError) {
              try replay(from: from.get(), to: to.get(), request.only, answer)
            } catch {
              answer(.failure(error))
            }
          }
        }
      }
    }
  }

  private func replay(
    from: [Offset], to: [Offset], _ only: ReplayRequest.Only,
    _ answer: @escaping (Result<[SubscriptionStatus.Replay], SubscriptionError>) -> Void
  ) throws(SubscriptionError) {
    let shards = stream!.shards
    guard replayCursors.count + shards.count <= (Self.replaysMax + 1) * shards.count else {
      throw .busy("the limit of \(Self.replaysMax) concurrent replays has been reached")
    }
    let own = core!.summary.cursors
    var begun: [CursorID] = []
    for index in shards.indices {
      // What nobody has come to yet comes anyway.
      let end = min(to[index], own[index].untouchedFrom)
      let start = max(from[index], shards[index].earliest)
      guard start < end else { continue }
      var failed: OffsetRanges?
      if only == .failed {
        let ranges = core!.history.failed(inShard: index, within: start..<end)
        if ranges.isEmpty { continue }
        failed = ranges
      }
      begun.append(core!.addReplay(shardIndex: index, offsets: start..<end, only: failed))
    }
    learnReplays()
    let replays = replayStatus.filter { begun.contains(CursorID($0.id)) }
    guard !begun.isEmpty else { return answer(.success([])) }
    let before = next.then
    unwrittenReplays.formUnion(begun)
    next.then = { [weak self] result in
      before?(result)
      self?.unwrittenReplays.subtract(begun)
      answer(result.map { _ in replays })
    }
    scheduleTurn()
  }

  /// Takes over which replays there are.
  func learnReplays() {
    replayCursors = core!.summary.cursors.dropFirst(stream!.shards.count).compactMap { cursor in
      cursor.end.map {
        ReplayCursor(
          cursor: cursor.cursor, shardIndex: cursor.shardIndex, end: $0,
          isFailedOnly: cursor.isPartial)
      }
    }
  }

  var replayStatus: [SubscriptionStatus.Replay] {
    guard let core, !replayCursors.isEmpty, let stream else { return [] }
    return core.summary.cursors.dropFirst(stream.shards.count).compactMap { cursor in
      cursor.end.map { end in
        SubscriptionStatus.Replay(
          id: cursor.cursor.rawValue, shard: cursor.shardIndex,
          only: cursor.isPartial ? .failed : .all, place: cursor.floor, end: end,
          left: core.unsettled(cursor.cursor, tail: end))
      }
    }
  }

  // MARK: Places

  /// Where `target` is in each shard; a shard that it does not name is at `otherwise`.
  private func find(
    _ target: SeekTarget, otherwise: [Offset],
    done: @escaping (Result<[Offset], SubscriptionError>) -> Void
  ) {
    guard let stream, let engine else { return done(.failure(endError ?? .stopping)) }
    switch target {
    case .earliest: done(.success(stream.shards.map(\.earliest)))
    case .tail: done(.success(stream.shards.map(\.tail)))
    case .offsets(let offsets):
      var places = otherwise
      for (shard, offset) in offsets.sorted(by: { $0.key < $1.key }) {
        guard stream.shards.indices.contains(shard) else {
          return done(.failure(.badPlace(shard: shard, tail: nil)))
        }
        let tail = stream.shards[shard].tail
        guard offset <= tail else { return done(.failure(.badPlace(shard: shard, tail: tail))) }
        places[shard] = offset
      }
      done(.success(places))
    case .time(let time):
      let waiting = Confined(done, to: executor)
      engine.find(time, in: stream.shards, on: executor) { found in
        var places: [Offset] = []
        for (shard, result) in found.enumerated() {
          switch result {
          case .success(let offset): places.append(offset)
          case .failure(.gone): return waiting.value(.failure(.streamReplaced))
          case .failure(let error):
            return waiting.value(.failure(.storage("shard \(shard): \(error)", applied: .no)))
          }
        }
        waiting.value(.success(places))
      }
    }
  }
}

// MARK: - What it shows
//
// What an owner shows of itself.

extension SubscriptionOwner {
  /// As `whenActive`, once the stream's numbers are known as of now.
  func whenLevel(_ then: @escaping (SubscriptionError?) -> Void) {
    whenActive { [self] error in
      guard error == nil, let engine, let stream else { return then(error ?? .stopping) }
      let waiting = Confined(then, to: executor)
      engine.refresh(stream.shards, on: executor) { [owner = confined] error in
        if let error {
          return waiting.value(SubscriptionError(error, of: owner.value.subscription))
        }
        owner.value.whenActive(waiting.value)
      }
    }
  }

  func status(
    on target: any Executor,
    reply: @escaping @Sendable (Result<SubscriptionStatus, SubscriptionError>) -> Void
  ) {
    // A journal that cannot be read or written is just what one would like to see here.
    if case .resting(let until, let error) = phase, until > services.time.monotonic,
      let known = restingStatus(error)
    {
      return post(target) { reply(.success(known)) }
    }
    whenLevel { [self] error in
      let result: Result<SubscriptionStatus, SubscriptionError> =
        error.map { .failure($0) } ?? .success(status)
      post(target) { reply(result) }
    }
  }

  private var status: SubscriptionStatus {
    noticeTrims()
    let core = core!
    let summary = core.summary
    let history = core.history
    let shards = stream!.shards
    return SubscriptionStatus(
      backlog: backlog,
      shards: zip(shards, summary.cursors).map { shard, cursor in
        SubscriptionStatus.ShardPlace(
          shard: shard.index, floor: cursor.floor, tail: shard.tail, settledAbove: cursor.settled)
      },
      inFlight: summary.inFlight, consumers: roster.count, counts: counts(summary, history),
      gaps: history.gaps.map {
        SubscriptionStatus.Gap(shard: $0.shardIndex, offsets: $0.offsets)
      },
      blockedBy: block(summary), replays: replayStatus)
  }

  private func block(_ summary: DispatchSummary) -> SubscriptionStatus.Block? {
    if let failure = fetching.retry.reason { return .log(failure) }
    let failures = fetching.failures.filter { core!.cursorIndex(of: $0.key) != nil }
    if let failure = failures.values.compactMap(\.reason).min() { return .log(failure) }
    if summary.deadLettersWaiting > 0, let failure = deadLetterWriter.retry.reason {
      return .deadLetter(failure)
    }
    if summary.deadLettersWaiting >= core!.policy.undeliverableMax {
      return .deadLetter(
        "\(summary.deadLettersWaiting) records are waiting to be appended to the dead-letter stream"
      )
    }
    if summary.isWindowFull { return .window(core!.policy.windowMax) }
    return nil
  }

  private func restingStatus(_ error: SubscriptionError) -> SubscriptionStatus? {
    guard let numbers = stats.snapshot, let stream else { return nil }
    return SubscriptionStatus(
      backlog: backlog,
      shards: zip(stream.shards, numbers.floors).map { shard, floor in
        SubscriptionStatus.ShardPlace(
          shard: shard.index, floor: floor, tail: shard.tail, settledAbove: 0)
      },
      inFlight: 0, consumers: roster.count, counts: numbers.counts, gaps: [],
      blockedBy: .journal("\(error)"), replays: [])
  }

  func consumers(
    after: String?, limit: Int, on target: any Executor,
    reply: @escaping @Sendable (Result<ListPage<ConsumerInfo, String>, SubscriptionError>) -> Void
  ) {
    whenActive { [self] error in
      if let error { return post(target) { reply(.failure(error)) } }
      let number = after.flatMap { UInt64($0) } ?? 0
      let first = roster.all.partitionPoint { $0.number <= number }
      let found = roster.all[first...].prefix(limit)
      let page = ListPage(
        items: found.map(info),
        next: first + found.count < roster.count ? found.last.map { String($0.number) } : nil)
      post(target) { reply(.success(page)) }
    }
  }

  private func info(_ consumer: RegisteredConsumer) -> ConsumerInfo {
    ConsumerInfo(
      name: consumer.name, kind: consumer.kind,
      inFlight: consumer.id.map { core!.inFlight(of: $0) } ?? 0, isWaiting: consumer.isWaiting,
      share: consumer.share, since: consumer.since,
      lastSeen: consumer.push == nil ? consumer.lastSeen : services.time.now)
  }

  func inFlight(
    after: String?, limit: Int, on target: any Executor,
    reply:
      @escaping @Sendable (Result<ListPage<MessageInFlight, String>, SubscriptionError>)
      -> Void
  ) {
    whenActive { [self] error in
      if let error { return post(target) { reply(.failure(error)) } }
      let found = core!.inFlight(after: after.flatMap(Self.place), limit: limit + 1)
      let items = found.prefix(limit).map { record in
        MessageInFlight(
          ackID: record.ackID, shard: record.shardIndex, offset: record.offset,
          delivery: record.delivery, consumer: roster.consumer(record.consumer)?.name ?? "",
          deadline: record.deadline.map { wall($0) })
      }
      let last = found.prefix(limit).last
      let page = ListPage(
        items: items,
        next: found.count > limit ? last.map { "\($0.cursor):\($0.offset)" } : nil)
      post(target) { reply(.success(page)) }
    }
  }

  /// Reads what `inFlight` wrote: a track and an offset.
  private static func place(_ text: String) -> (CursorID, Offset)? {
    let parts = text.split(separator: ":", omittingEmptySubsequences: false)
    guard parts.count == 2, let cursor = UInt32(parts[0]), let offset = UInt64(parts[1]),
      offset < .max
    else { return nil }
    return (CursorID(cursor), Offset(offset))
  }

  func deadLetters(
    after: String?, limit: Int, on target: any Executor,
    reply: @escaping @Sendable (Result<ListPage<DeadLetter, String>, SubscriptionError>) -> Void
  ) {
    whenActive { [self] error in
      if let error { return post(target) { reply(.failure(error)) } }
      let history = core!.history
      let letters = history.deadLetters
      // The list holds the last ones of all there ever were.
      let first = history.deadLetterCount + history.droppedCount - letters.count
      // Whatever number a client makes up, it is only a place to go on from.
      let next = after.flatMap { Int($0) }.map { max(0, min($0, .max - 1) + 1) } ?? 0
      let from = max(0, next - first)
      let found = letters.enumerated().dropFirst(from).prefix(limit)
      let items = found.map { index, letter in
        DeadLetter(
          number: first + index, shard: letter.shardIndex, offset: letter.offset,
          deliveries: letter.deliveries, reason: letter.reason, at: letter.at,
          isDropped: letter.serial == nil,
          place: letter.location.map { DeadLetter.Place(shard: $0.shard, offset: $0.offset) })
      }
      let page = ListPage(
        items: items,
        next: from + items.count < letters.count ? items.last.map { String($0.number) } : nil)
      post(target) { reply(.success(page)) }
    }
  }
}

// MARK: - Upkeep
//
// What an owner does now and then: forgets consumers that went away, lets go of tails, publishes its numbers, falls
// asleep.

struct Upkeep {
  /// Numbers changed since they were last published.
  var isDirty = true
  /// So did the places that a backlog is reckoned from.
  var hasMoved = true
  /// When something has to be looked after; nil: nothing has.
  var due: Duration?
  var idleSince: Duration?
  /// Sums of dispatchers that are no more.
  var redeliveriesBefore = 0
  var acked = 0
  private var lastSweep = Duration.zero

  mutating func begin() {
    isDirty = true
    hasMoved = true
    due = nil
    idleSince = nil
  }

  mutating func forget(_ core: Dispatcher?) {
    redeliveriesBefore += core?.summary.redeliveries ?? 0
  }

  /// True once in a while.
  mutating func isSweepDue(_ now: Duration, every interval: Duration) -> Bool {
    guard now - lastSweep >= interval else { return false }
    lastSweep = now
    return true
  }
}

extension SubscriptionOwner {
  private static let publishEvery = Duration.milliseconds(250)

  /// At the end of a turn: sees to it that there is a next one when it is needed.
  func keepUp(_ now: Instants) {
    let time = now.monotonic
    if let due = upkeep.due, due <= time {
      upkeep.due = nil
      look(after: time)
      guard case .active = phase else { return }
    }
    func consider(_ due: Duration) { upkeep.due = min(upkeep.due ?? due, due) }
    if upkeep.isDirty { consider(time + Self.publishEvery) }
    if let since = fetching.idleSince { consider(since + tuning.followingIdleMax) }
    if roster.hasPullers { consider(time + tuning.idleMax / 12) }
    if roster.isEmpty, line.isEmpty {
      let since = upkeep.idleSince ?? time
      upkeep.idleSince = since
      consider(since + tuning.idleMax)
    } else {
      upkeep.idleSince = nil
    }
  }

  private func look(after time: Duration) {
    if upkeep.isDirty { publishFigures() }
    if let since = fetching.idleSince, since + tuning.followingIdleMax <= time {
      cancelFollowings()
      cachedChunks?.clear()
    }
    if upkeep.isSweepDue(time, every: tuning.idleMax / 12) { forgetIdleConsumers(time) }
    if let since = upkeep.idleSince, since + tuning.idleMax <= time { fallAsleep() }
  }

  private func forgetIdleConsumers(_ time: Duration) {
    let idle = roster.all.filter { consumer in
      consumer.push == nil && consumer.pullsWaiting == 0 && consumer.pendingDeliveries == 0
        && consumer.lastSeenMonotonic + tuning.idleMax <= time
        && consumer.id.map { core!.inFlight(of: $0) == 0 } ?? true
    }
    for consumer in idle { remove(consumer) }
  }

  /// Shows the numbers as they are to whoever asks without coming here.
  func publishFigures() {
    upkeep.isDirty = false
    upkeep.hasMoved = false
    guard let core, let stream else { return }
    let summary = core.summary
    let own = summary.cursors.prefix(stream.shards.count)
    var numbers = SubscriptionStats.Snapshot(floors: own.map(\.floor))
    numbers.settledAbove = own.reduce(0) { $0 + $1.settled }
    numbers.inFlight = summary.inFlight
    numbers.counts = counts(summary, core.history)
    stats.publish(numbers)
    for (cursor, shard) in zip(own, stream.shards) where cursor.floor < shard.tail {
      guard let chunk = cachedChunks?.chunk(shard.index, at: cursor.floor) else { continue }
      learnOldest(cursor.floor, inShard: shard.index, chunk)
    }
  }

  /// `chunk` holds the first record of a shard that is not settled: its time is what a backlog's age is reckoned from.
  func learnOldest(_ floor: Offset, inShard shard: Int, _ chunk: FrameChunk) {
    chunk.forEachRecord(from: floor) { record in
      stats.setOldest(shard, floor, record.timestamp)
      return false
    }
  }

  func counts(_ summary: DispatchSummary, _ history: DispatchHistory) -> SubscriptionCounts {
    var counts = SubscriptionCounts()
    counts.acked = upkeep.acked
    counts.redeliveries = upkeep.redeliveriesBefore + summary.redeliveries
    counts.deadLetters = history.deadLetterCount
    counts.dropped = history.droppedCount
    counts.missed = history.gapRecords
    return counts
  }

  /// As it stands now.
  var backlog: Backlog {
    guard let engine, let stream else { return Backlog(records: 0, oldestAge: nil) }
    if upkeep.hasMoved { publishFigures() }
    var readsLeft = Engine.statsReadsMax
    return engine.backlog(of: subscription, in: stream, readsLeft: &readsLeft)
      ?? Backlog(records: 0, oldestAge: nil)
  }
}

// MARK: - Failures in a row
//
// Tries of one thing that fail in a row: why the last one did, and when the next is due.

struct RetryState {
  private(set) var reason: String?
  private(set) var retryAt: Duration?
  private var failures = 0

  mutating func fail(_ reason: String, now: Duration, _ tuning: SubscriptionTuning) {
    self.reason = reason
    failures += 1
    retryAt = now + tuning.retryDelay(afterFailures: failures)
  }

  mutating func succeed() {
    reason = nil
    failures = 0
  }

  /// The time of the next try comes.
  mutating func tick(_ now: Duration) {
    if let due = retryAt, due <= now { retryAt = nil }
  }

  /// No try is due yet.
  var isBackingOff: Bool { retryAt != nil }
}
