// Adds the start of a single server to the history of every stream.
import NIOCore
import Wire

extension Engine {
  /// The IDs of starts are milliseconds since 2026, so that a start after a rollback follows the starts that were lost.
  private static let firstStartMilliseconds: Int64 = 1_767_225_600_000

  /// Call it before the first append, and before any stream is created.
  /// - Parameters:
  ///   - stored: The result of the previous call. Without it, only a rollback just before this start is detected.
  ///   - random: Separates this start from a lost one if the clock is wrong, and decides how many shard IDs are
  ///     skipped, because the lost streams had the next ones as their incarnations.
  package func recordStart(after stored: ByteBuffer?, random: UInt16) -> ByteBuffer {
    var reader = PeerReader(stored ?? ByteBuffer())
    let previousID = (try? reader.number()) ?? 0
    let pairs = try? reader.list { reader throws(PeerDecodingError) in
      (try reader.number(), try StartHistory(from: &reader))
    }
    let histories = Dictionary(pairs ?? []) { $1 }
    let time = UInt64(clamping: services.time.now.milliseconds - Self.firstStartMilliseconds)
    let id =
      time > previousID && time < StartHistory.idMax
      ? time : previousID + 1 + UInt64(random)
    if stored != nil { catalog.shardIDs.skip(Int(random)) }
    let all = streams(prefix: "", after: nil, limit: .max)
    var recorded: [UInt64: StartHistory] = [:]
    for stream in all {
      var history =
        histories[stream.incarnation] ?? stream.spec.lifecycle.fork?.starts(among: histories)
        ?? StartHistory()
      history.record(id: id, tails: stream.shards.map(\.tail))
      (stream.starts, recorded[stream.incarnation]) = (history, history)
    }
    // A later fork of a fork can name only deleted ancestors, so each keeps the longest history that it has passed on.
    let inherited = all.flatMap { fork in
      (fork.spec.lifecycle.fork?.writers ?? []).map { (fork: fork, writer: $0) }
    }
    for (fork, writer) in inherited.sorted(by: { $0.writer.end > $1.writer.end })
    where recorded[writer.incarnation] == nil {
      recorded[writer.incarnation] = fork.starts.inherited(before: writer.end)
    }
    var result = ByteBuffer()
    result.writePeer(number: id)
    result.writePeer(list: recorded.sorted { $0.key < $1.key }) { buffer, entry in
      buffer.writePeer(number: entry.key)
      entry.value.write(into: &buffer)
    }
    return result
  }
}
