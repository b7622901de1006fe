// The offsets of shards and subscriptions, which a catalog snapshot needs but the catalog does not contain.
import EngineCore
import NIOCore
import Wire

/// The encoding is part of the snapshot format in docs/dev/formats.md.
package struct Positions: Sendable, Equatable {
  package struct Bounds: Sendable, Equatable {
    package var offsets: Range<Offset>
    package var lastRecordAt: Timestamp?
    package var isClosed: Bool
  }

  package var shards: [ShardID: Bounds] = [:]
  /// The floors of each subscription, by the ID of its journal.
  package var floors: [ShardID: [Offset]] = [:]

  package init() {}

  /// Adds the response of another node. During a handover, two nodes can report the same shard or subscription.
  package mutating func merge(_ other: Positions) {
    shards.merge(other.shards) {
      $0.isClosed || $0.offsets.upperBound > $1.offsets.upperBound ? $0 : $1
    }
    floors.merge(other.floors) { zip($0, $1).map { min($0, $1) } }
  }

  /// Takes the shards and subscriptions that no node has reported from `earlier`, and returns their number.
  package mutating func complete(from earlier: Positions, in engine: Engine) -> Int {
    var missing = 0
    for shard in engine.streamShards where shards[shard.id] == nil {
      shards[shard.id] = earlier.shards[shard.id]
      missing += 1
    }
    for subscription in engine.subscriptions(prefix: "", after: nil, limit: .max)
    where floors[subscription.journal.id] == nil && engine.source(of: subscription) != nil {
      floors[subscription.journal.id] = earlier.floors[subscription.journal.id]
      missing += 1
    }
    return missing
  }

  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(list: Array(shards)) { buffer, shard in
      buffer.writePeer(shard.key)
      buffer.writePeer(shard.value.offsets)
      buffer.writePeer(optional: shard.value.lastRecordAt) { $0.writePeer($1) }
      buffer.writePeer(shard.value.isClosed ? 1 : 0)
    }
    buffer.writePeer(list: Array(floors)) { buffer, journal in
      buffer.writePeer(journal.key)
      buffer.writePeer(list: journal.value) { $0.writePeer($1) }
    }
  }

  package init(reading reader: inout PeerReader) throws(PeerDecodingError) {
    for _ in 0..<(try reader.count()) {
      let (id, offsets) = (try reader.shard(), try reader.offsets())
      let time = try reader.optional { reader throws(PeerDecodingError) in try reader.timestamp() }
      shards[id] = Bounds(offsets: offsets, lastRecordAt: time, isClosed: try reader.count() == 1)
    }
    for _ in 0..<(try reader.count()) {
      let id = try reader.shard()
      floors[id] = try reader.list { reader throws(PeerDecodingError) in Offset(try reader.number())
      }
    }
  }
}

extension Engine {
  fileprivate var streamShards: [Shard] {
    streams(prefix: "", after: nil, limit: .max).flatMap(\.shards)
  }

  /// Replies on any thread with the bounds of the streams' shards that this node owns and could open in time.
  package func localShardPositions(reply: @escaping @Sendable (Positions) -> Void) {
    settings.background { [self] in
      let shards = streamShards
      ShardVerifier(engine: self, mayOpen: true).verify(shards, within: .seconds(2)) { [self] in
        settings.background { [self] in
          var positions = Positions()
          for shard in shards where hasOffsets(of: shard) {
            let (isClosed, earliest) = (shard.finalTail != nil, shard.earliest)
            positions.shards[shard.id] = Positions.Bounds(
              offsets: earliest..<max(earliest, shard.tail),
              lastRecordAt: shard.activity.lastRecordAt, isClosed: isClosed)
          }
          reply(positions)
        }
      }
    }
  }
}
