// The Engine's cluster state: this node's ID, the current view and the placement of shards.
import NIOCore
import Storage
import Synchronization
import Wire

/// The configuration that makes an Engine a node of a cluster.
public struct ClusterConfiguration: Sendable {
  public var node: NodeID
  public var peers: any PeerNetwork
  /// How long a call searches for a shard's owner. It must exceed the time to detect a dead node and take over its
  /// shards.
  public var maxWait = Duration.seconds(15)
  /// The length of an owner's lease. An owner may serve reads for this long after the log last confirmed its ownership.
  /// A new owner waits this long unless the previous one released the shard.
  public var ownerTerm = Duration.milliseconds(400)
  public var balancing = BalancingSettings()
  /// The details to publish in the store. If nil, the node publishes nothing and does not check for other nodes.
  public var identity: NodeIdentity?
  /// Called on every node, from any thread, for each shard that is moved to balance the load.
  public var moved: @Sendable (MovedShard) -> Void = { _ in }
  public init(node: NodeID, peers: any PeerNetwork) {
    self.node = node
    self.peers = peers
  }

  @available(*, deprecated, renamed: "maxWait")
  public var patience: Duration {
    get { maxWait }
    set { maxWait = newValue }
  }
}

@available(*, deprecated, renamed: "ClusterConfiguration")
public typealias ClusterSeat = ClusterConfiguration

final class Cluster: Sendable {
  private struct State {
    var judge = ViewJudge()
    var map = PlacementMap(serial: 0, nodes: [])
    var pins = PinnedShards()
    /// The reason that this node may not own shards, or nil if it may.
    var refusal: String? = "the cluster nodes have not discovered each other yet"
    var watchers: [@Sendable () -> Void] = []
    /// All reachable nodes, including draining ones.
    var present: [NodeID] = []
    /// The highest peer protocol version that all nodes support.
    var messages = 1
    var lastView: ClusterView?
  }
  let node: NodeID
  let peers: any PeerNetwork
  let maxWait: Duration
  let ownerTerm: Duration
  let terms: NodeTerms
  let balancing: BalancingSettings
  let moved: @Sendable (MovedShard) -> Void
  let board = BalanceBoard()
  let shards = ShardIndex()
  let presence: NodePresence?
  private let state = Mutex(State())

  init(_ configuration: ClusterConfiguration, terms: NodeTerms) {
    node = configuration.node
    peers = configuration.peers
    maxWait = configuration.maxWait
    ownerTerm = configuration.ownerTerm
    balancing = configuration.balancing
    moved = configuration.moved
    self.terms = terms
    presence = configuration.identity.map { NodePresence(configuration.node, $0, terms.current) }
  }

  func home(of shard: Shard) -> Engine.Home {
    let (map, refusal) = state.withLock { ($0.map, $0.refusal) }
    if let refusal { return .nowhere(refusal) }
    guard let place = map.node(of: shard) else {
      return .nowhere("no node is available to own shards")
    }
    return map.nodes[place] == node ? .here : .node(map.nodes[place])
  }

  /// Groups `shards` by owner, and keeps their order.
  func byHome(_ shards: [Shard]) -> [(home: Engine.Home, shards: [Shard])] {
    var groups: [(home: Engine.Home, shards: [Shard])] = []
    for shard in shards {
      let home = home(of: shard)
      if let place = groups.firstIndex(where: { $0.home == home }) {
        groups[place].shards.append(shard)
      } else {
        groups.append((home, [shard]))
      }
    }
    return groups
  }

  /// The reason that this node is not serving, or nil.
  var refusal: String? { state.withLock { $0.refusal } }

  /// Applies a view. Returns the watchers to notify, or nil if the placement did not change.
  /// - Parameters:
  ///   - objection: A reason that this node must not serve with the view.
  ///   - isNews: False when the last view is reapplied, which has no effect if a newer one has arrived.
  func apply(
    _ view: ClusterView, objection: String? = nil, isNews: Bool = true
  ) -> [@Sendable () -> Void]? {
    state.withLock { state in
      if !isNews, state.lastView != view { return nil }
      state.lastView = view
      state.present = view.nodes.map(\.id)
      state.messages = view.nodes.map(\.messages).min() ?? 1
      if let objection {
        defer { state.refusal = objection }
        return state.refusal == objection ? nil : state.watchers
      }
      guard state.judge.believes(view) else {
        let refusal =
          "this node can reach only \(view.nodes.count) of the cluster's nodes, which is not a "
          + "quorum"
        defer { state.refusal = refusal }
        return state.refusal == refusal ? nil : state.watchers
      }
      let nodes = view.nodes.filter { !$0.isDraining && !$0.isCutOff }.map(\.id)
      if state.refusal == nil, nodes == state.map.nodes { return nil }
      state.refusal = nil
      state.map = PlacementMap(
        serial: state.map.serial + 1, nodes: nodes, pins: state.pins.pins)
      return state.watchers
    }
  }

  /// Applies `pins` unless a newer revision is known. Returns the watchers to notify, or nil if nothing moved.
  func apply(_ pins: PinnedShards) -> [@Sendable () -> Void]? {
    state.withLock { state in
      guard pins.revision > state.pins.revision else { return nil }
      let isNews = pins.pins != state.pins.pins
      state.pins = pins
      if !isNews { return nil }
      state.map = PlacementMap(
        serial: state.map.serial + 1, nodes: state.map.nodes, pins: pins.pins)
      return state.watchers
    }
  }

  /// The latest pinned shards that this node knows.
  var pins: PinnedShards { state.withLock { $0.pins } }

  /// The nodes that can own shards, sorted by ID. Empty while this node is not serving.
  var holders: [NodeID] { state.withLock { $0.refusal == nil ? $0.map.nodes : [] } }

  /// The most recent view, even if it lacked a quorum.
  var lastView: ClusterView? { state.withLock { $0.lastView } }

  /// A version number that changes whenever a shard may have moved.
  var placement: UInt64 { state.withLock { $0.map.serial } }

  /// Whether every node can order a producer's requests. Nodes of version 0.1 cannot, so ordering is off while one is
  /// present.
  var knowsOrder: Bool { state.withLock { $0.messages >= 2 } }

  /// The error for a producer's request until the first view arrives. If the request waited for its owners instead, it
  /// would reach them without ordering information.
  var refusalOfOrder: AppendError? {
    state.withLock { state in
      state.lastView == nil ? state.refusal.map { .unavailable($0, applied: .no) } : nil
    }
  }

  /// The other reachable nodes.
  var others: [NodeID] { state.withLock { $0.present.filter { $0 != node } } }

  func watch(_ watcher: @escaping @Sendable () -> Void) {
    state.withLock { $0.watchers.append(watcher) }
  }
}

/// Finds a shard by its ID, for calls from other nodes.
final class ShardIndex: Sendable {
  struct Entry: Sendable {
    var shard: Shard
    /// The name of the shard's stream, or nil for a journal or a connector log.
    var stream: String?
  }
  private let entries = Mutex<[ShardID: Entry]>([:])

  subscript(_ id: ShardID) -> Entry? { entries.withLock { $0[id] } }

  /// Sorted by ID.
  var all: [Shard] { unordered.map(\.shard).sorted { $0.id < $1.id } }
  var unordered: [Entry] { entries.withLock { Array($0.values) } }

  /// Adds the shards of a created resource, or removes those of a deleted one. An update never changes the shards.
  /// `stream` is the resource's name if it is a stream.
  func replace(_ before: [Shard]?, with now: [Shard]?, of stream: String?) {
    entries.withLock { entries in
      switch (before, now) {
      case (nil, let now?):
        for shard in now { entries[shard.id] = Entry(shard: shard, stream: stream) }
      case (let before?, nil):
        for shard in before { entries[shard.id] = nil }
      default: break
      }
    }
  }
}

// MARK: - The view

/// A reachable node.
public struct ClusterNode: Sendable, Equatable {
  public var id: NodeID
  /// The node is about to leave, so it hands over its shards and accepts no new ones.
  public var isDraining: Bool
  /// The node cannot reach the store although others can, so it must not own shards.
  public var isCutOff: Bool
  /// The peer protocol version that the node supports: 1 for Millrace 0.1, and 2 for later releases.
  public var messages: Int
  public init(
    id: NodeID, isDraining: Bool = false, isCutOff: Bool = false, messages: Int = 2
  ) {
    self.id = id
    self.isDraining = isDraining
    self.isCutOff = isCutOff
    self.messages = messages
  }
}

/// The stable set of reachable nodes. A view is only a hint: two nodes may disagree for a few seconds, and the log's
/// fencing keeps that safe.
public struct ClusterView: Sendable, Equatable {
  /// Sorted by ID.
  public var nodes: [ClusterNode]
  public init(nodes: [ClusterNode]) { self.nodes = nodes.sorted { $0.id < $1.id } }
}

extension Engine {
  /// The location of a shard's owner. A subscription or connector runs where its journal is owned.
  public enum Home: Sendable, Equatable {
    case here
    case node(NodeID)
    /// No node owns the shard at the moment, for the given reason.
    case nowhere(String)
  }

  /// Returns the location of the owner of a stream's shard or of a journal.
  public func home(of shard: Shard) -> Home { services.cluster?.home(of: shard) ?? .here }
}

// MARK: - Placement

/// Assigns shards to nodes by rendezvous hashing (Thaler and Ravishankar, 1998), so every node with the same view
/// computes the same owners. A joining node takes its share from all others, a leaving node's share is spread over all
/// others, and no other shard moves. In addition, each of n nodes gets at most 1/n of a stream's shards, rounded up. A
/// pin overrides the hash while its node is present.
final class PlacementMap: Sendable {
  /// The version of this map on this node, starting at 1.
  let serial: UInt64
  /// The nodes that can own shards, sorted by ID.
  let nodes: [NodeID]
  private let seeds: [UInt64]
  private let pinned: [ShardID: Int]
  /// The node of each shard in a multi-shard stream, keyed by the ID of the stream's first shard.
  private let groups = Mutex<[ShardID: [UInt16]]>([:])

  init(serial: UInt64, nodes: [NodeID], pins: [PinnedShards.Pin] = []) {
    self.serial = serial
    self.nodes = nodes
    seeds = nodes.map { KeyHash.xxh64($0.text) }
    var pinned: [ShardID: Int] = [:]
    for pin in pins { pinned[pin.shard] = nodes.firstIndex(of: pin.node) }
    self.pinned = pinned
  }

  /// Returns the index in `nodes` of the shard's owner, or nil if there are no nodes.
  func node(of shard: Shard) -> Int? {
    guard nodes.count > 1 else { return nodes.isEmpty ? nil : 0 }
    if let known = shard.home(in: serial) { return known }
    let node = pinned[shard.id] ?? node(shard.id, index: shard.index, of: shard.shardCount)
    shard.keep(home: node, in: serial)
    return node
  }

  /// Returns the owner by hash, ignoring pins. The shards of a stream have consecutive IDs, and `index` is the shard's
  /// index among them.
  func node(_ id: ShardID, index: Int, of count: Int) -> Int {
    guard count > 1 else { return ranked(id)[0] }
    let first = ShardID(id.rawValue - UInt64(index))
    return groups.withLock { groups in
      if let known = groups[first] { return Int(known[index]) }
      let group = spread(first, count)
      groups[first] = group
      return Int(group[index])
    }
  }

  private func spread(_ first: ShardID, _ count: Int) -> [UInt16] {
    let most = (count + nodes.count - 1) / nodes.count
    var held = Array(repeating: 0, count: nodes.count)
    return (0..<UInt64(count)).map { index in
      let node = ranked(ShardID(first.rawValue + index)).first { held[$0] < most }!
      held[node] += 1
      return UInt16(node)
    }
  }

  /// Returns the node indexes in order of preference for the shard.
  private func ranked(_ id: ShardID) -> [Int] {
    let ranks = seeds.map { Random.mixed($0 ^ id.rawValue &* 0x9e37_79b9_7f4a_7c15) }
    return ranks.indices.sorted { ranks[$0] > ranks[$1] }
  }
}

/// Rejects a view that has lost half of the nodes or more, because this node may be in a minority partition.
struct ViewJudge {
  /// The number of nodes in the last accepted view, excluding draining ones.
  private var size = 0

  /// Returns whether a node with this view may own shards. Draining nodes do not count towards later quorums.
  mutating func believes(_ view: ClusterView) -> Bool {
    guard 2 * view.nodes.count > size else { return false }
    size = view.nodes.count { !$0.isDraining }
    return true
  }
}

// MARK: - Pinned shards

/// One catalog entry for all nodes, updated by compare-and-set. Like a view it is only a hint; the log decides
/// ownership.
struct PinnedShards: Sendable, Equatable {
  static let bucket = "placement"
  static let key = "pinned"
  /// At this limit, the oldest pin is dropped and its shard returns to its hashed node.
  static let countMax = 1000

  struct Pin: Sendable, Equatable {
    var shard: ShardID
    var node: NodeID
  }

  /// Oldest first, with at most one pin per shard.
  private(set) var pins: [Pin] = []
  /// The entry's revision, or 0 if it does not exist.
  var revision = Revision(0)

  mutating func pin(_ shard: ShardID, to node: NodeID) {
    pins.removeAll { $0.shard == shard }
    if pins.count >= Self.countMax { pins.removeFirst(pins.count - Self.countMax + 1) }
    pins.append(Pin(shard: shard, node: node))
  }

  mutating func drop(where isNeedless: (Pin) -> Bool) { pins.removeAll(where: isNeedless) }

  /// JSON such as `[["17","n2"],…]`.
  var encoded: [UInt8] {
    let document = JSONValue.array(
      pins.map { .array([.string($0.shard.description), .string($0.node.text)]) })
    return Array(document.text().utf8)
  }

  init() {}

  /// Ignores entries that it cannot parse, which is safe because the hash places every shard.
  init(decoding bytes: [UInt8]?, revision: Revision) {
    self.revision = revision
    guard let bytes, let document = try? JSONValue.parse(ByteBuffer(bytes: bytes)) else { return }
    for entry in document.asArray ?? [] {
      guard let id = entry[0]?.asString.flatMap({ UInt64($0) }), let node = entry[1]?.asString
      else { continue }
      pin(ShardID(id), to: NodeID(node))
    }
  }
}

// MARK: - Moving

extension Engine {
  /// Applies a new view. Shards that moved away finish their in-flight work and are released. Shards that moved here
  /// are opened on demand.
  public func apply(_ view: ClusterView) { apply(view, isNews: true) }

  @available(*, deprecated, renamed: "apply")
  public func take(_ view: ClusterView) { apply(view) }

  func apply(_ view: ClusterView, isNews: Bool) {
    guard let cluster = services.cluster else { return }
    services.log.setNodeCount(view.nodes.count)
    let objection = cluster.presence?.objection(to: view, at: services.time.monotonic)
    guard let watchers = cluster.apply(view, objection: objection, isNews: isNews) else { return }
    if let objection { services.notice("this node is not serving requests yet: \(objection)") }
    letGo(in: cluster)
    for watcher in watchers { watcher() }
  }

  /// Applies a change of the pinned shards.
  func apply(_ pins: PinnedShards) {
    guard let cluster = services.cluster else { return }
    let before = cluster.pins.pins
    guard let watchers = cluster.apply(pins) else { return }
    letGo(in: cluster)
    for watcher in watchers { watcher() }
    for pin in pins.pins where !before.contains(pin) {
      guard let entry = cluster.shards[pin.shard], let stream = entry.stream else { continue }
      cluster.moved(MovedShard(stream: stream, index: entry.shard.index, node: pin.node))
    }
  }

  /// Returns the shard's live tail on this node, and creates it if needed. Call it on the shard's executor.
  func tail(of shard: Shard, in cluster: Cluster) -> ShardTail {
    let local = shard.local.value
    if let tail = local.tail { return tail }
    let tail = ShardTail(shard, self, cluster)
    if shard.isRemoved {
      tail.finish(gone: true)
      return tail
    }
    local.tail = tail
    if hasStopped { tail.finish(gone: false) }
    return tail
  }

  /// Calls `watcher` from any thread whenever subscriptions or connectors may have moved.
  public func watchPlacement(_ watcher: @escaping @Sendable () -> Void) {
    services.cluster?.watch(watcher)
  }

  /// Calls `then` once this node has released every shard that another node owns.
  public func whenLetGo(on executor: any Executor, _ then: @escaping @Sendable () -> Void) {
    guard let cluster = services.cluster else { return executor.execute(then) }
    let all = JoinAll<Void>(lanes.count) { _ in then() }
    for (place, lane) in lanes.enumerated() {
      awaitLetGo(cluster, on: lane) { all.finish(place) }
    }
  }

  private func awaitLetGo(
    _ cluster: Cluster, on lane: any Executor, _ done: @escaping @Sendable () -> Void
  ) {
    lane.execute { [self] in
      let isOpen = cluster.shards.all.contains {
        $0.executor === lane && $0.local.value.owner?.isOpen == true
          && cluster.home(of: $0) != .here
      }
      guard isOpen else { return done() }
      lane.schedule(after: .milliseconds(10)) { [self] in
        awaitLetGo(cluster, on: lane, done)
      }
    }
  }

  /// Detects a stall of this process, during which other nodes may have taken over its shards and returned them. No
  /// view reports that, so every shard is released and later reopened.
  func watchStalls(since last: Duration? = nil) {
    let lane = lanes[0]
    lane.schedule(after: Self.stallStep) { [weak self] in
      guard let self, !hasStopped else { return }
      let now = services.time.monotonic
      if let last, now - last > Self.stallMax, let cluster = services.cluster {
        letGo(in: cluster, evenIfHere: true)
      }
      watchStalls(since: now)
    }
  }

  private static let stallStep = Duration.milliseconds(250)
  /// Shorter than the time after which other nodes declare this one dead.
  private static let stallMax = Duration.seconds(2)

  private func letGo(in cluster: Cluster, evenIfHere: Bool = false) {
    // Subscriptions stop first, so that their in-flight writes still reach their journals.
    for subscription in subscriptions(prefix: "", after: nil, limit: .max)
    where evenIfHere || cluster.home(of: subscription.journal) != .here {
      services.mailboxes.queue(to: subscription.journal.executor) {
        subscription.local.owner?.moveAway()
      }
    }
    for shard in cluster.shards.all {
      services.mailboxes.queue(to: shard.executor) {
        let local = shard.local.value
        if evenIfHere || cluster.home(of: shard) != .here {
          local.owner?.release()
          local.keys = nil
          local.sequences?.close()
          local.sequences = nil
        }
        local.tail?.placeChanged()
      }
    }
  }
}

// MARK: - Epochs

/// A node opens shards with its latest epoch. If another node has since written to a shard with a higher epoch, this
/// node claims a new one, which exceeds every epoch in the cluster.
final class NodeTerms: Sendable {
  typealias Reply = @Sendable (Result<Epoch, CatalogError>) -> Void
  private struct State {
    var current: Epoch
    /// The callers that wait for the claim in flight.
    var waiting: [(executor: any Executor, reply: Reply)] = []
  }
  private let state: Mutex<State>
  private let meta: any MetaStore

  init(_ first: Epoch, meta: any MetaStore) {
    state = Mutex(State(current: first))
    self.meta = meta
  }

  var current: Epoch { state.withLock { $0.current } }

  /// Replies on `executor` with an epoch above `epoch`, and claims a new one if the current one is too low.
  func raise(above epoch: Epoch, on executor: any Executor, reply: @escaping Reply) {
    enum Turn { case known(Epoch), first, later }
    let turn: Turn = state.withLock { state in
      if state.current > epoch { return .known(state.current) }
      state.waiting.append((executor, reply))
      return state.waiting.count == 1 ? .first : .later
    }
    switch turn {
    case .known(let current): executor.execute { reply(.success(current)) }
    case .later: break
    case .first:
      CatalogContents.claimEpoch(meta, on: executor) { [self] claimed in
        let waiting = state.withLock { state in
          if case .success(let epoch) = claimed { state.current = max(state.current, epoch) }
          defer { state.waiting = [] }
          return state.waiting
        }
        for (executor, reply) in waiting { executor.execute { reply(claimed) } }
      }
    }
  }
}
