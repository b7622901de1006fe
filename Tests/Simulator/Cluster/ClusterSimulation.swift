// Simulates a cluster from one seed: nodes crash, pause and are partitioned while clients check every response.
import Engine
import NIOCore
import Wire

package final class ClusterSimulation {
  /// The default number of steps during which faults are injected.
  package static let stepsDefault = 20_000
  /// The shorter run length used by unit tests.
  package static let stepsInTests = 8_000
  /// The time within which every operation must complete once faults have stopped.
  /// Simulated consumers reject records and let leases expire, so a backlog alone can take them over 30 seconds.
  private static let recovery = Duration.seconds(60)

  let world: World
  let cluster: SimCluster
  let model: Model
  /// Whether clients should only finish their operations and start no new ones.
  private(set) var isWindingDown = false

  private let seed: UInt64
  private var random: Random
  private let faultInjector: ClusterFaultInjector
  private var streams: [StreamModel] = []
  private var subscriptions: [SettledModel] = []
  private var clients: [ClusterClient] = []

  /// - Parameter bug: A bug to plant, to prove that the simulation detects it.
  /// - Parameter isTiered: Whether the cluster has a bucket, which most streams then use.
  package init(seed: UInt64, trace: Trace, bug: ClusterBug? = nil, isTiered: Bool = false) {
    self.seed = seed
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    var settings = ClusterSettings.draw(&random)
    settings.bug = bug
    settings.isTiered = isTiered || bug == .tierCommitUnconditional
    settings.drawPools(seed: seed)
    if bug == .floorOneTooFar { settings.subscriptions = max(1, settings.subscriptions) }
    if bug.map({ $0 == .stepCommittedEarly }) ?? (seed % 4 == 2) {
      (settings.hasQueries, settings.appenders, settings.followers) = (true, 1, 1)
      settings.subscriptions = 0
    }
    cluster = SimCluster(world, settings, seed: random.next())
    faultInjector = ClusterFaultInjector(cluster, seed: random.next())
    model = Model(
      world, FaultInjector(seed: seed), cluster.time,
      keysKept: settings.engine.shardLimits.idempotencyKept, clockNeverJumps: true)
  }

  func pickShard(_ random: inout Random) -> ShardModel {
    let shards = streams.flatMap(\.shards)
    return shards[random.below(shards.count)]
  }

  // MARK: Running

  /// Runs clients and faults for about `steps` steps. Then stops the faults, and checks that every operation completes
  /// and that all nodes return the same data.
  package func run(steps: Int) -> Outcome {
    world.note("seed \(seed): \(cluster.settings.nodes) nodes")
    for node in cluster.nodes { cluster.start(node) }
    advance("all nodes start") { self.faultInjector.isCalm }
    if cluster.tier != nil {
      // The feature gate needs the member list.
      let discovered = world.nanoseconds + Duration.milliseconds(200).nanoseconds
      advance("time passes") { self.world.nanoseconds > discovered }
    }
    makeStreams()
    let isSweepWaiting = seed.isMultiple(of: 2)
    if isSweepWaiting { storeWaitingSweep() }
    makeClients()
    for client in clients { client.begin() }
    faultInjector.begin()
    let end = world.steps + steps
    while world.violation == nil, world.steps < end { step() }
    faultInjector.end()
    isWindingDown = true
    advance("all nodes recover") { self.faultInjector.isCalm }
    let isOrphanPurged = plantOrphans(expectingDeletedLog: isSweepWaiting)
    advance("everything completes") { self.clients.allSatisfy(\.isSettled) }
    // Requests that clients have abandoned may still be in flight.
    let quiet = world.nanoseconds + Duration.seconds(2).nanoseconds
    advance("time passes") { self.world.nanoseconds > quiet }
    advance("the reconciler purges an orphan", until: isOrphanPurged)
    awaitTier()
    for node in cluster.nodes { audit(node) }
    if cluster.tier != nil { deleteStreams() }
    for node in cluster.nodes { stop(node) }
    return makeOutcome()
  }

  private func step() {
    if !world.step() { world.violate("everything completes", "nothing is left to wait for") }
    cluster.doWhatIsDue()
  }

  /// Runs steps until `isOver` returns true. Reports a violation of `invariant` if that takes longer than `recovery`.
  private func advance(_ invariant: String, until isOver: () -> Bool) {
    let deadline = world.nanoseconds + Self.recovery.nanoseconds
    while world.violation == nil, !isOver() {
      step()
      if world.nanoseconds > deadline {
        let waiting = clients.filter { !$0.isSettled }.map { "\($0.name) waits for \($0.waitsFor)" }
        world.violate(invariant, waiting.joined(separator: "; "))
      }
    }
  }

  private func makeOutcome() -> Outcome {
    model.counts.crashes = faultInjector.crashes
    model.counts.drains = faultInjector.drains
    model.counts.moves = cluster.moves
    model.counts.pauses = faultInjector.pauses
    model.counts.cuts = faultInjector.cuts
    model.counts.responsesLost = cluster.network.lostCount
    let bug = cluster.settings.bug.map { " BUG=\($0)" } ?? ""
    if let tier = cluster.tier { model.counts += tier.counts }
    let options = " CLUSTER=1" + (cluster.tier == nil ? "" : " TIERED=1") + bug
    let outcome = Outcome(
      seed: seed, options: options, violation: world.violation, steps: world.steps,
      traceHash: world.trace.hash, traceLines: world.trace.lineCount,
      lastLines: world.trace.lastLines, counts: model.counts)
    world.kill { _ in true }
    return outcome
  }

  // MARK: Setup

  /// Sends a request to the first node and runs steps until the response arrives.
  private func settle<Response: Sendable>(
    _ what: String, _ request: (Engine, SimExecutor, @escaping @Sendable (Response) -> Void) -> Void
  ) -> Response? {
    let box = Held(Awaited<Response>())
    guard world.violation == nil, let process = cluster.nodes[0].process else { return nil }
    request(process.engine, process.pickLoop(&random)) { box.value.response = $0 }
    advance(what) { box.value.response != nil }
    return box.value.response
  }

  private func storeWaitingSweep() {
    _ = settle("a sweep waits") { engine, loop, reply in
      engine.meta.put(
        PendingSweeps.bucket, PendingSweeps.obstacleKey, [1], if: .always, on: loop, reply: reply)
    }
  }

  private func makeStreams() {
    for index in 0..<cluster.settings.streams {
      var fields = StreamFields()
      fields.shardCount = .set(1 + random.below(cluster.settings.shardsMax))
      fields.retentionAge = .set(nil)
      cluster.tier?.drawPolicy(&fields)
      let created = settle("a stream is created") { engine, loop, reply in
        engine.ensureStream("s\(index)", fields, createOnly: true, on: loop, reply: reply)
      }
      guard case .success(.created(let stream))? = created else {
        return world.violate("a stream is created", "\(created.map { "\($0)" } ?? "no response")")
      }
      streams.append(model.addStream(stream, retention: stream.spec.retention))
    }
    for index in 0..<cluster.settings.subscriptions { subscribe("b\(index)") }
  }

  private func subscribe(_ name: String) {
    let stream = streams[random.below(streams.count)]
    var fields = SubscriptionFields()
    fields.stream = .set(stream.name)
    fields.start = .set(.earliest)
    fields.ordering = .set([.key, .shard, .none][random.below(3)])
    fields.ackDeadline = .set(.milliseconds(40 << random.below(4)))
    fields.maxDeliveries = .set(1_000_000)
    fields.backoff = .set([.milliseconds(5)])
    let secret = SigningSecret("whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3")!
    let created = settle("a subscription is created") { engine, loop, reply in
      engine.ensureSubscription(
        name, fields, createOnly: true, freshSecret: secret, on: loop, reply: reply)
    }
    guard case .success(.created)? = created else {
      return world.violate(
        "a subscription is created", "\(created.map { "\($0)" } ?? "no response")")
    }
    subscriptions.append(SettledModel(name, stream))
    model.counts.subscriptions += 1
  }

  private func makeClients() {
    guard world.violation == nil else { return }
    for index in 0..<cluster.settings.appenders {
      let mode: ClusterAppender.Mode
      switch index % 4 {
      case 0: mode = .producer(window: 1 + random.below(4))
      case 1: mode = .plain
      case 2: mode = .keyed
      default: mode = .producer(window: 1)
      }
      clients.append(ClusterAppender("a\(index)", self, seed: random.next(), mode: mode))
    }
    for index in 0..<cluster.settings.followers {
      let shard = pickShard(&random)
      clients.append(ClusterFollower("f\(index)", self, seed: random.next(), shard))
    }
    if cluster.settings.hasQueries {
      clients.append(ClusterQueryClient("queries", self, seed: random.next()))
    }
    if cluster.tier != nil {
      let trimmable = streams.filter { stream in !subscriptions.contains { $0.stream === stream } }
      clients.append(
        ClusterHistoryReader("history", self, seed: random.next(), trimmable: trimmable))
    }
    guard !subscriptions.isEmpty else { return }
    for index in 0..<cluster.settings.consumers {
      clients.append(ClusterConsumer("c\(index)", self, seed: random.next(), subscriptions))
    }
  }

  // MARK: Final checks

  /// Writes to the first pool, if there is one, and creates a dedicated log, for reserved but unused shard IDs.
  /// Returns a function that checks whether the message has been purged and the log is in the expected state.
  private func plantOrphans(expectingDeletedLog: Bool) -> () -> Bool {
    let ownLog = "shard_998"
    let (pool, subject, servers) = ("pool_1", "pool.1.999", cluster.servers)
    let planted = Held(Awaited<SimLogServers>())
    servers.executor.execute {
      let message = LoggedMessage(
        sequence: 0, subject: subject, messageID: subject, payload: ByteBuffer())
      if servers.value.logs["made"]?.last(of: "made.pool.1") != nil {
        _ = servers.value.append(message, to: pool, if: .anything, deduplicatesFirst: true)
      }
      servers.value.logs[ownLog] = servers.value.logs["meta"].map { .init(settings: $0.settings) }
      planted.value.response = servers.value
    }
    return {
      guard let logs = planted.value.response?.logs else { return false }
      return logs[pool]?.last(of: subject) == nil && (logs[ownLog] == nil) == expectingDeletedLog
    }
  }

  private func awaitTier() {
    guard let tier = cluster.tier, let process = cluster.nodes[0].process else { return }
    let deadline = world.nanoseconds + Self.recovery.nanoseconds
    while world.violation == nil, let work = tier.pendingWork(of: streams, in: process.engine) {
      if world.nanoseconds > deadline { world.violate(SimTier.invariant, work) }
      for _ in 0..<500 { step() }
    }
  }

  /// Checks that deleting the streams empties the bucket.
  private func deleteStreams() {
    for client in clients { client.end() }
    for stream in streams {
      _ = settle("a stream is deleted") { engine, loop, reply in
        engine.deleteStream(stream.name, ifRevision: nil, force: true, on: loop, reply: reply)
      }
    }
    awaitTier()
  }

  /// Reads every shard through `node`, and checks that it returns exactly the records in the model.
  private func audit(_ node: SimNode) {
    for shard in streams.flatMap(\.shards) where world.violation == nil {
      let auditor = ClusterAuditor("audit", self, seed: random.next(), shard, by: node)
      auditor.begin()
      advance("\(node.name) shows everything") { auditor.isSettled }
    }
  }

  private func stop(_ node: SimNode) {
    guard world.violation == nil, let process = node.process else { return }
    process.stop()
    advance("\(node.name) stops") { process.isStopped }
    cluster.end(node)
  }
}

private final class Awaited<Response> { var response: Response? }

/// Reads one shard completely through one node.
private final class ClusterAuditor: ClusterClient {
  private let shard: ShardModel
  private let node: SimNode
  private var earliest = Offset.zero
  private var position = Offset.zero
  private var isReading = false
  private var isDone = false

  init(
    _ name: String, _ simulation: ClusterSimulation, seed: UInt64, _ shard: ShardModel,
    by node: SimNode
  ) {
    self.shard = shard
    self.node = node
    super.init(name, simulation, seed: seed)
  }

  override var isSettled: Bool { isDone }

  override func act() {
    guard !isReading, !isDone else { return }
    isReading = true
    let (shard, position) = (shard, position)
    request(
      node,
      serve: { process, loop, response in
        process.find(shard, on: loop) { found in
          guard let found else { return response(.failed(.lost("no such stream"))) }
          process.engine.read(found, from: position, bytesMax: 20_000, on: loop, reply: response)
        }
      },
      handle: { (outcome: Result<ReadOutcome, PeerError>) in
        self.isReading = false
        self.handle(outcome)
      })
  }

  private func handle(_ outcome: Result<ReadOutcome, PeerError>) {
    switch outcome {
    case .success(.frames(let chunk)):
      chunk.forEachRecord(from: position) { record in
        if record.offset != position { violate("no gaps", "\(shard.label): \(record.offset)") }
        model.seen(record, in: shard, by: "\(name) by \(node.name)")
        position += 1
        return true
      }
      act()
    case .success(.atTail):
      model.checkFullRead(shard, earliest: earliest, tail: position)
      isDone = true
    case .success(.trimmed(let first)) where position == .zero:
      (earliest, position) = (first, first)
    case .success(let other): violate("all nodes return the same data", "\(shard.label): \(other)")
    case .failure(let error): violate("all nodes return the same data", "\(shard.label): \(error)")
    }
  }
}
