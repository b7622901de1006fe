// A client that creates, updates, seeks, inspects and deletes subscriptions, and retries until it knows each outcome.
import Engine
import Wire

final class SubscriptionAdmin: Client {
  /// What the client knows about a subscription name.
  private enum Entry {
    case absent
    case present(SubscriptionModel)
    /// A creation was requested, and its outcome is unknown.
    case context(StreamModel, SubscriptionPlan)
    /// A deletion was requested, and its outcome is unknown.
    case victims(SubscriptionModel)

    var isOpen: Bool {
      switch self {
      case .context, .victims: true
      case .absent, .present: false
      }
    }
  }
  private let names: [String]
  private var entries: [String: Entry] = [:]
  private var isBusy = false
  /// Subscriptions whose status has not been checked since the restart. They are checked before any new change.
  private var unseen: [String] = []
  /// Every subscription that has existed, including deleted ones.
  private(set) var all: [SubscriptionModel] = []
  /// The incarnations of the subscriptions that were seen fully settled while winding down.
  private var drained: Set<UInt64> = []
  private let secret = SigningSecret("whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3")!

  init(_ name: String, _ simulation: Simulation, seed: UInt64, names: [String]) {
    self.names = names
    super.init(name, simulation, seed: seed)
    for name in names { entries[name] = .absent }
  }

  /// The subscriptions that certainly exist and whose streams certainly exist.
  var subscriptions: [SubscriptionModel] {
    names.compactMap {
      guard case .present(let known) = entries[$0]!, known.isUsable else { return nil }
      return known
    }
  }

  func pick(_ random: inout Random, webhooks: Bool) -> SubscriptionModel? {
    let fitting = subscriptions.filter { $0.plan.isWebhook == webhooks }
    return fitting.isEmpty ? nil : fitting[random.below(fitting.count)]
  }

  override var isSettled: Bool {
    !isBusy && entries.values.allSatisfy { !$0.isOpen }
      && subscriptions.allSatisfy { drained.contains($0.incarnation) }
  }

  override var waitsFor: String {
    let open = names.filter { entries[$0]!.isOpen }
    let owed = subscriptions.filter { !drained.contains($0.incarnation) }.map(\.lastSeen)
    return "changes of \(open), everything settled of \(owed)"
  }

  override func start() {
    unseen = names
    act()
  }
  override func dropped() {
    isBusy = false
    drained = []
    for subscription in all { subscription.crashed() }
  }

  private func act() {
    let pause = random.below(simulation.awaitsSeek ? 1500 : 6000)
    defer { later(.microseconds(pause)) { self.act() } }
    guard !isBusy, simulation.deadLetterReader.hasStream else { return }
    for name in names {
      switch entries[name]! {
      case .context(let stream, let plan): return create(name, stream, plan)
      case .victims(let known): return delete(known)
      case .absent, .present: break
      }
    }
    while let name = unseen.popLast() {
      if case .present(let known) = entries[name]!, known.isUsable { return look(known) }
    }
    let name = names[random.below(names.count)]
    switch entries[name]! {
    case .present(let known):
      // A subscription whose stream was deleted can only be deleted.
      if !known.isUsable { return random.oneIn(8) && !isWindingDown ? delete(known) : () }
      isWindingDown ? windDown(known) : change(known)
    case .absent:
      guard !isWindingDown, let stream = simulation.streamAdmin.streams.randomElement(&random)
      else {
        return
      }
      create(name, stream, SubscriptionPlan(drawing: &random))
    case .context, .victims: break
    }
  }

  private func change(_ known: SubscriptionModel) {
    if simulation.awaitsSeek {
      if known.settledAndKept < 3 { return look(known) }
      return seek(known, to: random.oneIn(4) ? drawTarget(known) : .earliest)
    }
    switch random.below(100) {
    case 0: delete(known)
    case 1...3: patch(known)
    case 4...6: setState(known, isPaused: !known.isPaused)
    case 7...16: if simulation.settings.hasSeeks { seek(known, to: drawTarget(known)) }
    case 17...20: if simulation.settings.hasSeeks { replay(known) }
    case 21..<40: look(known)
    case 40..<60: checkInFlight(known)
    default: if known.isPaused { setState(known, isPaused: false) }
    }
  }

  private func windDown(_ known: SubscriptionModel) {
    if known.mayBePaused { return setState(known, isPaused: false) }
    if !drained.contains(known.incarnation) { look(known) }
  }

  private func handle(_ known: SubscriptionModel) -> Subscription? { handle(of: known) }

  // MARK: Creating

  private func create(_ name: String, _ stream: StreamModel, _ plan: SubscriptionPlan) {
    isBusy = true
    let before = entries[name]!
    entries[name] = .context(stream, plan)
    let tails = stream.shards.map(\.durableTail)
    note("subscribes \(name) to \(stream.name): \(plan)")
    process!.engine.ensureSubscription(
      name,
      plan.fields(
        stream: stream.name, deadLetter: simulation.deadLetterReader.streamName,
        simulation.settings.bug),
      createOnly: true, freshSecret: secret, on: executor,
      reply: reply { (result: Result<Engine.SubscriptionOutcome, CatalogError>) in
        self.isBusy = false
        switch result {
        case .success(.created(let subscription)), .success(.exists(let subscription)):
          self.found(subscription, stream, plan)
          self.checkStart(subscription, plan, tails)
        case .failure(.alreadyExists):
          // An earlier attempt succeeded, but its response was lost.
          guard let subscription = self.process!.engine.subscription(named: name) else { return }
          self.found(subscription, stream, plan)
        case .failure(.noStream(_, _)) where stream.mayBeDeleted: self.entries[name] = .absent
        case .failure(let error):
          self.failed("subscribe \(name)", error)
          // Restore the previous entry, because an earlier attempt may have taken effect.
          if error.hadNoEffect { self.entries[name] = before }
        }
      })
  }

  private func found(
    _ subscription: Subscription, _ stream: StreamModel, _ plan: SubscriptionPlan
  ) {
    note("learns that \(subscription.name) is \(subscription.incarnation)")
    if subscription.spec.streamIncarnation != stream.incarnation {
      guard !stream.mayBeDeleted else { return adopt(subscription, plan) }
      violate("a subscription reads its stream", subscription.name)
    }
    let known = SubscriptionModel(
      subscription.name, incarnation: subscription.incarnation, stream: stream, plan: plan,
      starts: subscription.spec.startPlaces, model)
    all.append(known)
    model.counts.subscriptions += 1
    entries[subscription.name] = .present(known)
  }

  /// Handles a subscription that was created on a later incarnation of the intended stream.
  private func adopt(_ subscription: Subscription, _ plan: SubscriptionPlan) {
    let streams = simulation.streamAdmin.streams
    guard
      let stream = streams.first(where: { $0.incarnation == subscription.spec.streamIncarnation })
    else { return }
    found(subscription, stream, plan)
  }

  private func checkStart(
    _ subscription: Subscription, _ plan: SubscriptionPlan, _ tails: [Offset]
  ) {
    guard case .tail = plan.start else { return }
    for (start, tail) in zip(subscription.spec.startPlaces, tails) where start < tail {
      violate(
        "a subscription starts at the requested offset",
        "\(subscription.name): \(start), tail \(tail)")
    }
  }

  private func failed(_ what: String, _ error: CatalogError) {
    note("cannot \(what): \(error)")
    if case .failed = error, model.hadFaults { return }
    if case .stopping = error, model.isStopping { return }
    violate("errors occur only after injected faults", "\(what): \(error)")
  }

  // MARK: Changing

  private func patch(_ known: SubscriptionModel) {
    isBusy = true
    let fields = known.changePlan(&random)
    note("changes \(known.label)")
    process!.engine.changeSubscription(
      known.name, fields, ifRevision: nil, freshSecret: secret, on: executor,
      reply: reply { self.changed(known, $0, "change") })
  }

  private func setState(_ known: SubscriptionModel, isPaused: Bool) {
    guard let handle = handle(known) else { return }
    isBusy = true
    known.mayBePaused = true
    if !isPaused { known.resumes() }
    note("\(isPaused ? "pauses" : "resumes") \(known.label)")
    process!.engine.setState(
      of: handle, to: isPaused ? .paused : .active, on: executor,
      reply: reply { (result: Result<Subscription, CatalogError>) in
        self.changed(known, result, isPaused ? "pause" : "resume")
        guard case .success = result else { return }
        self.note("learns that \(known.label) is \(isPaused ? "paused" : "active")")
        known.isPaused = isPaused
        known.mayBePaused = isPaused
      })
  }

  private func changed(
    _ known: SubscriptionModel, _ result: Result<Subscription, CatalogError>, _ what: String
  ) {
    isBusy = false
    guard case .failure(let error) = result else { return }
    switch error {
    case .streamReplaced, .noStream: if known.stream.mayBeDeleted { return }
    default: break
    }
    failed("\(what) \(known.label)", error)
  }

  // MARK: Deleting

  private func delete(_ known: SubscriptionModel) {
    isBusy = true
    known.mayBeDeleted = true
    let before = entries[known.name]!
    entries[known.name] = .victims(known)
    note("deletes \(known.label)")
    process!.engine.deleteSubscription(
      known.name, ifRevision: nil, on: executor,
      reply: reply { (result: Result<Void, CatalogError>) in
        self.isBusy = false
        switch result {
        case .success, .failure(.notFound):
          self.note("learns that \(known.label) no longer exists")
          self.entries[known.name] = .absent
        case .failure(let error):
          self.failed("delete \(known.label)", error)
          guard error.hadNoEffect, case .present = before else { return }
          self.entries[known.name] = before
          known.mayBeDeleted = false
        }
      })
  }

  // MARK: Seeking and replaying

  private func seek(_ known: SubscriptionModel, to target: SeekTarget) {
    guard let handle = handle(known) else { return }
    isBusy = true
    known.seeks()
    note("sends \(known.label) to \(target)")
    process!.engine.seek(
      handle, to: target, on: executor,
      reply: reply { (result: Result<[Offset], SubscriptionError>) in
        self.isBusy = false
        switch result {
        case .success(let starts):
          self.note("learns that \(known.label) is at \(starts)")
          self.model.counts.seeks += 1
          known.seeked(to: starts)
          self.checkSeekOffsets(starts, target, known)
          self.simulation.occurred(.seeked)
        case .failure(let error):
          self.note("cannot send \(known.label): \(error)")
          known.seekFailed(hadNoEffect: error.hadNoEffect)
          known.justify(error)
        }
      })
  }

  private func drawTarget(_ known: SubscriptionModel) -> SeekTarget {
    switch random.below(4) {
    case 0: return .earliest
    case 1: return .tail
    default:
      let shard = known.stream.shards[random.below(known.stream.shards.count)]
      return .offsets([
        shard.index: Offset(UInt64(random.below(Int(shard.durableTail.rawValue) + 1)))
      ])
    }
  }

  private func checkSeekOffsets(
    _ starts: [Offset], _ target: SeekTarget, _ known: SubscriptionModel
  ) {
    guard starts.count == known.stream.shards.count else {
      return violate("a seek returns an offset per shard", "\(known.label): \(starts)")
    }
    guard case .offsets(let wanted) = target else { return }
    for shard in known.stream.shards {
      guard let start = wanted[shard.index], starts[shard.index] != start else { continue }
      if starts[shard.index] < start || (start >= shard.trimRequested && !known.stream.mayExpire) {
        violate("a seek moves to its target", "\(known.label): \(starts), requested \(target)")
      }
    }
  }

  private func replay(_ known: SubscriptionModel) {
    guard let handle = handle(known) else { return }
    isBusy = true
    known.revivals += 1
    let request = ReplayRequest(
      from: random.oneIn(2) ? .earliest : drawTarget(known), to: .tail,
      only: random.oneIn(2) ? .all : .failed)
    note("replays \(known.label): \(request)")
    process!.engine.replay(
      handle, request, on: executor,
      reply: reply { (result: Result<[SubscriptionStatus.Replay], SubscriptionError>) in
        self.isBusy = false
        switch result {
        case .success(let replays):
          self.note("learns that \(known.label) replays \(replays)")
          self.model.counts.replays += 1
        case .failure(let error):
          self.note("cannot replay \(known.label): \(error)")
          if case .busy = error { return }
          known.justify(error)
        }
      })
  }

  // MARK: Checking the status

  private func look(_ known: SubscriptionModel) {
    guard let handle = handle(known) else { return }
    isBusy = true
    let context = known.requestContext()
    let settledBefore = known.stream.shards.map { known.settledLeast($0.index) }
    let pausedBefore = known.mayBePaused
    process!.engine.status(
      of: handle, on: executor,
      reply: reply { (result: Result<SubscriptionStatus, SubscriptionError>) in
        self.isBusy = false
        switch result {
        case .success(let status):
          self.model.counts.statusChecks += 1
          known.lastSeen = "\(known.label): \(status)"
          guard known.holds(context), !status.isOutOfDate else { return }
          self.check(status, of: known, settledBefore)
          if self.isWindingDown, !pausedBefore, self.simulation.deadLetterReader.hasReadAll,
            self.isDrained(status, known)
          {
            self.note("sees everything of \(known.label) settled")
            known.checkDropped(status.counts.dropped)
            self.drained.insert(known.incarnation)
          }
        case .failure(let error):
          self.note("cannot see \(known.label): \(error)")
          known.justify(error)
        }
      })
  }

  private func isDrained(_ status: SubscriptionStatus, _ known: SubscriptionModel) -> Bool {
    status.backlog.records == 0 && status.inFlight == 0 && status.replays.isEmpty
      && status.shards.allSatisfy {
        $0.floor == $0.tail && $0.tail >= known.stream.shards[$0.shard].durableTail
      }
  }

  private func check(
    _ status: SubscriptionStatus, of known: SubscriptionModel, _ settledBefore: [Int]
  ) {
    var open = 0
    var least = 0
    var most = 0
    for shard in status.shards {
      let details = "\(known.label) shard \(shard.shard): floor \(shard.floor), tail \(shard.tail)"
      guard shard.floor <= shard.tail else {
        return violate("a floor is not beyond the tail", details)
      }
      known.checkFloor(shard.floor, of: shard.shard, by: name)
      open += shard.tail.distance(from: shard.floor) - shard.settledAbove
      least += known.unsettledLeast(shard.shard, below: shard.tail)
      most += known.owed(shard.shard, below: shard.tail) - settledBefore[shard.shard]
    }
    let backlog = status.backlog.records
    let details = "\(known.label): \(status)"
    // Trimmed records leave the backlog immediately, but the floor may advance past them only later.
    let isTrimmed = known.mayExpire { status.shards[$0.index].floor }
    if isTrimmed ? backlog > open : backlog != open {
      violate("a record is settled or is not", "\(details), \(open) by the floors")
    }
    if !isTrimmed && backlog < least {
      violate("the backlog includes unsettled records", "\(details), \(least) at least")
    }
    if backlog > most {
      violate("the backlog excludes settled records", "\(details), \(most) at most")
    }
    if status.inFlight > known.plan.maxInFlightMax {
      violate("max_in_flight is not exceeded", details)
    }
  }

  private func checkInFlight(_ known: SubscriptionModel) {
    guard let handle = handle(known) else { return }
    isBusy = true
    let context = known.requestContext()
    let settled = known.settledKeys
    process!.engine.inFlight(
      of: handle, after: nil, limit: 1000, on: executor,
      reply: reply { (result: Result<ListPage<MessageInFlight, String>, SubscriptionError>) in
        self.isBusy = false
        switch result {
        case .success(let page):
          guard known.holds(context) else { return }
          self.check(page.items, of: known, settled)
        case .failure(let error): known.justify(error)
        }
      })
  }

  private func check(
    _ records: [MessageInFlight], of known: SubscriptionModel, _ settled: Set<String>
  ) {
    var seen: Set<String> = []
    for record in records {
      let recordKey = "\(record.ackID.track):\(record.offset)"
      if !seen.insert(recordKey).inserted {
        violate("a record has one consumer at a time", "\(known.label): \(recordKey)")
      }
      if settled.contains(recordKey) {
        violate("nothing settled is in flight", "\(known.label): \(recordKey)")
      }
    }
  }

  // MARK: After a restart

  /// Checks the server's subscriptions against the model, and resolves unknown outcomes.
  func compare(_ engine: Engine) {
    for name in names {
      let subscription = engine.subscription(named: name)
      switch (entries[name]!, subscription) {
      case (.absent, nil), (.context, nil), (.victims, nil): entries[name] = .absent
      case (.absent, let subscription?):
        violate("a deleted subscription stays deleted", "\(name) \(subscription.incarnation)")
      case (.present(let known), nil):
        violate("a subscription exists until deleted", known.label)
      case (.context(let stream, let plan), let subscription?):
        found(subscription, stream, plan)
      case (.present(let known), let subscription?), (.victims(let known), let subscription?):
        if subscription.incarnation != known.incarnation {
          violate(
            "a subscription keeps its incarnation", "\(known.label): \(subscription.incarnation)")
        }
        known.mayBeDeleted = false
        known.mayBePaused = subscription.spec.state != .active
        known.isPaused = known.mayBePaused
        entries[name] = .present(known)
      }
    }
  }
}

extension SubscriptionStatus {
  /// Whether the status is stale because the journal is unavailable.
  fileprivate var isOutOfDate: Bool {
    if case .journal = blockedBy { true } else { false }
  }
}

extension SubscriptionError {
  /// Whether the error guarantees that nothing changed. The model enforces that guarantee.
  var hadNoEffect: Bool {
    switch self {
    case .storage(_, let applied): applied == .no
    default: true
    }
  }
}

extension Array {
  fileprivate func randomElement(_ random: inout Random) -> Element? {
    isEmpty ? nil : self[random.below(count)]
  }
}
