// What the Engine knows of its cluster: which node it is, who is there, and where shards live.
import NIOCore
import Storage
import Synchronization
import Wire

/// What makes an Engine one of several.
public struct ClusterConfiguration: Sendable {
  public var node: NodeID
  public var peers: any PeerNetwork
  /// How long a call looks for a shard's owner before it fails: longer than it takes to find a dead node and to take
  /// its shards over.
  public var maxWait = Duration.seconds(15)
  /// How long an owner may give out records after the log has last shown it to be the only one; and how long the next
  /// one waits before it does, if the former left no farewell.
  public var ownerTerm = Duration.milliseconds(400)
  public var balancing = BalancingSettings()
  /// What it tells of itself in the store; nil: nothing, and it asks nobody before it serves.
  public var identity: NodeIdentity?
  /// Hears of each shard that was moved for the sake of load, on every node, from any thread.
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
    /// Why this node owns nothing, if it does not.
    var refusal: String? = "the cluster nodes have not discovered each other yet"
    var watchers: [@Sendable () -> Void] = []
    /// All that can be asked, those that hand over their shards included.
    var present: [NodeID] = []
    /// The messages that all of them understand.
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

  /// `shards` by where they live, in their order.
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

  /// Why this node takes no part at the moment, or nil.
  var refusal: String? { state.withLock { $0.refusal } }

  /// Takes a new view; returns whom to tell that shards live elsewhere now, or nil if none does.
  /// - Parameters:
  ///   - objection: why this node must not serve with it.
  ///   - isNews: false for the last one once more, which does nothing if there is another by now.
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

  /// The same with what is pinned by now, unless something newer is known.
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

  /// What is pinned, as far as this node has heard.
  var pins: PinnedShards { state.withLock { $0.pins } }

  /// Those that shards are shared out among, by id; none while this node takes no part.
  var holders: [NodeID] { state.withLock { $0.refusal == nil ? $0.map.nodes : [] } }

  /// The last one that was taken, believed or not.
  var lastView: ClusterView? { state.withLock { $0.lastView } }

  /// Changes whenever shards may live elsewhere.
  var placement: UInt64 { state.withLock { $0.map.serial } }

  /// Whether every node knows the order of a producer's requests. While some are of version 0.1, nobody keeps it.
  var knowsOrder: Bool { state.withLock { $0.messages >= 2 } }

  /// For a producer's request, until this node has seen who is there. If it waited for its owners as others do, it
  /// would come to them without its order.
  var refusalOfOrder: AppendError? {
    state.withLock { state in
      state.lastView == nil ? state.refusal.map { .unavailable($0, applied: .no) } : nil
    }
  }

  /// The other nodes that are there.
  var others: [NodeID] { state.withLock { $0.present.filter { $0 != node } } }

  func watch(_ watcher: @escaping @Sendable () -> Void) {
    state.withLock { $0.watchers.append(watcher) }
  }
}

/// Every shard by its id, for calls from other nodes.
final class ShardIndex: Sendable {
  struct Entry: Sendable {
    var shard: Shard
    /// The name of the stream that it is a shard of; nil for journals and logs.
    var stream: String?
  }
  private let entries = Mutex<[ShardID: Entry]>([:])

  subscript(_ id: ShardID) -> Entry? { entries.withLock { $0[id] } }

  /// In the order of their ids.
  var all: [Shard] { unordered.map(\.shard).sorted { $0.id < $1.id } }
  var unordered: [Entry] { entries.withLock { Array($0.values) } }

  /// What had `before` has `now`; a change leaves the shards themselves. `stream` is its name if it is one.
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
//
// Who is in the cluster, as placement needs to know it.

/// A node that is there.
public struct ClusterNode: Sendable, Equatable {
  public var id: NodeID
  /// It gives everything away and takes nothing: it is about to leave.
  public var isDraining: Bool
  /// It does not reach the store, and others do: what it owns would be written by nobody.
  public var isCutOff: Bool
  /// Which messages between nodes it understands: 1 those of version 0.1, 2 all.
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

/// The nodes that are there, once that has settled. A hint and no lock: two nodes may hold different views for some
/// seconds, and the log's fence keeps them apart.
public struct ClusterView: Sendable, Equatable {
  /// In the order of their ids.
  public var nodes: [ClusterNode]
  public init(nodes: [ClusterNode]) { self.nodes = nodes.sorted { $0.id < $1.id } }
}

extension Engine {
  /// Where a shard's owner is, with the subscription or connector whose journal it is.
  public enum Home: Sendable, Equatable {
    case here
    case node(NodeID)
    /// Nowhere at the moment, and why.
    case nowhere(String)
  }

  /// Where the owner of `shard` is: of a stream's shard, or of a subscription's or connector's journal.
  public func home(of shard: Shard) -> Home { services.cluster?.home(of: shard) ?? .here }
}

// MARK: - Placement
//
// Where each shard lives: the same answer on every node that holds the same view.

/// Rendezvous hashing (Thaler and Ravishankar, 1998): every node has a rank for every shard, and the first one has it.
/// So a node that comes takes its share from all the others, one that goes leaves its share to all of them, and nothing
/// else moves. The shards of one stream are spread evenly on top: none of n nodes has more than its n-th part, rounded
/// up. Single shards may be pinned to another node, for as long as that one is there.
final class PlacementMap: Sendable {
  /// Counts this node's maps; 0 is none.
  let serial: UInt64
  /// Those that may own something, by id.
  let nodes: [NodeID]
  private let seeds: [UInt64]
  private let pinned: [ShardID: Int]
  /// Of streams with several shards, by the id of the first one: the node of each.
  private let groups = Mutex<[ShardID: [UInt16]]>([:])

  init(serial: UInt64, nodes: [NodeID], pins: [PinnedShards.Pin] = []) {
    self.serial = serial
    self.nodes = nodes
    seeds = nodes.map { KeyHash.xxh64($0.text) }
    var pinned: [ShardID: Int] = [:]
    for pin in pins { pinned[pin.shard] = nodes.firstIndex(of: pin.node) }
    self.pinned = pinned
  }

  /// The node of the shard: its place in `nodes`; nil if there is none.
  func node(of shard: Shard) -> Int? {
    guard nodes.count > 1 else { return nodes.isEmpty ? nil : 0 }
    if let known = shard.home(in: serial) { return known }
    let node = pinned[shard.id] ?? node(shard.id, index: shard.index, of: shard.shardCount)
    shard.keep(home: node, in: serial)
    return node
  }

  /// Where the hash alone has it: `index` counts from 0 within its stream, whose shards have ids that follow one
  /// another.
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

  /// The nodes in the order in which they are to have the shard.
  private func ranked(_ id: ShardID) -> [Int] {
    let ranks = seeds.map { Random.mixed($0 ^ id.rawValue &* 0x9e37_79b9_7f4a_7c15) }
    return ranks.indices.sorted { ranks[$0] > ranks[$1] }
  }
}

/// Decides which views are to be believed: one that lost half of the nodes is one's own trouble.
struct ViewJudge {
  /// Nodes that took part in the last view that was believed.
  private var size = 0

  /// Whether a node with this view may own anything. Those that said that they leave do not count afterwards.
  mutating func believes(_ view: ClusterView) -> Bool {
    guard 2 * view.nodes.count > size else { return false }
    size = view.nodes.count { !$0.isDraining }
    return true
  }
}

// MARK: - Pinned shards
//
// The shards that live elsewhere than the hash says, so that no node has much more to do than the others.

/// One document for all nodes, changed by compare-and-set. A hint like the views: who owns a shard, its log decides.
struct PinnedShards: Sendable, Equatable {
  static let bucket = "placement"
  static let key = "pinned"
  /// The one that was pinned first gives way to the next: it goes back to where the hash says.
  static let countMax = 1000

  struct Pin: Sendable, Equatable {
    var shard: ShardID
    var node: NodeID
  }

  /// In the order in which they were pinned; each shard once.
  private(set) var pins: [Pin] = []
  /// Of the document; 0 while there is none.
  var revision = Revision(0)

  mutating func pin(_ shard: ShardID, to node: NodeID) {
    pins.removeAll { $0.shard == shard }
    if pins.count >= Self.countMax { pins.removeFirst(pins.count - Self.countMax + 1) }
    pins.append(Pin(shard: shard, node: node))
  }

  mutating func drop(where isNeedless: (Pin) -> Bool) { pins.removeAll(where: isNeedless) }

  /// `[["17","n2"],…]`.
  var encoded: [UInt8] {
    let document = JSONValue.array(
      pins.map { .array([.string($0.shard.description), .string($0.node.text)]) })
    return Array(document.text().utf8)
  }

  init() {}

  /// What this version cannot read pins nothing: every shard has a place without it.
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
//
// What happens when the nodes of the cluster are others than before: owners let go of what lives elsewhere now.

extension Engine {
  /// Takes the nodes that there are by now. What this node owned and owns no longer is finished and let go of, shard by
  /// shard; what it owns from now on is opened when somebody asks for it.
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

  /// The same with what is pinned by now.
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

  /// The shard's live tail on this node. On the shard's executor.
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

  /// Calls `watcher`, from any thread, whenever subscriptions and connectors may live elsewhere than before.
  public func watchPlacement(_ watcher: @escaping @Sendable () -> Void) {
    services.cluster?.watch(watcher)
  }

  /// Calls `then` once no shard that lives elsewhere is open here.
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

  /// Notices when this process stood still for so long that others may have taken over its shards and given them back,
  /// which no view tells: then everything is opened anew when it is asked for.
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
  /// Below what it takes to be held for dead.
  private static let stallMax = Duration.seconds(2)

  private func letGo(in cluster: Cluster, evenIfHere: Bool = false) {
    // First those that use shards, so that what they have under way still gets into their journals.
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
//
// The epochs under which a node writes: each given once in the whole cluster.

/// A node opens shards under its newest epoch. When one was written under a higher one, by a node that had it
/// meanwhile, a new epoch is claimed, which is above all that anybody has.
final class NodeTerms: Sendable {
  typealias Reply = @Sendable (Result<Epoch, CatalogError>) -> Void
  private struct State {
    var current: Epoch
    /// Those that wait for the claim that is under way.
    var waiting: [(executor: any Executor, reply: Reply)] = []
  }
  private let state: Mutex<State>
  private let meta: any MetaStore

  init(_ first: Epoch, meta: any MetaStore) {
    state = Mutex(State(current: first))
    self.meta = meta
  }

  var current: Epoch { state.withLock { $0.current } }

  /// Replies on `executor` with an epoch above `epoch`: the newest, if it is, else one that is claimed now.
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
