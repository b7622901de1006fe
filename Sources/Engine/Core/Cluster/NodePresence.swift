// Detects, through heartbeats in the store, that two separate groups of nodes are about to serve the same data.
import NIOCore
import Synchronization
import Wire

/// The details that a serving node publishes in the store, for nodes that cannot reach it by gossip.
package struct NodeIdentity: Sendable, Equatable {
  /// The node's gossip address.
  package var gossip: String
  /// A fingerprint of the cluster key, which reveals nothing about the key.
  package var keyMark: String
  package init(gossip: String, keyMark: String) {
    self.gossip = gossip
    self.keyMark = keyMark
  }
}

/// A node does not start serving if the store shows an active node that is missing from its view, because it then has a
/// different cluster key or cannot reach that node. A node that already serves continues; the quorum rule handles
/// partitions.
package final class NodePresence: Sendable {
  package static let bucket = "presence"
  private static let heartbeatSeconds = 3
  /// How long a heartbeat counts: long enough for a slow store, and shorter than an isolated node waits at startup.
  private static let heartbeatTimeout = Duration.seconds(8)
  /// An entry that exists at startup may be stale. The node waits this long for it to be refreshed.
  private static let probeDuration = Duration.milliseconds(4500)
  /// Two nodes that start together can miss each other. Within this time, the one with the higher epoch stops serving.
  private static let startupWindow = Duration.seconds(30)

  private struct Other {
    var epoch: Epoch
    var identity: NodeIdentity
    var revision: Revision
    /// The time of the last heartbeat, or nil if the entry predates this node's start and may be stale.
    var lastHeartbeat: Duration?
  }
  private struct State {
    var others: [NodeID: Other] = [:]
    /// Nodes that have appeared in this node's view. If one disappears again, views and fencing handle it.
    var seenInView: Set<NodeID> = []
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
  package func conflict(to view: ClusterView, at now: Duration) -> String? {
    let (others, servingSince, startedAt) = state.withLock { state in
      state.seenInView.formUnion(view.nodes.map(\.id))
      return (
        state.others.filter { $0.key != node && !state.seenInView.contains($0.key) },
        state.servingSince,
        state.startedAt ?? now
      )
    }
    if let servingSince, now - servingSince > Self.startupWindow { return nil }
    let unknownNodes = others.filter { id, other in
      guard let lastHeartbeat = other.lastHeartbeat, now - lastHeartbeat < Self.heartbeatTimeout
      else { return false }
      return servingSince == nil || other.epoch < epoch
    }.ordered { $0.key < $1.key }
    guard let first = unknownNodes.first else {
      let isOpen = others.contains { $0.value.lastHeartbeat == nil }
      return servingSince == nil && now - startedAt < Self.probeDuration && isOpen
        ? "it is checking whether other nodes already serve this cluster, which takes a few seconds"
        : nil
    }
    let names = unknownNodes.map(\.key.text).joined(separator: ", ")
    let (serves, has) = unknownNodes.count == 1 ? ("serves", "has") : ("serve", "have")
    guard unknownNodes.allSatisfy({ $0.value.identity.keyMark == identity.keyMark }) else {
      return
        "\(names) already \(serves) this cluster and \(has) a different --cluster-key; give this "
        + "node the same key file"
    }
    return
      "\(names) already \(serves) this cluster, but no gossip from the cluster reaches this node; "
      + "set --join to one of its nodes (the gossip address of \(first.key) is "
      + "\(first.value.identity.gossip)) and allow UDP and TCP traffic to that port"
  }

  /// The other nodes whose last heartbeat still counts, in no particular order.
  package func recentlyServing(at now: Duration) -> [NodeID] {
    state.withLock { $0.others }.compactMap { id, other in
      guard id != node, let heartbeat = other.lastHeartbeat else { return nil }
      return now - heartbeat < Self.heartbeatTimeout ? id : nil
    }
  }

  private func apply(_ change: MetaChange, at now: Duration?) {
    guard let value = change.value, let document = try? JSONValue.parse(ByteBuffer(bytes: value)),
      let epoch = document["epoch"]?.asString.flatMap({ UInt64($0) }),
      let gossip = document["gossip"]?.asString, let fingerprint = document["key"]?.asString
    else { return }
    state.withLock { state in
      let id = NodeID(change.key)
      guard change.revision > state.others[id]?.revision ?? Revision(0) else { return }
      state.others[id] = Other(
        epoch: Epoch(epoch), identity: NodeIdentity(gossip: gossip, keyMark: fingerprint),
        revision: change.revision, lastHeartbeat: now)
    }
  }

  /// Starts watching the heartbeats of the other nodes.
  package func start(meta: any MetaStore, time: any TimeSource) {
    state.withLock { $0.startedAt = time.monotonic }
    for record in (try? meta.list(Self.bucket)) ?? [] {
      apply(MetaChange(key: record.key, value: record.value, revision: record.revision), at: nil)
    }
    meta.watch(Self.bucket) { [self] in apply($0, at: time.monotonic) }
  }

  /// Writes a heartbeat on every third call. Call it every second while the node serves.
  package func tick(in engine: Engine) {
    let now = engine.services.time.monotonic
    let isDue = state.withLock { state in
      state.servingSince = state.servingSince ?? now
      state.seconds += 1
      return state.seconds % Self.heartbeatSeconds == 1
    }
    guard isDue else { return }
    let document: JSONValue = [
      "epoch": .string(epoch.description), "gossip": .string(identity.gossip),
      "key": .string(identity.keyMark), "format": .int(StoreFormat.latest),
    ]
    engine.meta.put(
      Self.bucket, node.text, Array(document.text().utf8), if: .always, on: engine.lanes[0]
    ) { _ in }
  }
}
