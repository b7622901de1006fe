// A delivery cursor: the progress of a subscription, or of one replay, through one shard.
import DequeModule
import EngineCore
import Wire

/// Keeps one `Slot` in a ring buffer for each record in the window `floor..<fetched`.
struct DeliveryCursor {
  /// Marks an entry of `queue` as a key queue number. Other entries are the low bits of an offset.
  static let keyQueueTag: UInt64 = 1 << 32

  let id: CursorID
  let shardIndex: Int
  /// The exclusive end of a replay, or `UInt64.max` for the cursor of a shard.
  let end: UInt64
  let only: OffsetRanges?
  /// All records below this offset are durably settled, or in `skipped`.
  private(set) var floor: UInt64
  private(set) var fetched: UInt64
  /// No record at or above this offset has been considered for a lease yet.
  var scanOffset: UInt64
  /// The ring buffer. The slot of offset `n` is at index `n & mask`.
  private(set) var slots: [Slot] = []
  private var mask: UInt64 = 0
  /// The number of slots in the window whose state is `done`.
  private(set) var doneCount = 0
  /// The number of slots at or above `scanOffset` that have `isRejected` set.
  var rejectedAhead = 0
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
    floor = state.floor.rawValue
    fetched = floor
    scanOffset = floor
    restored = RestoredRecords(state)
    advanceFloor()
  }

  var isFinished: Bool { floor >= end }
  /// The number of records that the scan must still consider.
  var unscannedCount: Int { Int(fetched - scanOffset) - rejectedAhead }

  @inline(__always)
  private func index(_ offset: UInt64) -> Int { Int(offset & mask) }

  /// The slot of a record in the window.
  subscript(offset: UInt64) -> Slot {
    @inline(__always) get { slots[index(offset)] }
    @inline(__always) _modify { yield &slots[index(offset)] }
  }

  /// Returns the offsets of the run that are still in the window.
  func offsets(of run: RecordRuns.Run) -> Range<UInt64> {
    let start = max(run.first, floor)
    return start..<max(start, min(run.first + UInt64(run.count), fetched))
  }

  func holds(_ offset: UInt64) -> Bool { offset >= floor && offset < fetched }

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
    let used = floor == fetched ? 0 : nextFetch - floor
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
      settled: doneCount + restored.settledCount(from: fetched), inFlight: inFlight,
      nextFetch: Offset(nextFetch), untouchedFrom: Offset(max(nextFetch, restored.end)))
  }

  private func includes(_ offset: UInt64) -> Bool { only?.contains(Offset(offset)) ?? true }

  /// Grows the ring buffer to hold offsets up to `end`, and marks the skipped offsets below `start` as done.
  mutating func extend(from start: UInt64, to end: UInt64) {
    if floor == fetched {
      floor = start
      fetched = start
      scanOffset = start
    }
    reserve(Int(end - floor))
    while fetched < start { append(Slot(state: .done)) }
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
    append(slot)
    return slot.state == .parked ? slot.holder : nil
  }

  private mutating func append(_ slot: Slot) {
    slots[index(fetched)] = slot
    if slot.state == .done { doneCount += 1 }
    fetched += 1
  }

  mutating func finish(_ offset: UInt64) {
    slots[index(offset)].state = .done
    doneCount += 1
  }

  /// Advances the floor to the first unsettled record, and shrinks the ring buffer if it is mostly empty.
  mutating func advanceFloor() {
    while floor < fetched, slots[index(floor)].state == .done {
      leaveWindow()
      doneCount -= 1
    }
    if floor == fetched {
      floor = nextFetch
      fetched = floor
      restored.advance(to: floor)
    }
    if scanOffset < floor { scanOffset = floor }
    if slots.count > 64, (fetched - floor) * 8 < UInt64(slots.count) {
      resize(slots.count / 4)
      if queue.isEmpty { queue = Deque() }
    }
  }

  /// Removes all records below `offset` from the window, whatever their state.
  mutating func drop(below offset: UInt64) {
    while floor < min(offset, fetched) {
      if slots[index(floor)].state == .done { doneCount -= 1 }
      leaveWindow()
    }
    if fetched < offset {
      floor = offset
      fetched = offset
      restored.advance(to: offset)
    }
    advanceFloor()
  }

  /// Removes the record at the floor from the window.
  @inline(__always)
  private mutating func leaveWindow() {
    if rejectedAhead > 0, floor >= scanOffset, slots[index(floor)].isRejected { rejectedAhead -= 1 }
    floor += 1
  }

  private mutating func reserve(_ count: Int) {
    guard count > slots.count else { return }
    var capacity = max(16, slots.count)
    while capacity < count { capacity *= 2 }
    resize(capacity)
  }

  private mutating func resize(_ capacity: Int) {
    var moved = [Slot](repeating: Slot(), count: capacity)
    let newMask = UInt64(capacity - 1)
    for offset in floor..<fetched { moved[Int(offset & newMask)] = slots[index(offset)] }
    slots = moved
    mask = newMask
  }

  // MARK: Key queues and the ready queue

  /// Adds a record to the end of its key queue, before its slot is appended.
  /// - Parameter holds: Whether the record is parked in a batch, and therefore blocks the records after it.
  private mutating func link(_ offset: UInt64, toKeyQueue number: UInt32, holds: Bool) {
    var keyQueue = keyQueues[number]
    if keyQueue.held > 0 || keyQueue.waiting > 0 {
      let tail = floor.offset(low: keyQueue.tail)
      if tail < fetched { slots[index(tail)].next = offset.low }
    }
    keyQueue.tail = offset.low
    if holds {
      precondition(keyQueue.waiting == 0, "a batch member follows a waiting record of its key")
      keyQueue.held += 1
      keyQueue.holder = 0
    } else {
      if keyQueue.waiting == 0 { keyQueue.next = offset.low }
      keyQueue.waiting += 1
    }
    keyQueues[number] = keyQueue
  }

  /// Removes the first waiting record from its key queue.
  mutating func leaveKeyQueue(_ offset: UInt64, _ slot: Slot) {
    precondition(
      keyQueues[slot.keyQueue].next == offset.low, "\(offset) is not the first waiting record")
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
    while current.low != keyQueue.tail {
      let following = current.offset(low: slots[index(current)].next)
      if keyQueue.waiting > 0, following.low == keyQueue.next {
        slots[index(last)].next = following.low
        isJoined = true
        break
      }
      current = following
      let state = slots[index(current)].state
      // Settled and undeliverable records are unlinked, but they still count in `held` until they are durable.
      guard state == .inFlight || state == .parked else { continue }
      revoked.append(current)
      slots[index(last)].next = current.low
      last = current
    }
    if !isJoined { keyQueue.tail = last.low }
    if isFirst {
      keyQueue.next = offset.low
    } else if let first = revoked.first {
      keyQueue.next = first.low
    }
    keyQueue.waiting += UInt32(revoked.count) + (isFirst ? 1 : 0)
    keyQueue.held -= UInt32(revoked.count)
    keyQueues[number] = keyQueue
    return revoked
  }

  /// Adds an unordered record to the ready queue.
  mutating func enqueue(_ offset: UInt64) {
    slots[index(offset)].isQueued = true
    queue.append(UInt64(offset.low))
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
    slots[index(offset)].isQueued = false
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
    let inWindow = Int(fetched - floor) - doneCount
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
    var settled: [UInt64] = []
    for offset in floor..<fetched {
      let slot = self[offset]
      switch slot.state {
      case .done, .settling, .deadLettered: settled.append(offset)
      case .parked, .undeliverable: continue
      case .inFlight where isBatchLease(slot.holder): continue
      case .waiting, .inFlight:
        var attempt = slot.attempt(at: offset, now)
        if slot.state == .inFlight { attempt.deliveries -= 1 }
        if attempt.isSignificant { state.attempts.append(attempt) }
      }
    }
    state.settled = OffsetRanges(offsets: settled)
    state.settled.formUnion(restored.settled(from: fetched).ranges)
    state.attempts += restored.attempts(from: fetched)
    state.normalize()
    return state
  }

  /// Invariant checks visit the slots of small windows only, so that tests with large backlogs stay fast.
  var isSmallEnoughToCheck: Bool { fetched - floor <= 128 }

  func checkInvariants() {
    precondition(
      floor <= scanOffset && scanOffset <= fetched, "the scan offset is outside the window")
    precondition(fetched <= end && fetched - floor <= slots.count, "the window is too large")
    precondition(floor == fetched || self[floor].state != .done, "the floor is settled")
    guard isSmallEnoughToCheck else { return }
    var counts = (done: 0, inFlight: 0, rejected: 0)
    for offset in floor..<fetched {
      let slot = self[offset]
      if slot.state == .done { counts.done += 1 }
      if slot.state == .inFlight { counts.inFlight += 1 }
      if slot.isRejected, offset >= scanOffset { counts.rejected += 1 }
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
