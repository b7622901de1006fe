// The expected state of a subscription: its deliveries and leases, the settled records, and those still to be
// delivered.
import Engine
import Wire

final class SubscriptionModel {
  let name: String
  let incarnation: UInt64
  let stream: StreamModel
  private(set) var plan: SubscriptionPlan
  let model: Model
  /// Whether a deletion was requested. Its outcome may be unknown.
  var mayBeDeleted = false
  /// Incremented when a seek starts and when it ends. Responses to requests from another generation are not checked.
  private(set) var generation = 0
  private(set) var seeksUncertain = 0
  private var seeksDone = 0
  /// The number of seeks and replays requested. Each allows a record to be dead-lettered once more.
  var revivals = 0
  /// Whether a pause succeeded and no resume has been requested since.
  var isPaused = false
  /// Whether the subscription is not known to be active.
  var mayBePaused = false
  /// Incremented whenever the subscription may have been resumed.
  private(set) var pauses = 0
  /// The latest status, for the report of a liveness violation.
  var lastSeen = "nothing"
  private var cursors: [UInt32: DeliveryCursorModel] = [:]
  private var leases: [LeaseID: LeaseModel] = [:]

  /// A snapshot of the model at the time when a request was sent.
  struct RequestContext {
    var generation: Int
    /// The number of completed seeks.
    var seeks: Int
    var isUncertain: Bool
    var isPaused: Bool
    var pauses: Int
    var at: Duration
    var process: Int
    var faults: Int
  }

  init(
    _ name: String, incarnation: UInt64, stream: StreamModel, plan: SubscriptionPlan,
    starts: [Offset], _ model: Model
  ) {
    self.name = name
    self.incarnation = incarnation
    self.stream = stream
    self.plan = plan
    self.model = model
    if starts.count != stream.shards.count {
      violate("a subscription has a start per shard", "\(starts)")
    }
    for (shard, start) in zip(stream.shards, starts) {
      cursors[UInt32(shard.index)] = DeliveryCursorModel(shard, isReplay: false, start: start)
    }
  }

  var label: String { "\(name) (\(incarnation))" }
  /// Whether both the subscription and its stream certainly exist.
  var isUsable: Bool { !mayBeDeleted && !stream.mayBeDeleted }
  func violate(_ invariant: String, _ detail: String) {
    model.world.violate(invariant, "\(label): \(detail)")
  }

  func requestContext() -> RequestContext {
    RequestContext(
      generation: generation, seeks: seeksDone, isUncertain: seeksUncertain > 0, isPaused: isPaused,
      pauses: pauses,
      at: model.monotonic, process: model.process, faults: model.faultCount)
  }

  /// Returns true if no seek can have overlapped the request.
  func holds(_ context: RequestContext) -> Bool {
    context.generation == generation && !context.isUncertain
  }

  func changePlan(_ random: inout Random) -> SubscriptionFields { plan.change(&random) }

  func resumes() {
    isPaused = false
    pauses += 1
  }

  // MARK: Errors

  func justify(_ end: ConsumerEnd) {
    switch end {
    case .closed: violate("a consumer of an open stream keeps running", "\(end)")
    case .deleted: justify(SubscriptionError.notFound)
    case .streamReplaced: justify(SubscriptionError.streamReplaced)
    case .stopping: justify(SubscriptionError.stopping)
    case .wrongDelivery: justify(SubscriptionError.wrongDelivery)
    case .failed(let what): justify(SubscriptionError.storage(what, applied: .no))
    }
  }

  func justify(_ error: SubscriptionError) {
    switch error {
    case .notFound: if mayBeDeleted { return }
    case .streamReplaced: if stream.mayBeDeleted { return }
    case .stopping: if model.isStopping { return }
    case .busy: return
    case .diskFull, .storage, .bucket: if model.hadFaults { return }
    case .tooManyConsumers, .wrongDelivery, .fenced, .badPlace: break
    }
    violate("errors occur only after injected faults", "\(error)")
  }

  // MARK: Delivery cursors

  func cursor(_ id: UInt32, shard index: Int) -> DeliveryCursorModel? {
    if let known = cursors[id] {
      if known.shard.index != index {
        violate(
          "a delivery cursor belongs to one shard", "\(id): \(index), was \(known.shard.index)")
      }
      return known
    }
    guard index < stream.shards.count, Int(id) >= stream.shards.count else {
      violate("only the stream's shards are delivered", "cursor \(id), shard \(index)")
      return nil
    }
    let created = DeliveryCursorModel(stream.shards[index], isReplay: true, start: .zero)
    cursors[id] = created
    return created
  }

  func mainCursor(of shard: Int) -> DeliveryCursorModel { cursors[UInt32(shard)]! }

  func recordState(of id: AckID) -> RecordState? { cursors[id.track]?.recordStates[id.offset] }

  // MARK: Deliveries

  /// Records a delivery that reached a consumer, and checks that each of its records was allowed to be delivered.
  func handleResult(_ delivery: Delivery, context: RequestContext, by reader: String) {
    guard !delivery.pieces.isEmpty, delivery.pieces.allSatisfy({ !$0.picks.isEmpty }) else {
      return violate("a delivery holds records", "\(reader): \(delivery.lease)")
    }
    let lease = LeaseModel(
      delivery.lease, aliveUntil: aliveUntil(delivery, context), context: context)
    if leases[delivery.lease] != nil {
      violate("a lease is assigned once", "\(reader): \(delivery.lease)")
    }
    var count = 0
    for piece in delivery.pieces {
      guard let cursor = cursor(piece.track, shard: piece.shardIndex) else { return }
      var seen = 0
      piece.forEachRecord { record, pick in
        model.seen(record, in: cursor.shard, by: reader)
        lease.add(pick.offset, on: piece.track, line: line(of: record))
        seen += 1
        return true
      }
      if seen != piece.picks.count {
        violate(
          "delivered records are in their chunk", "\(reader): \(seen) of \(piece.picks.count)")
      }
      count += seen
    }
    if count != delivery.recordCount {
      violate("a delivery's record count is correct", "\(reader): \(count)")
    }
    leases[delivery.lease] = lease
    for piece in delivery.pieces {
      for pick in piece.picks { check(pick, of: piece, delivery, lease, by: reader) }
    }
    if delivery.isUnit { checkBatch(lease, by: reader) }
  }

  private func aliveUntil(_ delivery: Delivery, _ context: RequestContext) -> Duration {
    guard let deadline = delivery.deadline else { return .seconds(1 << 40) }
    if model.clockNeverJumps {
      return .milliseconds(deadline.milliseconds - SimTime.start - 1)
    }
    return context.at + plan.ackDeadlineMin
  }

  /// Returns the key that groups records that must be delivered in order, or nil if the record is unordered.
  private func line(of record: RecordView) -> String? {
    switch plan.ordering {
    case .none: nil
    case .shard: ""
    case .key: record.key.map { String(decoding: $0, as: UTF8.self) }
    }
  }

  private func check(
    _ pick: Delivery.Pick, of piece: Delivery.Piece, _ delivery: Delivery, _ lease: LeaseModel,
    by reader: String
  ) {
    let cursor = cursors[piece.track]!
    let at =
      "\(reader): \(cursor.shard.label) cursor \(piece.track) offset \(pick.offset) "
      + "lease \(delivery.lease.text) delivery \(pick.delivery)"
    if pick.offset < cursor.start { violate("no record precedes the start", at) }
    let recordState = cursor.recordState(of: pick.offset)
    if let ok = recordState.ok, ok < lease.id { violate("nothing is delivered after its ok", at) }
    if pick.delivery < 1 { violate("deliveries are counted from 1", at) }
    // The limit is not exact: a record is not charged for the failure of an earlier record with its key, or for the
    // loss of all of a consumer's records.
    if !plan.isWebhook, plan.ordering == .none, pick.delivery > plan.maxDeliveriesMax + 2 {
      violate("delivery stops after max_deliveries", at)
    }
    if let before = recordState.newest, let other = leases[before.lease] {
      checkAgain(before, other, number: pick.delivery, lease, at)
      if isAlive(other, pick.offset, on: piece.track, for: lease) {
        violate(
          "a record has one consumer at a time",
          "\(at), until then \(before.lease.text) \(other.text)")
      }
    }
    if recordState.isInBatch && !delivery.isUnit {
      violate("a webhook batch stays together", at)
    }
    recordState.handleResult(delivery.lease, number: pick.delivery)
    guard let member = lease.member(pick.offset, on: piece.track), let line = member.line else {
      return
    }
    checkOrder(pick.offset, line, cursor, id: piece.track, lease, at)
  }

  /// Checks that later leases have higher delivery counts, unless a restart or a fault may have reset the count.
  private func checkAgain(
    _ before: RecordState.Observation, _ other: LeaseModel, number: UInt32, _ lease: LeaseModel,
    _ at: String
  ) {
    guard other.context.process == lease.context.process, before.lease.epoch == lease.id.epoch,
      other.context.faults == model.faultCount, !plan.isWebhook
    else { return }
    let isLater = before.lease.isBefore(lease.id)
    if isLater ? number <= before.number : number >= before.number {
      violate("deliveries count up", "\(at), before \(before.number) at \(before.lease.text)")
    }
  }

  /// Returns true if the lease `other` on this record cannot have ended yet.
  private func isAlive(
    _ other: LeaseModel, _ offset: Offset, on cursor: UInt32, for lease: LeaseModel
  ) -> Bool {
    guard other.id.isBefore(lease.id), other.id.epoch == lease.id.epoch, !other.isLoose,
      other.context.faults == model.faultCount, holds(other.context),
      let until = other.aliveUntil(offset, on: cursor)
    else { return false }
    return model.monotonic < until
  }

  // MARK: Order

  /// Checks that records with the same ordering key are delivered in offset order, and only after the earlier ones may
  /// have been settled.
  private func checkOrder(
    _ offset: Offset, _ line: String, _ cursor: DeliveryCursorModel, id: UInt32,
    _ lease: LeaseModel,
    _ at: String
  ) {
    let spans = cursor.lines[line] ?? []
    for span in spans where span.lease != lease.id {
      if span.lease.isBefore(lease.id) {
        if let last = span.offsets.last, last > offset, !span.offsets.contains(offset) {
          violate(
            "keys are delivered in order",
            "\(at), after \(last) of \(span.lease.text) for key '\(line)'")
        }
      } else if let first = span.offsets.first, first < offset,
        !lease.holds(first, on: id)
      {
        violate(
          "keys are delivered in order",
          "\(at), before \(first) of \(span.lease.text) for key '\(line)'")
      }
    }
    cursor.add(offset, to: line, lease.id)
    guard !cursor.isReplay else { return }
    var other = cursor.explainedBelow
    while other < offset {
      if !lease.holds(other, on: id), orderingKey(of: other, cursor) == .some(line),
        !mayBeSettled(other, cursor)
      {
        violate(
          "a key waits for its earlier records", "\(at): \(other) of '\(line)' is not settled")
      }
      other += 1
    }
  }

  /// Returns the ordering key of the record at `offset`, or nil if it has none or the model does not know it.
  private func orderingKey(of offset: Offset, _ cursor: DeliveryCursorModel) -> String? {
    guard plan.ordering == .key else { return plan.ordering == .shard ? "" : nil }
    guard let number = cursor.shard.holder(at: offset), let batch = model.requests[number].offsets,
      batch.contains(offset)
    else { return nil }
    return RecordContent.key(of: number, index: offset.distance(from: batch.lowerBound))
      .map { String(decoding: $0, as: UTF8.self) }
  }

  // MARK: Webhook batches

  /// Checks that a batch has the same records in every attempt, unless some may have been trimmed.
  private func checkBatch(_ lease: LeaseModel, by reader: String) {
    for member in lease.members {
      let recordState = cursors[member.track]!.recordState(of: member.offset)
      if let before = recordState.unit, before.text != lease.text,
        !before.members.contains(where: { mayExpire(cursors[$0.track]!) })
      {
        violate("a webhook batch stays together", "\(reader): \(lease.text), was \(before.text)")
      }
      recordState.unit = lease
    }
  }

  private func mayExpire(_ cursor: DeliveryCursorModel) -> Bool {
    stream.mayExpire || cursor.shard.trimRequested > .zero
  }

  /// Returns true if records at or above the given offsets may have been trimmed.
  func mayExpire(from starts: (ShardModel) -> Offset) -> Bool {
    stream.mayExpire || stream.shards.contains { $0.trimRequested > starts($0) }
  }

  /// Records that the lease may end at any time, because of a nak or a disconnect.
  func loosen(_ lease: LeaseID) { leases[lease]?.isLoose = true }

  /// Records that the batch's records may be delivered individually from now on.
  func mayBeSplit(_ lease: LeaseID) {
    for member in leases[lease]?.members ?? [] {
      cursors[member.track]?.recordState(of: member.offset).unit = nil
    }
  }

  func members(of lease: LeaseID) -> [AckID] {
    (leases[lease]?.members ?? []).map {
      AckID(track: $0.track, offset: $0.offset, lease: lease.serial, epoch: lease.epoch)
    }
  }

  // MARK: Settling

  /// Records a request to move a deadline, which may make it earlier or later.
  func extends(_ id: AckID, until: Duration) {
    leases[id.leaseID]?.extend(id.offset, on: id.track, until: until)
  }

  /// Records that an extension succeeded. The most recently requested deadline applies.
  func extended(_ id: AckID, until: Duration) {
    leases[id.leaseID]?.extended(id.offset, on: id.track, until: until)
  }

  /// Records that a settlement was sent. It counts even records not delivered since a seek, because `settled`
  /// decrements the same count.
  func willSettle(_ id: AckID) {
    cursors[id.track]?.recordState(of: id.offset).settlesInFlight += 1
  }

  /// Records the outcome of a settlement that `willSettle` announced.
  func settled(
    _ id: AckID, _ end: SettleEnd, context: RequestContext, exhaustedBy reason: String? = nil
  ) {
    guard let recordState = recordState(of: id) else { return }
    guard context.seeks == seeksDone else {
      // The settlement was counted before a seek, but the server may still have applied it after the seek.
      if end != .refused { recordState.mayBeSettled = true }
      if let reason, end != .refused { recordState.reasons.insert(reason) }
      return
    }
    guard recordState.settlesInFlight > 0 else { return }
    recordState.settlesInFlight -= 1
    switch end {
    case .ok:
      if let reason { recordState.reasons.insert(reason) }
      guard holds(context) else {
        recordState.mayBeSettled = true
        return
      }
      if let newest = recordState.newest, id.leaseID.isBefore(newest.lease) {
        violate(
          "nothing is delivered after its ok",
          "offset \(id.offset) of cursor \(id.track) ok for \(id.leaseID.text), "
            + "was delivered as \(newest.lease.text)")
      }
      if recordState.ok == nil { recordState.ok = id.leaseID }
      if reason != nil { recordState.isExhausted = true }
    case .refused: break
    case .unknown:
      if let reason { recordState.reasons.insert(reason) }
      recordState.mayBeSettled = true
    }
  }

  enum SettleEnd { case ok, refused, unknown }

  /// Records a crash. Every request in flight may have taken effect.
  func crashed() {
    for id in cursors.keys.sorted() { cursors[id]!.crashed() }
    if seeksUncertain > 0 {
      generation += 1
      seeksUncertain = 0
      markPositionsUncertain()
    }
    pauses += 1
  }

  // MARK: Seeks

  func seeks() {
    generation += 1
    seeksUncertain += 1
    revivals += 1
    forgetOrder()
  }

  func seeked(to starts: [Offset]) {
    generation += 1
    seeksDone += 1
    seeksUncertain -= 1
    leases = leases.filter { $0.value.context.generation >= generation }
    cursors = [:]
    for (shard, start) in zip(stream.shards, starts) {
      cursors[UInt32(shard.index)] = DeliveryCursorModel(shard, isReplay: false, start: start)
    }
  }

  /// Records a failed seek.
  /// - Parameter hadNoEffect: Whether the error guarantees that the seek was not applied.
  func seekFailed(hadNoEffect: Bool) {
    generation += 1
    seeksUncertain -= 1
    if !hadNoEffect { markPositionsUncertain() }
  }

  /// Marks the positions as unknown: any record may be redelivered, and only future records must be delivered.
  private func markPositionsUncertain() {
    for shard in stream.shards {
      let cursor = cursors[UInt32(shard.index)]!
      cursor.start = .zero
      cursor.owedFromTail = true
    }
  }

  /// Allows settled records to be redelivered, in any order relative to earlier deliveries.
  private func forgetOrder() {
    for id in cursors.keys.sorted() { cursors[id]!.loosen() }
  }

  // MARK: Backlog

  /// Returns true if the record may legitimately never be delivered again.
  func mayBeSettled(_ offset: Offset, _ cursor: DeliveryCursorModel) -> Bool {
    plan.mayExhaust || isExplained(offset, cursor)
  }

  private func isExplained(_ offset: Offset, _ cursor: DeliveryCursorModel) -> Bool {
    offset < cursor.requiredFrom || offset < cursor.shard.trimRequested || stream.mayExpire
      || cursor.recordStates[offset]?.isExplained == true
  }

  /// Checks that every record below `floor` may be settled.
  func checkFloor(_ floor: Offset, of shard: Int, by reader: String) {
    let cursor = mainCursor(of: shard)
    cursor.learnTail()
    var offset = cursor.explainedBelow
    while offset < floor {
      if !mayBeSettled(offset, cursor) {
        return violate(
          "the floor never passes an unsettled record",
          "\(reader): \(cursor.shard.label) floor \(floor), nothing settled \(offset)")
      }
      offset += 1
      if cursor.recordStates[Offset(offset.rawValue - 1)]?.ok != nil {
        cursor.explained(below: offset)
      }
    }
  }

  /// Returns the number of records below `tail` that are certainly unsettled.
  func unsettledLeast(_ shard: Int, below tail: Offset) -> Int {
    let cursor = mainCursor(of: shard)
    var count = 0
    var offset = max(cursor.requiredFrom, cursor.explainedBelow)
    while offset < min(tail, cursor.shard.durableTail) {
      if !mayBeSettled(offset, cursor) { count += 1 }
      offset += 1
    }
    return count
  }

  /// Returns the number of records from `requiredFrom` onwards that are certainly settled.
  func settledLeast(_ shard: Int) -> Int {
    let cursor = mainCursor(of: shard)
    // A terminated record stays in the backlog until its dead letter is appended.
    return cursor.recordStates.values.count {
      $0.ok != nil && $0.offset >= cursor.requiredFrom && !($0.isExhausted && plan.hasDeadLetters)
    }
  }

  /// The number of certainly settled records that a seek to the earliest offset would redeliver.
  var settledAndKept: Int {
    stream.shards.reduce(0) { sum, shard in
      sum
        + mainCursor(of: shard.index).recordStates.values.count {
          $0.ok != nil && $0.offset >= shard.trimRequested
        }
    }
  }

  /// Returns the backlog below `tail` if no record had been settled.
  func owed(_ shard: Int, below tail: Offset) -> Int {
    let cursor = mainCursor(of: shard)
    return tail.distance(from: min(tail, cursor.start))
  }

  /// The certainly settled records, each as `cursor:offset`.
  var settledKeys: Set<String> {
    var keys: Set<String> = []
    for (id, cursor) in cursors {
      for recordState in cursor.recordStates.values where recordState.ok != nil {
        keys.insert("\(id):\(recordState.offset)")
      }
    }
    return keys
  }

  /// Checks, once the backlog is empty, that every record that no consumer settled was counted as dropped.
  func checkDropped(_ dropped: Int) {
    var unexplained = 0
    for shard in stream.shards {
      let cursor = mainCursor(of: shard.index)
      var offset = cursor.requiredFrom
      while offset < shard.durableTail {
        if !isExplained(offset, cursor) { unexplained += 1 }
        offset += 1
      }
    }
    if unexplained > (plan.hasDeadLetters ? 0 : dropped) {
      violate("nothing is lost", "\(unexplained) unsettled, \(dropped) dropped")
    }
  }

  /// Records that were certainly terminated but have not been found in the dead-letter stream.
  var missingDeadLetters: [(shard: ShardModel, offset: Offset)] {
    guard plan.hasDeadLetters, !stream.mayBeDeleted, !stream.mayExpire else { return [] }
    var missing: [(ShardModel, Offset)] = []
    for shard in stream.shards {
      for recordState in mainCursor(of: shard.index).recordStates.values
      where recordState.isExhausted && recordState.deadLetters == 0
        && recordState.offset >= shard.trimRequested
      {
        missing.append((shard, recordState.offset))
      }
    }
    return missing.sorted { ($0.0.index, $0.1) < ($1.0.index, $1.1) }
  }
}

extension LeaseID {
  func isBefore(_ other: LeaseID) -> Bool { (epoch, serial) < (other.epoch, other.serial) }
  static func < (left: LeaseID, right: LeaseID) -> Bool { left.isBefore(right) }
  var text: String { "\(epoch).\(serial)" }
}

extension AckID {
  var leaseID: LeaseID { LeaseID(serial: lease, epoch: epoch) }
  var text: String { "\(track):\(offset)@\(leaseID.text)" }
}
