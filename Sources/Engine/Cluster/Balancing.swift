// Balances load between nodes. The node with the lowest ID polls the others, and moves a shard if one is overloaded.
import NIOCore
import Storage
import Synchronization
import Wire

/// A shard that was moved to another node to balance the load.
public struct MovedShard: Sendable, Equatable {
  public var stream: String
  /// The shard's index in its stream.
  public var index: Int
  public var node: NodeID
}

/// The balancer's results, for metrics and for other nodes.
final class BalanceBoard: Sendable {
  /// This node's most recently measured load.
  let load = Mutex(NodeLoad())
  /// The number of moves that this node has decided since it started.
  let moves = Atomic<Int>(0)
}

/// Measures the load at every interval, and performs the moves that `LoadBalancer` decides. Confined to the first lane.
final class Balancer {
  private weak var engine: Engine?
  private let cluster: Cluster
  private let meta: any MetaStore
  private let time: any TimeSource
  private let lane: any Executor
  private var meter = LoadMeter()
  private var core: LoadBalancer

  init(_ engine: Engine, _ cluster: Cluster) {
    self.engine = engine
    self.cluster = cluster
    meta = engine.meta
    time = engine.services.time
    lane = engine.lanes[0]
    core = LoadBalancer(cluster.balancing)
  }

  func start() {
    let balancer = Confined(self, to: lane)
    lane.schedule(after: cluster.balancing.interval) {
      let balancer = balancer.value
      guard let engine = balancer.engine, !engine.hasStopped else { return }
      balancer.look()
      balancer.start()
    }
  }

  private func look() {
    let own = cluster.shards.unordered.filter { cluster.home(of: $0.shard) == .here }
    let load = meter.measure(
      own.map { ($0.shard.id, $0.shard.work, $0.stream != nil) }, now: time.monotonic)
    cluster.board.load.withLock { $0 = load }
    let nodes = cluster.holders
    guard nodes.count > 1, nodes[0] == cluster.node else { return core.forget() }
    ask(nodes, own: load)
  }

  private func ask(_ nodes: [NodeID], own: NodeLoad) {
    let balancer = Confined(self, to: lane)
    let survey = Confined(LoadSurvey(nodes, own) { balancer.value.heard($0) }, to: lane)
    for node in nodes.dropFirst() {
      cluster.peers.call(
        node, NodeLoad.question, within: cluster.balancing.interval / 2, on: lane
      ) { survey.value.receive($0, from: node) }
    }
  }

  private func heard(_ loads: [(node: NodeID, load: NodeLoad)]) {
    // A node that did not respond may be about to leave, and the view may have changed.
    guard loads.map(\.node) == cluster.holders else { return core.forget() }
    var pins = cluster.pins
    let changes = core.look(loads, pinned: pins.pins.map(\.shard), now: time.monotonic)
    if changes.isEmpty { return }
    pins.drop { cluster.shards[$0.shard] == nil || changes.quiet.contains($0.shard) }
    if let move = changes.move { pins.pin(move.shard, to: move.to) }
    write(pins, moves: changes.move == nil ? 0 : 1)
  }

  private func write(_ pins: PinnedShards, moves: Int) {
    meta.put(
      PinnedShards.bucket, PinnedShards.key, pins.encoded,
      if: pins.revision == Revision(0) ? .absent : .at(pins.revision), on: lane
    ) { [weak engine, cluster] result in
      // After a conflict or an unknown outcome, the catalog watch delivers the stored value to every node.
      guard case .success(let revision) = result else { return }
      cluster.board.moves.wrappingAdd(moves, ordering: .relaxed)
      var pins = pins
      pins.revision = revision
      engine?.apply(pins)
    }
  }
}

/// Collects the loads of several nodes as their responses arrive.
private final class LoadSurvey {
  private var loads: [(node: NodeID, load: NodeLoad)]
  private var missing: Int
  private let then: ([(node: NodeID, load: NodeLoad)]) -> Void

  /// - Parameter then: Receives the loads of the nodes that responded, sorted by node ID.
  init(
    _ nodes: [NodeID], _ own: NodeLoad,
    then: @escaping ([(node: NodeID, load: NodeLoad)]) -> Void
  ) {
    loads = [(nodes[0], own)]
    missing = nodes.count - 1
    self.then = then
  }

  func receive(_ answer: Result<ByteBuffer, PeerError>, from node: NodeID) {
    if case .success(let message) = answer, let load = try? NodeLoad(message) {
      loads.append((node, load))
    }
    missing -= 1
    if missing == 0 { then(loads.sorted { $0.node < $1.node }) }
  }
}

extension NodeLoad {
  /// The message type. Messages to a node use different first bytes than calls to a shard's owner.
  private static let word: UInt8 = 100
  static let question = ByteBuffer(integer: word)
  static func isQuestion(_ message: ByteBuffer) -> Bool { message == question }
}

extension Engine {
  /// Starts watching the pinned shards and measuring the load.
  func beginBalancing(in cluster: Cluster) {
    meta.watch(PinnedShards.bucket) { [weak self] change in
      self?.apply(PinnedShards(decoding: change.value, revision: change.revision))
    }
    // The store serves this list from memory. No watcher needs to be notified at startup.
    if let record = (try? meta.list(PinnedShards.bucket))?.first {
      _ = cluster.apply(PinnedShards(decoding: record.value, revision: record.revision))
    }
    Balancer(self, cluster).start()
  }

  var balancingSamples: [MetricSample] {
    guard let board = services.cluster?.board else { return [] }
    return [
      MetricSample(
        "millrace_cluster_load_bytes", .gauge,
        "Bytes per second appended to the shards that this node owns, plus 4 KiB per request.",
        value: Double(board.load.withLock { $0.total })),
      MetricSample(
        "millrace_cluster_shards_moved_total", .counter,
        "Shards that this node moved to a less loaded node.",
        value: Double(board.moves.load(ordering: .relaxed))),
    ]
  }
}

// MARK: - The decision

/// The load of a node: the bytes per second that its shards append, plus a fixed cost per request.
struct NodeLoad: Sendable, Equatable {
  struct Part: Sendable, Equatable {
    var shard: ShardID
    var load: Int
  }
  /// The load of all shards that the node owns.
  var total = 0
  /// The busiest stream shards, in descending order of load.
  var busiest: [Part] = []

  var message: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writePeer(total)
    buffer.writePeer(list: busiest) {
      $0.writePeer($1.shard)
      $0.writePeer($1.load)
    }
    return buffer
  }
}

extension NodeLoad {
  init(_ message: ByteBuffer) throws(PeerDamage) {
    var reader = PeerReader(message)
    total = try reader.count()
    busiest = try reader.list { reader throws(PeerDamage) in
      Part(shard: try reader.shard(), load: try reader.count())
    }
  }
}

/// Computes a node's load from the cumulative work counters of its shards.
struct LoadMeter {
  private struct Known {
    var work: Int
    /// An exponential moving average, in bytes per second.
    var rate: Double
  }
  private var known: [ShardID: Known] = [:]
  private var last: Duration?
  /// The time constant of the moving average.
  private static let memory = Duration.seconds(10)
  static let busiestMax = 64

  /// - Parameter shards: Every shard that the node owns, with its work counter. Only stream shards can be moved.
  mutating func measure(
    _ shards: [(id: ShardID, work: Int, isStream: Bool)], now: Duration
  ) -> NodeLoad {
    let passed = last.map { (now - $0) / .seconds(1) } ?? 0
    last = now
    let weight = passed / (passed + Self.memory / .seconds(1))
    var next: [ShardID: Known] = [:]
    next.reserveCapacity(shards.count)
    var load = NodeLoad()
    for (id, work, isStream) in shards {
      // A newly owned shard starts at a rate of zero, because its counter includes earlier periods of ownership.
      var entry = known[id] ?? Known(work: work, rate: 0)
      if passed > 0 { entry.rate += (Double(work - entry.work) / passed - entry.rate) * weight }
      entry.work = work
      next[id] = entry
      let rate = Int(entry.rate)
      load.total += rate
      if isStream, rate > 0 { load.busiest.append(NodeLoad.Part(shard: id, load: rate)) }
    }
    known = next
    load.busiest.sort { ($0.load, $1.shard) > ($1.load, $0.shard) }
    load.busiest.removeLast(max(0, load.busiest.count - Self.busiestMax))
    return load
  }
}

public struct BalancingSettings: Sendable {
  /// How long a node must be overloaded before a shard is moved.
  public var maxWait = Duration.seconds(30)
  /// How often the nodes are polled.
  public var interval = Duration.seconds(5)
  /// A node is not overloaded unless it exceeds the mean load by at least this many bytes per second.
  public var floor = 1 << 20
  public init() {}

  @available(*, deprecated, renamed: "maxWait")
  public var patience: Duration {
    get { maxWait }
    set { maxWait = newValue }
  }
}

struct ShardMove: Sendable, Equatable {
  var shard: ShardID
  var from: NodeID
  var to: NodeID
}

/// Moves one shard at a time, and only after a sustained overload, because a move pauses appends and load fluctuates. A
/// pinned shard that stays idle returns to its hashed node, so that all nodes keep similar numbers of shards.
struct LoadBalancer {
  struct Changes: Equatable {
    var move: ShardMove?
    /// Pinned shards that have been idle for long enough to be unpinned.
    var quiet: Set<ShardID> = []
    var isEmpty: Bool { move == nil && quiet.isEmpty }
  }
  private let settings: BalancingSettings
  /// The time at which each overloaded node became overloaded.
  private var busySince: [NodeID: Duration] = [:]
  /// The time at which each idle pinned shard became idle.
  private var quietSince: [ShardID: Duration] = [:]

  init(_ settings: BalancingSettings) { self.settings = settings }

  /// Discards the observations, because a node could not be polled.
  mutating func forget() {
    busySince = [:]
    quietSince = [:]
  }

  /// - Parameter loads: The loads of all nodes that can own shards, sorted by node ID.
  mutating func look(
    _ loads: [(node: NodeID, load: NodeLoad)], pinned: [ShardID] = [], now: Duration
  ) -> Changes {
    Changes(move: move(loads, now), quiet: quiet(loads, pinned, now))
  }

  private mutating func move(
    _ loads: [(node: NodeID, load: NodeLoad)], _ now: Duration
  ) -> ShardMove? {
    let mean = loads.reduce(0) { $0 + $1.load.total } / max(1, loads.count)
    let busy = loads.filter { $0.load.total - mean > max(settings.floor, mean * 3 / 10) }
    busySince = Dictionary(
      uniqueKeysWithValues: busy.map { ($0.node, busySince[$0.node] ?? now) })
    let ripe = busy.filter { now - busySince[$0.node]! >= settings.maxWait }
    guard let most = ripe.max(by: { $0.load.total < $1.load.total }),
      let least = loads.min(by: { $0.load.total < $1.load.total })
    else { return nil }
    func highest(without part: NodeLoad.Part) -> Int {
      max(most.load.total - part.load, least.load.total + part.load)
    }
    // Choose the shard that minimizes the higher of the two loads. Moving a single hot shard would only move the
    // overload.
    guard let best = most.load.busiest.min(by: { highest(without: $0) < highest(without: $1) }),
      most.load.total - highest(without: best) > mean / 10
    else { return nil }
    // Wait for the effect of this move before deciding on another.
    busySince = [:]
    return ShardMove(shard: best.shard, from: most.node, to: least.node)
  }

  private mutating func quiet(
    _ loads: [(node: NodeID, load: NodeLoad)], _ pinned: [ShardID], _ now: Duration
  ) -> Set<ShardID> {
    // A node reports only its busiest shards. If its list is full, an unlisted shard may be busy too.
    if loads.contains(where: { $0.load.busiest.count >= LoadMeter.busiestMax }) { quietSince = [:] }
    let active = Set(
      loads.flatMap(\.load.busiest).filter { $0.load > settings.floor / 16 }.map(\.shard))
    quietSince = Dictionary(
      uniqueKeysWithValues: pinned.filter { !active.contains($0) }.map {
        ($0, quietSince[$0] ?? now)
      })
    return Set(quietSince.filter { now - $0.value >= settings.maxWait * 20 }.keys)
  }
}

// MARK: - Node presence

/// The details that a serving node publishes in the store, for nodes that cannot reach it by gossip.
public struct NodeIdentity: Sendable, Equatable {
  /// The node's gossip address.
  public var gossip: String
  /// A fingerprint of the cluster key, which reveals nothing about the key.
  public var keyMark: String
  public init(gossip: String, keyMark: String) {
    self.gossip = gossip
    self.keyMark = keyMark
  }
}

/// A node does not start serving if the store shows an active node that is missing from its view, because it then has a
/// different cluster key or cannot reach that node. A node that already serves continues; the quorum rule handles
/// partitions.
final class NodePresence: Sendable {
  static let bucket = "presence"
  private static let every = 3
  /// How long a heartbeat counts: long enough for a slow store, and shorter than an isolated node waits at startup.
  private static let aliveFor = Duration.seconds(8)
  /// An entry that exists at startup may be stale. The node waits this long for it to be refreshed.
  private static let looksFor = Duration.milliseconds(4500)
  /// Two nodes that start together can miss each other. Within this time, the one with the higher epoch stops serving.
  private static let youngFor = Duration.seconds(30)

  private struct Other {
    var epoch: Epoch
    var identity: NodeIdentity
    var revision: Revision
    /// The time of the last heartbeat, or nil if the entry predates this node's start and may be stale.
    var heard: Duration?
  }
  private struct State {
    var others: [NodeID: Other] = [:]
    /// Nodes that have appeared in this node's view. If one disappears again, views and fencing handle it.
    var met: Set<NodeID> = []
    var servingSince: Duration?
    var startedAt: Duration?
    var seconds = 0
  }
  private let node: NodeID
  private let identity: NodeIdentity
  private let epoch: Epoch
  private let state = Mutex(State())

  init(_ node: NodeID, _ identity: NodeIdentity, _ epoch: Epoch) {
    self.node = node
    self.identity = identity
    self.epoch = epoch
  }

  /// Returns the reason that this node must not serve with `view`, or nil if it may.
  func objection(to view: ClusterView, at now: Duration) -> String? {
    let (others, servingSince, startedAt) = state.withLock { state in
      state.met.formUnion(view.nodes.map(\.id))
      return (
        state.others.filter { $0.key != node && !state.met.contains($0.key) }, state.servingSince,
        state.startedAt ?? now
      )
    }
    if let servingSince, now - servingSince > Self.youngFor { return nil }
    let strangers = others.filter { id, other in
      guard let heard = other.heard, now - heard < Self.aliveFor else { return false }
      return servingSince == nil || other.epoch < epoch
    }.sorted { $0.key < $1.key }
    guard let first = strangers.first else {
      let isOpen = others.contains { $0.value.heard == nil }
      return servingSince == nil && now - startedAt < Self.looksFor && isOpen
        ? "it is checking whether other nodes already serve this cluster, which takes a few seconds"
        : nil
    }
    let names = strangers.map(\.key.text).joined(separator: ", ")
    let (serves, has) = strangers.count == 1 ? ("serves", "has") : ("serve", "have")
    guard strangers.allSatisfy({ $0.value.identity.keyMark == identity.keyMark }) else {
      return
        "\(names) already \(serves) this cluster and \(has) a different --cluster-key; give this "
        + "node the same key file"
    }
    return
      "\(names) already \(serves) this cluster, but no gossip from the cluster reaches this node; "
      + "set --join to one of its nodes (the gossip address of \(first.key) is "
      + "\(first.value.identity.gossip)) and allow UDP and TCP traffic to that port"
  }

  func heard(_ change: MetaChange, at now: Duration?) {
    guard let value = change.value, let document = try? JSONValue.parse(ByteBuffer(bytes: value)),
      let epoch = document["epoch"]?.asString.flatMap({ UInt64($0) }),
      let gossip = document["gossip"]?.asString, let mark = document["key"]?.asString
    else { return }
    state.withLock { state in
      let id = NodeID(change.key)
      guard change.revision > state.others[id]?.revision ?? Revision(0) else { return }
      state.others[id] = Other(
        epoch: Epoch(epoch), identity: NodeIdentity(gossip: gossip, keyMark: mark),
        revision: change.revision, heard: now)
    }
  }

  func begin(at now: Duration) { state.withLock { $0.startedAt = now } }

  /// Writes a heartbeat on every third call. Call it every second while the node serves.
  func tell(in engine: Engine) {
    let now = engine.services.time.monotonic
    let isDue = state.withLock { state in
      state.servingSince = state.servingSince ?? now
      state.seconds += 1
      return state.seconds % Self.every == 1
    }
    guard isDue else { return }
    let document: JSONValue = [
      "epoch": .string(epoch.description), "gossip": .string(identity.gossip),
      "key": .string(identity.keyMark),
    ]
    engine.meta.put(
      Self.bucket, node.text, Array(document.text().utf8), if: .always, on: engine.lanes[0]
    ) { _ in }
  }
}

extension Engine {
  /// Starts watching the other nodes' heartbeats and writing this node's own.
  func beginPresence(in cluster: Cluster) {
    guard let presence = cluster.presence else { return }
    let time = services.time
    presence.begin(at: time.monotonic)
    for record in (try? meta.list(NodePresence.bucket)) ?? [] {
      presence.heard(
        MetaChange(key: record.key, value: record.value, revision: record.revision), at: nil)
    }
    meta.watch(NodePresence.bucket) { presence.heard($0, at: time.monotonic) }
    keepPresence(presence, in: cluster)
  }

  private func keepPresence(_ presence: NodePresence, in cluster: Cluster) {
    lanes[0].schedule(after: .seconds(1)) { [weak self] in
      guard let self, !hasStopped else { return }
      // Reevaluate the view: a conflicting node may have stopped, or one that started concurrently may have appeared.
      if let view = cluster.lastView { apply(view, isNews: false) }
      if cluster.refusal == nil { presence.tell(in: self) }
      keepPresence(presence, in: cluster)
    }
  }
}
