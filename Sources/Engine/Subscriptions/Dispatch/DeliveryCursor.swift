// A delivery cursor: the progress of a subscription, or of one replay, through one shard.
import DequeModule
import EngineCore
import Wire

/// Keeps a `Slot` for each unsettled record in the window `floor..<fetched`. Settled records lose their slots, so the
/// memory does not depend on how many records pass one that awaits a retry.
struct DeliveryCursor {
  /// Marks an entry of `queue` as a key queue number. Other entries are offsets.
  static let keyQueueTag: UInt64 = 1 << 63
  /// Fewer settled slots than this are not worth a compaction.
  private static let compactedSlotsMin = 8

  let id: CursorID
  let shardIndex: Int
  /// The exclusive end of a replay, or `UInt64.max` for the cursor of a shard.
  let end: UInt64
  let only: OffsetRanges?
  private(set) var slots: SlotWindow
  /// The number of leading slots that have been considered for a lease.
  private var scannedCount = 0
  /// The number of slots whose state is `done`.
  private var doneCount = 0
  /// The number of those slots that the last compaction had to keep.
  private var doneKept = 0
  /// The number of unscanned slots that have `isRejected` set.
  private var rejectedAhead = 0
  var keyQueues = KeyQueues()
  /// The ready queue: records and key queues that became deliverable after `scanOffset` had passed them.
  var queue = Deque<UInt64>()
  /// The number of records in the ready queue, including those in its key queues.
  private(set) var queuedCount = 0
  /// The offsets that were acknowledged since the changes were last drained.
  var acked: [UInt64] = []
  /// The records that a filter index ruled out and that are not journaled yet. A recovery would skip them again.
  var skipped = OffsetRanges()
  var inFlight = 0
  /// The journaled state of records that have not been fetched yet.
  var restored: RestoredRecords
  var isInReadyRotation = false
  var isInScanRotation = false
  var isPresent = true

  init(_ state: CursorState) {
    id = state.cursor
    shardIndex = state.shardIndex
    end = state.end?.rawValue ?? .max
    only = state.only
    slots = SlotWindow(emptyAt: state.floor.rawValue)
    restored = RestoredRecords(state)
    advanceFloor()
  }

  /// All records below this offset are durably settled, or in `skipped`.
  var floor: UInt64 { slots.start }
  var fetched: UInt64 { slots.end }
  /// No record at or above this offset has been considered for a lease yet.
  var scanOffset: UInt64 { slots.offset(at: scannedCount) }
  var isFinished: Bool { floor >= end }
  /// The number of records that the scan must still consider.
  var unscannedCount: Int { slots.count - scannedCount - rejectedAhead }
  /// The number of fetched records that are not durably settled.
  private var unsettledFetched: Int { slots.count - doneCount }

  /// The slot of a record. A record without one reads as `done`, and must not be changed.
  subscript(offset: UInt64) -> Slot {
    @inline(__always) get { slots.position(of: offset).map { slots[$0] } ?? Slot(state: .done) }
    @inline(__always) _modify {
      guard let position = slots.position(of: offset) else {
        preconditionFailure("record \(offset) has no slot")
      }
      yield &slots[position]
    }
  }

  /// Returns the offsets of the run that are still in the window.
  func offsets(of run: RecordRuns.Run) -> Range<UInt64> {
    let start = max(run.first, floor)
    return start..<max(start, min(run.first + UInt64(run.count), fetched))
  }

  /// Returns whether the record has a slot.
  func holds(_ offset: UInt64) -> Bool { slots.position(of: offset) != nil }

  /// Moves the scan past the record at `scanOffset`.
  mutating func advanceScan() {
    if slots[scannedCount].isRejected { rejectedAhead -= 1 }
    scannedCount += 1
  }

  /// The first offset at or above `fetched` that is unsettled and that this cursor includes.
  var nextFetch: UInt64 {
    var nextFetch = fetched
    while nextFetch < end {
      var next = restored.skippingSettled(nextFetch)
      if let only {
        let index = only.firstIndex(endingAbove: Offset(next))
        next = index == only.ranges.count ? end : max(next, only.ranges[index].lowerBound.rawValue)
      }
      if next == nextFetch { return nextFetch }
      nextFetch = next
    }
    return end
  }

  /// Returns the next offset to fetch and the number of records that fit, or nil if the window is full or the replay is
  /// completely fetched.
  func fetchWindow(windowMax: UInt64) -> (offset: Offset, capacity: Int)? {
    let nextFetch = nextFetch
    // A restored batch cannot be retried until all of its members are fetched.
    let used = min(UInt64(unsettledFetched), restored.hasMembers ? windowMax - 1 : windowMax)
    guard nextFetch < end, used < windowMax else { return nil }
    return (Offset(nextFetch), Int(min(windowMax - used, end - nextFetch)))
  }

  func isWindowFull(windowMax: UInt64) -> Bool {
    nextFetch < end && fetchWindow(windowMax: windowMax) == nil
  }

  var summary: CursorSummary {
    let nextFetch = nextFetch
    return CursorSummary(
      cursor: id, shardIndex: shardIndex, end: end == .max ? nil : Offset(end),
      isPartial: only != nil, floor: Offset(floor),
      settled: Int(fetched - floor) - unsettledFetched + restored.settledCount(from: fetched),
      inFlight: inFlight, nextFetch: Offset(nextFetch),
      untouchedFrom: Offset(max(nextFetch, restored.end)))
  }

  private func includes(_ offset: UInt64) -> Bool { only?.contains(Offset(offset)) ?? true }

  /// Prepares the window for the records `start..<end`. The unfetched records before them are settled.
  mutating func extend(from start: UInt64, to end: UInt64) {
    slots.skip(to: start)
    slots.reserve(Int(end - start))
  }

  /// Appends the slot of the next fetched record, with the state that the journal has for it.
  /// - Parameter isRejected: Whether the filter rejected the record. If its slot is marked, the caller must settle it.
  /// - Returns: The index of the record's batch, if it belongs to one.
  mutating func admit(_ offset: UInt64, key: UInt64, isRejected: Bool, _ now: Instants) -> UInt32? {
    var slot = Slot()
    if only != nil, !includes(offset) {
      slot.state = .done
    } else if !restored.isEmpty {
      slot = restored.slot(at: offset, now)
    }
    if isRejected, slot.state == .waiting {
      slot.isRejected = true
      rejectedAhead += 1
    } else if key != 0, slot.state == .waiting || slot.state == .parked {
      slot.keyQueue = keyQueues.keyQueue(for: key)
      link(offset, toKeyQueue: slot.keyQueue, holds: slot.state == .parked)
    }
    slots.append(slot)
    if slot.state == .done { doneCount += 1 }
    return slot.state == .parked ? slot.holder : nil
  }

  mutating func finish(_ offset: UInt64) {
    self[offset].state = .done
    doneCount += 1
  }

  /// Advances the floor to the first unsettled record, and frees the slots of settled records. Positions change.
  mutating func advanceFloor() {
    while slots.count > 0, slots[0].state == .done { removeFirstSlot() }
    if slots.count == 0 {
      slots.skip(to: nextFetch)
      restored.advance(to: fetched)
    }
    // The work is constant per record, because at least half of the slots are new candidates.
    doneKept = min(doneKept, doneCount)
    if doneCount - doneKept >= max(Self.compactedSlotsMin, slots.count / 2) { compact() }
    if slots.shrink(), queue.isEmpty { queue = Deque() }
  }

  /// Removes all records below `offset` from the window, whatever their state.
  mutating func drop(below offset: UInt64) {
    while floor < min(offset, fetched) { removeFirstSlot() }
    if fetched < offset {
      slots.skip(to: offset)
      restored.advance(to: offset)
    }
    advanceFloor()
  }

  @inline(__always)
  private mutating func removeFirstSlot() {
    if slots[0].state == .done { doneCount -= 1 }
    if scannedCount == 0 { advanceScan() }
    scannedCount -= 1
    slots.removeFirst()
  }

  /// Removes the slots of settled records, except for those that `rewind` could reach from an earlier record.
  private mutating func compact() {
    var heldKeyQueues: Set<UInt32> = []
    var removed = (all: 0, scanned: 0, rejectedAhead: 0)
    let scanned = scannedCount
    slots.removeAll { position, slot in
      if slot.keyQueue != 0, slot.state == .inFlight || slot.state == .parked {
        heldKeyQueues.insert(slot.keyQueue)
      }
      guard slot.state == .done, !heldKeyQueues.contains(slot.keyQueue) else { return false }
      removed.all += 1
      if position < scanned {
        removed.scanned += 1
      } else if slot.isRejected {
        removed.rejectedAhead += 1
      }
      return true
    }
    doneCount -= removed.all
    doneKept = doneCount
    scannedCount -= removed.scanned
    rejectedAhead -= removed.rejectedAhead
  }

  // MARK: Key queues and the ready queue

  /// Adds a record to the end of its key queue, before its slot is appended.
  /// - Parameter holds: Whether the record is parked in a batch, and therefore blocks the records after it.
  private mutating func link(_ offset: UInt64, toKeyQueue number: UInt32, holds: Bool) {
    var keyQueue = keyQueues[number]
    if keyQueue.held > 0 || keyQueue.waiting > 0, let tail = slots.position(of: keyQueue.tail) {
      slots[tail].next = offset
    }
    keyQueue.tail = offset
    if holds {
      precondition(keyQueue.waiting == 0, "a batch member follows a waiting record of its key")
      keyQueue.held += 1
      keyQueue.holder = 0
    } else {
      if keyQueue.waiting == 0 { keyQueue.next = offset }
      keyQueue.waiting += 1
    }
    keyQueues[number] = keyQueue
  }

  /// Removes the first waiting record from its key queue.
  mutating func leaveKeyQueue(_ offset: UInt64, _ slot: Slot) {
    precondition(
      keyQueues[slot.keyQueue].next == offset, "\(offset) is not the first waiting record")
    keyQueues[slot.keyQueue].waiting -= 1
    keyQueues[slot.keyQueue].next = slot.next
  }

  /// Returns the held records after `offset` to the waiting part of their key queue, preceded by `offset` itself if
  /// `isFirst` is true.
  /// - Returns: The affected offsets after `offset`, in order. The caller must update their slots.
  mutating func rewind(_ number: UInt32, to offset: UInt64, isFirst: Bool) -> [UInt64] {
    var keyQueue = keyQueues[number]
    var revoked: [UInt64] = []
    var last = offset
    var current = offset
    var isJoined = false
    while current != keyQueue.tail {
      let following = self[current].next
      precondition(holds(following), "the key queue is broken after \(current)")
      if keyQueue.waiting > 0, following == keyQueue.next {
        self[last].next = following
        isJoined = true
        break
      }
      current = following
      let state = self[current].state
      // Settled and undeliverable records are unlinked, but they still count in `held` until they are durable.
      guard state == .inFlight || state == .parked else { continue }
      revoked.append(current)
      self[last].next = current
      last = current
    }
    if !isJoined { keyQueue.tail = last }
    if isFirst {
      keyQueue.next = offset
    } else if let first = revoked.first {
      keyQueue.next = first
    }
    keyQueue.waiting += UInt32(revoked.count) + (isFirst ? 1 : 0)
    keyQueue.held -= UInt32(revoked.count)
    keyQueues[number] = keyQueue
    return revoked
  }

  /// Adds an unordered record to the ready queue.
  mutating func enqueue(_ offset: UInt64) {
    self[offset].isQueued = true
    queue.append(offset)
    queuedCount += 1
  }

  /// Adds a key queue to the ready queue, and returns the number of its waiting records.
  mutating func enqueue(keyQueue number: UInt32) -> Int {
    keyQueues[number].isQueued = true
    keyQueues[number].queued = keyQueues[number].waiting
    queue.append(Self.keyQueueTag | UInt64(number))
    queuedCount += Int(keyQueues[number].waiting)
    return Int(keyQueues[number].waiting)
  }

  mutating func unqueue(_ offset: UInt64) -> Int {
    self[offset].isQueued = false
    queuedCount -= 1
    return 1
  }

  mutating func unqueue(keyQueue number: UInt32) -> Int {
    let count = Int(keyQueues[number].queued)
    keyQueues[number].isQueued = false
    keyQueues[number].queued = 0
    queuedCount -= count
    return count
  }

  // MARK: Status and snapshots

  /// Returns the number of records below `tail` that are not durably settled.
  func unsettledCount(below tail: UInt64) -> Int {
    let end = min(tail, end)
    let inWindow = unsettledFetched
    guard end > fetched else { return inWindow }
    if only == nil, restored.isEmpty { return inWindow + Int(end - fetched) }
    return inWindow + unsettled(from: fetched, to: end).count
      + restored.waitingUndeliverable(from: fetched, to: end)
  }

  /// Returns the durable state. Deliveries in flight are not counted, and batches store the counts of their members.
  func state(_ now: Instants, isBatchLease: (UInt32) -> Bool) -> CursorState {
    var state = CursorState(
      cursor: id, shardIndex: shardIndex, end: end == .max ? nil : Offset(end), only: only,
      floor: Offset(floor))
    var settledFrom = floor
    for position in 0..<slots.count {
      let (offset, slot) = (slots.offset(at: position), slots[position])
      if slot.state == .done || slot.state == .settling || slot.state == .deadLettered { continue }
      state.settled.insert(Offset(settledFrom)..<Offset(offset))
      settledFrom = offset + 1
      switch slot.state {
      case .parked, .undeliverable, .done, .settling, .deadLettered: continue
      case .inFlight where isBatchLease(slot.holder): continue
      case .waiting, .inFlight:
        var attempt = slot.attempt(at: offset, now)
        if slot.state == .inFlight { attempt.deliveries -= 1 }
        if attempt.isSignificant { state.attempts.append(attempt) }
      }
    }
    state.settled.insert(Offset(settledFrom)..<Offset(fetched))
    state.settled.formUnion(restored.settled(from: fetched).ranges)
    state.attempts += restored.attempts(from: fetched)
    state.normalize()
    return state
  }

  /// Invariant checks visit the slots of small windows only, so that tests with large backlogs stay fast.
  var isSmallEnoughToCheck: Bool { slots.count <= 128 }

  func checkInvariants() {
    slots.checkInvariants()
    precondition((0...slots.count).contains(scannedCount), "the scan is outside the window")
    precondition(fetched <= end, "the window exceeds the replay")
    precondition(slots.count == 0 || slots[0].state != .done, "the floor is settled")
    guard isSmallEnoughToCheck else { return }
    var counts = (done: 0, inFlight: 0, rejected: 0)
    for position in 0..<slots.count {
      let slot = slots[position]
      if slot.state == .done { counts.done += 1 }
      if slot.state == .inFlight { counts.inFlight += 1 }
      if slot.isRejected, position >= scannedCount { counts.rejected += 1 }
      precondition(!slot.isRejected || slot.state != .waiting, "a rejected record is waiting")
      precondition(!slot.isQueued || slot.state == .waiting, "a queued record is not waiting")
    }
    precondition(
      counts == (doneCount, inFlight, rejectedAhead), "the counters do not match the slots")
  }

  /// Returns the unfetched offsets in `start..<end` that this cursor includes and that are neither settled nor
  /// undeliverable.
  func unsettled(from start: UInt64, to end: UInt64) -> OffsetRanges {
    let bounds = Offset(start)..<Offset(end)
    var remaining = only?.clamped(to: bounds) ?? OffsetRanges(bounds)
    remaining.subtract(restored.settled(from: start))
    remaining.subtract(
      OffsetRanges(offsets: restored.undeliverable(from: start).prefix { $0 < end }))
    return remaining
  }
}
