// A simple reference model of the dispatcher, which keeps records in arrays and scans them for every query.
import Wire

@testable import Engine
@testable import SubscriptionRuntime

struct ModelRecord {
  enum State: Equatable {
    case waiting
    case inFlight(lease: Int)
    case parked(batch: UInt64)
    case settling
    case undeliverable(isDurable: Bool)
    case deadLettered
    case settled
  }
  let offset: UInt64
  let key: UInt64
  var state = State.waiting
  var isFetched = true
  var deliveries = 0
  var failures = 0
  /// The earliest time of the next delivery in milliseconds. Zero means immediately.
  var due: Int64 = 0
  var isIsolated = false
  /// Whether the record was delivered since the last restart.
  var wasDelivered = false
  var isFiltered = false

  /// Whether the record blocks later records with the same key.
  var isHeld: Bool {
    switch state {
    case .inFlight, .parked, .undeliverable(isDurable: false): true
    case .settling: !isFiltered
    case .waiting, .undeliverable(isDurable: true), .deadLettered, .settled: false
    }
  }
  /// Whether the record has no key and was never delivered.
  var isNew: Bool { key == 0 && !wasDelivered && deliveries == 0 && due == 0 }
  var isParked: Bool { if case .parked = state { true } else { false } }
  var isInFlight: Bool { if case .inFlight = state { true } else { false } }
}

struct ModelCursor {
  let id: CursorID
  let shard: Int
  let end: UInt64?
  let only: OffsetRanges?
  var start: UInt64
  /// The records at or above the floor.
  var records: [ModelRecord] = []

  func includes(_ offset: UInt64) -> Bool {
    (end.map { offset < $0 } ?? true) && (only?.contains(Offset(offset)) ?? true)
  }

  /// The first offset that the cursor includes and that is not settled.
  var floor: UInt64 { unsettled { $0.state != .settled } }
  /// The first such offset that has not been fetched.
  var nextFetch: UInt64 { unsettled { $0.state != .settled && !$0.isFetched } }

  private func unsettled(_ matches: (ModelRecord) -> Bool) -> UInt64 {
    var offset = start
    while end.map({ offset < $0 }) ?? true {
      if let record = records.first(where: { $0.offset == offset }) {
        if matches(record) { return offset }
      } else if includes(offset) {
        return offset
      }
      offset += 1
    }
    return end ?? offset
  }

  mutating func removeSettled() {
    let floor = floor
    start = max(start, floor)
    records.removeAll { $0.offset < floor }
  }
}

struct ModelLease {
  let serial: UInt64
  let consumer: Int
  var deadline: Int64?
  var order: Int
  var batch: UInt64?
}

struct ModelBatch {
  var deliveries: Int
  var failures: Int
  var due: Int64 = 0
  var members: Int
}

struct ModelConsumer {
  var id: ConsumerID
  var share: Int?
  var isWaiting = false
  var isPresent = true
  var isConnection = false
}

struct DispatchModel {
  var policy: DispatchPolicy
  var cursors: [ModelCursor]
  var leases: [ModelLease] = []
  var consumers: [ModelConsumer] = []
  var batches: [UInt64: ModelBatch] = [:]
  var deadLetters: [Undeliverable] = []
  /// Serials below these two values have been passed to the writer and have been journaled, respectively.
  var takenSerialEnd: UInt64 = 0
  var durableSerialEnd: UInt64 = 0
  /// The source position of each dead letter, by serial.
  var deadLetterPositions: [UInt64: Position] = [:]
  var nextDeadLetter: UInt64 = 0
  var nextBatch: UInt64 = 0
  var nextCursor: UInt32
  var nextOrder = 0
  var gapRecords = 0
  var dropped = 0
  var deadLettered = 0
  var failed: [Set<UInt64>]
  var now: Int64 = 0

  init(_ policy: DispatchPolicy, startOffsets: [UInt64]) {
    self.policy = policy
    cursors = startOffsets.enumerated().map {
      ModelCursor(id: CursorID(UInt32($0)), shard: $0, end: nil, only: nil, start: $1)
    }
    nextCursor = UInt32(startOffsets.count)
    failed = startOffsets.map { _ in [] }
  }

  // MARK: Queries

  struct Position: Hashable {
    var cursor: CursorID
    var offset: UInt64
  }

  func index(of cursor: CursorID) -> Int? { cursors.firstIndex { $0.id == cursor } }

  subscript(position: Position) -> ModelRecord? {
    get {
      index(of: position.cursor).flatMap { cursor in
        cursors[cursor].records.first { $0.offset == position.offset }
      }
    }
    set {
      guard let cursor = index(of: position.cursor), let newValue,
        let record = cursors[cursor].records.firstIndex(where: { $0.offset == position.offset })
      else { return }
      cursors[cursor].records[record] = newValue
    }
  }

  /// Returns the positions of all matching records, sorted by cursor and offset.
  func positions(_ matches: (ModelRecord) -> Bool) -> [Position] {
    cursors.flatMap { cursor in
      cursor.records.filter(matches).map { Position(cursor: cursor.id, offset: $0.offset) }
    }
  }

  func isOfLease(_ record: ModelRecord, _ lease: Int) -> Bool {
    record.state == .inFlight(lease: lease)
  }

  var inFlight: Int { positions(\.isInFlight).count }

  func inFlight(of consumer: Int) -> Int {
    positions {
      if case .inFlight(let lease) = $0.state { leases[lease].consumer == consumer } else { false }
    }
    .count
  }

  func credit(of consumer: Int) -> Int {
    if consumers[consumer].isConnection, hasIsolatedRecord(consumer) { return 0 }
    let active = consumers.indices.filter {
      $0 == consumer || consumers[$0].isPresent && (consumers[$0].isWaiting || inFlight(of: $0) > 0)
    }.count
    let fair = (policy.maxInFlight + active - 1) / active
    return max(
      0,
      min(
        min(consumers[consumer].share ?? .max, fair) - inFlight(of: consumer),
        policy.maxInFlight - inFlight))
  }

  /// A connection that holds an isolated record receives nothing else.
  private func hasIsolatedRecord(_ consumer: Int) -> Bool {
    !positions {
      if case .inFlight(let lease) = $0.state {
        $0.isIsolated && leases[lease].consumer == consumer
      } else {
        false
      }
    }
    .isEmpty
  }

  /// A connection that holds other records receives no isolated record.
  func hasOtherLeases(_ consumer: Int) -> Bool {
    consumers[consumer].isConnection && inFlight(of: consumer) > 0
  }

  /// Returns the key by which the record is ordered, or nil if it is unordered.
  private func orderingKey(_ record: ModelRecord) -> UInt64? {
    switch policy.ordering {
    case .none: nil
    case .shard: 1
    case .key: record.key == 0 ? nil : record.key
    }
  }

  /// Returns whether the record may be added to the lease now.
  func isEligible(_ position: Position, for lease: Int) -> Bool {
    guard let record = self[position], record.isFetched, record.state == .waiting, record.due <= now
    else { return false }
    guard let orderingKey = orderingKey(record) else { return true }
    let shard = cursors[index(of: position.cursor)!].shard
    for cursor in cursors where cursor.shard == shard {
      for other in cursor.records where self.orderingKey(other) == orderingKey && other.isFetched {
        let isOurs = cursor.id == position.cursor && isOfLease(other, lease)
        if other.isHeld, !isOurs { return false }
        if cursor.id == position.cursor, other.offset < record.offset, other.state == .waiting {
          return false
        }
      }
    }
    return true
  }

  // MARK: Failed deliveries

  /// - Parameter isTogether: Whether the record failed together with others, any of which may be the cause.
  mutating func lose(_ position: Position, counted: Bool, delay: Int64?, isTogether: Bool = false) {
    guard var record = self[position], case .inFlight(let lease) = record.state else { return }
    let batch = leases[lease].batch
    if let batch { leaveBatch(batch) }
    if isTogether {
      record.isIsolated = record.isIsolated || record.deliveries > 1 || policy.maxDeliveries == 1
    } else if counted {
      record.failures += 1
      if let max = policy.maxDeliveries, record.failures >= max {
        self[position] = record
        markUndeliverable(position, reason: "max_deliveries")
        revoke(after: position, counted: true)
        return
      }
    } else {
      record.deliveries -= 1
    }
    let wait = delay ?? backoff(record.failures)
    record.due = wait > 0 ? now + wait : 0
    record.state = .waiting
    self[position] = record
    revoke(after: position, counted: counted)
  }

  func backoff(_ failures: Int) -> Int64 {
    policy.backoff.isEmpty
      ? 0 : policy.backoff[min(max(failures, 1), policy.backoff.count) - 1].milliseconds
  }

  private mutating func revoke(after position: Position, counted: Bool) {
    guard let orderingKey = orderingKey(self[position]!) else { return }
    for var later in cursors[index(of: position.cursor)!].records
    where later.offset > position.offset && self.orderingKey(later) == orderingKey {
      if case .inFlight(let lease) = later.state {
        if let batch = leases[lease].batch { leaveBatch(batch) }
        if !counted { later.deliveries -= 1 }
      } else {
        guard case .parked = later.state else { continue }
      }
      later.state = .waiting
      later.due = 0
      self[Position(cursor: position.cursor, offset: later.offset)] = later
    }
  }

  mutating func markUndeliverable(_ position: Position, reason: String) {
    let record = self[position]!
    let shard = cursors[index(of: position.cursor)!].shard
    if policy.hasDeadLetterStream {
      self[position]!.state = .undeliverable(isDurable: false)
      deadLetters.append(
        Undeliverable(
          serial: nextDeadLetter, cursor: position.cursor, shardIndex: shard,
          offset: Offset(position.offset),
          deliveries: record.deliveries, reason: reason, at: moment(now).wall))
      nextDeadLetter += 1
    } else {
      self[position]!.state = .settling
      dropped += 1
      failed[shard].insert(position.offset)
    }
  }

  mutating func leaveBatch(_ batch: UInt64) {
    batches[batch]!.members -= 1
    if batches[batch]!.members == 0 { batches[batch] = nil }
  }

  /// Returns whether the lease holds several records that do not all have the same key.
  func isShared(_ lease: Int) -> Bool {
    let members = positions { isOfLease($0, lease) }
    let orderingKeys = Set(
      members.map { OrderingKey(cursor: $0.cursor, orderingKey: orderingKey(self[$0]!)) })
    return leases[lease].batch == nil && members.count > 1
      && (orderingKeys.count > 1 || orderingKeys.contains { $0.orderingKey == nil })
  }

  private struct OrderingKey: Hashable {
    var cursor: CursorID
    var orderingKey: UInt64?
  }

  mutating func lose(lease: Int, counted: Bool, delay: Int64?, isTogether: Bool = false) {
    let members = positions { isOfLease($0, lease) }
    guard let batch = leases[lease].batch else {
      for position in members {
        lose(position, counted: counted, delay: delay, isTogether: isTogether)
      }
      return
    }
    if counted {
      batches[batch]!.deliveries += 1
      batches[batch]!.failures += 1
      if let max = policy.maxDeliveries, batches[batch]!.failures >= max {
        exhaust(lease, reason: "max_deliveries")
        return
      }
    }
    let wait = delay ?? backoff(batches[batch]!.failures)
    batches[batch]!.due = wait > 0 ? now + wait : 0
    for position in members { self[position]!.state = .parked(batch: batch) }
  }

  mutating func exhaust(_ lease: Int, reason: String) {
    let batch = leases[lease].batch!
    let members = positions { isOfLease($0, lease) }
    guard members.count == 1 else {
      for position in members { self[position]!.state = .parked(batch: batch) }
      dissolve(batch)
      return
    }
    self[members[0]]!.deliveries = batches[batch]!.deliveries
    batches[batch] = nil
    markUndeliverable(members[0], reason: reason)
  }

  mutating func dissolve(_ batch: UInt64) {
    let known = batches.removeValue(forKey: batch)!
    for position in positions({ $0.state == .parked(batch: batch) }) {
      self[position]!.state = .waiting
      self[position]!.due = 0
      self[position]!.deliveries = known.deliveries
      self[position]!.failures = known.failures
      self[position]!.isIsolated = true
    }
  }

  /// The batches that can be leased now.
  var readyBatches: [UInt64] {
    batches.keys.sorted().filter { batch in
      let members = positions { $0.state == .parked(batch: batch) }
      return members.count == batches[batch]!.members && batches[batch]!.due <= now
        && members.allSatisfy { self[$0]!.isFetched }
    }
  }

  // MARK: Time

  mutating func advance(to time: Int64) {
    now = time
    while true {
      let over = leases.indices.filter { lease in
        leases[lease].deadline.map { $0 <= now } ?? false
          && !positions { isOfLease($0, lease) }.isEmpty
      }
      guard
        let lease = over.min(by: {
          (leases[$0].deadline!, leases[$0].order) < (leases[$1].deadline!, leases[$1].order)
        })
      else { return }
      lose(lease: lease, counted: true, delay: nil, isTogether: isShared(lease))
    }
  }

  mutating func order() -> Int {
    nextOrder += 1
    return nextOrder
  }

  // MARK: Restart

  /// Returns the model after a restart, in which no record is leased or fetched.
  func restarted() -> DispatchModel {
    var next = self
    for cursor in next.cursors.indices {
      for index in next.cursors[cursor].records.indices {
        var record = next.cursors[cursor].records[index]
        record.isFetched = false
        record.wasDelivered = false
        switch record.state {
        case .inFlight(let lease):
          if let batch = leases[lease].batch {
            record.state = .parked(batch: batch)
          } else {
            record.state = .waiting
            record.deliveries -= 1
          }
        case .settling, .deadLettered: record.state = .settled
        case .undeliverable: record.state = .undeliverable(isDurable: true)
        case .waiting, .parked, .settled: break
        }
        next.cursors[cursor].records[index] = record
      }
      next.cursors[cursor].removeSettled()
    }
    next.cursors.removeAll { cursor in cursor.end.map { cursor.floor >= $0 } ?? false }
    next.leases = []
    next.consumers = []
    next.takenSerialEnd = 0
    next.durableSerialEnd = nextDeadLetter
    next.deadLetterPositions = [:]
    return next
  }
}
