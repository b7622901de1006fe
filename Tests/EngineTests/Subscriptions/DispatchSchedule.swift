// Runs one random sequence of operations on a dispatcher and on the reference model, and compares their results.
import Testing
import Wire

@testable import Engine
@testable import SubscriptionRuntime

struct DispatchSchedule {
  struct Mismatch: Error, CustomStringConvertible {
    var description: String
  }

  var random: Random
  let seed: UInt64
  var core: Dispatcher
  var model: DispatchModel
  var now: Int64 = 0
  let hasBatches: Bool
  let keyCount: Int
  /// One in this many records matches the filter. Nil means that there is no filter.
  let matchingOneIn: Int?
  /// The key hashes in each shard's log.
  var logs: [[UInt64]]
  var earliest: [UInt64]
  /// Ack IDs that were issued and not used yet. `old` holds used IDs, which test stale requests.
  var held: [AckID] = []
  var old: [AckID] = []
  var leases: [UInt64] = []
  var everIssued: Set<AckID> = []
  /// Change sets that were drained but not committed, each with the model at that time.
  var open: [(changes: DispatchChanges, model: DispatchModel)] = []
  /// The last snapshot. `journal` holds the change sets that were committed since.
  var base: DispatchState
  var journal: [DispatchChanges] = []
  /// The model as of the last durable set.
  var durable: DispatchModel
  /// The dead-letter stream, by serial.
  var dead: [UInt64: Undeliverable] = [:]
  var epoch: UInt32 = 1
  var step = 0
  var trace: [String] = []

  init(seed: UInt64) {
    self.seed = seed
    var random = Random(seed: seed)
    var policy = DispatchPolicy()
    policy.ordering = [.key, .key, .shard, .none][random.below(4)]
    policy.ackDeadline = random.oneIn(4) ? nil : .milliseconds(5 + random.below(40))
    policy.maxInFlight = 1 + random.below(20)
    policy.maxDeliveries = random.oneIn(3) ? nil : 1 + random.below(4)
    policy.backoff = (0..<random.below(4)).map { _ in .milliseconds(random.below(30)) }
    policy.hasDeadLetterStream = !random.oneIn(3)
    policy.windowMax = 4 + random.below(20)
    hasBatches = random.oneIn(3)
    keyCount = 1 + random.below(6)
    matchingOneIn = random.oneIn(2) ? nil : 1 + random.below(6)
    let shards = 1 + random.below(3)
    logs = (0..<shards).map { _ in [] }
    earliest = logs.map { _ in 0 }
    base = DispatchState(startOffsets: logs.map { _ in .zero })
    model = DispatchModel(policy, startOffsets: earliest)
    durable = model
    core = Dispatcher(policy, epoch: 1, state: base, firstLease: 1, now: moment(0))
    self.random = random
  }

  var instants: Instants { moment(now) }

  func check(_ isTrue: Bool, _ what: @autoclosure () -> String) throws(Mismatch) {
    guard !isTrue else { return }
    throw Mismatch(
      description: "seed \(seed), step \(step): \(what())\n"
        + trace.suffix(40).joined(separator: "\n"))
  }

  mutating func run(steps: Int) throws {
    for _ in 0..<steps {
      step += 1
      try act()
      if step % 4 == 0 { try compare() }
    }
    try finish()
  }

  private mutating func act() throws {
    switch random.below(100) {
    case 0..<8: append()
    case 8..<20: try fetch()
    case 20..<42: try take()
    case 42..<62: try settle()
    case 62..<67: try settleLease()
    case 67..<76: advance(by: Int64(random.below(12)))
    case 76..<84: take(changes: true)
    case 84..<91: commit()
    case 91..<94: joinOrLeave()
    case 94..<96: try writeDeadLetters()
    case 96: random.oneIn(3) ? trim() : giveBack()
    case 97: random.oneIn(3) ? replay() : giveBackExcess()
    case 98: if random.oneIn(4) { try crash() }
    default: if random.oneIn(8) { seek() } else { snapshot() }
    }
  }

  // MARK: The log

  mutating func append() {
    let shard = random.below(logs.count)
    for _ in 0..<(1 + random.below(6 * (matchingOneIn ?? 1))) where logs[shard].count < 400 {
      logs[shard].append(UInt64(random.below(keyCount + 1)))
    }
  }

  mutating func fetch(all: Bool = false) throws {
    for cursor in core.cursorIDs where all || random.oneIn(2) {
      guard let index = model.index(of: cursor) else { continue }
      let shard = model.cursors[index].shard
      let expected = model.cursors[index]
      let nextFetch = expected.nextFetch
      let used = expected.records.count { $0.isFetched && $0.state != .settled }
      let hasRoom =
        used < model.policy.windowMax || expected.records.contains { $0.isParked && !$0.isFetched }
      let isOpen = (expected.end.map { nextFetch < $0 } ?? true) && hasRoom
      let found = core.fetchWindow(cursor)
      try check(
        found.map(\.offset.rawValue) == (isOpen ? nextFetch : nil),
        "fetchPlace \(String(describing: found)), not \(nextFetch)")
      guard let found, nextFetch < logs[shard].count else { continue }
      if nextFetch < earliest[shard] {
        missing(cursor, below: earliest[shard])
        continue
      }
      let end = min(
        UInt64(logs[shard].count), nextFetch + UInt64(1 + random.below(found.capacity + 2)))
      let keys = Array(logs[shard][Int(nextFetch)..<Int(end)])
      let matches = matchingOneIn.map { rate in
        (nextFetch..<end).filter { _ in random.oneIn(rate) }.map { Offset($0) }
      }
      trace.append("arrived \(cursor) \(nextFetch)..<\(end) \(keys) \(matches ?? [])")
      core.arrived(
        cursor, Offset(nextFetch)..<Offset(end), keys: model.policy.ordering == .key ? keys : [],
        matches: matches, now: instants)
      model.arrived(index, nextFetch..<end, keys: keys, matches: matches)
    }
  }

  mutating func trim() {
    let shard = random.below(logs.count)
    guard earliest[shard] < logs[shard].count else { return }
    earliest[shard] += UInt64(1 + random.below(min(12, logs[shard].count - Int(earliest[shard]))))
    for cursor in core.cursorIDs {
      guard let index = model.index(of: cursor), model.cursors[index].shard == shard else {
        continue
      }
      missing(cursor, below: earliest[shard])
    }
  }

  mutating func missing(_ cursor: CursorID, below: UInt64) {
    trace.append("missing \(cursor) below \(below)")
    core.missing(cursor, below: Offset(below), now: instants)
    model.missing(cursor, below: below)
  }

  mutating func replay() {
    guard model.cursors.count < logs.count + 3 else { return }
    let shard = random.below(logs.count)
    guard logs[shard].count > earliest[shard] else { return }
    let from = earliest[shard] + UInt64(random.below(logs[shard].count - Int(earliest[shard])))
    let to = from + UInt64(1 + random.below(logs[shard].count - Int(from)))
    let range = Offset(from)..<Offset(to)
    let onlyFailed = random.oneIn(2)
    let only = onlyFailed ? core.history.failed(inShard: shard, within: range) : nil
    let cursor = core.addReplay(shardIndex: shard, offsets: range, only: only)
    trace.append("replay \(cursor) of \(shard) \(range) \(String(describing: only?.ranges))")
    model.add(
      ModelCursor(id: cursor, shard: shard, end: to, only: only, start: from), from..<to)
  }

  // MARK: Consumers

  mutating func joinOrLeave() {
    let present = model.consumers.indices.filter { model.consumers[$0].isPresent }
    if present.isEmpty || present.count < 4 && random.oneIn(2) {
      let share = random.oneIn(3) ? 1 + random.below(6) : nil
      let isConnection = !hasBatches && random.oneIn(3)
      let id = core.join(share: share, isConnection: isConnection)
      model.consumers.append(ModelConsumer(id: id, share: share, isConnection: isConnection))
      return
    }
    let consumer = present[random.below(present.count)]
    if random.oneIn(2) {
      let isWaiting = random.oneIn(2)
      core.setWaiting(isWaiting, model.consumers[consumer].id)
      model.consumers[consumer].isWaiting = isWaiting
    } else {
      let counts = random.oneIn(2)
      trace.append("leave \(consumer) \(counts)")
      core.leave(model.consumers[consumer].id, countsAsFailure: counts, now: instants)
      model.leave(consumer, counted: counts)
    }
  }

  /// Returns whether a lease was granted.
  @discardableResult
  mutating func take(max: Int? = nil) throws -> Bool {
    let present = model.consumers.indices.filter { model.consumers[$0].isPresent }
    guard !present.isEmpty else {
      joinOrLeave()
      return false
    }
    let consumer = present[random.below(present.count)]
    let asked = max ?? 1 + random.below(8)
    let asBatch = hasBatches && !random.oneIn(10)
    let credit = model.credit(of: consumer)
    let hasOtherLeases = model.hasOtherLeases(consumer)
    let lease = core.lease(
      model.consumers[consumer].id, max: asked, asBatch: asBatch, now: instants)
    trace.append("take \(consumer) \(asked) \(asBatch) \(String(describing: lease))")
    if let mismatch = model.take(
      lease, consumer: consumer, max: asked, credit: credit, asBatch: asBatch)
    {
      try check(false, mismatch)
    }
    if lease == nil, credit > 0, model.readyBatches.isEmpty, !hasOtherLeases {
      try check(
        core.ready == 0 && core.demand == Swift.max(0, model.policy.maxInFlight - model.inFlight),
        "ready \(core.ready), demand \(core.demand)")
    }
    guard let lease else { return false }
    for piece in lease.pieces {
      for pick in piece.picks {
        let id = AckID(
          track: piece.cursor.rawValue, offset: pick.offset, lease: lease.serial, epoch: epoch)
        try check(everIssued.insert(id).inserted, "\(id) twice")
        held.append(id)
      }
    }
    leases.append(lease.serial)
    return true
  }

  // MARK: Settling

  private mutating func someIDs() -> [AckID] {
    var ids: [AckID] = []
    for _ in 0..<random.below(5) {
      if !held.isEmpty, !random.oneIn(6) {
        let id = held.remove(at: random.below(held.count))
        ids.append(id)
        old.append(id)
      } else if !old.isEmpty {
        ids.append(old[random.below(old.count)])
      }
    }
    if let first = ids.first, random.oneIn(8) { ids.append(first) }
    return ids
  }

  mutating func settle() throws {
    var request = Settlement()
    request.ack = someIDs()
    if random.oneIn(2) {
      request.nak = someIDs().map {
        Settlement.Nak($0, delay: random.oneIn(2) ? .milliseconds(random.below(20)) : nil)
      }
    }
    if random.oneIn(3) {
      request.extend = someIDs().map {
        Settlement.Extension($0, by: .milliseconds(random.below(2) * 30))
      }
      held += request.extend.map(\.id)
    }
    if random.oneIn(4) { request.term = someIDs().map { Settlement.Term($0, reason: "bad") } }
    try settle(request)
  }

  mutating func settle(_ request: Settlement) throws {
    let statuses = core.settle(request, now: instants)
    trace.append("settle \(request) \(statuses)")
    let expected = model.settle(request, epoch: epoch)
    try check(statuses == expected, "answers \(statuses), not \(expected)")
  }

  mutating func settleLease() throws {
    guard !leases.isEmpty else { return }
    let lease = leases[random.below(leases.count)]
    let verdict: DeliveryOutcome =
      switch random.below(6) {
      case 0, 1: .delivered
      case 2, 3:
        .retry(after: .milliseconds(random.below(20)), countsAsFailure: random.oneIn(2))
      case 4: .exhausted(reason: "500")
      default: .split
      }
    let isKnown = core.settleLease(lease, verdict, now: instants)
    trace.append("settle lease \(lease) \(verdict) \(isKnown)")
    let expected = model.settle(lease: lease, verdict)
    try check(isKnown == expected, "lease \(lease): \(isKnown)")
  }

  mutating func giveBack() {
    guard !leases.isEmpty else { return }
    let lease = leases[random.below(leases.count)]
    trace.append("give back \(lease)")
    core.giveBack(lease, now: instants)
    model.giveBack(lease)
  }

  /// Takes a lease and immediately returns part of it, as the owner does when a response would be too large.
  mutating func giveBackExcess() {
    let present = model.consumers.indices.filter { model.consumers[$0].isPresent }
    guard let consumer = present.first else { return }
    let credit = model.credit(of: consumer)
    guard
      let lease = core.lease(
        model.consumers[consumer].id, max: 5, asBatch: hasBatches, now: instants)
    else { return }
    trace.append("take, and give back most: \(lease)")
    let mismatch = model.take(
      lease, consumer: consumer, max: 5, credit: credit, asBatch: hasBatches)
    precondition(mismatch == nil, mismatch ?? "")
    leases.append(lease.serial)
    // A batch can shrink only until the change set that formed it is drained.
    guard
      lease.batch == nil
        || lease.isNewBatch && lease.pieces.flatMap(\.picks).allSatisfy({ $0.delivery == 1 })
          && isFormedNow(lease)
    else { return }
    let keep = random.below(lease.count + 1)
    let ids = lease.pieces.flatMap { piece in
      piece.picks.map {
        AckID(track: piece.cursor.rawValue, offset: $0.offset, lease: lease.serial, epoch: epoch)
      }
    }
    core.giveBack(Array(ids.dropFirst(keep)), now: instants)
    model.giveBackExcess(lease, keep: keep)
  }

  private func isFormedNow(_ lease: DispatchLease) -> Bool {
    core.changeLog.events.contains {
      if case .batchFormed(let batch) = $0 { batch.id == lease.batch } else { false }
    }
  }

  mutating func advance(by milliseconds: Int64) {
    now += milliseconds
    trace.append("now \(now)")
    core.tick(now: instants)
    model.advance(to: now)
  }

  // MARK: The journal

  mutating func take(changes: Bool) {
    guard let changes = core.drainChanges() else { return }
    trace.append("changes \(changes)")
    open.append((changes, model))
  }

  mutating func commit() {
    guard !open.isEmpty else { return }
    let (changes, then) = open.removeFirst()
    trace.append("committed")
    journal.append(changes)
    durable = then
    core.committed(now: instants)
    model.committed(changes)
  }

  mutating func snapshot() {
    take(changes: true)
    while !open.isEmpty { commit() }
    base = core.state(now: instants)
    journal = []
  }

  mutating func writeDeadLetters() throws {
    let deadLetters = core.nextUndeliverable(max: 4)
    let expected = model.nextUndeliverable(max: 4)
    try check(deadLetters == expected, "dead letters \(deadLetters), not \(expected)")
    for (index, entry) in deadLetters.enumerated() {
      if let there = dead[entry.serial] {
        try check(
          there.offset == entry.offset && there.shardIndex == entry.shardIndex,
          "serial \(entry.serial) is \(there) and \(entry)")
      }
      dead[entry.serial] = entry
      if random.oneIn(5) {
        // Simulate an append whose outcome is unknown. The later appends did not happen.
        core.requeueUndeliverable()
        model.takenSerialEnd = 0
        return
      }
      trace.append("dead letter \(entry.serial)")
      let there = DeadLetterLocation(shard: 0, offset: Offset(entry.serial))
      core.deadLettered(entry.serial, at: index % 2 == 0 ? there : nil)
      model.deadLettered(entry.serial)
    }
  }

  mutating func crash() throws {
    var survivors = open.prefix(random.below(open.count + 1)).map { $0 }
    if random.oneIn(3) { survivors = [] }
    for (changes, then) in survivors {
      journal.append(changes)
      durable = then
    }
    trace.append("crash, \(survivors.count) of \(open.count) survive")
    var replay = DispatchStateBuilder(base)
    for changes in journal { replay.apply(changes) }
    epoch += 1
    rebuild(replay.state, firstLease: 1, model: durable.restarted())
    try compareStates(replay.state)
  }

  mutating func seek() {
    take(changes: true)
    while !open.isEmpty { commit() }
    let offsets = logs.indices.map { shard in
      earliest[shard] + UInt64(random.below(logs[shard].count - Int(earliest[shard]) + 1))
    }
    trace.append("seek \(offsets)")
    base = core.state(now: instants).afterSeek(to: offsets.map { Offset($0) })
    journal = []
    rebuild(base, firstLease: core.nextLease, model: model.afterSeek(to: offsets))
    durable = model
  }

  private mutating func rebuild(
    _ state: DispatchState, firstLease: UInt64, model next: DispatchModel
  ) {
    var policy = model.policy
    if random.oneIn(4) { policy.maxInFlight = 1 + random.below(20) }
    core = Dispatcher(policy, epoch: epoch, state: state, firstLease: firstLease, now: instants)
    model = next
    model.policy = policy
    model.now = now
    durable = model
    open = []
    old += held
    held = []
    leases = []
  }

  // MARK: Comparing

  func compare() throws {
    try check(core.inFlight == model.inFlight, "in flight \(core.inFlight), not \(model.inFlight)")
    for consumer in model.consumers.indices where model.consumers[consumer].isPresent {
      let (expected, actual) = (
        model.credit(of: consumer), core.credit(of: model.consumers[consumer].id)
      )
      try check(expected == actual, "credit \(actual), not \(expected)")
    }
    let summary = core.summary
    try check(
      summary.cursors.map(\.cursor) == model.cursors.map(\.id),
      "tracks \(summary.cursors), not \(model.cursors.map(\.id))")
    for (actual, expected) in zip(summary.cursors, model.cursors) {
      try check(
        actual.floor.rawValue == expected.floor && actual.nextFetch.rawValue == expected.nextFetch,
        "track \(expected.id): \(actual), not \(expected.floor) and \(expected.nextFetch)")
      let tail = UInt64(logs[expected.shard].count)
      let count = model.unsettled(expected, tail: tail)
      let reported = core.unsettled(expected.id, tail: Offset(tail))
      try check(count == reported, "unsettled of \(expected.id): \(reported), not \(count)")
      if actual.end == nil {
        let shown = Int(tail - expected.floor) - actual.settled
        try check(count == shown, "unsettled of \(expected.id) as shown: \(shown), not \(count)")
      }
    }
    let listed = core.inFlight(after: nil, limit: .max)
    try check(
      listed.map { DispatchModel.Position(cursor: $0.cursor, offset: $0.offset.rawValue) }
        == model.positions(\.isInFlight), "in flight \(listed)")
    try check(
      core.history.gapRecords == model.gapRecords && core.history.droppedCount == model.dropped
        && core.history.deadLetterCount == model.deadLettered,
      "history \(core.history), not \(model.gapRecords), \(model.dropped), \(model.deadLettered)")
    if let due = core.nextDue { try check(due.milliseconds >= now, "due \(due) at \(now)") }
    if step % 16 == 0, !core.hasUndrainedChanges {
      var replay = DispatchStateBuilder(base)
      for changes in journal { replay.apply(changes) }
      for (changes, _) in open { replay.apply(changes) }
      try compareStates(replay.state)
    }
  }

  /// Checks that the state rebuilt from the journal equals a snapshot.
  func compareStates(_ replayed: DispatchState) throws {
    let expected = plain(core.state(now: instants))
    let actual = plain(replayed)
    try check(expected == actual, "snapshot\n\(expected)\nis not the journal's\n\(actual)")
  }

  /// Returns the state without the backoffs that have already ended.
  private func plain(_ state: DispatchState) -> DispatchState {
    var state = state
    for cursor in state.cursors.indices {
      for attempt in state.cursors[cursor].attempts.indices
      where state.cursors[cursor].attempts[attempt].notBefore <= instants.wall {
        state.cursors[cursor].attempts[attempt].notBefore = Timestamp(milliseconds: 0)
      }
      state.cursors[cursor].attempts.removeAll { !$0.isSignificant }
    }
    for batch in state.batches.indices where state.batches[batch].notBefore <= instants.wall {
      state.batches[batch].notBefore = Timestamp(milliseconds: 0)
    }
    return state
  }

  /// Leases and acknowledges records until all are settled.
  private mutating func finish() throws {
    var policy = model.policy
    policy.maxDeliveries = nil
    core.policy = policy
    model.policy = policy
    // Replace the consumers, because one with a small share would need too many rounds.
    for consumer in model.consumers.indices where model.consumers[consumer].isPresent {
      core.leave(model.consumers[consumer].id, countsAsFailure: false, now: instants)
      model.leave(consumer, counted: false)
    }
    let id = core.join(share: nil)
    model.consumers.append(ModelConsumer(id: id, share: nil, isConnection: false))
    for round in 0..<400 {
      step += 1
      advance(by: round < 2 ? 100_000 : 5)
      for _ in 0..<4 {
        try fetch(all: true)
        while try take() {}
        held = held.shuffled(with: &random)
        try settle(Settlement(ack: held))
        held = []
        for lease in leases {
          let isKnown = core.settleLease(lease, .delivered, now: instants)
          try check(isKnown == model.settle(lease: lease, .delivered), "lease \(lease)")
        }
        leases = []
        try writeDeadLetters()
        take(changes: true)
        while !open.isEmpty { commit() }
      }
      let isDone = zip(core.summary.cursors, logs.indices).allSatisfy {
        $0.floor.rawValue == logs[$1].count
      }
      if isDone, core.summary.deadLettersWaiting == 0, core.cursorIDs.count == logs.count {
        try compare()
        try check(
          dead.keys.sorted() == Array(0..<UInt64(dead.count)), "dead letters \(dead.keys.sorted())")
        return
      }
    }
    try check(false, "no end: \(core.summary)")
  }
}

extension Array {
  fileprivate func shuffled(with random: inout Random) -> [Element] {
    var remaining = self
    for index in remaining.indices.reversed() { remaining.swapAt(index, random.below(index + 1)) }
    return remaining
  }
}
