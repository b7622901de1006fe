// The catalog entry that keeps the rows of a declared table, and the check that precedes a trim of its history.
import Wire

extension QuerySpec {
  /// Returns the spec of the table whose rows are the stream's records from `start` on.
  package init(tableOf stream: ConnectorSpec.Use, from start: [Offset], createdBy: String?) {
    self.init(settings: [:], inputs: [Input(stream: stream, start: start)], createdBy: createdBy)
    isCompleteTable = start.allSatisfy { $0 == .zero }
  }

  /// Whether the table is incomplete only because its first snapshot has not ended.
  package var hasPartialSnapshot: Bool { settings["loading"] == true }

  package mutating func beginFirstSnapshot() { settings = ["complete": false, "loading": true] }

  /// False during the first snapshot, and for a table that began after records had been trimmed, until a snapshot ends.
  package var isCompleteTable: Bool {
    get { settings["complete"] == true }
    set { settings = ["complete": .bool(newValue)] }
  }
}

extension Engine {
  /// Replies on the executor with the offsets that a table has durably taken in, or with nil if they are unknown.
  package typealias TablePositionSource =
    @Sendable (ContinuousQuery, any Executor, _ reply: @escaping @Sendable ([Offset]?) -> Void) ->
    Void

  package func provideTablePositions(_ source: @escaping TablePositionSource) {
    tablePositionSource.watcher = source
  }

  /// Replies on `executor` with the offset before which retention may delete records of the shard. A table needs the
  /// records that it has not taken in.
  package func findTrimLimit(
    of shard: Shard, in stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable (Offset) -> Void
  ) {
    guard let table = self.stream(of: stream.use)?.table else { return reply(Offset(.max)) }
    guard let source = tablePositionSource.watcher else { return reply(.zero) }
    source(table, executor) { reply($0?.dropFirst(shard.index).first ?? .zero) }
  }
}
