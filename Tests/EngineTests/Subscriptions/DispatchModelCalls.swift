// The reference model's implementation of each dispatcher operation.
import Wire

@testable import Engine
@testable import SubscriptionRuntime

extension DispatchModel {
  // MARK: Records

  mutating func arrived(_ index: Int, _ offsets: Range<UInt64>, keys: [UInt64], matches: [Offset]?)
  {
    for (offset, key) in zip(offsets, keys) where cursors[index].includes(offset) {
      if let record = cursors[index].records.firstIndex(where: { $0.offset == offset }) {
        cursors[index].records[record].isFetched = true
      } else {
        cursors[index].records.append(ModelRecord(offset: offset, key: key))
      }
      let position = Position(cursor: cursors[index].id, offset: offset)
      if matches?.contains(Offset(offset)) == false, self[position]!.state == .waiting {
        self[position]!.state = .settling
        self[position]!.isFiltered = true
      }
    }
    removeFinished()
  }

  mutating func missing(_ cursor: CursorID, below: UInt64) {
    guard let index = index(of: cursor) else { return }
    let end = min(below, cursors[index].end ?? below)
    guard end > cursors[index].floor else { return }
    for offset in cursors[index].floor..<end where cursors[index].includes(offset) {
      let position = Position(cursor: cursor, offset: offset)
      guard let record = self[position] else {
        gapRecords += 1
        continue
      }
      switch record.state {
      case .waiting: gapRecords += 1
      case .inFlight(let lease):
        gapRecords += 1
        if let batch = leases[lease].batch { leaveBatch(batch) }
      case .parked(let batch):
        gapRecords += 1
        leaveBatch(batch)
      case .settling, .undeliverable, .deadLettered, .settled: break
      }
    }
    detach(cursor, below: end)
    cursors[index].records.removeAll { $0.offset < end }
    cursors[index].start = max(cursors[index].start, end)
    removeFinished()
  }

  private mutating func detach(_ cursor: CursorID, below: UInt64) {
    for entry in deadLetters.indices
    where deadLetters[entry].cursor == cursor && deadLetters[entry].offset.rawValue < below {
      deadLetters[entry].cursor = nil
    }
  }

  mutating func add(_ cursor: ModelCursor, _ offsets: Range<UInt64>) {
    cursors.append(cursor)
    nextCursor += 1
    failed[cursor.shard] = failed[cursor.shard].filter {
      !(offsets.contains($0) && cursor.includes($0))
    }
    removeFinished()
  }

  mutating func removeFinished() {
    for index in cursors.indices { cursors[index].removeSettled() }
    cursors.removeAll { cursor in cursor.end.map { cursor.floor >= $0 } ?? false }
  }

  func unsettled(_ cursor: ModelCursor, tail: UInt64) -> Int {
    let end = min(tail, cursor.end ?? tail)
    guard end > cursor.floor else { return 0 }
    return (cursor.floor..<end).count { offset in
      cursor.includes(offset)
        && cursor.records.first { $0.offset == offset }.map { $0.state != .settled } ?? true
    }
  }

  // MARK: Leasing

  /// Applies the lease that the dispatcher granted. Returns a description of the mismatch if the lease is not allowed.
  mutating func take(
    _ lease: DispatchLease?, consumer: Int, max: Int, credit: Int, asBatch: Bool
  ) -> String? {
    let room = min(max, credit)
    guard room > 0 else { return lease == nil ? nil : "a lease without credit" }
    if asBatch {
      let ready = readyBatches
      if !ready.isEmpty { return takeBatch(lease, of: ready, consumer: consumer, credit: credit) }
    } else {
      for batch in readyBatches { dissolve(batch) }
    }
    let number = leases.count
    if let lease {
      guard lease.count > 0, lease.count <= room else { return "\(lease.count) of \(room)" }
      leases.append(
        ModelLease(
          serial: lease.serial, consumer: consumer, deadline: deadline(lease), order: order(),
          batch: lease.batch))
      guard lease.deadline?.milliseconds == leases[number].deadline else { return "its deadline" }
    }
    let hasOtherLeases = hasOtherLeases(consumer)
    var isIsolated = false
    var hasNew = false
    for piece in lease?.pieces ?? [] {
      var last: Offset?
      for pick in piece.picks {
        if let last, last >= pick.offset { return "not in order: \(piece)" }
        last = pick.offset
        let position = Position(cursor: piece.cursor, offset: pick.offset.rawValue)
        guard isEligible(position, for: number) else {
          return "\(position) is not to be given: \(String(describing: self[position]))"
        }
        if self[position]!.isIsolated { isIsolated = true }
        if self[position]!.isNew { hasNew = true }
        self[position]!.state = .inFlight(lease: number)
        self[position]!.due = 0
        self[position]!.deliveries += 1
        self[position]!.wasDelivered = true
        if lease?.batch == nil,
          pick.delivery != self[position]!.deliveries || pick.failures != self[position]!.failures
        {
          return "\(pick) of \(self[position]!)"
        }
      }
    }
    if isIsolated, lease!.count > 1 || lease!.batch != nil || hasOtherLeases { return "not alone" }
    if asBatch, lease != nil, !isIsolated, lease!.batch == nil { return "no unit" }
    if let lease, let batch = lease.batch {
      guard batch == nextBatch, lease.isNewBatch else { return "unit \(batch), not \(nextBatch)" }
      nextBatch += 1
      let members = positions { isOfLease($0, number) }.map { self[$0]! }
      batches[batch] = ModelBatch(
        deliveries: members.map(\.deliveries).max()! - 1, failures: members.map(\.failures).max()!,
        members: members.count)
    }
    guard (lease?.count ?? 0) < room || hasNew else { return nil }
    let left = positions { $0.state == .waiting }.filter { isEligible($0, for: number) }
    if (lease?.count ?? 0) < room, !left.isEmpty, !isIsolated {
      // The lease may be short because the next record is isolated.
      guard lease != nil || hasOtherLeases, left.contains(where: { self[$0]!.isIsolated }) else {
        return "\(left) could go"
      }
    }
    if hasNew, policy.ordering != .shard, !isIsolated,
      let first = left.first(where: {
        self[$0]!.key == 0 && self[$0]!.wasDelivered && !self[$0]!.isIsolated
      }
      )
    {
      return "\(first) goes before new ones"
    }
    return nil
  }

  private func deadline(_ lease: DispatchLease) -> Int64? {
    policy.ackDeadline.map { now + $0.milliseconds }
  }

  private mutating func takeBatch(
    _ lease: DispatchLease?, of ready: [UInt64], consumer: Int, credit: Int
  ) -> String? {
    guard let lease else {
      return inFlight > 0 && ready.contains { batches[$0]!.members > credit }
        ? nil : "a unit could go"
    }
    guard let batch = lease.batch, ready.contains(batch) else { return "not one of \(ready)" }
    let members = positions { $0.state == .parked(batch: batch) }
    guard members.count <= credit || inFlight == 0 else { return "a unit too large" }
    let given = lease.pieces.flatMap { piece in
      piece.picks.map { Position(cursor: piece.cursor, offset: $0.offset.rawValue) }
    }
    guard given.count == members.count, Set(given) == Set(members) else {
      return "\(given) of \(members)"
    }
    let known = batches[batch]!
    guard
      lease.pieces.flatMap(\.picks).allSatisfy({
        $0.delivery == known.deliveries + 1 && $0.failures == known.failures
      })
    else { return "numbers of \(known)" }
    leases.append(
      ModelLease(
        serial: lease.serial, consumer: consumer, deadline: deadline(lease), order: order(),
        batch: batch))
    for position in members {
      self[position]!.state = .inFlight(lease: leases.count - 1)
      self[position]!.wasDelivered = true
    }
    return nil
  }

  mutating func leave(_ consumer: Int, counted: Bool) {
    let held = leases.indices.filter { lease in
      leases[lease].consumer == consumer && !positions { isOfLease($0, lease) }.isEmpty
    }
    let isTogether = consumers[consumer].isConnection && held.count > 1
    for lease in held where !positions({ isOfLease($0, lease) }).isEmpty {
      lose(
        lease: lease, counted: counted, delay: counted ? nil : 0,
        isTogether: counted && (isTogether || isShared(lease)))
    }
    consumers[consumer].isPresent = false
  }

  // MARK: Settling

  private func find(_ id: AckID, epoch: UInt32) -> Position? {
    let position = Position(cursor: CursorID(id.track), offset: id.offset.rawValue)
    guard id.epoch == epoch, let record = self[position], record.isFetched,
      case .inFlight(let lease) = record.state, leases[lease].serial == id.lease,
      leases[lease].batch == nil
    else { return nil }
    return position
  }

  mutating func settle(_ request: Settlement, epoch: UInt32) -> [SettleStatus] {
    var acks: [SettleStatus] = []
    var naks: [SettleStatus] = []
    var extensions: [SettleStatus] = []
    var terms: [SettleStatus] = []
    for id in request.ack {
      let position = find(id, epoch: epoch)
      if let position { self[position]!.state = .settling }
      acks.append(position == nil ? .stale : .ok)
    }
    for term in request.term {
      let position = find(term.id, epoch: epoch)
      if let position { markUndeliverable(position, reason: term.reason) }
      terms.append(position == nil ? .stale : .ok)
    }
    var extended: (serial: UInt64, by: Duration, lease: Int)?
    for more in request.extend {
      let position = find(more.id, epoch: epoch)
      if let position { extend(position, by: more.by, &extended) }
      extensions.append(position == nil ? .stale : .ok)
    }
    for nak in request.nak {
      let position = find(nak.id, epoch: epoch)
      if let position { lose(position, counted: true, delay: nak.delay?.milliseconds) }
      naks.append(position == nil ? .stale : .ok)
    }
    return acks + naks + extensions + terms
  }

  private mutating func extend(
    _ position: Position, by: Duration,
    _ extended: inout (serial: UInt64, by: Duration, lease: Int)?
  ) {
    guard policy.ackDeadline != nil, case .inFlight(let lease) = self[position]!.state else {
      return
    }
    if let extended, extended.lease == lease, extended.by == by { return }
    if positions({ isOfLease($0, lease) }).count == 1 {
      if extended?.lease == lease { extended = nil }
      leases[lease].deadline = now + by.milliseconds
      leases[lease].order = order()
      return
    }
    if extended.map({ $0.serial != leases[lease].serial || $0.by != by }) ?? true {
      leases.append(
        ModelLease(
          serial: leases[lease].serial, consumer: leases[lease].consumer,
          deadline: now + by.milliseconds, order: order()))
      extended = (leases[lease].serial, by, leases.count - 1)
    }
    self[position]!.state = .inFlight(lease: extended!.lease)
  }

  /// Returns the original lease with this serial, and not one that an extension split off.
  private func lease(_ serial: UInt64) -> Int? {
    guard let lease = leases.firstIndex(where: { $0.serial == serial }),
      !positions({ isOfLease($0, lease) }).isEmpty
    else { return nil }
    return lease
  }

  mutating func settle(lease serial: UInt64, _ verdict: DeliveryOutcome) -> Bool {
    guard let lease = lease(serial) else { return false }
    let members = positions { isOfLease($0, lease) }
    let batch = leases[lease].batch
    switch verdict {
    case .delivered:
      for position in members { self[position]!.state = .settling }
      if let batch { batches[batch] = nil }
    case .retry(let after, let counts):
      self.lose(lease: lease, counted: counts, delay: after.milliseconds)
    case .exhausted(let reason):
      if let batch {
        batches[batch]!.deliveries += 1
        batches[batch]!.failures += 1
        exhaust(lease, reason: reason)
      } else {
        for position in members where isOfLease(self[position]!, lease) {
          markUndeliverable(position, reason: reason)
        }
      }
    case .split:
      if let batch {
        batches[batch]!.deliveries += 1
        batches[batch]!.failures += 1
        for position in members { self[position]!.state = .parked(batch: batch) }
        dissolve(batch)
      } else {
        self.lose(lease: lease, counted: true, delay: 0)
      }
    }
    return true
  }

  mutating func giveBack(_ serial: UInt64) {
    guard let lease = lease(serial) else { return }
    lose(lease: lease, counted: false, delay: 0)
  }

  mutating func giveBackExcess(_ lease: DispatchLease, keep: Int) {
    let all = lease.pieces.flatMap { piece in
      piece.picks.map { Position(cursor: piece.cursor, offset: $0.offset.rawValue) }
    }
    for position in all.dropFirst(keep) { lose(position, counted: false, delay: 0) }
  }

  // MARK: Durability

  mutating func committed(_ changes: DispatchChanges) {
    for event in changes.events {
      switch event {
      case .undeliverable(let entry):
        guard let cursor = entry.cursor else { continue }
        let position = Position(cursor: cursor, offset: entry.offset.rawValue)
        if self[position]?.state == .undeliverable(isDurable: false) {
          self[position]!.state = .undeliverable(isDurable: true)
        }
        durableSerialEnd = max(durableSerialEnd, entry.serial + 1)
      case .dropped(let cursor, _, let offset, _, _, _): finish(cursor, offset.rawValue)
      case .deadLettered(let serial, _):
        guard let position = deadLetterPositions[serial] else { continue }
        if self[position]?.state == .deadLettered { self[position]!.state = .settled }
      default: break
      }
    }
    for settled in changes.settled {
      for range in settled.offsets.ranges {
        for offset in range.lowerBound.rawValue..<range.upperBound.rawValue {
          finish(settled.cursor, offset)
        }
      }
    }
    removeFinished()
  }

  private mutating func finish(_ cursor: CursorID, _ offset: UInt64) {
    let position = Position(cursor: cursor, offset: offset)
    if self[position]?.state == .settling { self[position]!.state = .settled }
  }

  mutating func nextUndeliverable(max: Int) -> [Undeliverable] {
    let due = deadLetters.filter { $0.serial >= takenSerialEnd && $0.serial < durableSerialEnd }
      .prefix(max)
    if let last = due.last { takenSerialEnd = last.serial + 1 }
    return Array(due)
  }

  mutating func deadLettered(_ serial: UInt64) {
    let index = deadLetters.firstIndex { $0.serial == serial }!
    let entry = deadLetters.remove(at: index)
    deadLettered += 1
    failed[entry.shardIndex].insert(entry.offset.rawValue)
    guard let cursor = entry.cursor else { return }
    let position = Position(cursor: cursor, offset: entry.offset.rawValue)
    if self[position] != nil { self[position]!.state = .deadLettered }
    deadLetterPositions[serial] = position
  }

  func afterSeek(to offsets: [UInt64]) -> DispatchModel {
    var next = restarted()
    next.cursors = offsets.enumerated().map {
      ModelCursor(id: CursorID(UInt32($0)), shard: $0, end: nil, only: nil, start: $1)
    }
    next.batches = [:]
    for entry in next.deadLetters.indices { next.deadLetters[entry].cursor = nil }
    return next
  }
}
