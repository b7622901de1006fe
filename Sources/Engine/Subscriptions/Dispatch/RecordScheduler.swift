// Decides which records can be delivered next, given key ordering, backoffs and fairness between cursors.
import DequeModule
import EngineCore
import Wire

/// A lease that is being filled with records.
struct LeaseDraft {
  /// A batch takes no record that is this far from its first one in the same cursor.
  /// This bounds the range that a new owner must read again to complete the batch.
  private static let batchReachMax: UInt64 = 500_000

  let index: UInt32
  let serial: UInt64
  /// Whether the consumer is a connection that holds other records, and therefore cannot take an isolated one.
  let sharesConnection: Bool
  /// Whether the records will be retried together.
  var isBatch = false
  fileprivate(set) var count = 0
  fileprivate(set) var runs = RecordRuns()
  fileprivate(set) var pieces: [DispatchLease.Piece] = []
  /// Whether the draft consists of one isolated record.
  fileprivate(set) var isIsolated = false
  /// The cursor index of each piece.
  fileprivate var cursorIndices: [Int] = []
  /// Whether the draft takes no more records, because it contains an isolated record or rejected the next one.
  fileprivate var isClosed = false

  init(index: UInt32, serial: UInt64, sharesConnection: Bool) {
    self.index = index
    self.serial = serial
    self.sharesConnection = sharesConnection
  }

  /// Returns whether a record may join the draft, and closes the draft if the record is isolated or too distant.
  /// - Parameter piece: The index of the piece of the record's cursor, or -1.
  fileprivate mutating func accepts(_ slot: Slot, at offset: UInt64, piece: Int) -> Bool {
    if isBatch, piece >= 0, case let first = pieces[piece].picks[0].offset.rawValue,
      max(first, offset) - min(first, offset) >= Self.batchReachMax
    {
      isClosed = true
    }
    guard slot.isIsolated else { return !isClosed }
    let isFirst = count == 0 && !sharesConnection
    isClosed = true
    isIsolated = isIsolated || isFirst
    return isFirst
  }
}

/// Owns the delivery cursors. Each fetched record is scanned once, in offset order. A record that cannot be leased at
/// that moment, or that fails later, enters its cursor's ready queue when its key is released or its backoff ends.
struct RecordScheduler {
  /// The cursors of the shards, at their shard index, followed by replays. The index of a finished replay is reused.
  private(set) var cursors: [DeliveryCursor] = []
  /// The backoff timers. Leases and batches add their timers too, so that all of them fire in one order.
  var timers = TimerQueue()
  /// The number of records that have been fetched but not scanned.
  private(set) var unscannedCount = 0
  /// The number of records in all ready queues.
  private(set) var queuedCount = 0
  private(set) var redeliveries = 0
  /// The number of records that were skipped because they did not match the filter.
  private(set) var filtered = 0
  /// Whether any cursor has `skipped` records.
  private(set) var hasSkipped = false
  /// The number of slots and queue entries visited. Tests use it to measure the work per record.
  var steps = 0

  private let shardCount: Int
  private var freeIndices: [Int] = []
  private var replayIndices: [CursorID: Int] = [:]
  private var indicesByShard: [[Int]]
  /// The cursors whose `acked` list is not empty.
  private var acknowledgedIndices: [Int] = []
  /// The cursors with a non-empty ready queue, and those with unscanned records, in round-robin order.
  private var readyRotation = Deque<Int>()
  private var scanRotation = Deque<Int>()
  /// For each cursor, the index of its piece in the current draft, or -1.
  private var pieceIndices: [Int] = []
  private var scanCounts = (scanned: 0, leased: 0)

  init(_ states: [CursorState], undeliverable: UndeliverableOffsets) {
    shardCount = states.prefix { $0.end == nil }.count
    indicesByShard = Array(repeating: [], count: shardCount)
    for state in states {
      precondition(
        state.end != nil || state.cursor.rawValue == cursors.count, "shards must come first")
      let index = insert(state)
      if let offsets = undeliverable.cursors[state.cursor] {
        cursors[index].restored.add(undeliverable: offsets)
      }
    }
  }

  subscript(record: RecordRef) -> Slot {
    @inline(__always) get { cursors[record.cursorIndex][record.offset] }
    @inline(__always) _modify { yield &cursors[record.cursorIndex][record.offset] }
  }

  // MARK: Cursors

  /// The indices of all current cursors, sorted by ID.
  var orderedIndices: [Int] {
    Array(0..<shardCount) + replayIndices.values.sorted { cursors[$0].id < cursors[$1].id }
  }

  func index(of cursor: CursorID) -> Int? {
    cursor.rawValue < UInt32(shardCount) ? Int(cursor.rawValue) : replayIndices[cursor]
  }

  func existingIndex(of cursor: CursorID) -> Int {
    guard let index = index(of: cursor) else { preconditionFailure("no cursor \(cursor)") }
    return index
  }

  /// Returns the record if its cursor exists and has a slot for it.
  func record(at offset: UInt64, in cursor: CursorID) -> RecordRef? {
    guard let index = index(of: cursor), cursors[index].holds(offset) else { return nil }
    return RecordRef(cursorIndex: index, offset: offset)
  }

  /// Adds a cursor and returns its index, which is stable for the cursor's lifetime.
  mutating func insert(_ state: CursorState) -> Int {
    let index = freeIndices.popLast() ?? cursors.count
    if index < cursors.count {
      replaceCursor(at: index, with: state)
    } else {
      cursors.append(DeliveryCursor(state))
      pieceIndices.append(-1)
    }
    if state.end != nil { replayIndices[state.cursor] = index }
    indicesByShard[state.shardIndex].append(index)
    return index
  }

  /// Removes a replay that has reached its end.
  mutating func removeIfFinished(_ index: Int) {
    guard cursors[index].isPresent, cursors[index].isFinished else { return }
    precondition(cursors[index].inFlight == 0, "a finished replay has records in flight")
    let shardIndex = cursors[index].shardIndex
    replayIndices[cursors[index].id] = nil
    indicesByShard[shardIndex].removeAll { $0 == index }
    freeIndices.append(index)
    queuedCount -= cursors[index].queuedCount
    replaceCursor(at: index, with: CursorState(shard: shardIndex, floor: .zero))
    cursors[index].isPresent = false
  }

  /// Keeps the rotation flags, because the rotations may still contain the index.
  private mutating func replaceCursor(at index: Int, with state: CursorState) {
    var cursor = DeliveryCursor(state)
    cursor.isInReadyRotation = cursors[index].isInReadyRotation
    cursor.isInScanRotation = cursors[index].isInScanRotation
    cursors[index] = cursor
  }

  mutating func restore(_ members: BatchState.Members, of batch: UInt32) {
    cursors[existingIndex(of: members.cursor)].restored.add(members.offsets, of: batch)
  }

  // MARK: Adding and removing records

  /// Adds fetched records to a cursor's window.
  /// - Parameters:
  ///   - key: Returns the ordering key of the record at an offset, or 0 if the record is unordered.
  ///   - matches: The records that pass the filter, in order, or nil if there is no filter.
  mutating func admit(
    _ offsets: Range<UInt64>, to index: Int, _ batches: inout BatchTable, _ now: Instants,
    matches: [Offset]?, key: (UInt64) -> UInt64
  ) {
    let before = cursors[index].unscannedCount
    cursors[index].extend(from: offsets.lowerBound, to: offsets.upperBound)
    var nextMatch = 0
    for offset in offsets {
      var isRejected = false
      if let matches {
        isRejected = nextMatch == matches.count || matches[nextMatch].rawValue != offset
        if !isRejected { nextMatch += 1 }
      }
      guard let batch = cursors[index].admit(offset, key: key(offset), isRejected: isRejected, now)
      else { continue }
      batches.memberFetched(RecordRef(cursorIndex: index, offset: offset), of: batch, &timers, now)
    }
    steps &+= offsets.count
    cursors[index].restored.advance(to: offsets.upperBound)
    cursors[index].advanceFloor()
    unscannedCount += cursors[index].unscannedCount - before
    if !cursors[index].isInScanRotation, cursors[index].unscannedCount > 0 {
      cursors[index].isInScanRotation = true
      scanRotation.append(index)
    }
    removeIfFinished(index)
  }

  /// Removes a trimmed record from the ready queue and from its key queue. The record must not be in a lease any more.
  mutating func discard(_ record: RecordRef, _ now: Instants) {
    steps &+= 1
    let (slot, index) = (self[record], record.cursorIndex)
    if slot.isQueued { queuedCount -= cursors[index].unqueue(record.offset) }
    switch slot.state {
    case .done, .deadLettered: break
    case .undeliverable:
      if slot.holder == Slot.undeliverableHolds { releaseKey(of: record, now) }
    case .waiting:
      guard slot.keyQueue != 0 else { break }
      cursors[index].leaveKeyQueue(record.offset, slot)
      schedule(keyQueue: slot.keyQueue, in: index, now)
    case .inFlight, .parked, .settling:
      // This state hides the record from its key queue until `drop` removes the slot.
      self[record].state = .deadLettered
      releaseKey(of: record, now)
    }
  }

  /// Moves the window past `end`, after `discard` was called for each record below it.
  mutating func drop(below end: UInt64, in index: Int) {
    let before = cursors[index].unscannedCount
    cursors[index].drop(below: end)
    unscannedCount += cursors[index].unscannedCount - before
  }

  // MARK: Filling leases

  /// Adds records from the ready queues until the draft has `countMax`.
  mutating func pickReady(into draft: inout LeaseDraft, countMax: Int, _ now: Instants) {
    while draft.count < countMax, !draft.isClosed, let index = readyRotation.popFirst() {
      while draft.count < countMax, !draft.isClosed, let entry = cursors[index].queue.first {
        steps &+= 1
        if entry & DeliveryCursor.keyQueueTag != 0 {
          pickReady(
            keyQueue: UInt32(truncatingIfNeeded: entry), in: index, into: &draft, countMax, now)
        } else {
          pickReady(RecordRef(cursorIndex: index, offset: entry), into: &draft)
        }
      }
      if cursors[index].queue.isEmpty {
        cursors[index].isInReadyRotation = false
      } else {
        readyRotation.append(index)
      }
    }
  }

  private func accept(_ record: RecordRef, into draft: inout LeaseDraft) -> Bool {
    draft.accepts(self[record], at: record.offset, piece: pieceIndices[record.cursorIndex])
  }

  private func firstWaiting(inKeyQueue number: UInt32, of index: Int) -> RecordRef {
    RecordRef(cursorIndex: index, offset: cursors[index].keyQueues[number].next)
  }

  private mutating func pickReady(_ record: RecordRef, into draft: inout LeaseDraft) {
    let index = record.cursorIndex
    // The entry is stale if its record was trimmed.
    let isQueued = self[record].isQueued
    if isQueued, !accept(record, into: &draft) { return }
    cursors[index].queue.removeFirst()
    guard isQueued else { return }
    queuedCount -= cursors[index].unqueue(record.offset)
    pick(record, into: &draft)
  }

  private mutating func pickReady(
    keyQueue number: UInt32, in index: Int, into draft: inout LeaseDraft, _ countMax: Int,
    _ now: Instants
  ) {
    let queue = cursors[index].keyQueues[number]
    let isFree = queue.held == 0 && queue.waiting > 0 && !isHeldByOtherCursor(queue.key, index)
    if isFree, !accept(firstWaiting(inKeyQueue: number, of: index), into: &draft) { return }
    cursors[index].queue.removeFirst()
    queuedCount -= cursors[index].unqueue(keyQueue: number)
    while isFree, draft.count < countMax, cursors[index].keyQueues[number].waiting > 0 {
      let record = firstWaiting(inKeyQueue: number, of: index)
      // Records that have not been scanned yet are left to the scan, which fills the same draft next.
      guard record.offset < cursors[index].scanOffset, now.hasReached(self[record].due),
        accept(record, into: &draft)
      else { break }
      pick(record, into: &draft)
    }
    schedule(keyQueue: number, in: index, now)
  }

  /// Scans records that were never considered before, and adds the deliverable ones until the draft has `countMax`.
  mutating func pickUnscanned(into draft: inout LeaseDraft, countMax: Int, _ now: Instants) {
    let present = now.monotonic.nanoseconds
    while draft.count < countMax, !draft.isClosed, let index = scanRotation.popFirst() {
      let (unscannedBefore, countBefore) = (cursors[index].unscannedCount, draft.count)
      while draft.count < countMax, !draft.isClosed, cursors[index].unscannedCount > 0 {
        steps &+= 1
        scanNext(in: index, into: &draft, present: present, now)
      }
      let scanned = unscannedBefore - cursors[index].unscannedCount
      unscannedCount -= scanned
      scanCounts.scanned += scanned
      scanCounts.leased += draft.count - countBefore
      if cursors[index].unscannedCount == 0 {
        cursors[index].isInScanRotation = false
      } else {
        scanRotation.append(index)
      }
    }
  }

  private mutating func scanNext(
    in index: Int, into draft: inout LeaseDraft, present: Int64, _ now: Instants
  ) {
    let record = RecordRef(cursorIndex: index, offset: cursors[index].scanOffset)
    let slot = self[record]
    var isEligible = slot.state == .waiting
    if isEligible, slot.keyQueue != 0 {
      let queue = cursors[index].keyQueues[slot.keyQueue]
      isEligible =
        queue.next == record.offset
        && (queue.held > 0 ? queue.holder == draft.serial : !isHeldByOtherCursor(queue.key, index))
    }
    let isDue = slot.due <= present
    if isEligible, isDue, !accept(record, into: &draft) { return }
    cursors[index].advanceScan()
    guard isEligible else { return }
    if isDue {
      pick(record, into: &draft)
    } else if slot.keyQueue != 0 {
      schedule(keyQueue: slot.keyQueue, in: index, now)
    } else {
      timers.add(.record, record.offset, in: index, due: slot.due)
    }
  }

  /// Returns how many records were scanned since the last call, and how many of them were leased immediately.
  mutating func takeScanCounts() -> (scanned: Int, leased: Int) {
    defer { scanCounts = (0, 0) }
    return scanCounts
  }

  /// Returns whether another cursor of the same shard holds the key. Key ordering also applies across replays.
  private func isHeldByOtherCursor(_ key: UInt64, _ index: Int) -> Bool {
    let indices = indicesByShard[cursors[index].shardIndex]
    guard indices.count > 1 else { return false }
    return indices.contains { other in
      guard other != index, let number = cursors[other].keyQueues.number(of: key) else {
        return false
      }
      return cursors[other].keyQueues[number].held > 0
    }
  }

  /// Adds a waiting or parked record to the draft and counts the delivery.
  mutating func pick(_ record: RecordRef, into draft: inout LeaseDraft) {
    let index = record.cursorIndex
    var slot = self[record]
    assert(slot.state == .waiting || slot.state == .parked)
    if slot.keyQueue != 0, slot.state == .waiting {
      cursors[index].leaveKeyQueue(record.offset, slot)
      cursors[index].keyQueues[slot.keyQueue].held += 1
      cursors[index].keyQueues[slot.keyQueue].holder = draft.serial
    }
    slot.state = .inFlight
    slot.holder = draft.index
    slot.due = 0
    if slot.deliveries < .max { slot.deliveries += 1 }
    self[record] = slot
    cursors[index].inFlight += 1
    if slot.deliveries > 1 { redeliveries += 1 }
    draft.count += 1
    draft.runs.add(record)
    let pick = DispatchLease.Pick(
      offset: Offset(record.offset), delivery: Int(slot.deliveries), failures: Int(slot.failures))
    guard pieceIndices[index] < 0 else {
      return draft.pieces[pieceIndices[index]].picks.append(pick)
    }
    pieceIndices[index] = draft.pieces.count
    draft.cursorIndices.append(index)
    draft.pieces.append(
      .init(cursor: cursors[index].id, shardIndex: cursors[index].shardIndex, picks: [pick]))
  }

  /// Finishes a draft and sorts its records.
  mutating func close(_ draft: inout LeaseDraft, asBatch: Bool) {
    for (piece, index) in draft.cursorIndices.enumerated() {
      pieceIndices[index] = -1
      let picks = draft.pieces[piece].picks
      if !zip(picks, picks.dropFirst()).allSatisfy({ $0.offset < $1.offset }) {
        draft.pieces[piece].picks.sort { $0.offset < $1.offset }
      }
    }
    // The webhook ID is derived from the members of a batch, so their order must be the same in every attempt.
    if asBatch { draft.pieces.sort { $0.cursor < $1.cursor } }
  }

  // MARK: Records that leave a lease

  /// Stops counting the record as in flight, and returns its lease. The caller must set the record's next state.
  mutating func endFlight(of record: RecordRef) -> UInt32 {
    assert(self[record].state == .inFlight)
    cursors[record.cursorIndex].inFlight -= 1
    return self[record].holder
  }

  /// Makes a record wait for redelivery at its due time.
  /// - Returns: The offsets of the held records after it in its key queue, which must be redelivered too. The caller
  ///   must revoke them, and then call `scheduleKey`.
  mutating func requeue(_ record: RecordRef, _ now: Instants) -> [UInt64] {
    self[record].state = .waiting
    let (slot, index) = (self[record], record.cursorIndex)
    if slot.keyQueue != 0 {
      cursors[index].keyQueues[slot.keyQueue].held -= 1
      return cursors[index].rewind(slot.keyQueue, to: record.offset, isFirst: true)
    }
    if now.hasReached(slot.due) {
      enqueue(record)
    } else {
      timers.add(.record, record.offset, in: index, due: slot.due)
    }
    return []
  }

  /// Requeues only the held records after `record` in its key queue. The caller must revoke the returned offsets.
  mutating func requeue(after record: RecordRef) -> [UInt64] {
    let number = self[record].keyQueue
    return number == 0
      ? [] : cursors[record.cursorIndex].rewind(number, to: record.offset, isFirst: false)
  }

  mutating func acknowledge(_ record: RecordRef) {
    steps &+= 1
    self[record].state = .settling
    if cursors[record.cursorIndex].acked.isEmpty { acknowledgedIndices.append(record.cursorIndex) }
    cursors[record.cursorIndex].acked.append(record.offset)
  }

  /// Settles a record that does not match the filter. Its key is released at once, because no consumer has processed
  /// the record, and a crash therefore cannot change the order of deliveries.
  mutating func skip(_ record: RecordRef, _ now: Instants) {
    acknowledge(record)
    releaseKey(of: record, now)
    self[record].keyQueue = 0
    filtered += 1
  }

  /// Settles a shard's unfetched records below `end` without giving them slots. Stops at a record with a retry state.
  mutating func skipUnfetched(in index: Int, to end: UInt64) {
    while case let start = cursors[index].nextFetch, start < end {
      let range = cursors[index].restored.settle(start..<end)
      guard !range.isEmpty else { return }
      cursors[index].skipped.insert(range)
      hasSkipped = true
      filtered += range.upperBound.distance(from: range.lowerBound)
      advanceFloor(of: index)
    }
  }

  /// Adds the records that `skipUnfetched` has settled since the last call.
  mutating func drainSkipped(into settled: inout [DispatchChanges.Settled]) {
    guard hasSkipped else { return }
    hasSkipped = false
    for index in 0..<shardCount where !cursors[index].skipped.isEmpty {
      let id = cursors[index].id
      let position = settled.partitionPoint { $0.cursor < id }
      if position == settled.count || settled[position].cursor != id {
        settled.insert(.init(cursor: id, offsets: OffsetRanges()), at: position)
      }
      settled[position].offsets.formUnion(cursors[index].skipped.ranges)
      cursors[index].skipped = OffsetRanges()
    }
  }

  /// Returns the acknowledgements since the last call, sorted by cursor ID.
  mutating func drainAcknowledged() -> [DispatchChanges.Settled] {
    var settled: [DispatchChanges.Settled] = []
    acknowledgedIndices.sort { [cursors] in cursors[$0].id < cursors[$1].id }
    for index in acknowledgedIndices where !cursors[index].acked.isEmpty {
      settled.append(
        .init(cursor: cursors[index].id, offsets: OffsetRanges(offsets: cursors[index].acked)))
      cursors[index].acked.removeAll(keepingCapacity: cursors[index].acked.count <= 128)
    }
    acknowledgedIndices.removeAll(keepingCapacity: acknowledgedIndices.count <= 64)
    return settled
  }

  /// Updates a record that was appended to the dead-letter stream, and again when that fact is durable.
  mutating func markDeadLettered(_ offset: UInt64, in index: Int, isDurable: Bool) {
    if offset >= cursors[index].fetched {
      cursors[index].restored.deadLettered(offset, isDurable: isDurable)
    } else if cursors[index].holds(offset) {
      if !isDurable {
        cursors[index][offset].state = .deadLettered
      } else if cursors[index][offset].state == .deadLettered {
        cursors[index].finish(offset)
      }
    }
    if isDurable { advanceFloor(of: index) }
  }

  /// Completes acknowledged or dropped records that are now durable, and releases their keys.
  mutating func markSettled(_ ranges: some Sequence<Range<Offset>>, in index: Int, _ now: Instants)
  {
    for range in ranges {
      let (start, end) = (range.lowerBound.rawValue, range.upperBound.rawValue)
      for position in cursors[index].slots.positions(from: start, to: end) {
        steps &+= 1
        guard cursors[index].slots[position].state == .settling else { continue }
        let offset = cursors[index].slots.offset(at: position)
        cursors[index].finish(offset)
        releaseKey(of: RecordRef(cursorIndex: index, offset: offset), now)
      }
    }
    advanceFloor(of: index)
  }

  private mutating func advanceFloor(of index: Int) {
    let (unscannedBefore, slotsBefore) = (cursors[index].unscannedCount, cursors[index].slots.count)
    cursors[index].advanceFloor()
    steps &+= slotsBefore - cursors[index].slots.count
    unscannedCount += cursors[index].unscannedCount - unscannedBefore
    removeIfFinished(index)
  }

  // MARK: Making records ready

  /// Makes a waiting record due, whether or not it has been fetched, and returns its new retry state.
  mutating func endBackoff(of record: RecordRef, _ now: Instants) -> CursorState.Attempt {
    guard cursors[record.cursorIndex].holds(record.offset) else {
      return cursors[record.cursorIndex].restored.endBackoff(at: Offset(record.offset))
    }
    self[record].due = 0
    if self[record].keyQueue != 0 {
      scheduleKey(of: record, now)
    } else if record.offset < cursors[record.cursorIndex].scanOffset, !self[record].isQueued {
      enqueue(record)
    }
    return self[record].attempt(at: record.offset, now)
  }

  /// Stops a held record from blocking the later records of its key.
  mutating func releaseKey(of record: RecordRef, _ now: Instants) {
    let number = self[record].keyQueue
    guard number != 0 else { return }
    cursors[record.cursorIndex].keyQueues[number].held -= 1
    scheduleKey(of: record, now)
  }

  /// If the record's key is no longer held, schedules its queue in every cursor of the shard.
  mutating func scheduleKey(of record: RecordRef, _ now: Instants) {
    let (number, index) = (self[record].keyQueue, record.cursorIndex)
    guard number != 0, cursors[index].keyQueues[number].held == 0 else { return }
    let (key, shard) = (cursors[index].keyQueues[number].key, cursors[index].shardIndex)
    schedule(keyQueue: number, in: index, now)
    guard indicesByShard[shard].count > 1 else { return }
    for other in indicesByShard[shard] where other != index {
      if let number = cursors[other].keyQueues.number(of: key) {
        schedule(keyQueue: number, in: other, now)
      }
    }
  }

  /// Unless the key is held, removes its queue if it is empty, starts a timer if its first record is backing off, or
  /// adds it to the ready queue.
  private mutating func schedule(keyQueue number: UInt32, in index: Int, _ now: Instants) {
    let queue = cursors[index].keyQueues[number]
    guard queue.held == 0, !queue.isQueued else { return }
    guard queue.waiting > 0 else { return cursors[index].keyQueues.end(number) }
    guard !isHeldByOtherCursor(queue.key, index) else { return }
    let first = firstWaiting(inKeyQueue: number, of: index)
    let due = self[first].due
    if !now.hasReached(due) {
      guard queue.timer != due else { return }
      cursors[index].keyQueues[number].timer = due
      timers.add(.keyQueue, number, in: index, due: due)
    } else if first.offset < cursors[index].scanOffset {
      queuedCount += cursors[index].enqueue(keyQueue: number)
      addToReadyRotation(index)
    }
  }

  /// Handles a record or key queue timer. Its target may have been settled, trimmed or replaced in the meantime.
  mutating func timerFired(_ timer: TimerQueue.Timer, _ now: Instants) {
    let index = Int(timer.cursorIndex)
    guard cursors[index].isPresent else { return }
    if timer.kind == .keyQueue {
      let number = timer.index
      guard cursors[index].keyQueues.has(number), cursors[index].keyQueues[number].waiting > 0
      else { return }
      if cursors[index].keyQueues[number].timer == timer.due {
        cursors[index].keyQueues[number].timer = 0
      }
      return schedule(keyQueue: number, in: index, now)
    }
    let record = RecordRef(cursorIndex: index, offset: timer.target)
    guard record.offset < cursors[index].scanOffset else { return }
    let slot = self[record]
    if slot.state == .waiting, slot.keyQueue == 0, !slot.isQueued, now.hasReached(slot.due) {
      enqueue(record)
    }
  }

  private mutating func enqueue(_ record: RecordRef) {
    cursors[record.cursorIndex].enqueue(record.offset)
    queuedCount += 1
    addToReadyRotation(record.cursorIndex)
  }

  private mutating func addToReadyRotation(_ index: Int) {
    guard !cursors[index].isInReadyRotation else { return }
    cursors[index].isInReadyRotation = true
    readyRotation.append(index)
  }

  func checkInvariants() {
    for index in cursors.indices { cursors[index].checkInvariants() }
    precondition(
      unscannedCount == cursors.reduce(0) { $0 + $1.unscannedCount }, "wrong unscanned total")
    precondition(queuedCount == cursors.reduce(0) { $0 + $1.queuedCount }, "wrong queued total")
  }
}
