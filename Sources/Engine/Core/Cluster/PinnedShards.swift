// The shards that the balancer has moved away from their hashed node.
import NIOCore
import Wire

/// One catalog entry for all nodes, updated by compare-and-set. Like a view it is only a hint; the log decides
/// ownership.
package struct PinnedShards: Sendable, Equatable {
  package static let bucket = "placement"
  package static let key = "pinned"
  /// At this limit, the oldest pin is dropped and its shard returns to its hashed node.
  static let countMax = 1000

  package struct Pin: Sendable, Equatable {
    package var shard: ShardID
    package var node: NodeID
  }

  /// Oldest first, with at most one pin per shard.
  package private(set) var pins: [Pin] = []
  /// The entry's revision, or 0 if it does not exist.
  package var revision = Revision(0)

  package mutating func pin(_ shard: ShardID, to node: NodeID) {
    pins.removeAll { $0.shard == shard }
    if pins.count >= Self.countMax { pins.removeFirst(pins.count - Self.countMax + 1) }
    pins.append(Pin(shard: shard, node: node))
  }

  package mutating func drop(where isNeedless: (Pin) -> Bool) { pins.removeAll(where: isNeedless) }

  /// JSON such as `[["17","n2"],…]`.
  package var encoded: [UInt8] {
    let document = JSONValue.array(
      pins.map { .array([.string($0.shard.description), .string($0.node.text)]) })
    return Array(document.text().utf8)
  }

  init() {}

  /// Ignores entries that it cannot parse, which is safe because the hash places every shard.
  package init(decoding bytes: [UInt8]?, revision: Revision) {
    self.revision = revision
    guard let bytes, let document = try? JSONValue.parse(ByteBuffer(bytes: bytes)) else { return }
    for entry in document.asArray ?? [] {
      guard let id = entry[0]?.asString.flatMap({ UInt64($0) }), let node = entry[1]?.asString
      else { continue }
      pin(ShardID(id), to: NodeID(node))
    }
  }
}
