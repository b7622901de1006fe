// Tracks the leases that consumers hold, their deadlines, and each consumer's share of the records in flight.
import EngineCore
import Wire

/// Records that one consumer holds under one deadline.
struct Lease {
  /// Identifies the delivery. A lease that an extension splits off has the serial of the original.
  fileprivate(set) var serial: UInt64
  fileprivate(set) var consumer: UInt32
  /// The number of records that the lease still holds.
  fileprivate(set) var recordCount: UInt32 = 0
  /// The index of the batch that the lease delivers.
  var batch: UInt32?
  /// The deadline in nanoseconds on the monotonic clock, or `.max` if there is none.
  fileprivate(set) var deadline: Int64 = .max
  /// The sequence number of the deadline's timer. It distinguishes timers of earlier leases with the same index.
  fileprivate(set) var sequence: UInt64 = 0
  fileprivate(set) var runs = RecordRuns()
  fileprivate var isIsolated = false
  /// Whether the deadline is in the table's deadline list instead of the timer queue.
  fileprivate var isInDeadlineList = false
  /// List links. Each is an index plus one, so that 0 means none.
  fileprivate var previousOfConsumer: UInt32 = 0
  fileprivate var nextOfConsumer: UInt32 = 0
  fileprivate var previousDue: UInt32 = 0
  fileprivate var nextDue: UInt32 = 0
}

/// Leases are normally granted in deadline order, so they are kept in a linked list, where every operation takes
/// constant time. Only deadlines that are out of order, such as extended ones, go into the timer queue.
struct LeaseTable {
  private struct Consumer {
    var generation: UInt32
    var isPresent = false
    var isConnection = false
    var share: Int?
    var isWaiting = false
    var inFlight = 0
    /// The ends of the list of the consumer's leases, oldest first.
    var firstLease: UInt32 = 0
    var lastLease: UInt32 = 0

    /// Whether the consumer counts when the fair share is computed.
    var isActive: Bool { isPresent && (isWaiting || inFlight > 0) }
  }

  /// The lease that the current request last split off, which further records with the same extension can join.
  struct SplitLease {
    fileprivate var serial: UInt64
    fileprivate var duration: Duration
    fileprivate var index: UInt32
  }

  private var leases: [Lease] = []
  private var freeLeases: [UInt32] = []
  private var indexBySerial: [UInt64: UInt32] = [:]
  /// The ends of the deadline list, earliest first.
  private var firstDue: UInt32 = 0
  private var lastDue: UInt32 = 0
  /// The number of timers whose lease has ended or has another deadline.
  private var staleTimers = 0
  private var consumers: [Consumer] = []
  private var freeConsumers: [UInt32] = []
  private var activeConsumers = 0
  /// The number of records in all leases.
  private(set) var inFlight = 0
  private(set) var nextSerial: UInt64

  init(firstSerial: UInt64) { nextSerial = firstSerial }

  subscript(index: UInt32) -> Lease {
    get { leases[Int(index)] }
    _modify { yield &leases[Int(index)] }
  }

  func index(of serial: UInt64) -> UInt32? { indexBySerial[serial] }

  // MARK: Consumers

  mutating func addConsumer(share: Int?, isConnection: Bool) -> ConsumerID {
    let index = freeConsumers.popLast() ?? UInt32(consumers.count)
    if index == consumers.count { consumers.append(Consumer(generation: 0)) }
    consumers[Int(index)] = Consumer(
      generation: consumers[Int(index)].generation + 1, isPresent: true, isConnection: isConnection,
      share: share)
    return consumerID(at: index)
  }

  mutating func removeConsumer(_ id: ConsumerID) {
    precondition(consumer(id).inFlight == 0, "the consumer still holds records")
    updateConsumer(id.index) { $0.isPresent = false }
    freeConsumers.append(id.index)
  }

  mutating func setWaiting(_ isWaiting: Bool, _ id: ConsumerID) {
    guard consumer(id).isWaiting != isWaiting else { return }
    updateConsumer(id.index) { $0.isWaiting = isWaiting }
  }

  func consumerID(at index: UInt32) -> ConsumerID {
    ConsumerID(index: index, generation: consumers[Int(index)].generation)
  }

  func inFlight(of id: ConsumerID) -> Int { consumer(id).inFlight }

  func oldestLease(of id: ConsumerID) -> UInt32? { Self.index(ofLink: consumer(id).firstLease) }

  /// Returns whether the consumer is a connection with several leases, all of which fail if it breaks.
  func losesSeveralLeasesAtOnce(_ id: ConsumerID) -> Bool {
    let consumer = consumer(id)
    return consumer.isConnection && consumer.firstLease != consumer.lastLease
  }

  /// Returns the number of additional records that the consumer may hold.
  func credit(of id: ConsumerID, maxInFlight: Int) -> Int {
    let consumer = consumer(id)
    // An isolated record must also be the only one on its connection.
    if consumer.isConnection, consumer.firstLease != 0, self[consumer.firstLease - 1].isIsolated {
      return 0
    }
    let sharers = max(1, activeConsumers + (consumer.isActive ? 0 : 1))
    let share = min(consumer.share ?? .max, (maxInFlight + sharers - 1) / sharers)
    return max(0, min(share - consumer.inFlight, maxInFlight - inFlight))
  }

  private func consumer(_ id: ConsumerID) -> Consumer {
    let consumer = consumers[Int(id.index)]
    precondition(
      consumer.isPresent && consumer.generation == id.generation, "the consumer has left")
    return consumer
  }

  private mutating func updateConsumer(_ index: UInt32, _ update: (inout Consumer) -> Void) {
    let wasActive = consumers[Int(index)].isActive
    update(&consumers[Int(index)])
    activeConsumers += (consumers[Int(index)].isActive ? 1 : 0) - (wasActive ? 1 : 0)
  }

  // MARK: Granting and ending leases

  /// Reserves an empty lease. The draft must be passed to `grant` before any other lease is drafted.
  mutating func draft(for id: ConsumerID) -> LeaseDraft {
    let consumer = consumer(id)
    return LeaseDraft(
      index: allocate(serial: nextSerial, consumer: id.index), serial: nextSerial,
      sharesConnection: consumer.isConnection && consumer.inFlight > 0)
  }

  /// Turns the draft into a lease. Returns false, and releases the reservation, if the draft is empty.
  mutating func grant(_ draft: LeaseDraft, deadline: Int64?, _ timers: inout TimerQueue) -> Bool {
    let index = draft.index
    guard draft.count > 0 else {
      free(index)
      return false
    }
    nextSerial += 1
    self[index].recordCount = UInt32(draft.count)
    self[index].runs = draft.runs
    self[index].isIsolated = draft.isIsolated
    inFlight += draft.count
    updateConsumer(self[index].consumer) { $0.inFlight += draft.count }
    linkToConsumer(index)
    indexBySerial[draft.serial] = index
    guard let deadline else { return true }
    if lastDue != 0, self[lastDue - 1].deadline > deadline {
      addTimer(for: index, deadline: deadline, &timers)
    } else {
      appendToDeadlineList(index, deadline: deadline, sequence: timers.nextSequence())
    }
    return true
  }

  /// Removes one record from a lease, and ends the lease if it was the last.
  mutating func removeRecord(from index: UInt32) {
    inFlight -= 1
    updateConsumer(self[index].consumer) { $0.inFlight -= 1 }
    self[index].recordCount -= 1
    guard self[index].recordCount == 0 else { return }
    unlinkFromConsumer(index)
    clearDeadline(index)
    free(index)
  }

  private mutating func allocate(serial: UInt64, consumer: UInt32) -> UInt32 {
    let lease = Lease(serial: serial, consumer: consumer)
    let index = freeLeases.popLast() ?? UInt32(leases.count)
    if index < leases.count { self[index] = lease } else { leases.append(lease) }
    return index
  }

  private mutating func free(_ index: UInt32) {
    precondition(
      self[index].recordCount == 0 && self[index].deadline == .max, "the lease is in use")
    let serial = self[index].serial
    if indexBySerial[serial] == index { indexBySerial[serial] = nil }
    self[index].runs = RecordRuns()
    freeLeases.append(index)
    // A stale timer still refers to its lease's index, so the storage must outlive it.
    if freeLeases.count == leases.count, leases.count > 16, staleTimers == 0 {
      (leases, freeLeases, indexBySerial) = ([], [], [:])
    }
  }

  private static func index(ofLink link: UInt32) -> UInt32? { link == 0 ? nil : link - 1 }

  private mutating func linkToConsumer(_ index: UInt32) {
    let consumer = Int(self[index].consumer)
    let last = consumers[consumer].lastLease
    self[index].previousOfConsumer = last
    if last == 0 {
      consumers[consumer].firstLease = index + 1
    } else {
      self[last - 1].nextOfConsumer = index + 1
    }
    consumers[consumer].lastLease = index + 1
  }

  private mutating func unlinkFromConsumer(_ index: UInt32) {
    let consumer = Int(self[index].consumer)
    let (previous, next) = (self[index].previousOfConsumer, self[index].nextOfConsumer)
    if previous == 0 {
      consumers[consumer].firstLease = next
    } else {
      self[previous - 1].nextOfConsumer = next
    }
    if next == 0 {
      consumers[consumer].lastLease = previous
    } else {
      self[next - 1].previousOfConsumer = previous
    }
  }

  // MARK: Deadlines

  /// The lease with the earliest deadline in the deadline list.
  var firstToExpire: UInt32? { Self.index(ofLink: firstDue) }

  /// Moves the deadline of one record of a lease, and returns the lease that holds the record afterwards. The record
  /// is split off into another lease unless it is the only one.
  mutating func extend(
    _ record: RecordRef, of old: UInt32, by duration: Duration, _ split: inout SplitLease?,
    _ timers: inout TimerQueue, _ now: Instants
  ) -> UInt32 {
    let deadline = now.due(after: max(0, duration.nanoseconds))
    if let split, split.index == old, split.duration == duration { return old }
    if self[old].recordCount == 1 {
      if split?.index == old { split = nil }
      clearDeadline(old)
      addTimer(for: old, deadline: deadline, &timers)
      return old
    }
    let serial = self[old].serial
    let index: UInt32
    if let split, split.serial == serial, split.duration == duration {
      index = split.index
    } else {
      index = allocate(serial: serial, consumer: self[old].consumer)
      linkToConsumer(index)
      addTimer(for: index, deadline: deadline, &timers)
      split = SplitLease(serial: serial, duration: duration, index: index)
    }
    self[old].recordCount -= 1
    self[index].recordCount += 1
    self[index].runs.add(record)
    return index
  }

  /// Handles a lease timer that was removed from the timer queue. Returns whether its lease has expired.
  mutating func timerFired(_ timer: TimerQueue.Timer) -> Bool {
    guard !isStale(timer) else {
      staleTimers -= 1
      return false
    }
    self[timer.index].deadline = .max
    return true
  }

  private func isStale(_ timer: TimerQueue.Timer) -> Bool {
    let lease = self[timer.index]
    return lease.deadline == .max || lease.isInDeadlineList || lease.sequence != timer.sequence
  }

  private mutating func addTimer(for index: UInt32, deadline: Int64, _ timers: inout TimerQueue) {
    let sequence = timers.nextSequence()
    guard deadline < .max else { return }
    self[index].deadline = deadline
    self[index].sequence = sequence
    timers.add(
      .init(due: deadline, sequence: sequence, kind: .lease, cursorIndex: 0, target: UInt64(index)))
    if staleTimers > 64, staleTimers > timers.count / 2 {
      staleTimers = 0
      timers.removeAll { $0.kind == .lease && isStale($0) }
    }
  }

  private mutating func appendToDeadlineList(_ index: UInt32, deadline: Int64, sequence: UInt64) {
    self[index].deadline = deadline
    self[index].sequence = sequence
    self[index].isInDeadlineList = true
    self[index].previousDue = lastDue
    if lastDue == 0 { firstDue = index + 1 } else { self[lastDue - 1].nextDue = index + 1 }
    lastDue = index + 1
  }

  private mutating func clearDeadline(_ index: UInt32) {
    guard self[index].deadline != .max else { return }
    self[index].deadline = .max
    guard self[index].isInDeadlineList else { return staleTimers += 1 }
    self[index].isInDeadlineList = false
    let (previous, next) = (self[index].previousDue, self[index].nextDue)
    if previous == 0 { firstDue = next } else { self[previous - 1].nextDue = next }
    if next == 0 { lastDue = previous } else { self[next - 1].previousDue = previous }
  }

  /// Checks that the totals match the consumers. This is skipped for large tables, to keep large tests fast.
  func checkInvariants() {
    guard consumers.count <= 64 else { return }
    precondition(inFlight == consumers.reduce(0) { $0 + $1.inFlight }, "wrong in-flight total")
    precondition(activeConsumers == consumers.count(where: \.isActive), "wrong active count")
  }
}
