// Who gets which record next, and what becomes of it: the core of a subscription.
import Storage
import Wire

/// The decisions of a subscription: no clock, no sockets, no chance, and the same answers to the same calls.
///
/// What outlives a restart is handed out by `drainChanges`; an `ok` for an acknowledgement may be passed on once that
/// set is durable (`committed`). Only then may the key's next record go, and the floor move: so no order breaks over a
/// crash.
/// Work for a record does not grow with those in flight or unsettled, nor with keys (but for the heap of back-offs: its
/// logarithm).
///
struct Dispatcher {
  var policy: DispatchPolicy {
    didSet {
      precondition(policy.ordering == oldValue.ordering, "another order needs another dispatcher")
    }
  }
  let epoch: UInt32
  let shardCount: Int

  // Shared by this folder's extensions, nobody else's.
  var cursors: [DeliveryCursor] = []
  var freeCursors: [Int] = []
  var replayIndices: [UInt32: Int] = [:]
  /// By shard: the tracks that go through it.
  var cursorsOfShard: [[Int]]
  var nextCursor: UInt32
  var leases = Leases()
  var consumers = Consumers()
  var dueTimes = DueTimes()
  var batches = BatchTable()
  var deadLetters = DeadLetterQueue()
  private(set) var history: DispatchHistory
  /// What was decided since `drainChanges`, but for what `ackedTracks`' tracks hold.
  var changes = DispatchChanges()
  var ackedCursors: [Int] = []
  var deadLetteredSince: [OpenChanges.DeadLetter] = []
  var open = Fifo<OpenChanges>()
  /// Tracks with something in their queue, and with records that nobody was asked for, in turn.
  var queueTurn = Fifo<Int>()
  var freshTurn = Fifo<Int>()
  /// Of the take that goes on: a track's piece, -1 none.
  var pieceOfCursor: [Int] = []
  var freshTotal = 0
  var queuedTotal = 0
  var inFlightTotal = 0
  /// For `firstLease` of the one that takes its place after a seek.
  private(set) var nextLease: UInt64
  private var nextSequence: UInt64 = 0
  private(set) var redeliveries = 0
  /// Of records that somebody was asked for the first time, how many went at once; whoever looks sets it back.
  var yield = (offered: 0, taken: 0)
  /// What was done so far, in slots and queue entries looked at: the cost of work, for its test.
  var slotSteps = 0
  var steps: Int { slotSteps + dueTimes.steps }

  /// Goes on from `state`.
  /// - Parameters:
  ///   - epoch: the low bits of the owner's term; a part of every `AckID`.
  ///   - undeliverable: of `state`, if that was made before.
  ///   - firstLease: the first lease's serial; 1, or the `nextLease` of the dispatcher before it in this term.
  init(
    _ policy: DispatchPolicy, epoch: UInt32, state: DispatchState,
    undeliverable: UndeliverableOffsets? = nil, firstLease: UInt64, now: Instants
  ) {
    self.policy = policy
    self.epoch = epoch
    nextLease = firstLease
    nextCursor = state.nextCursor
    history = state.history
    let shards = state.cursors.prefix { $0.end == nil }
    shardCount = shards.count
    cursorsOfShard = Array(repeating: [], count: shardCount)
    for cursor in state.cursors {
      precondition(
        cursor.end != nil || Int(cursor.cursor.rawValue) == cursors.count, "shards first")
      insert(DeliveryCursor(cursor))
    }
    deadLetters = DeadLetterQueue(state.undeliverable, next: state.nextDeadLetter)
    let undeliverable = undeliverable ?? UndeliverableOffsets(state)
    for index in cursors.indices {
      if let offsets = undeliverable.cursors[cursors[index].id] {
        cursors[index].restored.add(undeliverable: offsets)
      }
    }
    restore(state.batches, next: state.nextBatch, now: now)
  }

  /// Returns its index, which stays the same.
  @discardableResult
  mutating func insert(_ cursor: DeliveryCursor) -> Int {
    let cursorIndex: Int
    if let reused = freeCursors.popLast() {
      cursorIndex = reused
      // Entries of the one before may still stand in the turns.
      let (wasQueued, wasFresh) = (
        cursors[cursorIndex].isInReadyRotation, cursors[cursorIndex].isInScanRotation
      )
      cursors[cursorIndex] = cursor
      cursors[cursorIndex].isInReadyRotation = wasQueued
      cursors[cursorIndex].isInScanRotation = wasFresh
    } else {
      cursorIndex = cursors.count
      cursors.append(cursor)
      pieceOfCursor.append(-1)
    }
    if cursor.end != .max { replayIndices[cursor.id.rawValue] = cursorIndex }
    cursorsOfShard[cursor.shardIndex].append(cursorIndex)
    return cursorIndex
  }

  func cursorIndex(of cursor: CursorID) -> Int? {
    cursor.rawValue < UInt32(shardCount) ? Int(cursor.rawValue) : replayIndices[cursor.rawValue]
  }

  func existingIndex(of cursor: CursorID) -> Int {
    guard let cursorIndex = cursorIndex(of: cursor) else {
      preconditionFailure("no track \(cursor)")
    }
    return cursorIndex
  }

  mutating func nextSerial() -> UInt64 {
    defer { nextLease += 1 }
    return nextLease
  }

  mutating func nextInSequence() -> UInt64 {
    defer { nextSequence += 1 }
    return nextSequence
  }

  mutating func countRedelivery() { redeliveries += 1 }

  mutating func remember(_ body: (inout DispatchHistory) -> Void) { body(&history) }

  // MARK: Consumers

  /// A consumer that may have `share` records in flight; nil: its fair share.
  /// - Parameter isConnection: all that it has is lost at once when it breaks.
  mutating func join(share: Int?, isConnection: Bool = false) -> ConsumerID {
    consumers.join(share: share, isConnection: isConnection)
  }

  /// Whether it would take more if there were more: it counts in the fair share, then.
  mutating func setWaiting(_ isWaiting: Bool, _ consumer: ConsumerID) {
    precondition(consumers.isPresent(consumer), "it left")
    consumers.change(consumer.index) { $0.isWaiting = isWaiting }
  }

  /// What it has is for others at once: after the back-off as failures, or as if it had never been delivered.
  mutating func leave(_ consumer: ConsumerID, countsAsFailure: Bool, now: Instants) {
    precondition(consumers.isPresent(consumer), "it left")
    let state = consumers[consumer.index]
    let isTogether = state.isConnection && state.firstLease != state.lastLease
    while case let first = consumers[consumer.index].firstLease, first != 0 {
      let loss: Loss = isTogether ? .together : silence(of: first - 1)
      lose(lease: first - 1, countsAsFailure ? loss : .back(delay: 0), now)
    }
    consumers.leave(consumer)
  }

  /// How many more it may take now.
  func credit(of consumer: ConsumerID) -> Int {
    precondition(consumers.isPresent(consumer), "it left")
    let state = consumers[consumer.index]
    // What is tried alone has no company on its connection, either.
    if state.isConnection, state.firstLease != 0, leases[state.firstLease - 1].isIsolated {
      return 0
    }
    let fair = consumers.fairShare(of: consumer.index, total: policy.maxInFlight)
    let own = min(state.share ?? .max, fair) - state.inFlight
    return max(0, min(own, policy.maxInFlight - inFlightTotal))
  }

  /// How many records the lease holds still; 0: it is over.
  func left(of lease: UInt64) -> Int {
    leases.index(of: lease).map { Int(leases[$0].live) } ?? 0
  }

  func inFlight(of consumer: ConsumerID) -> Int {
    precondition(consumers.isPresent(consumer), "it left")
    return consumers[consumer.index].inFlight
  }

  // MARK: Time

  /// When `tick` has something to do, at the earliest; on the monotonic clock.
  var nextDue: Duration? {
    let deadline = leases.earliest.map { leases[$0].deadline }
    let due = dueTimes.first?.due
    guard let first = [deadline, due].compactMap({ $0 }).min() else { return nil }
    return .nanoseconds(first)
  }

  /// Deadlines that passed, back-offs that are over.
  mutating func tick(now: Instants) {
    let present = now.monotonic.nanoseconds
    while true {
      let lease = leases.earliest
      let entry = dueTimes.first
      if let lease, leases[lease].deadline <= present,
        entry.map({
          leases[lease].deadline < $0.due
            || leases[lease].deadline == $0.due && leases[lease].sequence < $0.sequence
        }) ?? true
      {
        lose(lease: lease, silence(of: lease), now)
      } else if let entry, entry.due <= present {
        _ = dueTimes.removeFirst()
        come(entry, now)
      } else {
        return
      }
    }
  }

  private mutating func come(_ entry: DueTimes.Entry, _ now: Instants) {
    slotSteps &+= 1
    let cursorIndex = Int(entry.cursorIndex)
    switch entry.what {
    case .lease:
      if leases.isStale(entry.index, sequence: entry.sequence) {
        leases.purged(1)
      } else {
        // Out of the heap already.
        leases[entry.index].deadline = .max
        lose(lease: entry.index, silence(of: entry.index), now)
      }
    case .record: wake(record: entry.index, in: cursorIndex, now)
    case .keyQueue: wakeTimed(keyQueue: entry.index, in: cursorIndex, due: entry.due, now)
    case .batch: wake(batch: entry.index, now)
    }
  }
}

// MARK: - Records from the log
//
// Records as they come from the log, and as they vanish from it; replays.

extension Dispatcher {
  /// How many records are worth fetching now: as many as consumers may take beyond those at hand. Whether a track has
  /// any to fetch, and room for them, `fetchPlace` says.
  var demand: Int { max(0, policy.maxInFlight - inFlightTotal - atHand) }

  /// How many records a consumer with share enough could take now, at most: some may turn out to wait for their key. A
  /// take that comes to nothing for want of records brings it to 0.
  var ready: Int { max(0, min(policy.maxInFlight - inFlightTotal, atHand)) }

  private var atHand: Int { freshTotal + queuedTotal + batches.readyRecords }

  /// Where to fetch next and how many there is room for; nil: nothing, for it is a replay that has all, or its window
  /// is full.
  func fetchWindow(_ cursor: CursorID) -> (offset: Offset, capacity: Int)? {
    cursors[existingIndex(of: cursor)].fetchWindow(windowMax: UInt64(policy.windowMax))
  }

  /// All before is settled; nil: there is no such track.
  func floor(of cursor: CursorID) -> Offset? {
    cursorIndex(of: cursor).map { Offset(cursors[$0].floor) }
  }

  /// These records are in the log; the first is the one at `fetchPlace`.
  /// - Parameter keys: of each its key's hash, 0 for none; only looked at if the order is by key.
  mutating func arrived(
    _ cursor: CursorID, _ offsets: Range<Offset>, keys: [UInt64], now: Instants
  ) {
    let cursorIndex = existingIndex(of: cursor)
    let start = offsets.lowerBound.rawValue
    let end = min(offsets.upperBound.rawValue, cursors[cursorIndex].end)
    precondition(
      start == cursors[cursorIndex].nextFetch, "\(start) is not \(cursors[cursorIndex].nextFetch)")
    guard start < end else { return }
    let isByKey = policy.ordering == .key
    precondition(
      !isByKey || keys.count == offsets.upperBound.distance(from: offsets.lowerBound),
      "a key for each record")
    let before = cursors[cursorIndex].unscannedCount
    cursors[cursorIndex].extend(from: start, to: end)
    var offset = start
    while offset < end {
      let key = isByKey ? keys[Int(offset - start)] : policy.ordering == .shard ? 1 : 0
      admit(offset, key: key, to: cursorIndex, now)
      offset += 1
    }
    slotSteps &+= Int(end - start)
    cursors[cursorIndex].restored.advance(to: end)
    cursors[cursorIndex].advanceFloor()
    freshTotal += cursors[cursorIndex].unscannedCount - before
    list(fresh: cursorIndex)
    endIfFinished(cursorIndex)
  }

  private mutating func admit(_ offset: UInt64, key: UInt64, to cursorIndex: Int, _ now: Instants) {
    var slot = Slot()
    if cursors[cursorIndex].only != nil, !cursors[cursorIndex].includes(offset) {
      slot.state = .done
      cursors[cursorIndex].append(slot)
      return
    }
    var batch: UInt32?
    if !cursors[cursorIndex].restored.isEmpty {
      cursors[cursorIndex].restored.advance(to: offset)
      batch = recall(offset, in: cursorIndex, &slot, now)
    }
    if key != 0, slot.state == .waiting || slot.state == .parked {
      slot.keyQueue = cursors[cursorIndex].keyQueues.keyQueue(for: key)
      cursors[cursorIndex].queue(offset, in: slot.keyQueue, holds: slot.state == .parked)
    }
    cursors[cursorIndex].append(slot)
    if let batch { memberCame(to: batch, cursorIndex: cursorIndex, offset: offset, now) }
  }

  /// What the journal said of the record; the unit that it is in.
  private func recall(
    _ offset: UInt64, in cursorIndex: Int, _ slot: inout Slot, _ now: Instants
  ) -> UInt32? {
    let restored = cursors[cursorIndex].restored
    if restored.isSettled(offset) {
      slot.state = .done
    } else if let isDurable = restored.deadLetterIsDurable(offset) {
      slot.state = isDurable ? .done : .deadLettered
    } else if restored.isUndeliverable(offset) {
      slot.state = .undeliverable
    } else if let batch = restored.batch(offset) {
      slot.state = .parked
      slot.holder = batch
      return batch
    } else if let attempt = restored.attempt(offset) {
      slot.deliveries = UInt16(clamping: attempt.deliveries)
      slot.failures = UInt16(clamping: attempt.failures)
      slot.isIsolated = attempt.isIsolated
      slot.due = monotonic(attempt.notBefore, now)
    }
    return nil
  }

  /// In milliseconds. No back-off is longer than a week and a fifth: more was reckoned by a clock set back since.
  private static let waitMax: Int64 = 9 * 86_400_000

  /// On the monotonic clock; 0 if it is over.
  func monotonic(_ notBefore: Timestamp, _ now: Instants) -> Int64 {
    let (left, overflow) = notBefore.milliseconds.subtractingReportingOverflow(
      now.wall.milliseconds)
    guard !overflow, left > 0 else { return 0 }
    return now.monotonic.nanoseconds.later(by: min(left, Self.waitMax) * 1_000_000)
  }

  /// On the wall's clock, not before it is due; 0 milliseconds if it is.
  func wall(_ due: Int64, _ now: Instants) -> Timestamp {
    let left = due - now.monotonic.nanoseconds
    guard left > 0 else { return Timestamp(milliseconds: 0) }
    return Timestamp(
      milliseconds: now.wall.milliseconds.later(by: left / 1_000_000 + (left % 1_000_000).signum()))
  }

  /// The log begins at `below` now: what was not settled before is a gap, and who has it cannot settle it any more.
  mutating func missing(_ cursor: CursorID, below: Offset, now: Instants) {
    let cursorIndex = existingIndex(of: cursor)
    let end = min(below.rawValue, cursors[cursorIndex].end)
    guard end > cursors[cursorIndex].floor else { return }
    let gap = forget(cursorIndex, below: end, now)
    deadLetters.detach(cursors[cursorIndex].id, below: Offset(end))
    let shardIndex = cursors[cursorIndex].shardIndex
    changes.events.append(.missing(cursors[cursorIndex].id, gap, below: Offset(end)))
    remember { $0.missed(gap, inShard: shardIndex) }
    endIfFinished(cursorIndex)
  }

  /// A track through a part of a shard: all of `offsets`, or only some.
  mutating func addReplay(
    shardIndex: Int, offsets: Range<Offset>, only: OffsetRanges?
  ) -> CursorID {
    precondition(!offsets.isEmpty, "a replay of nothing")
    let state = CursorState(
      cursor: CursorID(nextCursor), shardIndex: shardIndex, end: offsets.upperBound,
      only: only?.clamped(to: offsets), floor: offsets.lowerBound)
    nextCursor += 1
    changes.events.append(.cursorAdded(state))
    remember { $0.replayStarted(state) }
    let cursorIndex = insert(DeliveryCursor(state))
    endIfFinished(cursorIndex)
    return state.cursor
  }

  /// A replay that has nothing left goes away.
  mutating func endIfFinished(_ cursorIndex: Int) {
    if cursors[cursorIndex].isPresent, cursors[cursorIndex].isFinished { removeCursor(cursorIndex) }
  }

  private mutating func removeCursor(_ cursorIndex: Int) {
    let cursor = cursors[cursorIndex]
    precondition(cursor.inFlight == 0, "in flight \(cursor.inFlight)")
    replayIndices[cursor.id.rawValue] = nil
    cursors[cursorIndex].isPresent = false
    cursorsOfShard[cursor.shardIndex].removeAll { $0 == cursorIndex }
    freeCursors.append(cursorIndex)
    queuedTotal -= cursor.queuedCount
    var bare = DeliveryCursor(CursorState(shard: cursor.shardIndex, floor: .zero))
    bare.isPresent = false
    bare.isInReadyRotation = cursor.isInReadyRotation
    bare.isInScanRotation = cursor.isInScanRotation
    cursors[cursorIndex] = bare
  }

  /// Everything of a track below `end` is over, whoever has it; what was not settled.
  private mutating func forget(_ cursorIndex: Int, below end: UInt64, _ now: Instants)
    -> OffsetRanges
  {
    var gone: [UInt64] = []
    let before = cursors[cursorIndex].unscannedCount
    var offset = cursors[cursorIndex].floor
    while offset < min(end, cursors[cursorIndex].fetched) {
      if forget(record: offset, in: cursorIndex, now) { gone.append(offset) }
      offset += 1
    }
    var gap = OffsetRanges(offsets: gone)
    let place = cursors[cursorIndex].fetched
    if end > place {
      forgetMembers(cursorIndex, from: place, to: end, now)
      gap.formUnion(cursors[cursorIndex].unsettled(from: place, to: end).ranges)
    }
    cursors[cursorIndex].drop(below: end)
    freshTotal += cursors[cursorIndex].unscannedCount - before
    return gap
  }

  /// True: it was not settled.
  private mutating func forget(record offset: UInt64, in cursorIndex: Int, _ now: Instants) -> Bool
  {
    slotSteps &+= 1
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    if slot.isQueued { queuedTotal -= cursors[cursorIndex].unqueue(offset) }
    switch slot.state {
    case .done, .deadLettered: return false
    case .settling: break
    case .undeliverable:
      // Held until that is durable; a line that it does not hold has another state by now, or is gone.
      if slot.holder == Slot.undeliverableHolds { release(slot.keyQueue, in: cursorIndex, now) }
      return false
    case .waiting:
      if slot.keyQueue != 0 {
        cursors[cursorIndex].leaveKeyQueue(offset, slot)
        wake(keyQueue: slot.keyQueue, in: cursorIndex, now)
      }
      return true
    case .inFlight:
      let batch = leases[slot.holder].batch
      leaveLease(offset, in: cursorIndex)
      if batch != 0 { memberLeft(batch - 1) }
    case .parked: memberLeft(slot.holder)
    }
    // Not to be seen by others of its line when they are woken.
    cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].state = .deadLettered
    release(slot.keyQueue, in: cursorIndex, now)
    return slot.state != .settling
  }
}

// MARK: - Giving records out
//
// Who gets what: redeliveries first, tracks in turn, never two of a key to different hands.

/// A lease while it is filled.
struct LeaseDraft {
  let index: UInt32
  let serial: UInt64
  let isBatch: Bool
  /// Its consumer is a connection that has others still.
  var isBesideOthers = false
  var count = 0
  var pieces: [DispatchLease.Piece] = []
  var cursorIndices: [Int] = []
  /// One that must be alone is in it, or would be next.
  var isClosed = false
  var isIsolated = false
}

extension Dispatcher {
  /// Up to `countMax` records for one consumer, within its credit; nil if there is nothing for it now.
  ///
  /// A track's piece is in the order of offsets, so of a key the earlier ones come first.
  /// - Parameters:
  ///   - asUnit: as a batch that stays together; one that is due again goes first, whole.
  ///   - newFirst: what was never given out goes before what is due again.
  mutating func lease(
    _ consumer: ConsumerID, max countMax: Int, asBatch: Bool, newFirst: Bool = false, now: Instants
  ) -> DispatchLease? {
    let credit = credit(of: consumer)
    let room = min(countMax, credit)
    guard room > 0, deadLetters.count < policy.undeliverableMax else { return nil }
    if newFirst, freshTotal > 0 {
      let lease = fill(for: consumer, asBatch: asBatch, now) { $0.pickFresh(&$1, room, now) }
      if let lease { return lease }
    }
    if asBatch {
      switch leaseBatch(consumer, credit: credit, now) {
      case .lease(let lease): return lease
      case .wait: return nil
      case .none: break
      }
    } else {
      // Made for somebody who took batches.
      while let index = batches.firstReady() {
        batches.removeFirstReady()
        dissolve(index, now)
      }
    }
    return fill(for: consumer, asBatch: asBatch, now) { core, draft in
      core.pickQueued(&draft, room, now)
      core.pickFresh(&draft, room, now)
    }
  }

  private mutating func fill(
    for consumer: ConsumerID, asBatch: Bool, _ now: Instants,
    _ pick: (inout Dispatcher, inout LeaseDraft) -> Void
  ) -> DispatchLease? {
    var draft = LeaseDraft(
      index: leases.make(serial: nextLease, consumer: consumer.index), serial: nextLease,
      isBatch: asBatch)
    let state = consumers[consumer.index]
    draft.isBesideOthers = state.isConnection && state.inFlight > 0
    pick(&self, &draft)
    let index = draft.index
    guard var lease = close(&draft, now) else { return nil }
    leases[index].isIsolated = draft.isIsolated
    if asBatch, !draft.isIsolated { form(&lease, of: index) }
    return lease
  }

  private mutating func pickQueued(_ draft: inout LeaseDraft, _ room: Int, _ now: Instants) {
    while draft.count < room, !draft.isClosed, let cursorIndex = queueTurn.first {
      while draft.count < room, !draft.isClosed, let entry = cursors[cursorIndex].queue.first {
        slotSteps &+= 1
        if entry & DeliveryCursor.keyQueueTag != 0 {
          pickLine(UInt32(truncatingIfNeeded: entry), in: cursorIndex, &draft, room, now)
        } else {
          pickRecord(UInt32(truncatingIfNeeded: entry), in: cursorIndex, &draft, now)
        }
      }
      _ = queueTurn.removeFirst()
      if cursors[cursorIndex].queue.isEmpty {
        cursors[cursorIndex].isInReadyRotation = false
      } else {
        queueTurn.append(cursorIndex)
      }
    }
  }

  private mutating func pickRecord(
    _ low: UInt32, in cursorIndex: Int, _ draft: inout LeaseDraft, _ now: Instants
  ) {
    let offset = cursors[cursorIndex].floor.offset(low: low)
    let isThere =
      offset < cursors[cursorIndex].fetched
      && cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].isQueued
    if isThere, !mayJoin(offset, in: cursorIndex, &draft) { return }
    _ = cursors[cursorIndex].queue.removeFirst()
    guard isThere else { return }
    queuedTotal -= cursors[cursorIndex].unqueue(offset)
    pick(offset, in: cursorIndex, &draft)
  }

  private mutating func pickLine(
    _ number: UInt32, in cursorIndex: Int, _ draft: inout LeaseDraft, _ room: Int, _ now: Instants
  ) {
    let present = now.monotonic.nanoseconds
    let keyQueue = cursors[cursorIndex].keyQueues[number]
    let isOpen =
      keyQueue.held == 0 && keyQueue.waiting > 0 && !isHeldElsewhere(keyQueue.key, cursorIndex)
    if isOpen,
      !mayJoin(cursors[cursorIndex].floor.offset(low: keyQueue.next), in: cursorIndex, &draft)
    {
      return
    }
    _ = cursors[cursorIndex].queue.removeFirst()
    queuedTotal -= cursors[cursorIndex].unqueue(keyQueue: number)
    while isOpen, draft.count < room, cursors[cursorIndex].keyQueues[number].waiting > 0 {
      let offset = cursors[cursorIndex].floor.offset(
        low: cursors[cursorIndex].keyQueues[number].next)
      // The cursor comes to the others in this same take.
      guard offset < cursors[cursorIndex].scanOffset,
        cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].due <= present,
        mayJoin(offset, in: cursorIndex, &draft)
      else { break }
      pick(offset, in: cursorIndex, &draft)
    }
    if cursors[cursorIndex].keyQueues[number].held == 0 {
      wake(keyQueue: number, in: cursorIndex, now)
    }
  }

  private mutating func pickFresh(_ draft: inout LeaseDraft, _ room: Int, _ now: Instants) {
    while draft.count < room, !draft.isClosed, let cursorIndex = freshTurn.first {
      let start = cursors[cursorIndex].scanOffset
      let count = draft.count
      while draft.count < room, !draft.isClosed,
        cursors[cursorIndex].scanOffset < cursors[cursorIndex].fetched
      {
        slotSteps &+= 1
        passCursor(in: cursorIndex, &draft, now)
      }
      freshTotal -= Int(cursors[cursorIndex].scanOffset - start)
      yield.offered += Int(cursors[cursorIndex].scanOffset - start)
      yield.taken += draft.count - count
      _ = freshTurn.removeFirst()
      if cursors[cursorIndex].unscannedCount == 0 {
        cursors[cursorIndex].isInScanRotation = false
      } else {
        freshTurn.append(cursorIndex)
      }
    }
  }

  /// Gives the record at the cursor, if it may go, and moves on; whoever may not is found through its line or its
  /// back-off later.
  private mutating func passCursor(in cursorIndex: Int, _ draft: inout LeaseDraft, _ now: Instants)
  {
    let offset = cursors[cursorIndex].scanOffset
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    guard slot.state == .waiting else {
      cursors[cursorIndex].scanOffset += 1
      return
    }
    let isDue = slot.due <= now.monotonic.nanoseconds
    if slot.keyQueue != 0 {
      let keyQueue = cursors[cursorIndex].keyQueues[slot.keyQueue]
      let isOurs = keyQueue.held > 0 && keyQueue.holder == draft.serial
      guard keyQueue.next == offset.low, isOurs || keyQueue.held == 0,
        isOurs || !isHeldElsewhere(keyQueue.key, cursorIndex)
      else {
        cursors[cursorIndex].scanOffset += 1
        return
      }
      if isDue, !mayJoin(offset, in: cursorIndex, &draft) { return }
      cursors[cursorIndex].scanOffset += 1
      if isDue {
        pick(offset, in: cursorIndex, &draft)
      } else if keyQueue.held == 0 {
        wake(keyQueue: slot.keyQueue, in: cursorIndex, now)
      }
    } else {
      if isDue, !mayJoin(offset, in: cursorIndex, &draft) { return }
      cursors[cursorIndex].scanOffset += 1
      if isDue {
        pick(offset, in: cursorIndex, &draft)
      } else {
        time(record: offset, in: cursorIndex, slot.due)
      }
    }
  }

  /// False: it must be alone, and somebody is there already; the draft is full then.
  private func mayJoin(_ offset: UInt64, in cursorIndex: Int, _ draft: inout LeaseDraft) -> Bool {
    guard cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].isIsolated else {
      return !draft.isClosed
    }
    let isFirst = draft.count == 0 && !draft.isBesideOthers
    draft.isClosed = true
    draft.isIsolated = draft.isIsolated || isFirst
    return isFirst
  }

  /// Another track of the same shard has records of this key out.
  func isHeldElsewhere(_ key: UInt64, _ cursorIndex: Int) -> Bool {
    let cursorIndices = cursorsOfShard[cursors[cursorIndex].shardIndex]
    guard cursorIndices.count > 1 else { return false }
    return cursorIndices.contains { other in
      guard other != cursorIndex, let number = cursors[other].keyQueues.number(of: key) else {
        return false
      }
      return cursors[other].keyQueues[number].held > 0
    }
  }

  mutating func pick(_ offset: UInt64, in cursorIndex: Int, _ draft: inout LeaseDraft) {
    let index = cursors[cursorIndex].index(offset)
    var slot = cursors[cursorIndex].slots[index]
    if slot.keyQueue != 0, slot.state == .waiting {
      cursors[cursorIndex].leaveKeyQueue(offset, slot)
      cursors[cursorIndex].keyQueues[slot.keyQueue].held += 1
      cursors[cursorIndex].keyQueues[slot.keyQueue].holder = draft.serial
    }
    slot.state = .inFlight
    slot.holder = draft.index
    slot.due = 0
    if slot.deliveries < .max { slot.deliveries += 1 }
    cursors[cursorIndex].slots[index] = slot
    cursors[cursorIndex].inFlight += 1
    leases[draft.index].live += 1
    leases[draft.index].runs.add(cursorIndex: UInt32(cursorIndex), offset: offset)
    if slot.deliveries > 1 { countRedelivery() }
    let pick = DispatchLease.Pick(
      offset: Offset(offset), delivery: Int(slot.deliveries), failures: Int(slot.failures))
    draft.count += 1
    let piece = pieceOfCursor[cursorIndex]
    if piece >= 0 {
      draft.pieces[piece].picks.append(pick)
    } else {
      pieceOfCursor[cursorIndex] = draft.pieces.count
      draft.cursorIndices.append(cursorIndex)
      draft.pieces.append(
        DispatchLease.Piece(
          cursor: cursors[cursorIndex].id, shardIndex: cursors[cursorIndex].shardIndex,
          picks: [pick]))
    }
  }

  /// Makes a lease of what was picked; nil if that is nothing.
  mutating func close(_ draft: inout LeaseDraft, _ now: Instants) -> DispatchLease? {
    guard draft.count > 0 else {
      leases.end(draft.index)
      return nil
    }
    _ = nextSerial()
    for (piece, cursorIndex) in draft.cursorIndices.enumerated() {
      pieceOfCursor[cursorIndex] = -1
      let picks = draft.pieces[piece].picks
      if !zip(picks, picks.dropFirst()).allSatisfy({ $0.offset < $1.offset }) {
        draft.pieces[piece].picks.sort { $0.offset < $1.offset }
      }
    }
    // Whatever order a unit was picked in, its members are shown in one order at every attempt: they make its name.
    if draft.isBatch { draft.pieces.sort { $0.cursor < $1.cursor } }
    inFlightTotal += draft.count
    let consumer = leases[draft.index].consumer
    consumers.change(consumer) { $0.inFlight += draft.count }
    consumers.adopt(draft.index, &leases)
    leases.name(draft.index)
    var deadline: Duration?
    if let wait = policy.ackDeadline {
      let due = now.monotonic.nanoseconds.later(by: wait.nanoseconds)
      deadline = .nanoseconds(due)
      let sequence = nextInSequence()
      if !leases.appendToLine(draft.index, deadline: due, sequence: sequence) {
        schedule(draft.index, due, sequence)
      }
    }
    return DispatchLease(
      serial: draft.serial, deadline: deadline, pieces: draft.pieces, count: draft.count)
  }

  /// Gives a lease a deadline out of line.
  mutating func schedule(_ lease: UInt32, _ due: Int64, _ sequence: UInt64) {
    guard due < .max else { return }
    leases[lease].deadline = due
    leases[lease].sequence = sequence
    dueTimes.add(
      DueTimes.Entry(due: due, sequence: sequence, what: .lease, cursorIndex: 0, index: lease))
    if leases.staleInHeap > 64, leases.staleInHeap > dueTimes.count / 2 {
      leases.purged(leases.staleInHeap)
      dueTimes.purge { [leases] in leases.isStale($0.index, sequence: $0.sequence) }
    }
  }

  /// The track has records that nobody was asked for.
  mutating func list(fresh cursorIndex: Int) {
    guard !cursors[cursorIndex].isInScanRotation, cursors[cursorIndex].unscannedCount > 0 else {
      return
    }
    cursors[cursorIndex].isInScanRotation = true
    freshTurn.append(cursorIndex)
  }
}

// MARK: - What consumers say
//
// What consumers say of what they were given.

extension Dispatcher {
  static let tooManyDeliveries = "max_deliveries"

  /// A request's words, in the order ack, term, extend, nak, so that a key's nak does not undo an ack beside it.
  /// Answers are in the order ack, nak, extend, term.
  ///
  /// `ok` of an ack and a term holds once what `drainChanges` gives next is durable. An id twice is stale the second
  /// time.
  mutating func settle(_ request: Settlement, now: Instants) -> [SettleStatus] {
    var answers = [SettleStatus](repeating: .stale, count: request.count)
    for (place, id) in request.ack.enumerated() {
      guard let (cursorIndex, offset) = find(id) else { continue }
      acknowledge(offset, in: cursorIndex)
      answers[place] = .ok
    }
    let terms = request.ack.count + request.nak.count + request.extend.count
    for (place, term) in request.term.enumerated() {
      guard let (cursorIndex, offset) = find(term.id) else { continue }
      leaveLease(offset, in: cursorIndex)
      markUndeliverable(offset, in: cursorIndex, reason: term.reason, isLost: false, now)
      answers[terms + place] = .ok
    }
    let extensions = request.ack.count + request.nak.count
    var apart: Apart?
    for (place, more) in request.extend.enumerated() {
      guard let (cursorIndex, offset) = find(more.id) else { continue }
      extend(offset, in: cursorIndex, by: more.by, &apart, now)
      answers[extensions + place] = .ok
    }
    for (place, nak) in request.nak.enumerated() {
      guard let (cursorIndex, offset) = find(nak.id) else { continue }
      lose(record: offset, in: cursorIndex, .failed(delay: nak.delay?.nanoseconds), now)
      answers[request.ack.count + place] = .ok
    }
    return answers
  }

  /// A word on all that a lease holds still; false: there is no such lease any more.
  mutating func settleBatch(_ lease: UInt64, _ verdict: UnitVerdict, now: Instants) -> Bool {
    guard let index = leases.index(of: lease) else { return false }
    let batch = leases[index].batch
    let runs = leases[index].runs
    switch verdict {
    case .delivered:
      if batch != 0 { end(batch: batch - 1) }
      eachMember(of: runs, in: .inFlight, holder: index) { core, cursorIndex, offset in
        core.acknowledge(offset, in: cursorIndex)
      }
    case .retry(let after, let countsAsFailure):
      let delay = max(0, after.nanoseconds)
      lose(lease: index, countsAsFailure ? .failed(delay: delay) : .back(delay: delay), now)
    case .exhausted(let reason):
      if batch != 0 {
        batches[batch - 1].deliveries += 1
        batches[batch - 1].failures += 1
        exhaust(batch: index, reason: reason, now)
        return true
      }
      eachMember(of: runs, in: .inFlight, holder: index) { core, cursorIndex, offset in
        core.leaveLease(offset, in: cursorIndex)
        core.markUndeliverable(offset, in: cursorIndex, reason: reason, isLost: false, now)
      }
    case .split:
      guard batch != 0 else {
        lose(lease: index, .failed(delay: 0), now)
        return true
      }
      batches[batch - 1].deliveries += 1
      batches[batch - 1].failures += 1
      split(index, now)
    }
    return true
  }

  /// What the lease holds never reached its consumer: for others at once, as if it had never been delivered.
  mutating func giveBack(_ lease: UInt64, now: Instants) {
    guard let index = leases.index(of: lease) else { return }
    lose(lease: index, .back(delay: 0), now)
  }

  /// The same for some of what leases hold, e.g. what is too much for one answer. A unit loses members so in the turn
  /// that formed it only.
  mutating func giveBack(_ ids: [AckID], now: Instants) {
    for id in ids {
      guard let (cursorIndex, offset) = find(id, inBatches: true) else { continue }
      leaveBatch(offset, in: cursorIndex)
      lose(record: offset, in: cursorIndex, .back(delay: 0), now)
    }
  }

  private func find(_ id: AckID, inBatches: Bool = false) -> (cursorIndex: Int, offset: UInt64)? {
    guard id.epoch == epoch, let cursorIndex = cursorIndex(of: CursorID(id.track)) else {
      return nil
    }
    let offset = id.offset.rawValue
    guard cursors[cursorIndex].holds(offset) else { return nil }
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    guard slot.state == .inFlight else { return nil }
    guard leases[slot.holder].serial == id.lease, inBatches || leases[slot.holder].batch == 0 else {
      return nil
    }
    return (cursorIndex, offset)
  }

  private mutating func acknowledge(_ offset: UInt64, in cursorIndex: Int) {
    slotSteps &+= 1
    leaveLease(offset, in: cursorIndex)
    cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].state = .settling
    if cursors[cursorIndex].acked.isEmpty { ackedCursors.append(cursorIndex) }
    cursors[cursorIndex].acked.append(offset)
  }

  /// A lease made of those of another one that have the same new deadline.
  private struct Apart {
    var serial: UInt64
    var by: Duration
    var index: UInt32
  }

  private mutating func extend(
    _ offset: UInt64, in cursorIndex: Int, by: Duration, _ apart: inout Apart?, _ now: Instants
  ) {
    guard policy.ackDeadline != nil else { return }
    let old = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].holder
    let due = now.monotonic.nanoseconds.later(by: max(0, by.nanoseconds))
    if let apart, apart.index == old, apart.by == by { return }
    if leases[old].live == 1 {
      if apart?.index == old { apart = nil }
      leases.unschedule(old)
      schedule(old, due, nextInSequence())
      return
    }
    let serial = leases[old].serial
    let index: UInt32
    if let apart, apart.serial == serial, apart.by == by {
      index = apart.index
    } else {
      index = leases.make(serial: serial, consumer: leases[old].consumer)
      consumers.adopt(index, &leases)
      schedule(index, due, nextInSequence())
      apart = Apart(serial: serial, by: by, index: index)
    }
    leases[old].live -= 1
    leases[index].live += 1
    leases[index].runs.add(cursorIndex: UInt32(cursorIndex), offset: offset)
    cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].holder = index
  }

  /// The record is in no lease any more; the last one that leaves ends it.
  mutating func leaveLease(_ offset: UInt64, in cursorIndex: Int) {
    let index = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].holder
    cursors[cursorIndex].inFlight -= 1
    inFlightTotal -= 1
    consumers.change(leases[index].consumer) { $0.inFlight -= 1 }
    leases[index].live -= 1
    if leases[index].live == 0 {
      consumers.disown(index, &leases)
      leases.unschedule(index)
      leases.end(index)
    }
  }

  /// The record is in no unit any more, if it was, but still in the lease.
  func batch(of offset: UInt64, in cursorIndex: Int) -> UInt32? {
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    guard slot.state == .inFlight, case let batch = leases[slot.holder].batch, batch != 0 else {
      return nil
    }
    return batch - 1
  }

  mutating func leaveBatch(_ offset: UInt64, in cursorIndex: Int) {
    guard let batch = batch(of: offset, in: cursorIndex) else { return }
    shrink(batch: batch, by: cursors[cursorIndex].id, offset)
    memberLeft(batch)
  }
}

// MARK: - Deliveries in vain
//
// Deliveries that came to nothing: back into line, after a while, or given up.

/// How a delivery came to nothing; delays in nanoseconds.
enum Loss {
  /// It counts; nil: after the back-off.
  case failed(delay: Int64?)
  /// Nobody knows which of several made their consumer fall silent, so it is no failure of theirs. The first time it is
  /// most likely the consumer's own end; after the second each is tried alone.
  case together
  /// As if it had not been delivered.
  case back(delay: Int64)

  /// It was a delivery.
  var isCounted: Bool { if case .back = self { false } else { true } }

  var delay: Int64? {
    switch self {
    case .failed(let delay): delay
    case .together: nil
    case .back(let delay): delay
    }
  }
}

extension Dispatcher {
  /// What it means that nothing was heard of a lease in time.
  ///
  /// Of a key they are done in order, so the first that is left is the one that failed. With several keys it may have
  /// been any.
  private mutating func silence(of index: UInt32) -> Loss {
    guard leases[index].batch == 0, leases[index].live > 1 else { return .failed(delay: nil) }
    var first: (cursorIndex: Int, keyQueue: UInt32)?
    var isShared = false
    eachMember(of: leases[index].runs, in: .inFlight, holder: index) { core, cursorIndex, offset in
      let keyQueue = core.cursors[cursorIndex].slots[core.cursors[cursorIndex].index(offset)]
        .keyQueue
      if let first { isShared = isShared || keyQueue == 0 || first != (cursorIndex, keyQueue) }
      first = first ?? (cursorIndex, keyQueue)
    }
    return isShared ? .together : .failed(delay: nil)
  }

  /// All that a lease holds still, in the order of delivery.
  mutating func lose(lease index: UInt32, _ loss: Loss, _ now: Instants) {
    if leases[index].batch != 0 {
      lose(batch: index, loss, now)
      return
    }
    let runs = leases[index].runs
    eachMember(of: runs, in: .inFlight, holder: index) { core, cursorIndex, offset in
      core.lose(record: offset, in: cursorIndex, loss, now)
    }
  }

  /// One record, and with it those of its line after it: they are taken back, which is no failure of theirs.
  mutating func lose(record offset: UInt64, in cursorIndex: Int, _ loss: Loss, _ now: Instants) {
    slotSteps &+= 1
    leaveLease(offset, in: cursorIndex)
    let place = cursors[cursorIndex].index(offset)
    var slot = cursors[cursorIndex].slots[place]
    let wait: Int64
    switch loss {
    case .failed(let delay):
      if slot.failures < .max { slot.failures += 1 }
      cursors[cursorIndex].slots[place].failures = slot.failures
      if let max = policy.maxDeliveries, Int(slot.failures) >= max {
        markUndeliverable(
          offset, in: cursorIndex, reason: Self.tooManyDeliveries, isLost: true, now)
        return
      }
      wait = delay ?? backoff(Int(slot.failures))
    case .together:
      // Who allows one delivery gets no more than it takes to know.
      slot.isIsolated = slot.isIsolated || slot.deliveries > 1 || policy.maxDeliveries == 1
      wait = backoff(Int(slot.failures))
    case .back(let delay):
      slot.deliveries -= 1
      wait = delay
    }
    slot.due = wait > 0 ? now.monotonic.nanoseconds.later(by: wait) : 0
    cursors[cursorIndex].slots[place] = slot
    if loss.isCounted || wait > 0 { note(attemptAt: offset, in: cursorIndex, now) }
    putBack(offset, in: cursorIndex, loss, now)
  }

  /// A record that nobody has waits again, before those of its line that were held after it.
  mutating func putBack(_ offset: UInt64, in cursorIndex: Int, _ loss: Loss, _ now: Instants) {
    let place = cursors[cursorIndex].index(offset)
    cursors[cursorIndex].slots[place].state = .waiting
    let slot = cursors[cursorIndex].slots[place]
    guard slot.keyQueue != 0 else {
      if slot.due > now.monotonic.nanoseconds {
        time(record: offset, in: cursorIndex, slot.due)
      } else {
        enqueue(offset, in: cursorIndex)
      }
      return
    }
    cursors[cursorIndex].keyQueues[slot.keyQueue].held -= 1
    revoke(after: offset, isFirst: true, in: cursorIndex, loss, now)
    wakeEverywhere(keyQueue: slot.keyQueue, in: cursorIndex, now)
  }

  private mutating func revoke(
    after offset: UInt64, isFirst: Bool, in cursorIndex: Int, _ loss: Loss, _ now: Instants
  ) {
    let keyQueue = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].keyQueue
    for later in cursors[cursorIndex].rewind(keyQueue, to: offset, isFirst: isFirst) {
      slotSteps &+= 1
      let place = cursors[cursorIndex].index(later)
      let isOut = cursors[cursorIndex].slots[place].state == .inFlight
      if isOut {
        leaveBatch(later, in: cursorIndex)
        leaveLease(later, in: cursorIndex)
        if !loss.isCounted { cursors[cursorIndex].slots[place].deliveries -= 1 }
      }
      cursors[cursorIndex].slots[place].state = .waiting
      cursors[cursorIndex].slots[place].due = 0
      if isOut, loss.isCounted { note(attemptAt: later, in: cursorIndex, now) }
    }
  }

  /// Never again: to the dead letters, or dropped. Its key goes on when that is durable. A consumer that gives one up
  /// has those behind it still; one that lost it lost them, too.
  mutating func markUndeliverable(
    _ offset: UInt64, in cursorIndex: Int, reason: String, isLost: Bool, _ now: Instants
  ) {
    let place = cursors[cursorIndex].index(offset)
    let slot = cursors[cursorIndex].slots[place]
    let (cursor, shardIndex) = (cursors[cursorIndex].id, cursors[cursorIndex].shardIndex)
    if policy.hasDeadLetterStream {
      cursors[cursorIndex].slots[place].state = .undeliverable
      cursors[cursorIndex].slots[place].holder = Slot.undeliverableHolds
      let letter = deadLetters.markUndeliverable(
        cursor, shardIndex: shardIndex, offset: Offset(offset), deliveries: Int(slot.deliveries),
        reason: reason, at: now.wall)
      changes.events.append(.undeliverable(letter))
    } else {
      cursors[cursorIndex].slots[place].state = .settling
      changes.events.append(
        .dropped(
          cursor, shardIndex: shardIndex, offset: Offset(offset), deliveries: Int(slot.deliveries),
          reason: reason, at: now.wall))
      remember {
        $0.addDeadLetter(
          DispatchHistory.DeadLetter(
            serial: nil, shardIndex: shardIndex, offset: Offset(offset),
            deliveries: Int(slot.deliveries), reason: reason, at: now.wall, location: nil))
      }
    }
    if isLost, slot.keyQueue != 0 {
      revoke(after: offset, isFirst: false, in: cursorIndex, .failed(delay: nil), now)
    }
  }

  /// A record's counts are to outlive a restart.
  mutating func note(attemptAt offset: UInt64, in cursorIndex: Int, _ now: Instants) {
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    changes.events.append(
      .attempted(
        cursors[cursorIndex].id,
        CursorState.Attempt(
          offset: Offset(offset), deliveries: Int(slot.deliveries), failures: Int(slot.failures),
          notBefore: wall(slot.due, now), isIsolated: slot.isIsolated)))
  }

  func backoff(_ failures: Int) -> Int64 {
    guard !policy.backoff.isEmpty else { return 0 }
    return policy.backoff[min(max(failures, 1), policy.backoff.count) - 1].nanoseconds
  }

  // MARK: Waking

  /// One of the line's held records is settled for good or gone.
  mutating func release(_ keyQueue: UInt32, in cursorIndex: Int, _ now: Instants) {
    guard keyQueue != 0 else { return }
    cursors[cursorIndex].keyQueues[keyQueue].held -= 1
    wakeEverywhere(keyQueue: keyQueue, in: cursorIndex, now)
  }

  /// A line may be free now; for others of its key in the same shard, too.
  private mutating func wakeEverywhere(keyQueue: UInt32, in cursorIndex: Int, _ now: Instants) {
    guard cursors[cursorIndex].keyQueues[keyQueue].held == 0 else { return }
    let key = cursors[cursorIndex].keyQueues[keyQueue].key
    wake(keyQueue: keyQueue, in: cursorIndex, now)
    let shard = cursors[cursorIndex].shardIndex
    guard cursorsOfShard[shard].count > 1 else { return }
    for other in cursorsOfShard[shard] where other != cursorIndex {
      if let number = cursors[other].keyQueues.number(of: key) {
        wake(keyQueue: number, in: other, now)
      }
    }
  }

  /// Queues a line if nobody has of it and its first is due and passed by the cursor; ends one that is empty.
  mutating func wake(keyQueue number: UInt32, in cursorIndex: Int, _ now: Instants) {
    let keyQueue = cursors[cursorIndex].keyQueues[number]
    guard keyQueue.held == 0, !keyQueue.isQueued else { return }
    guard keyQueue.waiting > 0 else {
      cursors[cursorIndex].keyQueues.end(number)
      return
    }
    guard !isHeldElsewhere(keyQueue.key, cursorIndex) else { return }
    let offset = cursors[cursorIndex].floor.offset(low: keyQueue.next)
    let due = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].due
    if due > now.monotonic.nanoseconds {
      guard keyQueue.timer != due else { return }
      cursors[cursorIndex].keyQueues[number].timer = due
      dueTimes.add(
        DueTimes.Entry(
          due: due, sequence: nextInSequence(), what: .keyQueue, cursorIndex: UInt32(cursorIndex),
          index: number))
    } else if offset < cursors[cursorIndex].scanOffset {
      queuedTotal += cursors[cursorIndex].enqueue(keyQueue: number)
      list(queue: cursorIndex)
    }
  }

  /// A back-off that the line had may be over.
  mutating func wakeTimed(keyQueue number: UInt32, in cursorIndex: Int, due: Int64, _ now: Instants)
  {
    guard cursors[cursorIndex].isPresent, cursors[cursorIndex].keyQueues.has(number),
      cursors[cursorIndex].keyQueues[number].waiting > 0
    else { return }
    if cursors[cursorIndex].keyQueues[number].timer == due {
      cursors[cursorIndex].keyQueues[number].timer = 0
    }
    wake(keyQueue: number, in: cursorIndex, now)
  }

  mutating func time(record offset: UInt64, in cursorIndex: Int, _ due: Int64) {
    dueTimes.add(
      DueTimes.Entry(
        due: due, sequence: nextInSequence(), what: .record, cursorIndex: UInt32(cursorIndex),
        index: offset.low))
  }

  /// A back-off that the record had may be over.
  mutating func wake(record low: UInt32, in cursorIndex: Int, _ now: Instants) {
    guard cursors[cursorIndex].isPresent else { return }
    let offset = cursors[cursorIndex].floor.offset(low: low)
    guard offset < cursors[cursorIndex].scanOffset else { return }
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    guard slot.state == .waiting, slot.keyQueue == 0, !slot.isQueued,
      slot.due <= now.monotonic.nanoseconds
    else { return }
    enqueue(offset, in: cursorIndex)
  }

  private mutating func enqueue(_ offset: UInt64, in cursorIndex: Int) {
    cursors[cursorIndex].enqueue(offset)
    queuedTotal += 1
    list(queue: cursorIndex)
  }

  private mutating func list(queue cursorIndex: Int) {
    guard !cursors[cursorIndex].isInReadyRotation else { return }
    cursors[cursorIndex].isInReadyRotation = true
    queueTurn.append(cursorIndex)
  }
}

// MARK: - Batches
//
// Batches: formed, tried again whole, split into single records.

extension Dispatcher {
  mutating func restore(_ states: [BatchState], next: UInt64, now: Instants) {
    batches.nextID = next
    for state in states {
      let index = batches.make(
        DeliveryBatch(
          id: state.id, live: state.count, awaited: state.count, deliveries: state.deliveries,
          failures: state.failures, due: monotonic(state.notBefore, now), isDurable: true))
      for members in state.members {
        cursors[existingIndex(of: members.cursor)].restored.add(members.offsets, of: index)
      }
    }
  }

  /// A member was fetched.
  mutating func memberCame(to index: UInt32, cursorIndex: Int, offset: UInt64, _ now: Instants) {
    batches[index].runs.add(cursorIndex: UInt32(cursorIndex), offset: offset)
    batches[index].awaited -= 1
    schedule(batch: index, now)
  }

  /// A member is settled or gone.
  mutating func memberLeft(_ index: UInt32) {
    if batches.lose(index) { end(batch: index) }
  }

  /// Members that were not fetched yet are gone.
  mutating func forgetMembers(
    _ cursorIndex: Int, from start: UInt64, to end: UInt64, _ now: Instants
  ) {
    for (offsets, batch) in cursors[cursorIndex].restored.members(from: start, to: end) {
      for _ in 0..<offsets.upperBound.distance(from: offsets.lowerBound) {
        batches[batch].awaited -= 1
        memberLeft(batch)
      }
      if !batches[batch].isOver { schedule(batch: batch, now) }
    }
  }

  mutating func end(batch index: UInt32) {
    changes.events.append(.batchEnded(batches[index].id))
    batches.end(index)
  }

  /// Lets a unit be taken, now or when it is due; unless somebody has it, or members are still to come.
  private mutating func schedule(batch index: UInt32, _ now: Instants) {
    let batch = batches[index]
    guard !batch.isOut, batch.awaited == 0, !batch.isQueued else { return }
    if batch.due > now.monotonic.nanoseconds {
      dueTimes.add(
        DueTimes.Entry(
          due: batch.due, sequence: nextInSequence(), what: .batch, cursorIndex: 0, index: index))
    } else {
      batches.enqueue(index)
    }
  }

  /// Its back-off may be over.
  mutating func wake(batch index: UInt32, _ now: Instants) {
    let batch = batches[index]
    guard !batch.isOver, !batch.isOut, batch.awaited == 0, !batch.isQueued,
      batch.due <= now.monotonic.nanoseconds
    else { return }
    batches.enqueue(index)
  }

  enum BatchTurn {
    case none
    /// One is due, but there is no room for it.
    case wait
    case lease(DispatchLease)
  }

  /// The first unit that is due, whole.
  mutating func leaseBatch(_ consumer: ConsumerID, credit: Int, _ now: Instants) -> BatchTurn {
    guard let index = batches.firstReady() else { return .none }
    // One that is larger than what is allowed at all goes when nothing else is out.
    guard batches[index].live <= credit || inFlightTotal == 0 else { return .wait }
    batches.removeFirstReady()
    let batch = batches[index]
    var draft = LeaseDraft(
      index: leases.make(serial: nextLease, consumer: consumer.index), serial: nextLease,
      isBatch: true)
    batches[index].isOut = true
    batches[index].lease = draft.index
    leases[draft.index].batch = index + 1
    eachMember(of: batch.runs, in: .parked, holder: index) { core, cursorIndex, offset in
      core.pick(offset, in: cursorIndex, &draft)
      core.cursors[cursorIndex].slots[core.cursors[cursorIndex].index(offset)].deliveries -= 1
    }
    guard var lease = close(&draft, now) else { preconditionFailure("an empty unit is due") }
    lease.batch = batch.id
    lease.isNewBatch = !batch.isDurable
    number(&lease, batch)
    return .lease(lease)
  }

  /// Makes a unit of what a lease was drafted of.
  mutating func form(_ lease: inout DispatchLease, of index: UInt32) {
    var batch = DeliveryBatch(id: batches.nextID, live: lease.count)
    batches.nextID += 1
    batch.isOut = true
    batch.lease = index
    batch.runs = leases[index].runs
    for piece in lease.pieces {
      for pick in piece.picks {
        batch.deliveries = max(batch.deliveries, pick.delivery - 1)
        batch.failures = max(batch.failures, pick.failures)
      }
    }
    let members = lease.pieces.map {
      BatchState.Members(
        cursor: $0.cursor, offsets: OffsetRanges(offsets: $0.picks.map(\.offset.rawValue)))
    }
    changes.events.append(
      .batchFormed(
        BatchState(
          id: batch.id, members: members.sorted { $0.cursor < $1.cursor },
          deliveries: batch.deliveries, failures: batch.failures,
          notBefore: Timestamp(milliseconds: 0))))
    lease.batch = batch.id
    lease.isNewBatch = true
    lease.mayShrink = true
    number(&lease, batch)
    leases[index].batch = batches.make(batch) + 1
  }

  /// A unit's records count as it does.
  private func number(_ lease: inout DispatchLease, _ batch: DeliveryBatch) {
    for piece in lease.pieces.indices {
      for pick in lease.pieces[piece].picks.indices {
        lease.pieces[piece].picks[pick].delivery = batch.deliveries + 1
        lease.pieces[piece].picks[pick].failures = batch.failures
      }
    }
  }

  /// Nobody has the unit any more, but together it stays.
  private mutating func park(_ lease: UInt32, _ index: UInt32) {
    let runs = leases[lease].runs
    eachMember(of: runs, in: .inFlight, holder: lease) { core, cursorIndex, offset in
      core.leaveLease(offset, in: cursorIndex)
      let slot = core.cursors[cursorIndex].index(offset)
      core.cursors[cursorIndex].slots[slot].state = .parked
      core.cursors[cursorIndex].slots[slot].holder = index
    }
    batches[index].isOut = false
  }

  /// A lease of a unit was lost.
  mutating func lose(batch lease: UInt32, _ loss: Loss, _ now: Instants) {
    let index = leases[lease].batch - 1
    if loss.isCounted {
      batches[index].deliveries += 1
      batches[index].failures += 1
      if let max = policy.maxDeliveries, batches[index].failures >= max {
        exhaust(batch: lease, reason: Self.tooManyDeliveries, now)
        return
      }
    }
    let wait = loss.delay ?? backoff(batches[index].failures)
    park(lease, index)
    let due = now.monotonic.nanoseconds.later(by: max(0, wait))
    batches[index].due = wait > 0 ? due : 0
    let batch = batches[index]
    if case .back(0) = loss {
    } else {
      changes.events.append(
        .batchTried(
          batch.id, deliveries: batch.deliveries, failures: batch.failures,
          notBefore: wall(batch.due, now)))
    }
    schedule(batch: index, now)
  }

  /// No more tries: one record is given up; several are tried one by one first.
  mutating func exhaust(batch lease: UInt32, reason: String, _ now: Instants) {
    let index = leases[lease].batch - 1
    guard batches[index].live == 1 else {
      split(lease, now)
      return
    }
    let deliveries = batches[index].deliveries
    let runs = leases[lease].runs
    end(batch: index)
    eachMember(of: runs, in: .inFlight, holder: lease) { core, cursorIndex, offset in
      core.leaveLease(offset, in: cursorIndex)
      core.cursors[cursorIndex].slots[core.cursors[cursorIndex].index(offset)].deliveries =
        UInt16(clamping: deliveries)
      core.markUndeliverable(offset, in: cursorIndex, reason: reason, isLost: false, now)
    }
  }

  /// Each record by itself from now on.
  mutating func split(_ lease: UInt32, _ now: Instants) {
    let index = leases[lease].batch - 1
    park(lease, index)
    dissolve(index, now)
  }

  /// Each record of a unit that nobody has by itself from now on, at once.
  mutating func dissolve(_ index: UInt32, _ now: Instants) {
    let batch = batches[index]
    end(batch: index)
    eachMember(of: batch.runs, in: .parked, holder: index) { core, cursorIndex, offset in
      let slot = core.cursors[cursorIndex].index(offset)
      core.cursors[cursorIndex].slots[slot].deliveries = UInt16(clamping: batch.deliveries)
      core.cursors[cursorIndex].slots[slot].failures = UInt16(clamping: batch.failures)
      core.cursors[cursorIndex].slots[slot].isIsolated = true
      core.cursors[cursorIndex].slots[slot].due = 0
      core.note(attemptAt: offset, in: cursorIndex, now)
    }
    eachMember(of: batch.runs, in: .parked, holder: index) { core, cursorIndex, offset in
      core.putBack(offset, in: cursorIndex, .back(delay: 0), now)
    }
  }

  /// The unit that the request's change set is to hold loses a member that was too much.
  mutating func shrink(batch index: UInt32, by cursor: CursorID, _ offset: UInt64) {
    for place in changes.events.indices.reversed() {
      guard case .batchFormed(var state) = changes.events[place], state.id == batches[index].id
      else {
        continue
      }
      for members in state.members.indices where state.members[members].cursor == cursor {
        state.members[members].offsets.subtract(
          OffsetRanges(Offset(offset)..<Offset(offset + 1)))
      }
      state.members.removeAll { $0.offsets.isEmpty }
      changes.events[place] = .batchFormed(state)
      return
    }
    preconditionFailure("a unit loses members only in the turn that formed it")
  }

  /// Those of the runs that are in this state and of this holder, by track and offset; whoever is not any more when its
  /// turn comes is passed over.
  mutating func eachMember(
    of runs: Runs, in state: Slot.State, holder: UInt32,
    _ body: (inout Dispatcher, _ cursorIndex: Int, _ offset: UInt64) -> Void
  ) {
    if runs.count == 1 {
      let (cursorIndex, offsets) = stretch(runs[0])
      for offset in offsets where isMember(offset, in: cursorIndex, state, holder) {
        body(&self, cursorIndex, offset)
      }
      return
    }
    var members: [(cursor: CursorID, cursorIndex: Int, offset: UInt64)] = []
    for run in 0..<runs.count {
      let (cursorIndex, offsets) = stretch(runs[run])
      for offset in offsets where isMember(offset, in: cursorIndex, state, holder) {
        members.append((cursors[cursorIndex].id, cursorIndex, offset))
      }
    }
    members.sort { ($0.cursor, $0.offset) < ($1.cursor, $1.offset) }
    var last: (cursorIndex: Int, offset: UInt64)?
    for member in members where isMember(member.offset, in: member.cursorIndex, state, holder) {
      // Stretches may overlap.
      if let last, last == (member.cursorIndex, member.offset) { continue }
      last = (member.cursorIndex, member.offset)
      body(&self, member.cursorIndex, member.offset)
    }
  }

  private func stretch(_ run: Run) -> (cursorIndex: Int, offsets: Range<UInt64>) {
    let cursorIndex = Int(run.cursorIndex)
    let start = max(run.first, cursors[cursorIndex].floor)
    return (
      cursorIndex,
      start..<max(start, min(run.first + UInt64(run.count), cursors[cursorIndex].fetched))
    )
  }

  private mutating func isMember(
    _ offset: UInt64, in cursorIndex: Int, _ state: Slot.State, _ holder: UInt32
  ) -> Bool {
    slotSteps &+= 1
    // What was done with others may have moved the floor.
    guard cursors[cursorIndex].holds(offset) else { return false }
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    return slot.state == state && slot.holder == holder
  }
}

// MARK: - Changes on their way to the journal
//
// Decisions on their way to the journal, and what they bring about once they are there.

/// A change set that was handed out and is not durable yet.
struct OpenChanges {
  struct DeadLetter {
    var cursor: CursorID
    var offset: UInt64
  }
  var changes: DispatchChanges
  var deadLettered: [DeadLetter]
}

extension Dispatcher {
  /// What was decided since the last call; nil: nothing that must be kept. Every set must be made durable, in order,
  /// and reported to `committed`; if one is not, this dispatcher is of no more use: make a new one of what is durable.
  mutating func drainChanges() -> DispatchChanges? {
    ackedCursors.sort { cursors[$0].id < cursors[$1].id }
    for cursorIndex in ackedCursors where !cursors[cursorIndex].acked.isEmpty {
      changes.settled.append(
        DispatchChanges.Settled(
          cursor: cursors[cursorIndex].id,
          offsets: OffsetRanges(offsets: cursors[cursorIndex].acked)))
      cursors[cursorIndex].acked.removeAll(keepingCapacity: cursors[cursorIndex].acked.count <= 128)
    }
    ackedCursors.removeAll(keepingCapacity: ackedCursors.count <= 64)
    guard !changes.isEmpty else { return nil }
    let taken = changes
    open.append(OpenChanges(changes: taken, deadLettered: deadLetteredSince))
    changes = DispatchChanges()
    deadLetteredSince = []
    return taken
  }

  /// The oldest set that was taken and not reported yet is durable.
  mutating func committed(now: Instants) {
    precondition(!open.isEmpty, "nothing is open")
    let set = open.removeFirst()
    for event in set.changes.events { committed(event, now) }
    for letter in set.deadLettered {
      guard let cursorIndex = cursorIndex(of: letter.cursor) else { continue }
      if letter.offset >= cursors[cursorIndex].fetched {
        cursors[cursorIndex].restored.deadLettered(letter.offset, isDurable: true)
      } else if cursors[cursorIndex].holds(letter.offset),
        cursors[cursorIndex].slots[cursors[cursorIndex].index(letter.offset)].state == .deadLettered
      {
        cursors[cursorIndex].finish(letter.offset)
      }
      lift(cursorIndex)
    }
    for settled in set.changes.settled {
      guard let cursorIndex = cursorIndex(of: settled.cursor) else { continue }
      for range in settled.offsets.ranges {
        var offset = max(range.lowerBound.rawValue, cursors[cursorIndex].floor)
        while offset < range.upperBound.rawValue {
          finish(offset, in: cursorIndex, now)
          offset += 1
        }
      }
      lift(cursorIndex)
    }
  }

  private mutating func committed(_ event: DispatchEvent, _ now: Instants) {
    switch event {
    case .undeliverable(let letter):
      deadLetters.durable(letter.serial)
      guard let cursor = letter.cursor, let cursorIndex = cursorIndex(of: cursor),
        cursors[cursorIndex].holds(letter.offset.rawValue)
      else { return }
      let place = cursors[cursorIndex].index(letter.offset.rawValue)
      let slot = cursors[cursorIndex].slots[place]
      guard slot.state == .undeliverable, slot.holder == Slot.undeliverableHolds else { return }
      cursors[cursorIndex].slots[place].holder = 0
      release(slot.keyQueue, in: cursorIndex, now)
    case .dropped(let cursor, _, let offset, _, _, _):
      guard let cursorIndex = cursorIndex(of: cursor), cursors[cursorIndex].holds(offset.rawValue)
      else {
        return
      }
      finish(offset.rawValue, in: cursorIndex, now)
      lift(cursorIndex)
    case .batchFormed(let batch):
      if let index = batches.index(of: batch.id) { batches[index].isDurable = true }
    case .attempted, .deadLettered, .missing, .batchTried, .batchEnded, .cursorAdded,
      .cursorRemoved:
      return
    }
  }

  /// Settled for good: its key goes on.
  private mutating func finish(_ offset: UInt64, in cursorIndex: Int, _ now: Instants) {
    slotSteps &+= 1
    guard cursors[cursorIndex].holds(offset) else { return }
    let slot = cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)]
    guard slot.state == .settling else { return }
    cursors[cursorIndex].finish(offset)
    release(slot.keyQueue, in: cursorIndex, now)
  }

  private mutating func lift(_ cursorIndex: Int) {
    let before = cursors[cursorIndex].unscannedCount
    let floor = cursors[cursorIndex].floor
    cursors[cursorIndex].advanceFloor()
    slotSteps &+= Int(clamping: cursors[cursorIndex].floor - floor)
    freshTotal += cursors[cursorIndex].unscannedCount - before
    endIfFinished(cursorIndex)
  }

  // MARK: Dead letters

  /// What was given up, durably so, and not handed out yet; to be appended to the dead-letter stream in this order.
  mutating func nextUndeliverable(max countMax: Int) -> [Undeliverable] {
    deadLetters.handOut(max: countMax)
  }

  /// An append failed: `nextUndeliverable` begins again with the first that is not in its stream.
  mutating func deadLettersFailed() { deadLetters.failed() }

  /// The dead letter stands in its stream; nil: its record is no more, and nowhere.
  mutating func deadLettered(_ serial: UInt64, at place: DeadLetterLocation?) {
    let letter = deadLetters.appended(serial)
    changes.events.append(.deadLettered(serial: serial, at: place))
    remember { $0.addDeadLetter(DispatchHistory.DeadLetter(letter, at: place)) }
    guard let cursor = letter.cursor, let cursorIndex = cursorIndex(of: cursor) else { return }
    let offset = letter.offset.rawValue
    if cursors[cursorIndex].holds(offset) {
      cursors[cursorIndex].slots[cursors[cursorIndex].index(offset)].state = .deadLettered
    } else if offset >= cursors[cursorIndex].fetched {
      cursors[cursorIndex].restored.deadLettered(offset, isDurable: false)
    }
    deadLetteredSince.append(OpenChanges.DeadLetter(cursor: cursor, offset: offset))
  }
}

// MARK: - What can be seen
//
// What can be seen of a dispatcher from outside: figures, lists, snapshots.

extension Dispatcher {
  /// The indices of the tracks that are here, in the order of ids.
  private var cursorsInOrder: [Int] {
    Array(0..<shardCount)
      + replayIndices.values.sorted { cursors[$0].id < cursors[$1].id }
  }

  /// The ids of the tracks that are here: those of the shards, then the replays'.
  var cursorIDs: [CursorID] { cursorsInOrder.map { cursors[$0].id } }

  var inFlight: Int { inFlightTotal }

  var summary: DispatchSummary {
    let cursorIndices = cursorsInOrder
    let windowMax = UInt64(policy.windowMax)
    return DispatchSummary(
      cursors: cursorIndices.map { cursors[$0].summary }, inFlight: inFlightTotal,
      redeliveries: redeliveries, deadLettersWaiting: deadLetters.count,
      isWindowFull: cursorIndices.contains {
        cursors[$0].nextFetch < cursors[$0].end
          && cursors[$0].fetchWindow(windowMax: windowMax) == nil
      })
  }

  /// How many records of the track below `tail` are not settled for good.
  func unsettled(_ cursor: CursorID, tail: Offset) -> Int {
    guard let cursorIndex = cursorIndex(of: cursor) else { return 0 }
    let cursor = cursors[cursorIndex]
    let end = min(tail.rawValue, cursor.end)
    let known = Int(cursor.fetched - cursor.floor) - cursor.doneCount
    guard end > cursor.fetched else { return known }
    if cursor.only == nil, cursor.restored.isEmpty { return known + Int(end - cursor.fetched) }
    return known + cursor.unsettled(from: cursor.fetched, to: end).count
      + cursor.restored.waitingUndeliverable(from: cursor.fetched, to: end)
  }

  /// Records that somebody has, by track and offset, from the first after `place` on.
  func inFlight(after place: (cursor: CursorID, offset: Offset)?, limit: Int) -> [InFlightRecord] {
    var found: [InFlightRecord] = []
    for cursorIndex in cursorsInOrder where cursors[cursorIndex].inFlight > 0 {
      let cursor = cursors[cursorIndex]
      var offset = cursor.floor
      if let place {
        if cursor.id < place.cursor { continue }
        if cursor.id == place.cursor { offset = max(offset, place.offset.rawValue + 1) }
      }
      while offset < cursor.fetched {
        guard found.count < limit else { return found }
        let slot = cursor.slots[cursor.index(offset)]
        if slot.state == .inFlight { found.append(show(slot, offset, of: cursor)) }
        offset += 1
      }
    }
    return found
  }

  private func show(_ slot: Slot, _ offset: UInt64, of cursor: DeliveryCursor) -> InFlightRecord {
    let lease = leases[slot.holder]
    let delivery =
      lease.batch == 0 ? Int(slot.deliveries) : batches[lease.batch - 1].deliveries + 1
    return InFlightRecord(
      cursor: cursor.id, shardIndex: cursor.shardIndex, offset: Offset(offset), delivery: delivery,
      ackID: AckID(
        track: cursor.id.rawValue, offset: Offset(offset), lease: lease.serial, epoch: epoch),
      consumer: consumers.id(lease.consumer),
      deadline: lease.deadline == .max ? nil : .nanoseconds(lease.deadline))
  }

  /// For a snapshot: all that `drainChanges` has handed out so far, durable already or not. Nothing may have been
  /// decided since.
  func state(now: Instants) -> DispatchState {
    precondition(
      changes.isEmpty && cursors.allSatisfy { $0.acked.isEmpty }, "changes are to be taken first")
    var state = DispatchState(startOffsets: [])
    state.cursors = cursorsInOrder.compactMap { cursorIndex in
      let cursor = cursorState(cursors[cursorIndex], now)
      return cursor.isFinished ? nil : cursor
    }
    state.undeliverable = Array(deadLetters.waiting)
    state.nextDeadLetter = deadLetters.next
    state.batches = batches.indices.compactMap { batchState($0, now) }.sorted { $0.id < $1.id }
    state.nextBatch = batches.nextID
    state.nextCursor = nextCursor
    state.history = history
    return state
  }

  private func cursorState(_ cursor: DeliveryCursor, _ now: Instants) -> CursorState {
    var state = CursorState(
      cursor: cursor.id, shardIndex: cursor.shardIndex,
      end: cursor.end == .max ? nil : Offset(cursor.end),
      only: cursor.only, floor: Offset(cursor.floor))
    var settled: [UInt64] = []
    for offset in cursor.floor..<cursor.fetched {
      let slot = cursor.slots[cursor.index(offset)]
      switch slot.state {
      case .done, .settling, .deadLettered: settled.append(offset)
      case .waiting, .inFlight:
        let isOut = slot.state == .inFlight
        if isOut, leases[slot.holder].batch != 0 { continue }
        let attempt = CursorState.Attempt(
          offset: Offset(offset), deliveries: Int(slot.deliveries) - (isOut ? 1 : 0),
          failures: Int(slot.failures), notBefore: wall(slot.due, now), isIsolated: slot.isIsolated)
        if attempt.isSignificant { state.attempts.append(attempt) }
      case .parked, .undeliverable: continue
      }
    }
    state.settled = OffsetRanges(offsets: settled)
    state.settled.formUnion(cursor.restored.settled(from: cursor.fetched).ranges)
    state.attempts += cursor.restored.attempts(from: cursor.fetched)
    state.normalize()
    return state
  }

  private func batchState(_ index: UInt32, _ now: Instants) -> BatchState? {
    let batch = batches[index]
    guard !batch.isOver else { return nil }
    var members: [(CursorID, [Range<Offset>])] = []
    for cursorIndex in cursorsInOrder {
      let cursor = cursors[cursorIndex]
      var ranges: [Range<Offset>] = cursor.restored.members(from: cursor.fetched, to: .max)
        .compactMap { $0.batch == index ? $0.offsets : nil }
      for run in 0..<batch.runs.count where Int(batch.runs[run].cursorIndex) == cursorIndex {
        let run = batch.runs[run]
        let end = min(run.first + UInt64(run.count), cursor.fetched)
        for offset in stride(from: max(run.first, cursor.floor), to: end, by: 1) {
          let slot = cursor.slots[cursor.index(offset)]
          let isMember =
            batch.isOut
            ? slot.state == .inFlight && slot.holder == batch.lease
            : slot.state == .parked && slot.holder == index
          if isMember { ranges.append(Offset(offset)..<Offset(offset + 1)) }
        }
      }
      if !ranges.isEmpty { members.append((cursor.id, ranges)) }
    }
    return BatchState(
      id: batch.id,
      members: members.map { BatchState.Members(cursor: $0, offsets: OffsetRanges(merging: $1)) },
      deliveries: batch.deliveries, failures: batch.failures, notBefore: wall(batch.due, now))
  }
}
