// Assigns shards to nodes, and decides whether a view has a quorum.
import Synchronization
import Wire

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

  /// Returns the shard's owner in a map that is not the current one.
  func uncachedOwner(of shard: Shard) -> NodeID? {
    guard !nodes.isEmpty else { return nil }
    return nodes[pinned[shard.id] ?? node(shard.id, index: shard.index, of: shard.shardCount)]
  }

  /// Returns the owner by hash, ignoring pins. The shards of a stream have consecutive IDs, and `index` is the shard's
  /// index among them.
  func node(_ id: ShardID, index: Int, of count: Int) -> Int {
    guard count > 1 else { return seeds.indices.max { rank(id, on: $0) < rank(id, on: $1) }! }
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
    seeds.indices.sorted { rank(id, on: $0) > rank(id, on: $1) }
  }

  private func rank(_ id: ShardID, on node: Int) -> UInt64 {
    Random.mixed(seeds[node] ^ id.rawValue &* 0x9e37_79b9_7f4a_7c15)
  }
}

/// Rejects a view that has lost half of the nodes or more, because this node may be in a minority partition.
struct QuorumCheck {
  /// The number of nodes in the last accepted view, excluding draining ones.
  private var size = 0

  /// Returns whether a node with this view may own shards. Draining nodes do not count towards later quorums.
  mutating func accepts(_ view: ClusterView) -> Bool {
    guard 2 * view.nodes.count > size else { return false }
    size = view.nodes.count { !$0.isDraining }
    return true
  }
}
