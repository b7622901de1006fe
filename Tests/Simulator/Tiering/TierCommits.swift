// Observes the tier entries that all processes write, and checks that none undoes an upload or a trim.
import Engine
import Wire

final class TierCommits {
  private let world: World
  private var latest: [ShardID: (entry: TierEntry, revision: Revision)] = [:]
  private(set) var counts = Counts()

  init(_ world: World) { self.world = world }

  func entry(of shard: ShardID) -> TierEntry? { latest[shard]?.entry }

  fileprivate func record(_ entry: TierEntry, of shard: ShardID, at revision: Revision) {
    world.note("tier of \(shard): \(entry.earliest)..<\(entry.end), local from \(entry.evicted)")
    if let (known, knownRevision) = latest[shard] {
      guard revision > knownRevision else { return }
      if entry.head != known.head {
        if entry.end == known.end { counts.merges += 1 } else { counts.uploads += 1 }
      }
      if entry.evicted > max(known.evicted, entry.earliest) { counts.evictions += 1 }
      if known.deletedAt == nil, entry.end < known.end || entry.earliest < known.earliest {
        world.violate("a commit of the tier is never undone", "\(shard): \(entry), was \(known)")
      }
    }
    latest[shard] = (entry, revision)
  }
}

/// The catalog as the tier of one process sees it.
final class WatchedTierMeta: MetaStore {
  private let base: any MetaStore
  private let commits: Held<TierCommits>
  private let dropsConditions: Bool

  /// - Parameter dropsConditions: Plants `ClusterBug.tierCommitUnconditional`.
  init(_ base: any MetaStore, _ commits: TierCommits, dropsConditions: Bool) {
    self.base = base
    self.commits = Held(commits)
    self.dropsConditions = dropsConditions
  }

  func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    base.put(bucket, key, value, if: dropsConditions ? .always : condition, on: executor) {
      [commits] result in
      if case .success(let revision) = result {
        commits.value.record(TierEntry.decode(value)!, of: ShardID(UInt64(key)!), at: revision)
      }
      reply(result)
    }
  }

  func list(_ bucket: String) throws(MetaError) -> [MetaRecord] { try base.list(bucket) }
  func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) { base.get(bucket, key, on: executor, reply: reply) }
  func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) { base.delete(bucket, key, if: condition, on: executor, reply: reply) }
  func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {
    base.watch(bucket, changed: changed)
  }
  func close(reply: @escaping @Sendable () -> Void) { base.close(reply: reply) }
}
