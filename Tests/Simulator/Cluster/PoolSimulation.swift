// Simulates stores that take pooled shards from each other while those are written, trimmed and moved.
//
// There is no placement, so former owners compete with new ones far more often than in `ClusterSimulation`.
// With relocations, half of the shards have dedicated logs, keys are erased, and nodes are cut off or paused.
import Engine
import Wire

package final class PoolSimulation {
  package static let stepsDefault = 8_000
  package static let relocationStepsDefault = 20_000

  private let world: World
  private let seed: UInt64
  private let bug: String?
  private let relocates: Bool
  private let servers: Confined<SimLogServers>
  private var random: Random
  private var options = JetStreamOptions()
  private var nodes: [(store: JetStreamStore, logs: SimReplicatedLogs, lane: SimExecutor)] = []
  private var shards: [PooledShardModel] = []
  private var owners: [PooledShardOwner] = []
  private var counts = Counts()

  package convenience init(seed: UInt64, trace: Trace, bug: PoolBug? = nil) {
    self.init(seed, trace, bug, nil, relocates: false)
  }

  package convenience init(relocationsWith seed: UInt64, trace: Trace, bug: RelocationBug? = nil) {
    self.init(seed, trace, nil, bug, relocates: true)
  }

  private init(
    _ seed: UInt64, _ trace: Trace, _ bug: PoolBug?, _ relocationBug: RelocationBug?,
    relocates: Bool
  ) {
    self.seed = seed
    self.bug = bug?.rawValue ?? relocationBug?.rawValue
    self.relocates = relocates
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    let state = SimLogServers(seed: random.next())
    (state.poolBug, state.relocationBug) = (bug, relocationBug)
    state.modelsRelocations = relocates
    servers = Confined(state, to: SimExecutor(world.makeThread("servers", mayBlock: false)))
    options.messageBytes = 400
    options.frameBytesMax = 300 << random.below(3)
    options.stateEveryBytes = 1500
    options.recentBytesMax = 600
    options.historyBytesMax = 900
    options.fetchBytes = 400 << random.below(4)
    options.lostAfter = .milliseconds(400)
    options.lookEvery = .milliseconds(200)
    options.pools.shardsPerPool = 3
    options.pools.moveBytes = 1000 << random.below(5)
    options.pools.surveyEvery = .milliseconds(500)
    options.relocationBytesPerSecond = 100_000
  }

  package func run(steps: Int) -> Outcome {
    for _ in 0..<3 { startNode(.rough) }
    addShard()
    while world.violation == nil, world.steps < steps { act() }
    while !nodes.isEmpty { killNode(0) }
    pass(.seconds(1))
    if random.oneIn(3) {
      servers.executor.execute { [servers] in servers.value.logs["made"] = nil }
    }
    startNode(SimLogFaults())
    for shard in shards { audit(shard) }
    if relocates { completeErasures() }
    checkDeletion()
    counts.acknowledged = shards.reduce(0) { $0 + $1.acknowledged.count }
    defer { world.kill { _ in true } }
    return Outcome(
      seed: seed,
      options: (relocates ? " RELOCATIONS=1" : " POOLS=1") + (bug.map { " BUG=\($0)" } ?? ""),
      violation: world.violation,
      steps: world.steps, traceHash: world.trace.hash, traceLines: world.trace.lineCount,
      lastLines: world.trace.lastLines, counts: counts)
  }

  private func act() {
    let shard = shards[shards.count - 1 - random.below(min(shards.count, relocates ? 4 : 2))]
    let open = owners.filter { $0.shard === shard && $0.isOpen }
    let owner = open.isEmpty ? nil : open[random.below(open.count)]
    let draw = random.below(1000)
    if relocates, random.oneIn(6) { return actOnErasures(of: shard, owner) }
    // A copy takes longer than most owners would otherwise last.
    switch random.below(20) {
    case 1...3 where relocates && !open.isEmpty && !random.oneIn(1 + Int(seed % 6)): break
    case 0 where random.oneIn(relocates && shards.count > 3 ? 60 : 12): addShard()
    case 1 where random.oneIn(20):
      killNode(random.below(nodes.count))
      startNode(.rough)
    case 2 where open.isEmpty || random.oneIn(3): takeOver(shard)
    case 3 where random.oneIn(6): owner?.perform { $0.release() }
    case 4: owner?.perform { $0.trim(draw) }
    case 5: owner?.perform { $0.read(draw) }
    case 6...11: owner?.perform { $0.append() }
    default: pass(.microseconds(random.below(6000)))
    }
  }

  private func actOnErasures(of shard: PooledShardModel, _ owner: PooledShardOwner?) {
    let node = nodes[random.below(nodes.count)]
    switch random.below(20) {
    case 0 where random.oneIn(2): shard.erase(keyOf: random.below(PooledShardModel.keyCount))
    case 1 where random.oneIn(8):
      var faults = SimLogFaults.rough
      faults.isCutOff = true
      node.logs.change(faults)
      counts.cuts += 1
      servers.executor.schedule(after: .milliseconds(random.below(600))) { [logs = node.logs] in
        logs.change(.rough)
      }
    case 13 where random.oneIn(6):
      node.lane.thread.isPaused = true
      counts.pauses += 1
      servers.executor.schedule(after: .milliseconds(random.below(800))) { [lane = node.lane] in
        lane.thread.isPaused = false
      }
    case 2...4: evacuate(node.store)
    case 5...12: remove(trimmed: random.oneIn(8), by: owner) {}
    default: pass(.milliseconds(random.below(20)))
    }
  }

  /// Checks the files of the servers as soon as the store reports that the records are removed.
  private func remove(trimmed: Bool, by owner: PooledShardOwner?, then done: @escaping () -> Void) {
    let (simulation, done) = (Held(self), Held(done))
    owner?.perform { [servers] owner in
      owner.remove(trimmed: trimmed) { numbers in
        simulation.value.counts.logRemovals += 1
        done.value()
        servers.executor.execute { [shard = Held(owner.shard)] in
          let id = shard.value.id
          for (name, log) in servers.value.logs.sorted(by: { $0.key < $1.key })
          where log.values.contains(where: { $0.shard == id && numbers.contains($0.number) }) {
            shard.value.world.violate("done means that the bytes are gone", "shard \(id), \(name)")
          }
        }
      }
    }
  }

  /// Does what the Engine's evacuator does, for every shard that is open in `store`.
  private func evacuate(_ store: JetStreamStore) {
    store.surveyRetiredPools { [simulation = Held(self)] remaining in
      for (id, pool) in remaining {
        let owner = simulation.value.owners.last { $0.shard.id == id && $0.store === store }
        owner?.perform { $0.store.evacuate(id, from: pool) { _ in } }
      }
    }
  }

  /// Without faults every erasure completes, and no copy or former log is left.
  private func completeErasures() {
    nodes[0].logs.change(SimLogFaults())
    for shard in shards where world.violation == nil {
      // A trim that fails on full servers can leave its records purged. The erasure then asks for it to be repeated.
      owners.last { $0.shard === shard }?.perform { $0.trim(before: $0.shard.maybeTrimmed) }
      shard.erase(keyOf: 0)
      var isDone = false
      for _ in 0..<40 where !isDone {
        remove(trimmed: false, by: owners.last { $0.shard === shard }) { isDone = true }
        evacuate(nodes[0].store)
        pass(.milliseconds(200)) { isDone }
      }
      shard.check(isDone, "the erasure does not complete")
    }
    pass(.seconds(2))
    for shard in shards { audit(shard) }
    servers.executor.execute { [servers, simulation = Held(self)] in
      let (servers, simulation) = (servers.value, simulation.value)
      simulation.counts.relocations = servers.relocations
      simulation.counts.poolsDeleted = servers.deletedPools
      let logs = servers.logs.keys.sorted().compactMap { ShardLogID(ReplicatedLogName($0))?.shard }
      if Set(logs).count < logs.count {
        simulation.world.violate("abandoned copies are deleted", "\(servers.logs.keys.sorted())")
      }
    }
    pass(.milliseconds(10))
  }

  private func pass(_ time: Duration, until isDone: () -> Bool = { false }) {
    let end = world.nanoseconds + time.nanoseconds
    servers.executor.schedule(after: time) {}
    while world.violation == nil, world.nanoseconds < end, !isDone(), world.step() {}
  }

  private func startNode(_ faults: SimLogFaults) {
    let lane = SimExecutor(world.makeThread("node\(counts.crashes + nodes.count)", mayBlock: false))
    let logs = SimReplicatedLogs(servers, faults: faults)
    let store = JetStreamStore(
      logs, options: options, loops: [lane], readers: [lane], time: SimTime(world),
      random: Random(seed: random.next()))
    store.startRelocations(RelocationPolicy(isEnabled: relocates))
    store.pools.start(
      PoolPolicy(
        isEnabled: { true }, isEligible: { [relocates] in !relocates || $0.rawValue % 2 == 1 }))
    nodes.append((store, logs, lane))
  }

  private func killNode(_ index: Int) {
    let node = nodes.remove(at: index)
    counts.crashes += 1
    counts.moves += node.store.pools.status.moves
    for owner in owners where owner.store === node.store { owner.isOpen = false }
    node.store.pools.stop()
    world.kill { $0 === node.lane.thread }
    node.logs.close()
  }

  /// Two owners race to create the shard.
  private func addShard() {
    let shard = PooledShardModel(ShardID(UInt64(shards.count + 1)), world)
    if relocates, !random.oneIn(4) { shard.millisecondsPerRecord = 10_000 }
    shards.append(shard)
    for _ in 0..<2 { takeOver(shard) }
  }

  @discardableResult
  private func takeOver(_ shard: PooledShardModel) -> PooledShardOwner {
    let store = nodes[random.below(nodes.count)].store
    for former in owners where former.store === store && former.shard === shard { former.retire() }
    let owner = PooledShardOwner(shard, store, epoch: Epoch(UInt64(owners.count + 1)))
    owners.append(owner)
    owner.open()
    return owner
  }

  /// Opens the shard without faults, and then reads all of it from replicas that have gaps.
  private func audit(_ shard: PooledShardModel) {
    var faults = SimLogFaults()
    nodes[0].logs.change(faults)
    pass(.milliseconds(10))
    let owner = takeOver(shard)
    pass(.seconds(2)) { owner.isOpen }
    faults.holedReads = 6
    nodes[0].logs.change(faults)
    owner.perform { $0.readAll(from: .zero) }
    pass(.seconds(20)) { owner.hasReadAll }
    shard.check(owner.hasReadAll, "the last owner cannot read all records")
  }

  /// Only the first messages of attempts to create a shard may remain. They are left to the reconciler.
  private func checkDeletion() {
    for id in shards.map(\.id) {
      nodes[0].lane.execute { [store = nodes[0].store] in store.remove(id) }
    }
    pass(.seconds(1))
    servers.executor.execute { [servers, world = Held(world)] in
      for (name, log) in servers.value.logs.sorted(by: { $0.key < $1.key })
      where name.hasPrefix(ShardLogNames.prefix)
        || name.hasPrefix(PoolID.prefix)
          && Set(log.messages.map(\.subject)).count < log.messages.count
      {
        world.value.violate("deletion frees the space", name)
      }
    }
    pass(.milliseconds(100))
  }
}
