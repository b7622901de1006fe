// Carries out the clean-ups that cascading erasures have left to the journals that this node owns.
import Engine
import IO
import Wire

/// Cleans one journal at a time. Its task runs only while some clean-up is pending, and every step can be repeated.
actor JournalCleaner {
  /// One attempt to serve some requests. Later requests wait for the next round.
  private struct Round {
    var requests: Set<JournalCleanup.Request>
    /// The tail of the journal at the start.
    var tail: Offset
    /// The offset before which the journal is trimmed, once it is.
    var trimmedBefore: Offset?
    var failures = 0
    var retryAt = Duration.zero
  }

  struct Obstacle: Error {
    var reason: String
  }

  private static let pollInterval = Duration.milliseconds(250)
  private static let backoff = Backoff(from: .milliseconds(250), upTo: .seconds(30))

  private weak var gateway: Gateway?
  private var rounds: [UInt64: Round] = [:]
  private var isRunning = false

  init(_ gateway: Gateway) { self.gateway = gateway }

  func run() async {
    guard !isRunning else { return }
    isRunning = true
    defer { (isRunning, rounds) = (false, [:]) }
    while let gateway, case let engine = gateway.engine, !engine.hasStopped,
      case let pending = engine.catalog.cleanups.pending, !pending.isEmpty
    {
      let local = pending.filter { engine.home(of: $0.journal) == .here }
      let incarnations = Set(local.map(\.incarnation))
      rounds = rounds.filter { incarnations.contains($0.key) }
      for owner in local where !engine.hasStopped { await visit(owner, gateway) }
      guard !engine.hasStopped else { return }
      await awaitReply { (reply: @escaping @Sendable (()) -> Void) in
        let lane = engine.lanes[0]
        lane.execute { _ = lane.schedule(after: Self.pollInterval) { reply(()) } }
      }
    }
  }

  private func visit(_ owner: any CleanedJournalOwner, _ gateway: Gateway) async {
    let engine = gateway.engine
    guard var round = rounds[owner.incarnation] ?? Self.dueRound(of: owner, gateway),
      round.retryAt <= engine.services.time.monotonic
    else { return }
    var obstacle: String?
    do throws(Obstacle) {
      try await Self.open(owner.journal, engine)
      if round.failures == 0 || round.tail == .zero { round.tail = owner.journal.tail }
      if round.trimmedBefore == nil {
        round.trimmedBefore = try await Self.trim(owner, before: round.tail, gateway)
      }
      try await Self.remove(before: round.trimmedBefore ?? .zero, from: owner.journal, engine)
    } catch {
      obstacle = String(error.reason.prefix(1000))
    }
    guard !engine.hasStopped else { return }
    let stored: Result<Void, CatalogError> = await awaitReply { [obstacle, round] reply in
      engine.changeCleanup(of: owner, on: owner.journal.executor, reply: reply) { cleanup in
        if let obstacle { cleanup.obstacle = obstacle } else { cleanup.complete(round.requests) }
      }
    }
    round.failures += 1
    round.retryAt =
      engine.services.time.monotonic + Self.backoff.delay(afterFailures: round.failures)
    rounds[owner.incarnation] = obstacle == nil && stored.failure == nil ? nil : round
  }

  private static func dueRound(of owner: any CleanedJournalOwner, _ gateway: Gateway) -> Round? {
    let (engine, now) = (gateway.engine, gateway.engine.catalog.time.now)
    guard let oldest = owner.cleanup.requests.first?.time,
      oldest.isFarAhead(of: now) || now - oldest >= engine.settings.eraseInterval
    else { return nil }
    let early = (owner as? Subscription).map { cascadesInDelivery(to: $0, gateway) } ?? []
    let requests = owner.cleanup.requests.filter { !early.contains($0.origin) }
    return requests.isEmpty ? nil : Round(requests: Set(requests), tail: .zero)
  }

  /// The cascades that have not hidden all records of their keys from the subscription yet.
  private static func cascadesInDelivery(to subscription: Subscription, _ gateway: Gateway)
    -> Set<ErasureOrigin>
  {
    guard let stream = gateway.engine.source(of: subscription) else { return [] }
    let keeping = (stream.erasures?.pending ?? []).filter { $0.keptDeletes != nil }
    let inView = StateErasureCalls.pending(gateway).filter {
      $0.kind == .view && $0.name == stream.name
    }
    let replays =
      inView.contains { $0.replayedRequest != nil }
      ? subscription.cleanup.requests.map(\.origin).filter { $0.replayedThrough != nil } : []
    return Set(replays).union(
      keeping.flatMap {
        $0.origins + [ErasureOrigin(stream: stream.incarnation, id: $0.summary.id)]
      }
        + inView.flatMap(\.origins))
  }

  private static func open(_ journal: Shard, _ engine: Engine) async throws(Obstacle) {
    let error: AppendError? = await awaitReply { reply in
      journal.executor.execute { engine.owner(of: journal).whenOpen { reply($0.failure) } }
    }
    if let error { throw Obstacle(reason: ScrubFailure.openFailed(error).description) }
  }

  /// Returns an offset from which the journal quotes no erased record, and before which it is trimmed.
  private static func trim(
    _ owner: any CleanedJournalOwner, before tail: Offset, _ gateway: Gateway
  )
    async throws(Obstacle) -> Offset
  {
    if let subscription = owner as? Subscription {
      return try await SubscriptionScrub(subscription: subscription, gateway: gateway).run()
    }
    guard let connector = owner as? Connector, let connectors = gateway.attachedConnectors else {
      throw Obstacle(reason: "This server does not run connectors.")
    }
    let result: Result<Offset?, LogError> = await awaitReply {
      connectors.trimRecords(inJournalOf: connector, before: tail, reply: $0)
    }
    switch result {
    case .success(let end?): return end
    case .success(nil):
      throw Obstacle(
        reason: "Its last commit is kept until its next checkpoint. Resume the connector if it is "
          + "paused or has failed.")
    case .failure(let error): throw Obstacle(reason: "The journal cannot be trimmed: \(error).")
    }
  }

  private static func remove(before end: Offset, from journal: Shard, _ engine: Engine)
    async throws(Obstacle)
  {
    guard end > .zero else { return }
    let outcome: ScrubOutcome = await awaitReply { reply in
      journal.executor.execute {
        guard let store = engine.services.log as? any ScrubbingStore else {
          return reply(.waiting(.unsupportedStore))
        }
        guard engine.home(of: journal) == .here else { return reply(.waiting(.shardMoving)) }
        store.removeTrimmed(journal.id, before: end, reply: reply)
      }
    }
    if case .waiting(let failure) = outcome { throw Obstacle(reason: failure.description) }
  }
}

extension Gateway {
  /// Call this after the webhooks, connectors and queries have been attached.
  package func startCleaningJournals() {
    let cleaner = JournalCleaner(self)
    let start: @Sendable () -> Void = { Task { await cleaner.run() } }
    engine.catalog.cleanups.changed.watcher = start
    if !engine.catalog.cleanups.pending.isEmpty { start() }
  }
}
