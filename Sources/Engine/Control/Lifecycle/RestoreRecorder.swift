// Records a restore in the history of every stream.
import Wire

extension Engine {
  /// Records that the store was restored from a backup, so that nothing issued after the backup is mistaken for
  /// something issued from now on. Call it on a single server before the first append. It is safe to repeat, and to
  /// call when nothing was lost.
  /// - Parameter random: decides how many shard IDs are skipped. Shard IDs are also incarnations, and the lost ones are
  ///   not known, even those from an earlier restore of the same backup.
  package func recordRestore(
    random: UInt32, on executor: any Executor,
    reply: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.shardIDs.skip(Self.shardIDsToSkip(random: random))
    catalog.shardIDs.allocate(1, on: executor) {
      [self] result in
      guard case .success(let ids) = result else { return reply(result.failure) }
      RestoreRecorder(engine: self, id: ids[0].rawValue, executor: executor, reply: reply).run()
    }
  }

  static func shardIDsToSkip(random: UInt32) -> Int { 1 << 24 + Int(random) }
}

/// Adds one restore to the history of every stream.
private struct RestoreRecorder: Sendable {
  let engine: Engine
  let id: UInt64
  let executor: any Executor
  let reply: @Sendable (CatalogError?) -> Void

  /// Updates the streams a page at a time. The changes of a page share one sync.
  func run(after: String? = nil) {
    let page = engine.streams(prefix: "", after: after, limit: 1000)
    guard let last = page.last else { return reply(nil) }
    let all = JoinAll<CatalogError?>(page.count) { errors in
      if let error = errors.compactMap({ $0 }).first { return reply(error) }
      run(after: last.name)
    }
    for (index, stream) in page.enumerated() {
      ResourceChange(.stream, stream.name, engine, on: executor).edit(
        in: engine.catalog.streams, ifRevision: nil, reply: { all.finish(index, $0.failure) },
        by: { stream, document in document.restores.record(id: id, tails: stream.shards.map(\.tail))
        })
    }
  }
}
