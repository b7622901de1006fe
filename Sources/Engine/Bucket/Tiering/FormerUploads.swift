// Accounts for the objects that former stores uploaded, and that this store's catalog has not committed.
import Engine
import Logging
import Synchronization
import Wire

/// Objects with records that this store lacks are kept and listed as a problem, until the operator discards them.
/// The others are deleted when this store has trimmed or deleted their records, after the grace period.
package final class FormerUploads: Sendable {
  private struct State {
    var notice: BucketNotice?
    /// The adopted stores, once it is known that no former store has records that this store lacks.
    var recovered: Set<String> = []
  }

  private typealias Shards = [ShardID: (stream: Stream, shard: Shard)]

  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(300))

  private let owner: BucketOwner
  private let context: BucketContext
  private let engine: Engine
  private let tier: TieredStore
  private let url: String
  private let discarded: [String]
  private let state = Mutex(State())

  /// Starts the surveys.
  /// - Parameter discarded: The stores whose unrecovered records the operator has given up.
  package init(
    _ owner: BucketOwner, _ engine: Engine, _ tier: TieredStore, url: String,
    discarding discarded: [String]
  ) {
    self.owner = owner
    self.engine = engine
    self.tier = tier
    self.url = url
    self.discarded = discarded
    context = owner.context
    // A large survey must not delay the claim's renewals, which run on the context's executor.
    if !owner.identity.predecessors.isEmpty { Task.detached { await self.run() } }
  }

  package var notice: BucketNotice? { state.withLock { $0.notice } }

  /// Whether the operator may still have to restore the latest snapshot of a former store. It can be the only one that
  /// describes the uploads of an earlier store.
  func needsSnapshot(of store: String) -> Bool { state.withLock { !$0.recovered.contains(store) } }

  private func run() async {
    let options = tier.options
    var (due, adopted, failures) = (Duration.zero, owner.identity.adopted, 0)
    while !context.isStopped {
      if !engine.maintainsBucket || owner.isFenced {
        due = .zero
        state.withLock { $0 = State() }
      } else if context.time.monotonic >= due || adopted != owner.identity.adopted {
        adopted = owner.identity.adopted
        var delay = options.sweepInterval
        do {
          if try await survey() {
            delay = min(delay, max(options.deleteAfter / 2, options.uploadInterval))
          }
          failures = 0
        } catch {
          failures += 1
          delay = Self.backoff.delay(afterFailures: failures)
          if failures % 20 == 3 {
            context.logger.warning("cannot check the uploads of former stores: \(error)")
          }
        }
        due = context.time.monotonic + delay
      }
      await context.sleep(.seconds(1))
    }
  }

  /// Returns whether any objects need another survey.
  private func survey() async throws -> Bool {
    let identity = owner.identity
    // The entries must be older than the listing.
    let (shards, entries) = (try await liveShards(), tier.entries)
    var rows = FormerShard.all(in: try context.entries(of: TierEntry.bucket))
    let bucket = BucketReader(owner.objects, on: context.executor)
    let listed = Dictionary(
      grouping: try await bucket.records(in: identity.predecessors), by: \.shard)
    var unrecovered: [String: Set<String>] = [:]
    var unused: [TierObject] = []
    var hasWork = false
    var readFailure: (any Error)?
    for (id, objects) in listed {
      var (leftovers, isIntact) = (objects, true)
      var expired: [TierObject] = []
      var inUse: Set<UInt64> = []
      if let entry = entries[id], shards[id] != nil {
        let all = try await objects + bucket.records(in: [identity.id], of: id)
        let index = TierIndex(entry, listed: all.filter { entry.stores[$0.store] != nil })
        leftovers =
          index.leftovers(besides: identity.id) + objects.filter { entry.stores[$0.store] == nil }
        isIntact = index.gaps.isEmpty
        inUse = Set(index.spans.map(\.object.id))
        expired = objects.filter { $0.end <= min(entry.purged, entry.stores[$0.store] ?? .zero) }
      }
      for store in Set(objects.map(\.store)) {
        let (own, isAdopted) = (
          leftovers.filter { $0.store == store }, identity.adopted.contains(store)
        )
        // Before a takeover, the row remembers a stream whose deletion leaves the objects behind.
        guard !own.isEmpty || !isAdopted else { continue }
        hasWork = hasWork || !own.isEmpty
        let key = FormerShard.key(store: store, shard: id)
        let name = shards[id]?.stream.name ?? entries[id]?.stream
        var row = rows.removeValue(forKey: key) ?? name.map { FormerShard(stream: $0) }
        // While objects are missing, a leftover may be the only copy of their records.
        let mayDelete = isAdopted && isIntact
        let isDiscarded = mayDelete && discarded.contains(store)
        // A deleted stream's committed objects keep their grace period.
        var committed = Offset.zero
        var merged: [TierObject] = []
        if var known = row {
          let end = entries[id]?.stores[store]
          known.accounted = max(known.accounted, end ?? .zero)
          do { row = try await advance(known, own, shards[id]) } catch { readFailure = error }
          if shards[id] == nil { committed = row?.accounted ?? .zero }
          // A merged object that also has records of this store expires with them, even if the others are discarded.
          merged = own.filter { $0.generation > 0 && $0.base < max(committed, end ?? .zero) }
          if isDiscarded, let last = merged.map(\.end).max(), last > row?.accounted ?? last {
            row?.accounted = last
          }
          try await context.update(TierEntry.bucket, key) { _ in row?.encoded }
        }
        let overdue = expired.filter { $0.store == store }
        let deletable = own.filter { !inUse.contains($0.id) }
        if isDiscarded {
          unused += overdue + deletable.filter { $0.end > committed && !merged.contains($0) }
        }
        if let row, own.allSatisfy({ $0.end <= row.accounted }) {
          if mayDelete { unused += overdue }
          let cutoff = context.time.now.earlier(by: tier.options.deleteAfter)
          if mayDelete, row.retiredAt <= cutoff {
            unused += deletable.filter { $0.end <= row.retired }
          }
        } else if !isDiscarded {
          unrecovered[store, default: []].insert(
            row?.stream ?? "(streams created after the backup)")
        }
      }
    }
    publish(unrecovered, of: identity)
    for object in unused { try await owner.guarded.delete(object.name) }
    for key in rows.keys { try await context.update(TierEntry.bucket, key) { _ in nil } }
    if let readFailure { throw readFailure }
    return hasWork
  }

  private func liveShards() async throws -> Shards {
    try await engine.catchUpIfClustered()
    var shards = Shards()
    var page = engine.streams(prefix: "", after: nil, limit: 1000)
    while let last = page.last {
      for stream in page {
        for shard in stream.shards { shards[shard.id] = (stream, shard) }
      }
      page = engine.streams(prefix: "", after: last.name, limit: 1000)
    }
    return shards
  }

  /// Compares one store's objects with the shard, which is nil if its stream was deleted.
  private func advance(_ row: FormerShard, _ objects: [TierObject], _ live: Shards.Value?)
    async throws -> FormerShard
  {
    var row = row
    guard let last = objects.max(by: { $0.end < $1.end }), let firstEnd = objects.map(\.end).min(),
      !engine.mayBeOutdated(stream: row.stream), engine.catalog.layout.refusal == nil
    else { return row }
    // A deletion can be the expiry of a stream whose settings were changed after the backup.
    if live == nil, row.accounted < last.end { return row }
    var trimmed = last.end
    // A view computes its changes again, so it lacks none.
    if let live, live.stream.document.view == nil {
      if row.accounted < last.end, try await !hasLastRecord(of: last, live.shard) { return row }
      trimmed = .zero
      if case .trimmed(let earliest) = try await read(before: firstEnd, live.shard) {
        trimmed = earliest
      }
    }
    row.accounted = max(row.accounted, last.end)
    if row.retired < firstEnd, trimmed >= firstEnd {
      (row.retired, row.retiredAt) = (trimmed, context.time.now)
    }
    return row
  }

  /// Two stores share their records up to the point of the copy. After it, they reuse offsets at different times.
  private func hasLastRecord(of object: TierObject, _ shard: Shard) async throws -> Bool {
    guard case .frames(let chunk) = try await read(before: object.end, shard) else { return false }
    var isSame = false
    chunk.forEachFrame { header, _ in
      if header.endOffset == object.end, header.timestamp == object.lastTime { isSame = true }
    }
    return isSame
  }

  private func read(before end: Offset, _ shard: Shard) async throws -> ReadOutcome {
    guard !context.isStopped else { throw LogError.gone }
    let outcome: ReadOutcome = await context.wait { [engine] reply in
      shard.executor.execute {
        engine.read(
          shard, from: Offset(end.rawValue - 1), bytesMax: 1, on: shard.executor, reply: reply)
      }
    }
    if case .failed(let error) = outcome { throw error }
    return outcome
  }

  /// - Parameter unrecovered: The names of the streams, by store.
  private func publish(_ unrecovered: [String: Set<String>], of identity: TierIdentity) {
    var next = State(recovered: unrecovered.isEmpty ? Set(identity.adopted) : [])
    if let store = unrecovered.keys.min() {
      let parts = unrecovered.sorted { $0.key < $1.key }.map { store, streams in
        "The former store \(store) uploaded records that this store lacks, in: "
          + streams.sorted().prefix(10).joined(separator: ", ")
          + (streams.count > 10 ? " and \(streams.count - 10) more." : ".")
      }
      let message = parts.joined(separator: " ") + " They are kept in the bucket."
      if notice?.message != message { context.logger.warning("\(message)") }
      next.notice = BucketNotice(
        .unrecoveredUploads, message,
        nextStep: """
          Run `millrace restore --from \(url) --snapshot \(store)+deleted --data DIR` with this \
          server's key and endpoint, serve DIR with --rehearse, and copy the records. Then \
          restart this server with \(identity.isRehearsal ? "--tier-take-over " : "")\
          --tier-discard-uploads \(store), which deletes them from the bucket.
          """, since: notice?.since ?? context.time.now)
    }
    state.withLock { [next] in $0 = next }
  }
}
