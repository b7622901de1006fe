// Rewrites a stored catalog in the latest format.
import EngineCore
import Wire

/// The store changes one entry at a time, so the version entry has two steps. The first makes earlier releases refuse
/// the store and names the format that is being left. After a crash or a failed write, the next run continues.
package struct CatalogMigration: Sendable {
  /// The writes of a batch share a sync, and fit into the emergency reserve of a full disk.
  private static let batchSize = 128
  private static let reportInterval = Duration.seconds(1)

  let meta: any MetaStore
  let executor: any Executor
  private let time: any TimeSource
  private let report: @Sendable (String) -> Void
  /// Receives each entry that was written, with its bucket.
  var written: @Sendable (MetaRecord, String) -> Void = { _, _ in }

  /// - Parameter report: Receives messages about the progress.
  package init(
    _ meta: any MetaStore, on executor: any Executor, time: any TimeSource,
    report: @escaping @Sendable (String) -> Void
  ) {
    self.meta = meta
    self.executor = executor
    self.time = time
    self.report = report
  }

  /// Gives a store that has never been used the latest format, and migrates any other.
  /// - Throws: `.store(.conflict)` if other nodes have changed entries meanwhile. The run can then be repeated.
  package func run() async throws(CatalogLoadError) {
    let migrations = try Migrations(for: meta)
    guard !migrations.isEmpty else { return }
    guard try !list(StoreFormat.bucket).isEmpty else { return try await setFormat() }
    // An entry is overwritten only if its replacement is known to be readable.
    _ = try migrations.loadCatalog(meta.list)
    let change = "from format \(migrations.from) to format \(StoreFormat.latest)"
    report("migrating the store \(change)")
    try await setFormat(migratingFrom: migrations.from)
    try await convertEntries(migrations)
    try await setFormat()
    report("migrated the store \(change)")
  }

  /// Rewrites the entries that have an earlier form, verifies that none is left, and deletes the obsolete ones.
  func convertEntries(_ migrations: Migrations) async throws(CatalogLoadError) {
    try await rewrite(try await findOutdated(migrations))
    guard try await findOutdated(migrations).isEmpty else { throw .store(.conflict(nil)) }
    for bucket in migrations.buckets {
      for record in try list(bucket) where migrations.isObsolete(record, in: bucket) {
        try await delete(record.key, in: bucket)
      }
    }
  }

  private typealias Rewrite = (entry: CatalogEntry, condition: MetaCondition)

  /// Returns the converted entries that the store does not have yet.
  private func findOutdated(_ migrations: Migrations) async throws(CatalogLoadError) -> [Rewrite] {
    // This read makes the lists include the latest changes of all nodes.
    _ = try await call { meta.get(StoreFormat.bucket, StoreFormat.key, on: executor, reply: $0) }
    var outdated: [Rewrite] = []
    for bucket in migrations.buckets {
      let records = try list(bucket)
      let stored = Dictionary(uniqueKeysWithValues: records.map { ($0.key, $0.value) })
      for record in records {
        let new = migrations.converted(record, in: bucket)
        guard stored[new.key] != new.value else { continue }
        let entry = CatalogEntry(bucket: bucket, key: new.key, value: new.value)
        outdated.append((entry, new.key == record.key ? .at(record.revision) : .always))
      }
    }
    return outdated
  }

  private func rewrite(_ rewrites: [Rewrite]) async throws(CatalogLoadError) {
    var reportedAt = time.monotonic
    for start in stride(from: 0, to: rewrites.count, by: Self.batchSize) {
      if time.monotonic - reportedAt >= Self.reportInterval {
        report("migrated \(start) of \(rewrites.count) catalog entries")
        reportedAt = time.monotonic
      }
      let batch = rewrites.dropFirst(start).prefix(Self.batchSize)
      let errors: [MetaError?] = await withCheckedContinuation { continuation in
        let all = JoinAll<MetaError?>(batch.count) { continuation.resume(returning: $0) }
        for (index, (entry, condition)) in batch.enumerated() {
          put(entry, if: condition) { all.finish(index, $0.failure) }
        }
      }
      // An entry that another node has changed is examined again by the verification.
      for case let error? in errors {
        guard case .conflict = error else { throw .store(error) }
      }
    }
  }

  private func setFormat(migratingFrom: Int? = nil) async throws(CatalogLoadError) {
    let format = StoreFormat(StoreFormat.latest, migratingFrom: migratingFrom)
    try await put(
      CatalogEntry(bucket: StoreFormat.bucket, key: StoreFormat.key, value: format.encoded))
  }
}

// MARK: - Requests to the store

extension CatalogMigration {
  func list(_ bucket: String) throws(CatalogLoadError) -> [MetaRecord] {
    do { return try meta.list(bucket) } catch { throw .store(error) }
  }

  func put(_ entry: CatalogEntry) async throws(CatalogLoadError) {
    _ = try await call { put(entry, if: .always, reply: $0) }
  }

  func delete(_ key: String, in bucket: String) async throws(CatalogLoadError) {
    try await call { meta.delete(bucket, key, if: .always, on: executor, reply: $0) }
  }

  private func put(
    _ entry: CatalogEntry, if condition: MetaCondition,
    reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    meta.put(entry.bucket, entry.key, entry.value, if: condition, on: executor) { result in
      if case .success(let revision) = result {
        written(MetaRecord(key: entry.key, value: entry.value, revision: revision), entry.bucket)
      }
      reply(result)
    }
  }

  private func call<Value: Sendable>(
    _ request: (@escaping @Sendable (Result<Value, MetaError>) -> Void) -> Void
  ) async throws(CatalogLoadError) -> Value {
    let result = await withCheckedContinuation { continuation in
      request { continuation.resume(returning: $0) }
    }
    return try result.mapError(CatalogLoadError.store).get()
  }
}
