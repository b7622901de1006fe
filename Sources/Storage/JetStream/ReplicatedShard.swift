// One shard of the cluster's store: performs the I/O for its takeover and its writer, and notifies its owner.
import NIOCore
import StorageCore
import Wire

/// Executes the steps that `ShardTakeover` and `ShardWriter` return. Confined to the shard's executor.
///
/// Invariants, in addition to the writer's:
/// - A takeover runs only while the shard has no active writer and is not being released.
/// - The writer's state describes the locator's log, and a relocation job exists only while the shard is writable.
/// - No writer has an epoch above `epoch`, and a removed shard has no writer.
final class ReplicatedShard {
  private struct Takeover {
    var core: ShardTakeover
    var client: any LogClient
    var start: Duration
    var reply: @Sendable (Result<ShardRecovery, LogError>) -> Void
  }

  /// A copy whose marker is being appended.
  private struct PendingRelocation {
    var relocation: Relocation
    var target: any ShardMessages
    var reply: @Sendable (Bool) -> Void
  }

  let id: ShardID
  let names: ShardLogNames
  private(set) var locator: ShardLocator
  /// The monotonic time of the last read or write.
  var lastUse = Duration.zero
  /// Requests in flight keep the loop alive.
  unowned let loop: StoreLoop
  /// The highest epoch for which the shard was opened on this node.
  private(set) var epoch = Epoch(0)
  private(set) var client: (any LogClient)?
  private var takeover: Takeover?
  /// Kept after it has ended, for reads and to speed up the next takeover.
  private(set) var writer: ShardWriter?
  /// Identifies the current request. Replies to earlier ones are ignored.
  private var lastRequest: UInt64 = 0
  private var requestStart = Duration.zero
  /// The last message that was sent. Its retries bypass admission, because it may already be stored.
  private var sentMessageID: String?

  private var steps = CircularBuffer<ShardWriter.Step>()
  private var isPerformingSteps = false
  private var isFlushQueued = false
  private var isReleasing = false
  /// Jobs to run once the current release or takeover has completed.
  private var whenSettled: [() -> Void] = []
  private(set) var isRemoved = false
  private(set) lazy var reader = ReplicatedShardReader(self)

  var job: RelocationJob?
  /// Why the last job failed, if no caller was waiting for it.
  var unreportedFailure: ScrubFailure?
  /// The latest erasure of which the shard is known to have no records.
  var searchedThrough: UInt64 = 0
  private var pendingRelocation: PendingRelocation?
  private var isCheckingLocation = false

  init(_ id: ShardID, loop: StoreLoop) {
    self.id = id
    self.loop = loop
    names = ShardLogNames(id)
    locator = loop.locator(of: id)
  }

  var confined: Confined<ReplicatedShard> { Confined(self, to: loop.executor) }
  /// True if the shard has no active writer, no takeover and no waiting jobs.
  var isInactive: Bool {
    takeover == nil && !isReleasing && whenSettled.isEmpty && (writer == nil || writer!.end != nil)
  }
  var isWritable: Bool { writer != nil && writer!.end == nil && !isReleasing }
  var isCommittingCopy: Bool { pendingRelocation != nil }
  /// Available once the first takeover has appended its epoch frame.
  var messages: any ShardMessages { locator.messages! }
  var queuedBytes: Int { writer?.queuedBytes ?? 0 }

  func open(
    epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    guard epoch >= self.epoch else {
      let owner = self.epoch
      return loop.executor.execute { reply(.failure(.fenced(by: owner))) }
    }
    self.epoch = epoch
    guard takeover == nil, !isReleasing else {
      return whenSettled.append { [unowned self] in
        open(epoch: epoch, client: client, reply: reply)
      }
    }
    guard writer == nil || writer!.end != nil else {
      // Release the previous owner first, so that its frames have an outcome. It cannot queue more.
      let former = self.client
      return release { [unowned self] in
        if let former, former !== client { former.log(id, undecided: .fenced(by: epoch)) }
        open(epoch: epoch, client: client, reply: reply)
      }
    }
    if writer == nil { locator = loop.locator(of: id) } else { locator.discardAddresses() }
    let core = makeTakeover(epoch, for: client)
    takeover = Takeover(core: core, client: client, start: loop.time.monotonic, reply: reply)
    issueUnlessRelocated(core.start)
    checkInvariants()
  }

  private func makeTakeover(_ epoch: Epoch, for client: any LogClient) -> ShardTakeover {
    var core = ShardTakeover(
      id, epoch: epoch, names: names, known: writer?.state, run: loop.random.next(),
      lostAfter: loop.options.lostAfter, now: loop.time.now, monotonic: loop.time.monotonic)
    core.retention = client.retention
    core.isCopy = locator.relocation != nil
    core.mayBeRecreated = !core.isCopy && loop.context.relocations.isEnabled
    return core
  }

  private func advanceTakeover(_ reply: LogReply) {
    if let name = locator.messages?.name { takeover!.core.logName = name }
    switch takeover!.core.receive(reply, now: loop.time.monotonic) {
    case .request(let request): issue(request)
    case .relocated(let relocation): follow(relocation)
    case .failed(let error):
      loop.counters.failedTakeovers.add(1)
      opened(.failure(error))
    case .done(let state):
      // The log was created by a version without the registry, or by a node that crashed before registering it.
      if !takeover!.core.isRegistered, !locator.isRegistered { locator.register { _ in } }
      writer = ShardWriter(
        state, epoch: takeover!.core.epoch, names: names, limits: loop.options.writerLimits,
        run: loop.random.next())
      client = takeover!.client
      loop.counters.openShards.add(1)
      let spent = loop.time.monotonic - takeover!.start
      loop.counters.takeoverLatency.withLock { $0.record(spent) }
      scheduleFenceCheck(state.sequence)
      opened(.success(state.recovery))
    }
  }

  private func opened(_ result: Result<ShardRecovery, LogError>) {
    let takeover = takeover!
    self.takeover = nil
    loop.counters.retries.add(takeover.core.retries)
    loop.counters.foreignMessages.add(takeover.core.foreignMessages)
    takeover.reply(result)
    proceed()
  }

  private func proceed() {
    let waiting = whenSettled
    whenSettled = []
    for next in waiting { next() }
  }

  /// Writes the queued frames and a state snapshot, and then stops writing.
  func release(then: @escaping () -> Void) {
    guard takeover == nil, !isReleasing else {
      return whenSettled.append { [unowned self] in release(then: then) }
    }
    guard writer != nil, writer!.end == nil else { return then() }
    job?.finish(.waiting(.shardMoving))
    isReleasing = true
    whenSettled.append(then)
    change { writer, now in writer.release(now: now) }
  }

  /// Stops all activity and notifications, because the shard's log is being deleted.
  func remove() {
    job?.finish(.waiting(.shardRemoved))
    (isRemoved, pendingRelocation) = (true, nil)
    client = nil
    loop.counters.queuedBytes.add(-queuedBytes)
    if writer != nil, writer!.end == nil { loop.counters.openShards.add(-1) }
    writer = nil
    reader.failReaders(.gone)
    if let takeover {
      self.takeover = nil
      loop.executor.execute { [reply = takeover.reply] in reply(.failure(.gone)) }
    }
    proceed()
  }

  func append(_ frame: Frame) {
    // Drop the frames of a fenced owner, which has already been notified.
    guard writer != nil, frame.epoch >= epoch else { return }
    let before = writer!.queuedBytes
    writer!.queue(frame)
    loop.counters.queuedBytes.add(writer!.queuedBytes - before)
    queueFlush()
  }

  func trim(before: Offset, epoch: Epoch) {
    guard let state = writer?.state else { return }
    let time = max(state.lastTimestamp, Timestamp(milliseconds: 0))
    append(
      FrameDraft.control(.trim).seal(
        shard: id, baseOffset: before, epoch: epoch, timestamp: time))
  }

  func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    writer?.expired(policy, now: now)
  }

  func requestSnapshot() {
    writer?.isSnapshotRequested = true
    queueFlush()
  }

  /// Defers the write, so that all frames queued in the same event-loop iteration share a message.
  private func queueFlush() {
    guard !isFlushQueued else { return }
    isFlushQueued = true
    let (shard, owner) = (confined, loop.confined)
    loop.executor.execute {
      withExtendedLifetime(owner) {
        shard.value.isFlushQueued = false
        shard.value.flush()
      }
    }
  }

  private func flush() {
    let isStorageLow = loop.logs.capacity?.isLow ?? false
    change { writer, now in
      writer.isStorageLow = isStorageLow
      writer.lastPooledSequence = locator.pooled.map { $0.movedAfter ?? .max }
      return writer.flush(now: now)
    }
  }

  /// Applies `decide` to the writer and performs the steps that it returns.
  private func change(_ decide: (inout ShardWriter, Duration) -> [ShardWriter.Step]) {
    guard writer != nil else { return }
    let before = (writer!.queuedBytes, writer!.retries, writer!.foreignMessages)
    let wasOpen = writer!.end == nil
    let next = decide(&writer!, loop.time.monotonic)
    loop.counters.queuedBytes.add(writer!.queuedBytes - before.0)
    loop.counters.retries.add(writer!.retries - before.1)
    loop.counters.foreignMessages.add(writer!.foreignMessages - before.2)
    if wasOpen, let end = writer!.end {
      loop.counters.openShards.add(-1)
      if case .lost = end { loop.counters.lostShards.add(1) }
      job?.finish(.waiting(.shardReopening))
    }
    steps.append(contentsOf: next)
    // A notified client may append reentrantly. The resulting steps must run after those already queued.
    guard !isPerformingSteps else { return }
    isPerformingSteps = true
    while let step = steps.popFirst() { perform(step) }
    isPerformingSteps = false
    if writer?.end != nil { pendingRelocation = nil }
    checkInvariants()
  }

  private func checkInvariants() {
    guard Invariants.isEnabled, let writer else { return }
    writer.checkInvariants()
    precondition(takeover == nil || writer.end != nil && !isReleasing, "a takeover overlaps writes")
    precondition(writer.epoch <= epoch && !isRemoved, "shard \(id) has an invalid writer")
    precondition(job == nil || isWritable, "a relocation has outlived its writer")
  }

  private func perform(_ step: ShardWriter.Step) {
    switch step {
    case .request(let request): issue(request)
    case .committed(let frames, let sequence):
      loop.counters.messages.add(1)
      loop.counters.frames.add(frames.count)
      loop.counters.bytes.add(frames.reduce(0) { $0 + $1.byteCount })
      let chunk = FrameChunk(frames)
      if !chunk.isEmpty { loop.recent.append(chunk, at: sequence, of: id) }
      client?.log(id, committed: frames)
    case .trimmed:
      guard let summary = writer?.state.summary else { return }
      client?.log(id, trimmed: summary.earliest, bytes: summary.bytes)
    case .undecided(let error): client?.log(id, undecided: error)
    case .purge(let frames, let snapshots):
      messages.purge(frames: frames, snapshots: snapshots)
    case .relocated(let isCommitted): relocationEnded(isCommitted)
    case .settled:
      isReleasing = false
      client = nil
      proceed()
    }
  }

  /// An idle owner has no append that could fail, so after a pause it could miss a takeover. If nothing was written
  /// since the message `last`, it therefore polls the log for messages from other owners.
  private func scheduleFenceCheck(_ last: UInt64) {
    let (owner, epoch) = (loop.confined, epoch)
    let check = Confined(
      { [weak self] in self?.checkIfFenced(after: last, epoch) }, to: loop.executor)
    loop.executor.schedule(
      after: locator.isInPool ? loop.pooledCheckInterval : loop.options.lookEvery
    ) {
      withExtendedLifetime(owner) { check.value() }
    }
  }

  private func checkIfFenced(after last: UInt64, _ epoch: Epoch) {
    guard let writer, writer.end == nil, writer.epoch == epoch, takeover == nil else { return }
    let now = writer.state.sequence
    scheduleFenceCheck(now)
    guard now == last, writer.isIdle, !isReleasing else { return }
    // Purges records that were trimmed before storage became low.
    if loop.logs.capacity?.isLow == true { queueFlush() }
    let (shard, owner, log) = (confined, loop.confined, locator.log)
    messages.read(from: now + 1, snapshotsOnly: false, on: loop.executor) { result in
      withExtendedLifetime(owner) {
        let shard = shard.value
        guard shard.takeover == nil, shard.writer?.epoch == epoch, shard.locator.log == log else {
          return
        }
        if result.failure == .noLog { shard.checkLocation() }
        guard case .success(let messages) = result, !messages.isEmpty else { return }
        shard.change { writer, _ in writer.observe(messages) }
      }
    }
  }

  private func issue(_ request: LogRequest) {
    lastRequest += 1
    requestStart = loop.time.monotonic
    lastUse = requestStart
    let (number, shard, owner) = (lastRequest, confined, loop.confined)
    send(request) { reply in
      withExtendedLifetime(owner) { shard.value.receive(reply, to: number) }
    }
    // The request may keep failing because the log was deleted after a relocation.
    if case .wait = request { checkLocation() }
  }

  func send(_ request: LogRequest, deliver: @escaping @Sendable (LogReply) -> Void) {
    let executor = loop.executor
    switch request {
    case .wasCreated: locator.wasCreated { deliver(.wasCreated($0)) }
    case .register: locator.register { deliver(.registered($0)) }
    case .confirm: locator.confirm { deliver(.confirmed($0)) }
    case .create: locator.create { deliver(.created($0)) }
    case .append(let append): admit(append) { deliver(.appended($0)) }
    case .lastSnapshot: messages.lastSnapshot { deliver(.lastSnapshot($0)) }
    case .read(let first, let snapshotsOnly):
      messages.read(from: first, snapshotsOnly: snapshotsOnly, on: executor) {
        deliver(.messages($0))
      }
    case .wait(let delay): executor.schedule(after: delay) { deliver(.waited) }
    }
  }

  private typealias AppendReply = @Sendable (Result<UInt64, ReplicatedLogError>) -> Void

  /// Sends `append`, unless it would use space that is reserved for deletion.
  private func admit(_ append: LogAppend, reply: @escaping AppendReply) {
    guard let capacity = loop.logs.capacity, append.id != sentMessageID else {
      return send(append, reply: reply)
    }
    let (shard, owner) = (confined, loop.confined)
    switch append.purpose {
    case .proof where capacity.isReserveLow:
      // Reads continue after `.refused`. They cannot be stale, because no node admits records now.
      owner.executor.execute { reply(.failure(.refused(capacity.explanation))) }
    case .proof, .maintenance: send(append, reply: reply)
    case .records:
      let bytes = append.payload.reduce(Self.messageOverheadBytes) { $0 + $1.readableBytes }
      let sendAdmitted: @Sendable () -> Void = {
        withExtendedLifetime(owner) {
          shard.value.send(append) { result in
            capacity.settle(bytes)
            reply(result)
          }
        }
      }
      capacity.admit(bytes) { isAdmitted in
        guard isAdmitted else {
          return owner.executor.execute { reply(.failure(.full(capacity.explanation))) }
        }
        if owner.executor.isCurrent { sendAdmitted() } else { owner.executor.execute(sendAdmitted) }
      }
    }
  }

  /// An upper bound on what NATS stores with each message: its subject, headers and record header.
  private static let messageOverheadBytes = 512

  private func send(_ append: LogAppend, reply: @escaping AppendReply) {
    sentMessageID = append.id
    locator.append(append, reply: reply)
  }

  private func receive(_ reply: LogReply, to number: UInt64) {
    guard number == lastRequest, !isRemoved else { return }
    // Accept only one reply, because a connection that breaks during a response can also report a failure.
    lastRequest += 1
    if case .appended(.success) = reply {
      let spent = loop.time.monotonic - requestStart
      loop.counters.appendLatency.withLock { $0.record(spent) }
    }
    if takeover != nil { return advanceTakeover(reply) }
    change { writer, now in writer.receive(reply, now: now) }
  }
}

// MARK: - Relocation

extension ReplicatedShard {
  /// While appends are held, the writer only completes the message or the snapshot that it has begun.
  func holdAppends(_ isHeld: Bool) {
    guard writer != nil, writer!.isHeld != isHeld else { return }
    writer!.isHeld = isHeld
    if !isHeld { queueFlush() }
  }

  /// Ends the log with a marker and continues in `target`, which has `state`. Does not reply if the writer ends first.
  func relocate(
    to relocation: Relocation, _ target: any ShardMessages, _ state: ShardLogState,
    reply: @escaping @Sendable (_ isCommitted: Bool) -> Void
  ) {
    pendingRelocation = PendingRelocation(relocation: relocation, target: target, reply: reply)
    let marker = ByteBuffer(string: relocation.text)
    change { writer, now in writer.relocate(marker: marker, to: state, now: now) }
  }

  private func relocationEnded(_ isCommitted: Bool) {
    guard let pending = pendingRelocation.take(), !isRemoved else { return }
    if isCommitted {
      locator.follow(pending.relocation, through: pending.target)
      reader.restart()
    }
    loop.executor.execute { [reply = pending.reply] in reply(isCommitted) }
  }

  private func issueUnlessRelocated(_ request: LogRequest) {
    guard loop.context.relocations.isEnabled else { return issue(request) }
    lastRequest += 1
    let number = lastRequest
    lookUpLocation { [self] in if number == lastRequest, !isRemoved { issue(request) } }
  }

  private func checkLocation() {
    guard !isCheckingLocation, loop.context.relocations.isEnabled else { return }
    isCheckingLocation = true
    lookUpLocation { [self] in isCheckingLocation = false }
  }

  /// A failed or outdated lookup is harmless, because a former log ends with a marker or does not exist.
  private func lookUpLocation(then next: @escaping () -> Void) {
    let owner: StoreLoop = loop
    owner.context.relocated.entry(of: id) { [self] result in
      withExtendedLifetime(owner) {
        if case .success(let entry) = result, entry.needsRepair, !isRemoved {
          // After a failure, the next takeover or erasure repairs the entry.
          owner.context.relocated.update(id, run: owner.random.next(), reply: { _ in }) {
            $0.needsRepair ? nil : .sequenceMoved
          }
        }
        if let found = (try? result.get())?.relocation, found.log.number > locator.log.number {
          follow(found)
        }
        next()
      }
    }
  }

  /// Handles a relocation that another writer has committed.
  private func follow(_ relocation: Relocation) {
    guard !isRemoved else { return }
    lastRequest += 1
    guard let epoch = takeover?.core.epoch else {
      return change { writer, _ in writer.abandon(to: relocation.log.epoch) }
    }
    writer = nil
    locator.follow(relocation)
    reader.restart()
    let core = makeTakeover(epoch, for: takeover!.client)
    takeover!.core = core
    issue(core.start)
  }
}

extension JetStreamOptions {
  fileprivate var writerLimits: ShardWriter.Limits {
    var limits = ShardWriter.Limits()
    limits.messageBytes = messageBytes
    limits.frameBytesMax = frameBytesMax
    limits.stateEveryBytes = stateEveryBytes
    limits.stateAfterTrimBytes = stateAfterTrimBytes
    limits.lostAfter = lostAfter
    return limits
  }
}
