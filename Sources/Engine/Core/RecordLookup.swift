// Reads a single record by its offset.
import Wire

extension Engine {
  /// Replies with the record at `offset`, or with nil if it was erased or cannot be read. The record's bytes are valid
  /// only during `reply`.
  package func readRecord(
    at offset: Offset, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (RecordView?) -> Void
  ) {
    read(shard, from: offset, bytesMax: 1, on: executor) { outcome in
      guard case .frames(let chunk) = outcome else { return reply(nil) }
      var isFound = false
      chunk.forEachRecord(from: offset) { record in
        guard record.offset == offset else { return false }
        isFound = true
        reply(record)
        return false
      }
      if !isFound { reply(nil) }
    }
  }
}
