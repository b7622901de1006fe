// Presents the catalog of an earlier format in the latest one, while nodes of the previous release still write to it.
import EngineCore
import Synchronization
import Wire

/// Only reads are converted. The previous release must be able to read the entries that this one writes.
final class ConvertingMeta: MetaStore, PurgingMetaStore {
  private let base: any MetaStore
  let migrations: Migrations
  private let hasSeenOldForm = Atomic(false)
  private let watchers = Mutex<[String: @Sendable (MetaChange) -> Void]>([:])

  init(_ base: any MetaStore, _ migrations: Migrations) {
    self.base = base
    self.migrations = migrations
  }

  func noteOldForm() { hasSeenOldForm.store(true, ordering: .relaxed) }

  /// Returns whether another node has written an entry in an earlier form since the last call.
  func takeHasSeenOldForm() -> Bool { hasSeenOldForm.exchange(false, ordering: .relaxed) }

  /// Reports a change that the upgrade has made in the underlying store, as if another node had made it.
  func announce(_ stored: MetaRecord, in bucket: String) {
    let record = migrations.converted(stored, in: bucket)
    if record != stored || migrations.isObsolete(stored, in: bucket) { noteOldForm() }
    let watcher = watchers.withLock { $0[bucket] }
    watcher?(MetaChange(key: record.key, value: record.value, revision: record.revision))
  }

  func list(_ bucket: String) throws(MetaError) -> [MetaRecord] {
    try base.list(bucket).map { migrations.converted($0, in: bucket) }.sorted { $0.key < $1.key }
  }

  /// Does not find an entry under the new key that a migration gives it.
  func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) {
    base.get(bucket, key, on: executor) { [migrations] result in
      reply(result.map { record in record.map { migrations.converted($0, in: bucket) } })
    }
  }

  func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {
    watchers.withLock { $0[bucket] = changed }
    base.watch(bucket) { [weak self] change in
      guard let value = change.value else { return changed(change) }
      self?.announce(
        MetaRecord(key: change.key, value: value, revision: change.revision), in: bucket)
    }
  }

  func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    base.put(bucket, key, value, if: condition, on: executor, reply: reply)
  }

  func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    base.delete(bucket, key, if: condition, on: executor, reply: reply)
  }

  func purgeTombstones(every interval: Duration, while isDue: @escaping @Sendable () -> Bool) {
    (base as? any PurgingMetaStore)?.purgeTombstones(every: interval, while: isDue)
  }

  func close(reply: @escaping @Sendable () -> Void) { base.close(reply: reply) }
}
