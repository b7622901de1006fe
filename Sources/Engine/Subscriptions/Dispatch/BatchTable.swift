// Tracks webhook batches, whose records are retried together until they are settled or the batch is split.
import DequeModule
import EngineCore
import Wire

struct DeliveryBatch {
  let id: UInt64
  fileprivate(set) var runs = RecordRuns()
  /// The number of members that are neither settled nor trimmed.
  fileprivate(set) var memberCount: Int
  /// The number of those members that have not been fetched since recovery.
  fileprivate var unfetchedCount = 0
  /// The number of deliveries that have ended without success.
  fileprivate(set) var deliveries = 0
  fileprivate(set) var failures = 0
  /// The earliest time of the next delivery, in nanoseconds on the monotonic clock. Zero means immediately.
  fileprivate(set) var due: Int64 = 0
  /// Whether the membership is in the journal.
  fileprivate(set) var isDurable = false
  /// The index of the lease that holds the batch, or nil while the batch is parked.
  var lease: UInt32?
  fileprivate var isQueued = false
  /// An ended batch keeps its index until it reaches the front of the ready queue.
  fileprivate var hasEnded = false
}

struct BatchTable {
  private var batches: [DeliveryBatch] = []
  private var free: [UInt32] = []
  private var indexByID: [UInt64: UInt32] = [:]
  /// The parked batches whose backoff has ended.
  private var ready = Deque<UInt32>()
  /// The number of records in those batches.
  private(set) var readyRecords = 0
  private(set) var nextID: UInt64

  init(nextID: UInt64) { self.nextID = nextID }

  subscript(index: UInt32) -> DeliveryBatch {
    get { batches[Int(index)] }
    _modify { yield &batches[Int(index)] }
  }

  /// Adds a batch from the journal. It becomes ready after `memberFetched` was called for all of its members.
  mutating func restore(_ state: BatchState, _ now: Instants) -> UInt32 {
    insert(
      DeliveryBatch(
        id: state.id, memberCount: state.count, unfetchedCount: state.count,
        deliveries: state.deliveries, failures: state.failures, due: now.due(at: state.notBefore),
        isDurable: true))
  }

  /// Forms a batch from a new lease. The batch starts with the highest counts among its records.
  mutating func form(from draft: LeaseDraft, _ changeLog: inout ChangeLog) -> UInt32 {
    var batch = DeliveryBatch(id: nextID, runs: draft.runs, memberCount: draft.count)
    nextID += 1
    for piece in draft.pieces {
      for pick in piece.picks {
        batch.deliveries = max(batch.deliveries, pick.delivery - 1)
        batch.failures = max(batch.failures, pick.failures)
      }
    }
    let members = draft.pieces.map {
      BatchState.Members(
        cursor: $0.cursor, offsets: OffsetRanges(offsets: $0.picks.map(\.offset.rawValue)))
    }
    let state = BatchState(
      id: batch.id, members: members, deliveries: batch.deliveries, failures: batch.failures,
      notBefore: Timestamp(milliseconds: 0))
    changeLog.append(.batchFormed(state))
    return insert(batch)
  }

  private mutating func insert(_ batch: DeliveryBatch) -> UInt32 {
    let index = free.popLast() ?? UInt32(batches.count)
    if index < batches.count { self[index] = batch } else { batches.append(batch) }
    indexByID[batch.id] = index
    return index
  }

  mutating func markDurable(id: UInt64) {
    if let index = indexByID[id] { self[index].isDurable = true }
  }

  mutating func end(_ index: UInt32, _ changeLog: inout ChangeLog) {
    changeLog.append(.batchEnded(self[index].id))
    self[index].hasEnded = true
    indexByID[self[index].id] = nil
    if !self[index].isQueued { free.append(index) }
  }

  mutating func memberFetched(
    _ record: RecordRef, of index: UInt32, _ timers: inout TimerQueue, _ now: Instants
  ) {
    self[index].runs.add(record)
    self[index].unfetchedCount -= 1
    schedule(index, &timers, now)
  }

  /// Removes one member, and ends the batch if it was the last.
  mutating func removeMember(of index: UInt32, _ changeLog: inout ChangeLog) {
    self[index].memberCount -= 1
    if self[index].isQueued { readyRecords -= 1 }
    if self[index].memberCount == 0 { end(index, &changeLog) }
  }

  /// Removes members that were trimmed before they were fetched.
  mutating func removeUnfetchedMembers(
    _ count: Int, of index: UInt32, _ changeLog: inout ChangeLog, _ timers: inout TimerQueue,
    _ now: Instants
  ) {
    self[index].unfetchedCount -= count
    for _ in 0..<count { removeMember(of: index, &changeLog) }
    if !self[index].hasEnded { schedule(index, &timers, now) }
  }

  mutating func countFailure(of index: UInt32) {
    self[index].deliveries += 1
    self[index].failures += 1
  }

  /// Makes a parked batch ready after `delay` nanoseconds.
  mutating func retry(
    _ index: UInt32, after delay: Int64, _ timers: inout TimerQueue, _ now: Instants
  ) {
    self[index].due = delay > 0 ? now.due(after: delay) : 0
    schedule(index, &timers, now)
  }

  mutating func timerFired(for index: UInt32, _ now: Instants) {
    if !self[index].hasEnded, isSchedulable(index), now.hasReached(self[index].due) {
      enqueue(index)
    }
  }

  private func isSchedulable(_ index: UInt32) -> Bool {
    self[index].lease == nil && self[index].unfetchedCount == 0 && !self[index].isQueued
  }

  private mutating func schedule(_ index: UInt32, _ timers: inout TimerQueue, _ now: Instants) {
    guard isSchedulable(index) else { return }
    guard now.hasReached(self[index].due) else {
      return timers.add(.batch, index, due: self[index].due)
    }
    enqueue(index)
  }

  private mutating func enqueue(_ index: UInt32) {
    self[index].isQueued = true
    readyRecords += self[index].memberCount
    ready.append(index)
  }

  /// Returns the next batch to redeliver, without removing it from the queue.
  mutating func firstReady() -> UInt32? {
    while let index = ready.first, self[index].hasEnded { free.append(ready.removeFirst()) }
    return ready.first
  }

  mutating func removeFirstReady() {
    let index = ready.removeFirst()
    self[index].isQueued = false
    readyRecords -= self[index].memberCount
  }

  /// Returns the durable state of all batches, sorted by ID.
  func states(in scheduler: RecordScheduler, _ now: Instants) -> [BatchState] {
    let cursorIndices = scheduler.orderedIndices
    return indexByID.sorted { $0.key < $1.key }.map { id, index in
      let batch = self[index]
      let members = cursorIndices.compactMap { cursorIndex -> BatchState.Members? in
        let cursor = scheduler.cursors[cursorIndex]
        var ranges = cursor.restored.members(from: cursor.fetched, to: .max)
          .compactMap { $0.batch == index ? $0.offsets : nil }
        for run in 0..<batch.runs.count where batch.runs[run].cursorIndex == cursorIndex {
          for offset in cursor.offsets(of: batch.runs[run])
          where cursor[offset].isHeld(
            as: batch.lease == nil ? .parked : .inFlight, by: batch.lease ?? index)
          {
            ranges.append(Offset(offset)..<Offset(offset + 1))
          }
        }
        return ranges.isEmpty
          ? nil : .init(cursor: cursor.id, offsets: OffsetRanges(merging: ranges))
      }
      return BatchState(
        id: id, members: members, deliveries: batch.deliveries, failures: batch.failures,
        notBefore: now.notBefore(batch.due))
    }
  }
}
