// Propagates trims to other nodes, whose subscriptions may hold the trimmed records in memory.
import NIOCore
import Storage
import Wire

/// Tells another node a shard's new earliest offset. Nodes of version 0.1 ignore it.
struct TrimNews {
  /// The message type. It differs from the first byte of every other peer message.
  private static let word: UInt8 = 102
  var shard: ShardID
  var earliest: Offset

  var message: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.word)
    buffer.writePeer(shard)
    buffer.writePeer(earliest)
    return buffer
  }

  /// Returns nil if the message has another type.
  init?(_ message: ByteBuffer) {
    guard message.getInteger(at: message.readerIndex) == Self.word else { return nil }
    var reader = PeerReader(message)
    guard (try? reader.byte()) != nil, let shard = try? reader.shard(),
      let earliest = try? reader.offset()
    else { return nil }
    self.init(shard, earliest: earliest)
  }

  init(_ shard: ShardID, earliest: Offset) {
    self.shard = shard
    self.earliest = earliest
  }
}

extension Engine {
  /// Calls `then` on `executor` after any other nodes have learned the shard's new earliest offset.
  func tellTrim(
    of shard: Shard, earliest: Offset, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    // Only its owner reads a journal.
    guard let cluster = services.cluster, cluster.shards[shard.id]?.stream != nil else {
      return then()
    }
    tellOthers(
      TrimNews(shard.id, earliest: earliest).message, in: cluster, on: executor, then: then)
  }

  /// Applies a trim from another node, and calls `then` on `executor`.
  func learn(
    _ news: TrimNews, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    guard let shard = services.cluster?.shards[news.shard]?.shard else {
      return executor.execute(then)
    }
    services.mailboxes.post(to: shard.executor) {
      // An open owner trusts only its log. It may be a former owner whose log ends before this offset.
      if shard.local.value.owner?.isOpen != true {
        // This node may not know these records yet, and the earliest offset must never exceed the tail.
        shard.learn(tail: news.earliest, addingBytes: 0)
        shard.learn(earliest: news.earliest)
      }
      executor.execute(then)
    }
  }
}
