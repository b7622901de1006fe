// A trim is answered once the other nodes know of it: their subscriptions hold records in memory and in flight.
import NIOCore
import Storage
import Wire

/// What one node tells all others: this shard begins there now. Those of version 0.1 make nothing of it.
struct TrimNews {
  /// Its first byte; `CatalogNews` and `NodeLoad` have others.
  private static let word: UInt8 = 102
  var shard: ShardID
  var earliest: Offset

  var message: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.word)
    buffer.writePeer(shard)
    buffer.writePeer(earliest)
    return buffer
  }

  /// nil: the message is something else.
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
  /// Calls `then` on `executor` once the other nodes, if there are any, have heard where `shard` begins.
  func tellTrim(
    of shard: Shard, earliest: Offset, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    // Journals are read by their owners alone.
    guard let cluster = services.cluster, cluster.shards[shard.id]?.stream != nil else {
      return then()
    }
    tellOthers(
      TrimNews(shard.id, earliest: earliest).message, in: cluster, on: executor, then: then)
  }

  /// Calls `then` on `executor` once it counts here.
  func learn(
    _ news: TrimNews, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    guard let shard = services.cluster?.shards[news.shard]?.shard else {
      return executor.execute(then)
    }
    services.mailboxes.post(to: shard.executor) {
      // An owner goes by its log alone: it may be a former one, whose log ends before that place.
      if shard.local.value.owner?.isOpen != true {
        // This node may not have heard of any of these records; a shard never begins behind its end.
        shard.learn(tail: news.earliest, addingBytes: 0)
        shard.learn(earliest: news.earliest)
      }
      executor.execute(then)
    }
  }
}
