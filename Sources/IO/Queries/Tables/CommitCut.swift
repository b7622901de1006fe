// Finds the offsets at which the inputs of a view are at a commit of their sources.
import EngineCore
import RunJournals
import Wire

/// The offsets up to which a view reads before it publishes its changes.
struct CommitCut: Sendable {
  /// For each shard of each input.
  var offsets: [[Offset]]
  /// False if a source is in the middle of a snapshot or cannot be reached, so that nothing may be published yet.
  var isComplete = true
  /// False if the offsets are at a commit only for the current statement.
  var includesReplacement = true
}

extension Queries {
  /// Replies on `executor` with whether a source has yet to declare the table's columns or to complete a snapshot.
  package func findWhetherLoading(
    _ table: Stream, on executor: any Executor, reply: @escaping @Sendable (Bool) -> Void
  ) {
    let hasSource = engine.connectors(that: .write, table).contains(where: \.isSource)
    findCut(in: [table], from: [table.shards.map(\.tail)], on: executor) { cut in
      reply(
        !cut.isComplete
          || hasSource && table.spec.columns == nil && cut.offsets[0].allSatisfy { $0 == .zero })
    }
  }

  /// Replies on `executor` with a cut at or after `known`. Streams without a source keep those offsets.
  func findCut(
    in streams: [Stream], from known: [[Offset]], on executor: any Executor,
    reply: @escaping @Sendable (CommitCut) -> Void
  ) {
    var found: [(source: Connector, streams: [ConnectorSpec.Use])] = []
    for stream in streams {
      for source in engine.sources(of: stream) {
        if let index = found.firstIndex(where: { $0.source.name == source.name }) {
          if !found[index].streams.contains(stream.use) { found[index].streams.append(stream.use) }
        } else {
          found.append((source, [stream.use]))
        }
      }
    }
    guard !found.isEmpty else { return reply(CommitCut(offsets: known)) }
    let all = JoinAll<SourceProgress>(found.count) { [found] reports in
      var cut = CommitCut(offsets: known)
      for (asked, report) in zip(found, reports) {
        for (input, stream) in streams.enumerated() where asked.streams.contains(stream.use) {
          let ends = report.ends[stream.incarnation]
          if ends == nil { cut.isComplete = false }
          for (shard, end) in zip(known[input].indices, ends ?? []) {
            cut.offsets[input][shard] = max(cut.offsets[input][shard], end)
          }
        }
      }
      reply(cut)
    }
    for (index, (source, uses)) in found.enumerated() {
      progress(of: source, in: uses, on: executor) { all.finish(index, $0) }
    }
  }
}
