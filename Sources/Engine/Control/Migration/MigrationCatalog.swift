// Writes the target's metadata during a migration: the marker, the counters and the catalog documents.
import Wire

extension Migration {
  package static let buckets =
    CatalogContents.buckets + [
      TierEntry.bucket, ExpiryLosses.bucket, ErasureList.bucket, ErasureList.idBucket,
      ErasureHistory.bucket,
    ]

  enum Claim {
    case begun(MigrationMark)
    case finished(MigrationMark)
  }

  /// Returns the marker of an earlier run of this migration, or nil if the target is empty. Throws if the target
  /// contains anything else. Does not change the target.
  package func lookAtTarget() async throws(MigrationFailure) -> MigrationMark? {
    guard let record = try await get(MigrationMark.bucket, MigrationMark.key) else {
      try await checkIsEmpty()
      return nil
    }
    let mark: MigrationMark
    do { mark = try MigrationMark(record) } catch { throw catalogFailure("\(error)") }
    guard mark.source == (try await identity) else {
      throw MigrationFailure(
        "the target contains a migration from a different source: \(mark.origin)",
        "Choose a different cluster NAME for this migration.")
    }
    return mark
  }

  private var identity: String {
    get async throws(MigrationFailure) { try await readSource { $0.identity } }
  }

  /// Checks that the target is empty or belongs to this migration, and writes the marker if there is none.
  func claim(origin: String, now: Timestamp) async throws(MigrationFailure) -> Claim {
    if let mark = try await lookAtTarget() {
      return mark.isFinished ? .finished(mark) : .begun(mark)
    }
    let identity = try await identity
    let mark = MigrationMark(source: identity, origin: origin, begunAt: now, isFinished: false)
    guard try await put(MigrationMark.bucket, MigrationMark.key, mark.encoded, if: .absent) else {
      return try await claim(origin: origin, now: now)
    }
    do throws(MigrationFailure) {
      // A starting node claims an epoch and then checks for the marker. The migration does the reverse, so if both run
      // at once, at least one detects the other.
      guard try await get(ShardIDBlock.bucket, CatalogContents.epochKey) == nil else {
        throw Self.isInUse
      }
    } catch {
      try await delete(MigrationMark.bucket, MigrationMark.key)
      throw error
    }
    return .begun(mark)
  }

  private static let isInUse = MigrationFailure(
    "the target is not empty: a cluster uses it or has used it",
    "Choose a cluster NAME that no node has been started with. Two stores cannot be merged.")

  private func checkIsEmpty() async throws(MigrationFailure) {
    for bucket in Self.buckets {
      guard try list(bucket).isEmpty else { throw Self.isInUse }
    }
    guard try await shardLogs().isEmpty, try await shardLogs(prefix: PoolID.prefix).isEmpty else {
      throw Self.isInUse
    }
  }

  /// Claims an epoch above all those of the source and the target, which fences earlier runs.
  func claimEpoch() async throws(MigrationFailure) -> Epoch {
    let sourceEpoch = try await readSource {
      Self.number(in: $0.documents, CatalogContents.epochKey)
    }
    while true {
      let record = try await get(ShardIDBlock.bucket, CatalogContents.epochKey)
      let targetEpoch = record.map(Self.number) ?? 0
      guard let targetEpoch else { throw Self.isInUse }
      let next = max(sourceEpoch, targetEpoch) + 1
      let condition = record.map { MetaCondition.at($0.revision) } ?? .absent
      let value = Array(String(next).utf8)
      if try await put(ShardIDBlock.bucket, CatalogContents.epochKey, value, if: condition) {
        return Epoch(next)
      }
    }
  }

  /// Returns whether the target uses pools, which an earlier run may have decided.
  func enablePools() async throws(MigrationFailure) -> Bool {
    typealias Flag = StoreLayout.Flag
    guard options.pools.isEnabledInNewCluster else {
      return try await get(Flag.bucket, Flag.pools.rawValue) != nil
    }
    return try await put(Flag.bucket, Flag.pools.rawValue, Flag.value, if: .always)
  }

  private static func number(_ record: MetaRecord) -> UInt64? {
    UInt64(String(decoding: record.value, as: UTF8.self))
  }

  private static func number(in documents: [String: [MetaRecord]], _ key: String) -> UInt64 {
    documents[ShardIDBlock.bucket]?.first { $0.key == key }.flatMap(number) ?? 0
  }

  /// Advances the target's revisions past the source's, so that a revision that a client still holds cannot match a
  /// different document. Placeholder messages use up the sequence numbers, and only the last one is retained.
  func advanceRevisions() async throws(MigrationFailure) {
    let last = try await readSource { source in
      source.documents.values.joined().map(\.revision.rawValue).max() ?? 0
    }
    // A cluster uses up a number for every read of its catalog, so an old one would take days. Its entries are then
    // sparse among the numbers, and a later revision of the same entry is unlikely to hit the same one.
    guard last <= Self.skippedRevisionsMax else { return }
    let run = nextRun()
    var (sent, reached) = (0, UInt64(0))
    while reached <= last {
      let count = min(Int(last - reached) + 1, Self.callsAtOnce)
      let highest = await withTaskGroup(of: UInt64?.self) { group in
        for number in sent..<(sent + count) {
          group.addTask { await self.mark("\(run) \(number)") }
        }
        var highest: UInt64?
        for await sequence in group { highest = max(highest ?? 0, sequence ?? 0) }
        return highest
      }
      guard let highest, highest > 0 else { throw catalogFailure("no write succeeded") }
      (sent, reached) = (sent + count, max(reached, highest))
    }
  }

  private func mark(_ id: String) async -> UInt64? {
    let result = await withCheckedContinuation { continuation in
      logs.append(
        [], to: JetStreamMeta.markerSubject, of: JetStreamMeta.log, if: .anything, messageID: id,
        isRemoval: false, on: executor
      ) { continuation.resume(returning: $0) }
    }
    return try? result.get()
  }

  /// The maximum number of requests in flight. Sending them concurrently hides the network latency.
  private static let callsAtOnce = 64
  private static let skippedRevisionsMax: UInt64 = 200_000

  /// Makes the target's catalog equal to the source's, and removes the entries that were deleted since an earlier run.
  func writeCatalog(now: Timestamp) async throws(MigrationFailure) {
    var documents = try await readSource { $0.documents }
    var nextShard = Self.number(in: documents, ShardIDBlock.key)
    if try await readSource({ $0.isRestored }) {
      nextShard += UInt64(Engine.shardIDsToSkip(random: UInt32(truncatingIfNeeded: nextRun())))
      try recordRestore(id: nextShard, in: &documents[StoredStream.bucket, default: []])
      nextShard += 1
    }
    // The source can be started again, so the cluster must not own its objects until it takes over.
    documents[TierIdentity.bucket] = documents[TierIdentity.bucket]?.map { record in
      guard record.key == TierIdentity.key, let identity = TierIdentity(decoding: record.value)
      else { return record }
      let id = TierIdentity.newID(now: now, random: UInt32(truncatingIfNeeded: nextRun()))
      return MetaRecord(
        key: record.key, value: identity.succeeded(by: id).encoded, revision: record.revision)
    }
    // From the counters bucket, this copies only the format version.
    for bucket in Self.buckets {
      let isCopied: (MetaRecord) -> Bool = {
        bucket != StoreFormat.bucket || $0.key == StoreFormat.key
      }
      let wanted = (documents[bucket] ?? []).filter(isCopied)
      let stored = Dictionary(
        uniqueKeysWithValues: try list(bucket).filter(isCopied).map { ($0.key, $0.value) })
      let names = Set(wanted.map(\.key))
      for key in stored.keys.sorted() where !names.contains(key) { try await delete(bucket, key) }
      try await putAll(bucket, wanted.filter { stored[$0.key] != $0.value })
    }
    // Copying the counter ensures that no shard ID is reused.
    guard nextShard > 0 else { return }
    _ = try await put(
      ShardIDBlock.bucket, ShardIDBlock.key, Array(String(nextShard).utf8), if: .always)
  }

  /// Does what the first server on the directory would have done in `Engine.recordRestore`.
  private func recordRestore(id: UInt64, in streams: inout [MetaRecord]) throws(MigrationFailure) {
    let tails = Dictionary(uniqueKeysWithValues: plan.shards.map { ($0.id, $0.tail) })
    for (index, record) in streams.enumerated() {
      do throws(CatalogLoadError) {
        var stream = try StoredStream(name: record.key, decoding: record.value)
        stream.restores.record(id: id, tails: stream.shards.map { tails[$0] ?? .zero })
        streams[index].value = stream.encoded
      } catch {
        throw catalogFailure("\(error)")
      }
    }
  }

  private func putAll(_ bucket: String, _ records: [MetaRecord]) async throws(MigrationFailure) {
    let failure = await withTaskGroup(of: MigrationFailure?.self) { group in
      var failure: MigrationFailure?
      for (index, record) in records.enumerated() {
        if index >= Self.callsAtOnce { failure = await group.next().flatMap { $0 } ?? failure }
        guard failure == nil else { break }
        group.addTask {
          do throws(MigrationFailure) {
            _ = try await self.put(bucket, record.key, record.value, if: .always)
            return nil
          } catch {
            return error
          }
        }
      }
      while let ended = await group.next() { failure = failure ?? ended }
      return failure
    }
    if let failure { throw failure }
  }

  /// Marks the migration as finished, which allows nodes to start.
  func finish(_ mark: MigrationMark, _ epoch: Epoch) async throws(MigrationFailure) {
    var finished = mark
    (finished.isFinished, finished.epoch) = (true, String(epoch.rawValue))
    _ = try await put(MigrationMark.bucket, MigrationMark.key, finished.encoded, if: .always)
  }

  /// Removes the logs of shards that an earlier run copied and that have since been deleted from the source. The
  /// cluster purges such shards from its pools by itself.
  func removeStrays() async throws(MigrationFailure) {
    let wanted = Set(plan.shards.map { ShardLogNames($0.id).log })
    for log in try await shardLogs() where !wanted.contains(log) {
      let result = await withCheckedContinuation { continuation in
        logs.remove(log, on: executor) { continuation.resume(returning: $0) }
      }
      if case .failure(let error) = result { throw catalogFailure("\(error)") }
    }
  }

  private func shardLogs(prefix: String = ShardLogNames.prefix) async throws(MigrationFailure)
    -> [ReplicatedLogName]
  {
    let result = await withCheckedContinuation { continuation in
      logs.names(prefix: prefix, on: executor) { continuation.resume(returning: $0) }
    }
    do { return try result.get() } catch { throw catalogFailure("\(error)") }
  }

  // MARK: The metadata store

  private func catalogFailure(_ reason: String) -> MigrationFailure {
    MigrationFailure(
      "the catalog of the target failed: \(reason)",
      "Check that the NATS servers are healthy, then run this command again to resume.")
  }

  private func list(_ bucket: String) throws(MigrationFailure) -> [MetaRecord] {
    do { return try meta.list(bucket) } catch { throw catalogFailure("\(error)") }
  }

  private func get(_ bucket: String, _ key: String) async throws(MigrationFailure) -> MetaRecord? {
    let result = await withCheckedContinuation { continuation in
      meta.get(bucket, key, on: executor) { continuation.resume(returning: $0) }
    }
    do { return try result.get() } catch { throw catalogFailure("\(error)") }
  }

  /// Returns false if the condition failed.
  private func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition
  ) async throws(MigrationFailure) -> Bool {
    let result = await withCheckedContinuation { continuation in
      meta.put(bucket, key, value, if: condition, on: executor) {
        continuation.resume(returning: $0)
      }
    }
    switch result {
    case .success: return true
    case .failure(.conflict): return false
    case .failure(let error): throw catalogFailure("\(error)")
    }
  }

  private func delete(_ bucket: String, _ key: String) async throws(MigrationFailure) {
    let result = await withCheckedContinuation { continuation in
      meta.delete(bucket, key, if: .always, on: executor) { continuation.resume(returning: $0) }
    }
    if case .failure(let error) = result { throw catalogFailure("\(error)") }
  }
}
