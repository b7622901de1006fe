// Closes streams.
import Wire

extension Stream {
  /// Whether every shard is known to be closed. In a cluster, `Engine.refresh` brings that up to date.
  package var isClosed: Bool { shards.allSatisfy { $0.finalTail != nil } }
}

extension [Shard] {
  /// Whether every shard is closed and has no records at or after its element of `offsets`.
  package func areExhausted(at offsets: [Offset]) -> Bool {
    indices.allSatisfy { index in self[index].finalTail.map { offsets[index] >= $0 } ?? false }
  }
}

extension Engine {
  /// Closes each of `shards`, which must not be empty, after the appends that it has already accepted. Closing is
  /// idempotent. Replies on `executor` with one result per shard, whose empty range is the final tail.
  package func close(
    _ shards: [Shard], until deadline: Duration? = nil, on executor: any Executor,
    reply: @escaping @Sendable ([Result<Appended, AppendError>]) -> Void
  ) {
    let all = JoinAll<Result<Appended, AppendError>>(shards.count, then: reply)
    for (index, shard) in shards.enumerated() {
      append(.close(), to: shard, if: AppendCondition(deadline: deadline), on: executor) {
        all.finish(index, $0)
      }
    }
  }
}
