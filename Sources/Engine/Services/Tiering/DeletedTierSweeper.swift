// Finds the tier entries whose streams were deleted, and has the tier remove their objects.
import EngineCore
import StorageTiering
import Wire

/// Comparing the entries with the catalog also finds a deletion that a crash interrupted. In a cluster, the first node
/// does it.
struct DeletedTierSweeper: Sendable {
  /// A round ends after this many failures, which usually mean that the bucket is down.
  private static let failuresMax = 8

  weak let engine: Engine?
  let tier: TieredStore
  let executor: any Executor
  let erasures: Confined<DeletedErasureSweeper>

  func schedule(entryCount: Int = 0) {
    executor.schedule(after: tier.options.checkInterval * (2 + entryCount / 500)) { sweep() }
  }

  private func sweep() {
    guard let engine, !engine.hasStopped else { return }
    executor.note("looking for the objects of deleted streams")
    let entries = tier.entries
    for failure in tier.failures where entries[failure.shard] == nil { tier.disown(failure.shard) }
    let cutoff = engine.services.time.now.earlier(by: tier.options.deleteAfter)
    let due = entries.filter { id, entry in
      entry.deletedAt ?? cutoff <= cutoff && isDeleted(id, of: entry.stream, engine)
    }
    let isFirst = engine.services.cluster.map { $0.ownerNodes.first == $0.node } ?? true
    let saved = tier.savedErasures.all
    guard isFirst, !due.isEmpty || !saved.isEmpty else {
      return schedule(entryCount: entries.count)
    }
    // An entry is created after its stream, so a catalog that is read later has the stream unless it was deleted.
    engine.catalog.catchUp(on: executor) { error in
      guard error == nil, engine.catalog.layout.refusal == nil else { return schedule() }
      let deleted = due.filter { isDeleted($0.key, of: $0.value.stream, engine) }
      erasures.value.sweep(saved) { collect(deleted.keys.ordered()[...], failures: 0) }
    }
  }

  private func isDeleted(_ id: ShardID, of name: String, _ engine: Engine) -> Bool {
    !engine.mayBeOutdated(stream: name)
      && engine.stream(named: name)?.shards.contains { $0.id == id } != true
  }

  private func collect(_ shards: ArraySlice<ShardID>, failures: Int) {
    guard let id = shards.first, failures < Self.failuresMax, engine?.hasStopped == false else {
      return schedule(entryCount: tier.entries.count)
    }
    tier.collectDeleted(id, on: executor) {
      collect(shards.dropFirst(), failures: failures + ($0 ? 0 : 1))
    }
  }
}
