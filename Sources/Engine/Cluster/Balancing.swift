// Keeps any node from having much more to do than the others: the first of them asks all, and moves a shard if need be.
import NIOCore
import Storage
import Synchronization
import Wire

/// A stream's shard that lives on another node for the sake of load.
public struct MovedShard: Sendable, Equatable {
  public var stream: String
  /// From 0.
  public var index: Int
  public var node: NodeID
}

/// What balancing shows to others.
final class BalanceBoard: Sendable {
  /// What this node had to do when it was last measured.
  let load = Mutex(NodeLoad())
  /// Shards that this node has moved since it started, its own and others'.
  let moves = Atomic<Int>(0)
}

/// Looks at every interval, on the Engine's first lane.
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
    // Whoever did not answer may be about to go, and views may have changed.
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
      // If somebody was quicker, or nobody knows, the store tells all nodes what holds.
      guard case .success(let revision) = result else { return }
      cluster.board.moves.wrappingAdd(moves, ordering: .relaxed)
      var pins = pins
      pins.revision = revision
      engine?.apply(pins)
    }
  }
}

/// The loads of several nodes, as they come in.
private final class LoadSurvey {
  private var loads: [(node: NodeID, load: NodeLoad)]
  private var missing: Int
  private let then: ([(node: NodeID, load: NodeLoad)]) -> Void

  /// - Parameter then: is called with those that answered, by id.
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
  /// The first byte of what is asked of a node, not of one of its shards.
  private static let word: UInt8 = 100
  static let question = ByteBuffer(integer: word)
  static func isQuestion(_ message: ByteBuffer) -> Bool { message == question }
}

extension Engine {
  /// Follows what is pinned, and takes its part in balancing.
  func beginBalancing(in cluster: Cluster) {
    meta.watch(PinnedShards.bucket) { [weak self] change in
      self?.apply(PinnedShards(decoding: change.value, revision: change.revision))
    }
    // From memory, as it was when the store was opened. No news to anybody.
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
//
// Which shard moves when one node has much more to do than the others. No clocks or executors.

/// What a node has to do: about as many bytes a second as its owners append, requests counted in.
struct NodeLoad: Sendable, Equatable {
  struct Part: Sendable, Equatable {
    var shard: ShardID
    var load: Int
  }
  /// Everything that it owns.
  var total = 0
  /// Those of its streams' shards that have most to do, the first one most.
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

/// Measures it from what each shard has taken since the start.
struct LoadMeter {
  private struct Known {
    var work: Int
    /// Bytes a second, the latest counting most.
    var rate: Double
  }
  private var known: [ShardID: Known] = [:]
  private var last: Duration?
  /// What was measured longer ago than this hardly counts.
  private static let memory = Duration.seconds(10)
  static let busiestMax = 64

  /// - Parameter shards: all that the node owns, with what they have taken; a stream's may move.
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
      // One that has just come begins at nothing: what it took before was another stay's.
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
  /// How long one node must have had too much to do before a shard moves.
  public var maxWait = Duration.seconds(30)
  /// How often the nodes are asked.
  public var interval = Duration.seconds(5)
  /// Bytes a second above the mean that are worth no move: any node does that by the way.
  public var floor = 1 << 20
  public init() {}

  @available(*, deprecated, renamed: "maxWait")
  public var patience: Duration {
    get { maxWait }
    set { maxWait = newValue }
  }
}

/// One shard that is to live elsewhere.
struct ShardMove: Sendable, Equatable {
  var shard: ShardID
  var from: NodeID
  var to: NodeID
}

/// Moves one shard at a time, and only where a node has clearly had more to do than its part for a while: a move costs
/// a pause, and loads come and go. What has been quiet for long goes back to where the hash has it, which nobody
/// notices, so that every node keeps about as many shards as any other.
struct LoadBalancer {
  struct Changes: Equatable {
    var move: ShardMove?
    /// Pinned shards that need it no more.
    var quiet: Set<ShardID> = []
    var isEmpty: Bool { move == nil && quiet.isEmpty }
  }
  private let settings: BalancingSettings
  /// Nodes that have too much to do, and since when.
  private var busySince: [NodeID: Duration] = [:]
  /// Pinned shards that have next to nothing to do, and since when.
  private var quietSince: [ShardID: Duration] = [:]

  init(_ settings: BalancingSettings) { self.settings = settings }

  /// Not all nodes could be asked: what was seen before says nothing any more.
  mutating func forget() {
    busySince = [:]
    quietSince = [:]
  }

  /// - Parameter loads: of all nodes that take shards, by id.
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
    // The one that leaves both with the least; a single busy shard would only take the trouble along.
    guard let best = most.load.busiest.min(by: { highest(without: $0) < highest(without: $1) }),
      most.load.total - highest(without: best) > mean / 10
    else { return nil }
    // What comes of it has to show before the next one.
    busySince = [:]
    return ShardMove(shard: best.shard, from: most.node, to: least.node)
  }

  private mutating func quiet(
    _ loads: [(node: NodeID, load: NodeLoad)], _ pinned: [ShardID], _ now: Duration
  ) -> Set<ShardID> {
    // Where more are busy than a node tells of, those that it leaves out may be, too.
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
//
// Which nodes serve what the store holds, as the store itself shows it: so that no two clusters do, each by itself.

/// What a node tells in the store while it serves, for others that cannot talk to it.
public struct NodeIdentity: Sendable, Equatable {
  /// Where others reach its gossip.
  public var gossip: String
  /// Tells keys apart, and nothing else about them.
  public var keyMark: String
  public init(gossip: String, keyMark: String) {
    self.gossip = gossip
    self.keyMark = keyMark
  }
}

/// A node that finds others at work in the store, and not among those that it sees, does not begin to serve: it has
/// another key, or does not reach them. Whoever served before goes on: for cuts between nodes there are views.
final class NodePresence: Sendable {
  static let bucket = "presence"
  private static let every = 3
  /// Long enough for a slow store, and shorter than a node waits that hears nobody.
  private static let aliveFor = Duration.seconds(8)
  /// What is found in the store may be old: for so long a node looks whether it is.
  private static let looksFor = Duration.milliseconds(4500)
  /// Two that began at the same moment may not have seen each other: the later one steps back.
  private static let youngFor = Duration.seconds(30)

  private struct Other {
    var epoch: Epoch
    var identity: NodeIdentity
    var revision: Revision
    /// nil: it was there when this node started, and may be long gone.
    var heard: Duration?
  }
  private struct State {
    var others: [NodeID: Other] = [:]
    /// Whoever was in a view of this node's is no stranger: when it is gone from there, views and fences decide.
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

  /// Why this node must not serve with the nodes of `view`; nil if it may.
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

  /// Says from time to time that this node serves. To be called every second while it does.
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
  /// Looks who else serves from this store, and says so of itself.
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
      // Whom it kept from serving may be gone; and who began with it may have been first.
      if let view = cluster.lastView { apply(view, isNews: false) }
      if cluster.refusal == nil { presence.tell(in: self) }
      keepPresence(presence, in: cluster)
    }
  }
}
