// The settings of load balancing, a node's measured load and the counters of moved shards.
import NIOCore
import Synchronization
import Wire

package struct BalancingSettings: Sendable {
  /// How long a node must be overloaded before a shard is moved.
  package var maxWait = Duration.seconds(30)
  /// How often the nodes are polled.
  package var interval = Duration.seconds(5)
  /// A node is not overloaded unless it exceeds the mean load by at least this many bytes per second.
  package var floor = 1 << 20
  package init() {}
}

/// The load of a node: the bytes per second that its shards append, plus a fixed cost per request.
package struct NodeLoad: Sendable, Equatable {
  package struct Part: Sendable, Equatable {
    package var shard: ShardID
    package var load: Int

    package init(shard: ShardID, load: Int) {
      self.shard = shard
      self.load = load
    }
  }
  /// The load of all shards that the node owns.
  package var total = 0
  /// The busiest stream shards, in descending order of load.
  package var busiest: [Part] = []
  package init() {}

  package var message: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writePeer(total)
    buffer.writePeer(list: busiest) {
      $0.writePeer($1.shard)
      $0.writePeer($1.load)
    }
    return buffer
  }
}

/// A shard that was moved to another node to balance the load.
package struct MovedShard: Sendable, Equatable {
  package var stream: String
  /// The shard's index in its stream.
  package var index: Int
  package var node: NodeID

  package init(stream: String, index: Int, node: NodeID) {
    self.stream = stream
    self.index = index
    self.node = node
  }
}

/// The balancer's results, for metrics and for other nodes.
package final class BalancingStats: Sendable {
  /// This node's most recently measured load.
  package let load = Mutex(NodeLoad())
  /// The number of moves that this node has decided since it started.
  package let moves = Atomic<Int>(0)

  package var samples: [MetricSample] {
    [
      MetricSample(
        "millrace_cluster_load_bytes", .gauge,
        "Bytes per second appended to the shards that this node owns, plus 4 KiB per request.",
        value: Double(load.withLock { $0.total })),
      MetricSample(
        "millrace_cluster_shards_moved_total", .counter,
        "Shards that this node moved to a less loaded node.",
        value: Double(moves.load(ordering: .relaxed))),
    ]
  }
}
