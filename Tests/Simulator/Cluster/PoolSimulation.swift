// Simulates stores that take pooled shards from each other while those are written, trimmed and moved.
//
// There is no placement, so former owners compete with new ones far more often than in `ClusterSimulation`.
import Engine
import Wire

public final class PoolSimulation {
  public static let stepsDefault = 8_000

  private let world: World
  private let seed: UInt64
  private let bug: PoolBug?
  private let servers: Confined<SimLogServers>
  private var random: Random
  private var options = JetStreamOptions()
  private var nodes: [(store: JetStreamStore, logs: SimReplicatedLogs, lane: SimExecutor)] = []
  private var shards: [PooledShardModel] = []
  private var owners: [PooledShardOwner] = []
  private var counts = Counts()

  public init(seed: UInt64, trace: Trace, bug: PoolBug? = nil) {
    self.seed = seed
    self.bug = bug
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    let state = SimLogServers(seed: random.next())
    state.poolBug = bug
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
  }

  public func run(steps: Int) -> Outcome {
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
    checkDeletion()
    counts.acknowledged = shards.reduce(0) { $0 + $1.acknowledged.count }
    defer { world.kill { _ in true } }
    return Outcome(
      seed: seed, options: " POOLS=1" + (bug.map { " BUG=\($0)" } ?? ""),
      violation: world.violation,
      steps: world.steps, traceHash: world.trace.hash, traceLines: world.trace.lineCount,
      lastLines: world.trace.lastLines, counts: counts)
  }

  private func act() {
    let shard = shards[shards.count - 1 - random.below(min(shards.count, 2))]
    let open = owners.filter { $0.shard === shard && $0.isOpen }
    let owner = open.isEmpty ? nil : open[random.below(open.count)]
    let draw = random.below(1000)
    switch random.below(20) {
    case 0 where random.oneIn(12): addShard()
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
    store.pools.start(PoolPolicy(isEnabled: { true }, isEligible: { _ in true }))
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
        || Set(log.messages.map(\.subject)).count < log.messages.count
      {
        world.value.violate("deletion frees the space", name)
      }
    }
    pass(.milliseconds(100))
  }
}
