// The state machine of a subscription: leases records to consumers and applies the outcome of each delivery.
import EngineCore
import Wire

/// A deterministic core that performs no I/O. `RecordScheduler` chooses records, `LeaseTable` and `BatchTable` track
/// who holds them, and `ChangeLog` collects what must be journaled. This type implements the transitions that involve
/// several of them. The work per record is constant, except for the logarithmic timer queue.
///
/// An acknowledgement releases its key and advances the floor only after its change set is `committed`, so a crash
/// cannot reorder the records of a key.
///
/// Invariants:
/// - In each cursor, `floor <= scanOffset <= fetched <= end`, and every unsettled record in the window has a slot.
/// - The record at the floor is not durably settled.
/// - Each in-flight record belongs to one current lease, and each parked record belongs to a batch without a lease.
/// - The in-flight records of one key in one cursor all belong to the same delivery.
/// - Only waiting records are in a ready queue.
/// - The counters of the scheduler, the cursors, the leases and the consumers match the slots.
struct Dispatcher {
  /// How a delivery ended without success. Delays are in nanoseconds.
  private enum Failure {
    /// Counts towards `maxDeliveries`. A nil delay means the policy's backoff.
    case failed(delay: Int64?)
    /// The consumer stopped responding while it held several records, so no failure is counted against any of them.
    /// The first time, the consumer itself is the likely cause. The second time, the records are isolated.
    case unattributed
    /// The delivery is undone and is not counted.
    case returned(delay: Int64)

    var countsAsDelivery: Bool { if case .returned = self { false } else { true } }
  }

  private static let tooManyDeliveries = "max_deliveries"

  var policy: DispatchPolicy {
    didSet { precondition(policy.ordering == oldValue.ordering, "the ordering cannot be changed") }
  }
  /// Part of every `AckID`, so that the IDs of other dispatchers are stale.
  let epoch: UInt32
  private(set) var scheduler: RecordScheduler
  private(set) var changeLog: ChangeLog
  private var leases: LeaseTable
  private(set) var batches: BatchTable
  private var deadLetters: DeadLetterQueue
  private var nextCursor: UInt32
  /// Whether skipped records are journaled even if there is no other change.
  private(set) var savesSkipped = false

  /// Resumes from `state`.
  /// - Parameters:
  ///   - undeliverable: The value for `state`, if the caller has already computed it.
  ///   - firstLease: The serial of the first lease: 1, or the `nextLease` of the owner's previous dispatcher.
  init(
    _ policy: DispatchPolicy, epoch: UInt32, state: DispatchState,
    undeliverable: UndeliverableOffsets? = nil, firstLease: UInt64, now: Instants
  ) {
    self.policy = policy
    self.epoch = epoch
    scheduler = RecordScheduler(
      state.cursors, undeliverable: undeliverable ?? UndeliverableOffsets(state))
    changeLog = ChangeLog(history: state.history)
    leases = LeaseTable(firstSerial: firstLease)
    batches = BatchTable(nextID: state.nextBatch)
    deadLetters = DeadLetterQueue(state.undeliverable, next: state.nextDeadLetter)
    nextCursor = state.nextCursor
    for batch in state.batches {
      let index = batches.restore(batch, now)
      for members in batch.members { scheduler.restore(members, of: index) }
    }
  }

  // MARK: Consumers

  /// Adds a consumer that may hold up to `share` records, and never more than its fair share of `maxInFlight`.
  /// - Parameter isConnection: Whether all of the consumer's leases fail together if it disconnects.
  mutating func join(share: Int?, isConnection: Bool = false) -> ConsumerID {
    leases.addConsumer(share: share, isConnection: isConnection)
  }

  /// A waiting consumer counts towards the fair share even if it holds no records.
  mutating func setWaiting(_ isWaiting: Bool, _ consumer: ConsumerID) {
    leases.setWaiting(isWaiting, consumer)
  }

  /// Removes a consumer. Its records are redelivered, either as failures or as if they had never been delivered.
  mutating func leave(_ consumer: ConsumerID, countsAsFailure: Bool, now: Instants) {
    let isUnattributed = leases.losesSeveralLeasesAtOnce(consumer)
    while let lease = leases.oldestLease(of: consumer) {
      let failure = isUnattributed ? .unattributed : failureForTimeout(of: lease)
      fail(lease: lease, countsAsFailure ? failure : .returned(delay: 0), now)
    }
    leases.removeConsumer(consumer)
  }

  func credit(of consumer: ConsumerID) -> Int {
    leases.credit(of: consumer, maxInFlight: policy.maxInFlight)
  }

  // MARK: Timers

  /// The earliest time on the monotonic clock at which `tick` may have work.
  var nextDue: Duration? {
    let (deadline, timer) = (
      leases.firstToExpire.map { leases[$0].deadline }, scheduler.timers.first?.due
    )
    return (deadline ?? timer).map { .nanoseconds(min($0, timer ?? $0)) }
  }

  /// Expires leases and ends backoffs, in the order of their due times.
  mutating func tick(now: Instants) {
    while true {
      let timer = scheduler.timers.first
      if let lease = leases.firstToExpire, now.hasReached(leases[lease].deadline),
        timer.map({ (leases[lease].deadline, leases[lease].sequence) < ($0.due, $0.sequence) })
          ?? true
      {
        fail(lease: lease, failureForTimeout(of: lease), now)
        continue
      }
      guard let timer, now.hasReached(timer.due) else { return }
      scheduler.timers.removeFirst()
      scheduler.steps &+= 1
      switch timer.kind {
      case .lease:
        if leases.timerFired(timer) {
          fail(lease: timer.index, failureForTimeout(of: timer.index), now)
        }
      case .record, .keyQueue: scheduler.timerFired(timer, now)
      case .batch: batches.timerFired(for: timer.index, now)
      }
    }
  }

  // MARK: Fetched and trimmed records

  /// The number of records that consumers could accept in addition to those that are already fetched.
  var demand: Int { max(0, policy.maxInFlight - leases.inFlight - available) }

  /// An upper bound on the records that can be leased now. Unscanned records may turn out to be blocked by their key.
  var ready: Int { max(0, min(policy.maxInFlight - leases.inFlight, available)) }

  private var available: Int {
    scheduler.unscannedCount + scheduler.queuedCount + batches.readyRecords
  }

  /// Returns the next offset to fetch and the number of records that fit. Returns nil if the window is full, or if
  /// the cursor is a replay that is completely fetched or has finished.
  func fetchWindow(_ cursor: CursorID) -> (offset: Offset, capacity: Int)? {
    scheduler.index(of: cursor).flatMap {
      scheduler.cursors[$0].fetchWindow(windowMax: UInt64(policy.windowMax))
    }
  }

  mutating func takeScanCounts() -> (scanned: Int, leased: Int) { scheduler.takeScanCounts() }

  /// Adds fetched records, which must start at the offset that `fetchWindow` returned.
  /// - Parameters:
  ///   - keys: The key hash of each record, or 0 for no key. Only required for ordering by key.
  ///   - matches: The records that pass the filter, in order, or nil if there is no filter. The others are settled
  ///     without a delivery, unless they belong to a batch.
  ///   - failures: The records that become undeliverable because the filter raised an error for them, in order.
  mutating func arrived(
    _ cursor: CursorID, _ offsets: Range<Offset>, keys: [UInt64], matches: [Offset]? = nil,
    failures: ArraySlice<FilterResult.Failure> = [], now: Instants
  ) {
    let index = scheduler.existingIndex(of: cursor)
    let start = offsets.lowerBound.rawValue
    let end = min(offsets.upperBound.rawValue, scheduler.cursors[index].end)
    precondition(start == scheduler.cursors[index].nextFetch, "\(start) is not the next offset")
    guard start < end else { return }
    let ordering = policy.ordering
    precondition(
      ordering != .key || keys.count == offsets.upperBound.distance(from: offsets.lowerBound),
      "a key hash is required for each record")
    scheduler.admit(start..<end, to: index, &batches, now, matches: matches) { offset in
      ordering == .key ? keys[Int(offset - start)] : ordering == .shard ? 1 : 0
    }
    guard matches != nil else { return }
    var failures = failures
    for offset in start..<end {
      let failure = failures.first?.offset.rawValue == offset ? failures.popFirst() : nil
      let record = RecordRef(cursorIndex: index, offset: offset)
      guard scheduler.cursors[index].holds(offset), scheduler[record].isRejected else { continue }
      reject(record, reason: failure?.message, now)
    }
  }

  /// Skips a record that does not match the filter, or makes it undeliverable if there is a `reason`.
  private mutating func reject(_ record: RecordRef, reason: String?, _ now: Instants) {
    guard let reason else { return scheduler.skip(record, now) }
    markUndeliverable(record, reason: reason, now)
  }

  /// Settles the shard's next records below `end`, which do not match the filter, in constant time. They are journaled
  /// with the next change, or after `saveSkipped`. Returns whether there were any.
  mutating func skipUnmatched(inShard index: Int, to end: Offset) -> Bool {
    let before = scheduler.filtered
    scheduler.skipUnfetched(in: index, to: end.rawValue)
    return scheduler.filtered > before
  }

  /// Returns whether this call has caused a change to drain.
  mutating func saveSkipped() -> Bool {
    defer { savesSkipped = scheduler.hasSkipped }
    return scheduler.hasSkipped && !savesSkipped
  }

  /// Handles a trim of the shard. Unsettled records below the offset become a gap, and their ack IDs become stale.
  mutating func missing(_ cursor: CursorID, below: Offset, now: Instants) {
    let index = scheduler.existingIndex(of: cursor)
    let (floor, fetched) = (scheduler.cursors[index].floor, scheduler.cursors[index].fetched)
    let end = min(below.rawValue, scheduler.cursors[index].end)
    guard end > floor else { return }
    var unsettled: [UInt64] = []
    for position in scheduler.cursors[index].slots.positions(from: floor, to: end) {
      let offset = scheduler.cursors[index].slots.offset(at: position)
      let record = RecordRef(cursorIndex: index, offset: offset)
      let slot = scheduler[record]
      if slot.state == .inFlight {
        let batch = leases[slot.holder].batch
        removeFromLease(record)
        if let batch { batches.removeMember(of: batch, &changeLog) }
      } else if slot.state == .parked {
        batches.removeMember(of: slot.holder, &changeLog)
      }
      if slot.state == .waiting || slot.state == .inFlight || slot.state == .parked {
        unsettled.append(offset)
      }
      scheduler.discard(record, now)
    }
    var gap = OffsetRanges(offsets: unsettled)
    if end > fetched {
      for (offsets, batch) in scheduler.cursors[index].restored.members(from: fetched, to: end) {
        let count = offsets.upperBound.distance(from: offsets.lowerBound)
        batches.removeUnfetchedMembers(count, of: batch, &changeLog, &scheduler.timers, now)
      }
      gap.formUnion(scheduler.cursors[index].unsettled(from: fetched, to: end).ranges)
    }
    scheduler.drop(below: end, in: index)
    deadLetters.detach(cursor, below: Offset(end))
    changeLog.trimmed(
      gap, of: cursor, shardIndex: scheduler.cursors[index].shardIndex, below: Offset(end))
    scheduler.removeIfFinished(index)
  }

  /// Adds a cursor that redelivers `offsets` of a shard, or those of them that are in `only`.
  mutating func addReplay(shardIndex: Int, offsets: Range<Offset>, only: OffsetRanges?) -> CursorID
  {
    precondition(!offsets.isEmpty, "a replay must not be empty")
    let state = CursorState(
      cursor: CursorID(nextCursor), shardIndex: shardIndex, end: offsets.upperBound,
      only: only?.clamped(to: offsets), floor: offsets.lowerBound)
    nextCursor += 1
    changeLog.replayStarted(state)
    scheduler.removeIfFinished(scheduler.insert(state))
    return state.cursor
  }

  // MARK: Leasing

  /// Leases up to `countMax` records within the consumer's credit. Redeliveries come first, and cursors take turns.
  /// - Parameters:
  ///   - asBatch: Whether the records are retried together. A batch that is due for a retry comes first, unchanged.
  ///   - newFirst: Whether records that were never delivered take priority over redeliveries.
  mutating func lease(
    _ consumer: ConsumerID, max countMax: Int, asBatch: Bool, newFirst: Bool = false, now: Instants
  ) -> DispatchLease? {
    let credit = credit(of: consumer)
    let countMax = min(countMax, credit)
    guard countMax > 0, !isDeadLetterQueueFull else { return nil }
    if newFirst, scheduler.unscannedCount > 0 {
      var draft = leases.draft(for: consumer)
      draft.isBatch = asBatch
      scheduler.pickUnscanned(into: &draft, countMax: countMax, now)
      if let lease = grant(&draft, asBatch: asBatch, now) { return lease }
    }
    while let batch = batches.firstReady() {
      // A batch that exceeds the credit is delivered when nothing else is in flight, or it would block forever.
      if asBatch, batches[batch].memberCount > credit, leases.inFlight > 0 { return nil }
      batches.removeFirstReady()
      if asBatch { return redeliver(batch, to: consumer, now) }
      // The subscription no longer delivers batches.
      dissolve(batch, now)
    }
    var draft = leases.draft(for: consumer)
    draft.isBatch = asBatch
    scheduler.pickReady(into: &draft, countMax: countMax, now)
    scheduler.pickUnscanned(into: &draft, countMax: countMax, now)
    return grant(&draft, asBatch: asBatch, now)
  }

  private mutating func redeliver(_ batch: UInt32, to consumer: ConsumerID, _ now: Instants)
    -> DispatchLease
  {
    var draft = leases.draft(for: consumer)
    var members = members(ofParked: batch)
    while let record = members.next(&scheduler) {
      scheduler.pick(record, into: &draft)
      // Retries are counted in the batch and not in its records.
      scheduler[record].deliveries -= 1
    }
    guard let lease = grant(&draft, asBatch: true, existing: batch, now) else {
      preconditionFailure("a ready batch has no members")
    }
    return lease
  }

  /// Turns a draft into a lease, or returns nil if it is empty. An isolated record never forms a batch.
  private mutating func grant(
    _ draft: inout LeaseDraft, asBatch: Bool, existing: UInt32? = nil, _ now: Instants
  ) -> DispatchLease? {
    scheduler.close(&draft, asBatch: asBatch)
    let deadline = policy.ackDeadline.map { now.due(after: $0.nanoseconds) }
    guard leases.grant(draft, deadline: deadline, &scheduler.timers) else { return nil }
    var lease = DispatchLease(
      serial: draft.serial, deadline: deadline.map { .nanoseconds($0) }, pieces: draft.pieces,
      count: draft.count)
    guard asBatch, !draft.isIsolated else { return lease }
    let index = existing ?? batches.form(from: draft, &changeLog)
    batches[index].lease = draft.index
    leases[draft.index].batch = index
    let batch = batches[index]
    (lease.batch, lease.isNewBatch, lease.mayShrink) = (batch.id, !batch.isDurable, existing == nil)
    for piece in lease.pieces.indices {
      for pick in lease.pieces[piece].picks.indices {
        lease.pieces[piece].picks[pick].delivery = batch.deliveries + 1
        lease.pieces[piece].picks[pick].failures = batch.failures
      }
    }
    return lease
  }

  private mutating func members(ofLease lease: UInt32) -> MemberIterator {
    MemberIterator(leases[lease].runs, in: .inFlight, holder: lease, &scheduler)
  }

  private mutating func members(ofParked batch: UInt32) -> MemberIterator {
    MemberIterator(batches[batch].runs, in: .parked, holder: batch, &scheduler)
  }

  private mutating func removeFromLease(_ record: RecordRef) {
    leases.removeRecord(from: scheduler.endFlight(of: record))
  }

  // MARK: Settling

  /// Applies the operations in the order ack, term, extend, nak, so that a nak cannot revoke a record that the same
  /// request acknowledges. The second use of an ID is stale.
  /// - Returns: The statuses in the order ack, nak, extend, term. For ack and term, `ok` must not be reported until
  ///   the next change set is durable.
  mutating func settle(_ request: Settlement, now: Instants) -> [SettleStatus] {
    var statuses = [SettleStatus](repeating: .stale, count: request.count)
    let firstExtension = request.ack.count + request.nak.count
    for (index, id) in request.ack.enumerated() {
      guard let record = leasedRecord(id) else { continue }
      removeFromLease(record)
      scheduler.acknowledge(record)
      statuses[index] = .ok
    }
    for (index, term) in request.term.enumerated() {
      guard let record = leasedRecord(term.id) else { continue }
      removeFromLease(record)
      markUndeliverable(record, reason: term.reason, now)
      statuses[firstExtension + request.extend.count + index] = .ok
    }
    var split: LeaseTable.SplitLease?
    for (index, extend) in request.extend.enumerated() {
      guard let record = leasedRecord(extend.id) else { continue }
      statuses[firstExtension + index] = .ok
      guard policy.ackDeadline != nil else { continue }
      let lease = scheduler[record].holder
      scheduler[record].holder = leases.extend(
        record, of: lease, by: extend.by, &split, &scheduler.timers, now)
    }
    for (index, nak) in request.nak.enumerated() {
      guard let record = leasedRecord(nak.id) else { continue }
      fail(record, .failed(delay: nak.delay?.nanoseconds), now, reason: nak.reason)
      statuses[request.ack.count + index] = .ok
    }
    return statuses
  }

  /// Settles all records that a lease still holds. Returns false if the lease has ended.
  mutating func settleLease(_ serial: UInt64, _ verdict: DeliveryOutcome, now: Instants) -> Bool {
    guard let lease = leases.index(of: serial) else { return false }
    switch (verdict, leases[lease].batch) {
    case (.delivered, let batch):
      if let batch { batches.end(batch, &changeLog) }
      var members = members(ofLease: lease)
      while let record = members.next(&scheduler) {
        removeFromLease(record)
        scheduler.acknowledge(record)
      }
    case (.retry(let after, let countsAsFailure), _):
      let delay = max(0, after.nanoseconds)
      fail(lease: lease, countsAsFailure ? .failed(delay: delay) : .returned(delay: delay), now)
    case (.exhausted(let reason), let batch?):
      batches.countFailure(of: batch)
      exhaust(batch, lease: lease, reason: reason, now)
    case (.exhausted(let reason), nil):
      var members = members(ofLease: lease)
      while let record = members.next(&scheduler) {
        removeFromLease(record)
        markUndeliverable(record, reason: reason, now)
      }
    case (.split, let batch?):
      batches.countFailure(of: batch)
      park(batch, lease: lease)
      dissolve(batch, now)
    case (.split, nil): fail(lease: lease, .failed(delay: 0), now)
    }
    return true
  }

  /// Undoes a lease that never reached its consumer. Its records are available again immediately.
  mutating func giveBack(_ serial: UInt64, now: Instants) {
    if let lease = leases.index(of: serial) { fail(lease: lease, .returned(delay: 0), now) }
  }

  /// Undoes the delivery of some records. Members of a batch can be returned only while `mayShrink` holds.
  mutating func giveBack(_ ids: [AckID], now: Instants) {
    for id in ids {
      guard let record = leasedRecord(id, includingBatches: true) else { continue }
      removeFromBatch(record)
      fail(record, .returned(delay: 0), now)
    }
  }

  /// Undoes a lease that never reached its consumer, because the filter rejects some of its records. Those are settled
  /// as in `arrived`, and the others are available again immediately. A batch ends, because its members change.
  mutating func giveBack(
    _ serial: UInt64, rejecting rejected: [(id: AckID, reason: String?)], now: Instants
  ) {
    guard let lease = leases.index(of: serial) else { return }
    if let batch = leases[lease].batch {
      var members = members(ofLease: lease)
      let state = batches[batch]
      batches.end(batch, &changeLog)
      leases[lease].batch = nil
      while let record = members.next(&scheduler) {
        scheduler[record].deliveries = UInt16(clamping: state.deliveries)
        scheduler[record].failures = UInt16(clamping: state.failures)
        if state.deliveries > 0 { journalAttempt(of: record, now) }
        // The lease counts as a delivery until it is undone below.
        scheduler[record].deliveries = UInt16(clamping: state.deliveries + 1)
      }
    }
    for (id, reason) in rejected {
      guard let record = leasedRecord(id) else { continue }
      removeFromLease(record)
      scheduler[record].deliveries -= 1
      reject(record, reason: reason, now)
    }
    giveBack(serial, now: now)
  }

  /// Returns the record if the ID belongs to its current delivery.
  private func leasedRecord(_ id: AckID, includingBatches: Bool = false) -> RecordRef? {
    guard id.epoch == epoch,
      let record = scheduler.record(at: id.offset.rawValue, in: CursorID(id.track)),
      case let slot = scheduler[record], slot.state == .inFlight,
      leases[slot.holder].serial == id.lease,
      includingBatches || leases[slot.holder].batch == nil
    else { return nil }
    return record
  }

  // MARK: Failed deliveries

  /// Classifies a lease whose consumer did not respond. The records of one key are processed in order, so the first
  /// unsettled one has failed. If the lease has several keys, any record may be the cause.
  private mutating func failureForTimeout(of lease: UInt32) -> Failure {
    guard leases[lease].batch == nil, leases[lease].recordCount > 1 else {
      return .failed(delay: nil)
    }
    var members = members(ofLease: lease)
    guard let first = members.next(&scheduler) else { return .failed(delay: nil) }
    while let record = members.next(&scheduler) {
      let keyQueue = scheduler[record].keyQueue
      if keyQueue == 0 || record.cursorIndex != first.cursorIndex
        || keyQueue != scheduler[first].keyQueue
      {
        return .unattributed
      }
    }
    return .failed(delay: nil)
  }

  private mutating func fail(lease: UInt32, _ failure: Failure, _ now: Instants) {
    if let batch = leases[lease].batch { return fail(batch: batch, lease: lease, failure, now) }
    var members = members(ofLease: lease)
    while let record = members.next(&scheduler) { fail(record, failure, now) }
  }

  /// Ends the delivery of one record, and revokes the later records of its key without counting a failure for them.
  private mutating func fail(
    _ record: RecordRef, _ failure: Failure, _ now: Instants, reason: String = ""
  ) {
    scheduler.steps &+= 1
    removeFromLease(record)
    var slot = scheduler[record]
    switch failure {
    case .failed:
      if slot.failures < .max { slot.failures += 1 }
      if let max = policy.maxDeliveries, Int(slot.failures) >= max {
        scheduler[record] = slot
        let text = Self.tooManyDeliveries + (reason.isEmpty ? "" : ": " + reason)
        markUndeliverable(record, reason: DeadLetter.shortened(text), now)
        return revoke(scheduler.requeue(after: record), in: record.cursorIndex, failure, now)
      }
    case .unattributed:
      // With `maxDeliveries` 1, isolate at once to keep the number of extra deliveries minimal.
      slot.isIsolated = slot.isIsolated || slot.deliveries > 1 || policy.maxDeliveries == 1
    case .returned: slot.deliveries -= 1
    }
    let delay = retryDelay(after: failure, failures: Int(slot.failures))
    slot.due = delay > 0 ? now.due(after: delay) : 0
    scheduler[record] = slot
    if failure.countsAsDelivery || delay > 0 { journalAttempt(of: record, now) }
    requeue(record, failure, now)
  }

  /// Makes a record that `waitingRetries` has just returned due, together with its batch.
  mutating func endBackoff(of retry: WaitingRetry, now: Instants) {
    guard !now.hasReached(retry.batch.map { batches[$0].due } ?? retry.due) else { return }
    if let batch = retry.batch {
      batches.retry(batch, after: 0, &scheduler.timers, now)
      return journalAttempt(ofBatch: batch, now)
    }
    let record = RecordRef(
      cursorIndex: scheduler.existingIndex(of: retry.cursor), offset: retry.offset.rawValue)
    changeLog.append(.attempted(retry.cursor, scheduler.endBackoff(of: record, now)))
  }

  private func retryDelay(after failure: Failure, failures: Int) -> Int64 {
    switch failure {
    case .failed(let delay?), .returned(let delay): delay
    case _ where policy.backoff.isEmpty: 0
    default: policy.backoff[min(max(failures, 1), policy.backoff.count) - 1].nanoseconds
    }
  }

  private mutating func requeue(_ record: RecordRef, _ failure: Failure, _ now: Instants) {
    revoke(scheduler.requeue(record, now), in: record.cursorIndex, failure, now)
    scheduler.scheduleKey(of: record, now)
  }

  /// Takes back records that must not overtake an earlier record of their key.
  private mutating func revoke(
    _ offsets: [UInt64], in cursorIndex: Int, _ failure: Failure, _ now: Instants
  ) {
    for offset in offsets {
      scheduler.steps &+= 1
      let record = RecordRef(cursorIndex: cursorIndex, offset: offset)
      let wasInFlight = scheduler[record].state == .inFlight
      if wasInFlight {
        removeFromBatch(record)
        removeFromLease(record)
        if !failure.countsAsDelivery { scheduler[record].deliveries -= 1 }
      }
      scheduler[record].state = .waiting
      scheduler[record].due = 0
      if wasInFlight, failure.countsAsDelivery { journalAttempt(of: record, now) }
    }
  }

  /// Queues a record for the dead-letter stream, or drops it. Its key stays blocked until that decision is durable.
  private mutating func markUndeliverable(_ record: RecordRef, reason: String, _ now: Instants) {
    let cursor = scheduler.cursors[record.cursorIndex].id
    let shardIndex = scheduler.cursors[record.cursorIndex].shardIndex
    let (offset, deliveries) = (Offset(record.offset), Int(scheduler[record].deliveries))
    if policy.hasDeadLetterStream {
      scheduler[record].state = .undeliverable
      scheduler[record].holder = Slot.undeliverableHolds
      let entry = deadLetters.markUndeliverable(
        cursor, shardIndex: shardIndex, offset: offset, deliveries: deliveries, reason: reason,
        at: now.wall)
      changeLog.append(.undeliverable(entry))
    } else {
      scheduler[record].state = .settling
      let entry = DispatchHistory.DeadLetter(
        serial: nil, shardIndex: shardIndex, offset: offset, deliveries: deliveries, reason: reason,
        at: now.wall, location: nil)
      changeLog.dropped(entry, of: cursor)
    }
  }

  private mutating func journalAttempt(of record: RecordRef, _ now: Instants) {
    changeLog.append(
      .attempted(
        scheduler.cursors[record.cursorIndex].id, scheduler[record].attempt(at: record.offset, now))
    )
  }

  // MARK: Failed batches

  private mutating func fail(batch: UInt32, lease: UInt32, _ failure: Failure, _ now: Instants) {
    if failure.countsAsDelivery {
      batches.countFailure(of: batch)
      if let max = policy.maxDeliveries, batches[batch].failures >= max {
        return exhaust(batch, lease: lease, reason: Self.tooManyDeliveries, now)
      }
    }
    park(batch, lease: lease)
    batches.retry(
      batch, after: retryDelay(after: failure, failures: batches[batch].failures),
      &scheduler.timers, now)
    if case .returned(delay: 0) = failure { return }
    journalAttempt(ofBatch: batch, now)
  }

  private mutating func journalAttempt(ofBatch batch: UInt32, _ now: Instants) {
    let state = batches[batch]
    changeLog.append(
      .batchTried(
        state.id, deliveries: state.deliveries, failures: state.failures,
        notBefore: now.notBefore(state.due)))
  }

  /// Ends the lease of a batch but keeps its members together.
  private mutating func park(_ batch: UInt32, lease: UInt32) {
    var members = members(ofLease: lease)
    while let record = members.next(&scheduler) {
      removeFromLease(record)
      scheduler[record].state = .parked
      scheduler[record].holder = batch
    }
    batches[batch].lease = nil
  }

  /// Handles a batch without further retries. A single record is undeliverable, and several are retried individually.
  private mutating func exhaust(_ batch: UInt32, lease: UInt32, reason: String, _ now: Instants) {
    guard batches[batch].memberCount == 1 else {
      park(batch, lease: lease)
      return dissolve(batch, now)
    }
    let deliveries = UInt16(clamping: batches[batch].deliveries)
    batches.end(batch, &changeLog)
    var members = members(ofLease: lease)
    while let record = members.next(&scheduler) {
      removeFromLease(record)
      scheduler[record].deliveries = deliveries
      markUndeliverable(record, reason: reason, now)
    }
  }

  /// Ends a parked batch. Its members inherit its counts and are redelivered individually and immediately.
  private mutating func dissolve(_ batch: UInt32, _ now: Instants) {
    let state = batches[batch]
    let all = members(ofParked: batch)
    batches.end(batch, &changeLog)
    // Update all members first, because requeuing one also requeues the later members with its key.
    var members = all
    while let record = members.next(&scheduler) {
      scheduler[record].deliveries = UInt16(clamping: state.deliveries)
      scheduler[record].failures = UInt16(clamping: state.failures)
      scheduler[record].isIsolated = true
      scheduler[record].due = 0
      journalAttempt(of: record, now)
    }
    members = all
    while let record = members.next(&scheduler) { requeue(record, .returned(delay: 0), now) }
  }

  /// Removes an in-flight record from its batch, if it has one. The record stays in its lease.
  private mutating func removeFromBatch(_ record: RecordRef) {
    guard let batch = leases[scheduler[record].holder].batch else { return }
    changeLog.removeMember(
      Offset(record.offset), of: scheduler.cursors[record.cursorIndex].id,
      fromBatch: batches[batch].id)
    batches.removeMember(of: batch, &changeLog)
  }

  // MARK: Journaling

  var hasUndrainedChanges: Bool {
    !changeLog.events.isEmpty || scheduler.cursors.contains { !$0.acked.isEmpty }
  }

  /// Returns the decisions since the last call, or nil if there are none. The caller must make each set durable, in
  /// order, and then call `committed`. If that fails, it must replace the dispatcher with one from the journal.
  mutating func drainChanges() -> DispatchChanges? {
    checkInvariants()
    var settled = scheduler.drainAcknowledged()
    if savesSkipped || !settled.isEmpty || !changeLog.events.isEmpty {
      scheduler.drainSkipped(into: &settled)
    }
    savesSkipped = false
    return changeLog.drain(settled: settled)
  }

  /// Applies the effects of the oldest drained change set, which is now durable.
  mutating func committed(now: Instants) {
    let set = changeLog.commit()
    for event in set.changes.events {
      switch event {
      case .undeliverable(let entry):
        deadLetters.durable(entry.serial)
        guard let cursor = entry.cursor,
          let record = scheduler.record(at: entry.offset.rawValue, in: cursor),
          scheduler[record].isHeld(as: .undeliverable, by: Slot.undeliverableHolds)
        else { continue }
        scheduler[record].holder = 0
        scheduler.releaseKey(of: record, now)
      case .dropped(let cursor, _, let offset, _, _, _):
        guard let record = scheduler.record(at: offset.rawValue, in: cursor) else { continue }
        scheduler.markSettled(CollectionOfOne(offset..<(offset + 1)), in: record.cursorIndex, now)
      case .batchFormed(let batch): batches.markDurable(id: batch.id)
      case .attempted, .deadLettered, .missing, .batchTried, .batchEnded, .cursorAdded,
        .cursorRemoved:
        break
      }
    }
    for (cursor, offset) in set.deadLettered {
      guard let index = scheduler.index(of: cursor) else { continue }
      scheduler.markDeadLettered(offset, in: index, isDurable: true)
    }
    for settled in set.changes.settled {
      guard let index = scheduler.index(of: settled.cursor) else { continue }
      scheduler.markSettled(settled.offsets.ranges, in: index, now)
    }
    checkInvariants()
  }

  /// Returns a snapshot that includes all drained change sets, even uncommitted ones.
  func state(now: Instants) -> DispatchState {
    precondition(!hasUndrainedChanges, "changes must be drained before a snapshot")
    var state = DispatchState(startOffsets: [])
    state.cursors = scheduler.orderedIndices
      .map { scheduler.cursors[$0].state(now, isBatchLease: { leases[$0].batch != nil }) }
      .filter { !$0.isFinished }
    state.undeliverable = Array(deadLetters.entries)
    state.nextDeadLetter = deadLetters.next
    state.batches = batches.states(in: scheduler, now)
    state.nextBatch = batches.nextID
    state.nextCursor = nextCursor
    state.history = history
    return state
  }

  // MARK: Dead letters

  /// The records whose failure reasons can quote them.
  var failedRecords: [RecordPosition] {
    let all =
      deadLetters.entries.map { ($0.shardIndex, $0.offset, $0.reason) }
      + history.deadLetters.map { ($0.shardIndex, $0.offset, $0.reason) }
    return all.filter { $0.2 != Self.tooManyDeliveries }.map {
      RecordPosition(shard: $0.0, offset: $0.1)
    }
  }

  /// The caller must then write a snapshot.
  mutating func forgetReasons(of records: Set<RecordPosition>) {
    func replacement(_ shard: Int, _ offset: Offset) -> String? {
      records.contains(RecordPosition(shard: shard, offset: offset)) ? "erased" : nil
    }
    deadLetters.replaceReasons(with: replacement)
    changeLog.replaceReasons(with: replacement)
  }

  /// Returns the next durably undeliverable records, in the order in which they must be appended.
  mutating func nextUndeliverable(max countMax: Int) -> [Undeliverable] {
    deadLetters.take(max: countMax)
  }

  /// Makes `nextUndeliverable` start again at the first record that has not been appended.
  mutating func requeueUndeliverable() { deadLetters.rewind() }

  /// Settles a record that was appended to the dead-letter stream. `location` is nil if it is unknown, or if the
  /// record could not be appended and was discarded.
  mutating func deadLettered(_ serial: UInt64, at location: DeadLetterLocation?) {
    let entry = deadLetters.appended(serial)
    let index = entry.cursor.flatMap { scheduler.index(of: $0) }
    changeLog.deadLettered(entry, of: index == nil ? nil : entry.cursor, at: location)
    if let index { scheduler.markDeadLettered(entry.offset.rawValue, in: index, isDurable: false) }
  }

  // MARK: Status

  var history: DispatchHistory { changeLog.history }
  var nextLease: UInt64 { leases.nextSerial }
  var inFlight: Int { leases.inFlight }
  /// Whether delivery is paused until more dead letters have been appended.
  var isDeadLetterQueueFull: Bool { deadLetters.count >= policy.undeliverableMax }

  func inFlight(of consumer: ConsumerID) -> Int { leases.inFlight(of: consumer) }

  /// Returns the number of records that the lease still holds, or 0 if it has ended.
  func recordCount(ofLease serial: UInt64) -> Int {
    leases.index(of: serial).map { Int(leases[$0].recordCount) } ?? 0
  }

  /// Returns the offset below which all records are settled, or nil if the cursor does not exist.
  func floor(of cursor: CursorID) -> Offset? {
    scheduler.index(of: cursor).map { Offset(scheduler.cursors[$0].floor) }
  }

  /// Returns the number of the cursor's records below `tail` that are not durably settled.
  func unsettled(_ cursor: CursorID, tail: Offset) -> Int {
    scheduler.index(of: cursor).map { scheduler.cursors[$0].unsettledCount(below: tail.rawValue) }
      ?? 0
  }

  var summary: DispatchSummary {
    let (indices, windowMax) = (scheduler.orderedIndices, UInt64(policy.windowMax))
    return DispatchSummary(
      cursors: indices.map { scheduler.cursors[$0].summary }, inFlight: leases.inFlight,
      redeliveries: scheduler.redeliveries, deadLettersWaiting: deadLetters.count,
      isWindowFull: indices.contains { scheduler.cursors[$0].isWindowFull(windowMax: windowMax) })
  }

  /// Lists the leased records after `position`, sorted by cursor ID and offset.
  func inFlight(after position: (cursor: CursorID, offset: Offset)?, limit: Int) -> [InFlightRecord]
  {
    var records: [InFlightRecord] = []
    for index in scheduler.orderedIndices where scheduler.cursors[index].inFlight > 0 {
      let cursor = scheduler.cursors[index]
      var start = cursor.floor
      if let position {
        if cursor.id < position.cursor { continue }
        if cursor.id == position.cursor { start = max(start, position.offset.rawValue + 1) }
      }
      for position in cursor.slots.positions(from: start)
      where cursor.slots[position].state == .inFlight {
        guard records.count < limit else { return records }
        let offset = cursor.slots.offset(at: position)
        let lease = leases[cursor[offset].holder]
        records.append(
          InFlightRecord(
            cursor: cursor.id, shardIndex: cursor.shardIndex, offset: Offset(offset),
            delivery: lease.batch.map { batches[$0].deliveries + 1 }
              ?? Int(cursor[offset].deliveries),
            ackID: AckID(
              track: cursor.id.rawValue, offset: Offset(offset), lease: lease.serial, epoch: epoch),
            consumer: leases.consumerID(at: lease.consumer),
            deadline: lease.deadline == .max ? nil : .nanoseconds(lease.deadline)))
      }
    }
    return records
  }

  // MARK: Invariants

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    scheduler.checkInvariants()
    leases.checkInvariants()
    precondition(
      leases.inFlight == scheduler.cursors.reduce(0) { $0 + $1.inFlight }, "wrong in-flight total")
    var recordCounts: [UInt32: UInt32] = [:]
    for cursor in scheduler.cursors {
      guard cursor.isSmallEnoughToCheck else { return }
      var deliveryOfKey: [UInt32: UInt64] = [:]
      for position in 0..<cursor.slots.count {
        let slot = cursor.slots[position]
        precondition(
          slot.state != .parked || batches[slot.holder].lease == nil, "a parked batch is leased")
        guard slot.state == .inFlight else { continue }
        recordCounts[slot.holder, default: 0] += 1
        guard slot.keyQueue != 0 else { continue }
        let serial = leases[slot.holder].serial
        let other = deliveryOfKey.updateValue(serial, forKey: slot.keyQueue)
        precondition(other ?? serial == serial, "two deliveries hold the same key")
      }
    }
    precondition(recordCounts.allSatisfy { leases[$0].recordCount == $1 }, "wrong size of a lease")
  }
}
