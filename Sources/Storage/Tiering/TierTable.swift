// This node's copy of the tier entries, and their changes by compare-and-set.
import StorageCore
import Synchronization
import Wire

/// A copy may be outdated, but was always durable. Methods that take an executor are called and reply on it.
final class TierTable: Sendable {
  private typealias Row = (entry: TierEntry, revision: Revision)
  private static let attemptsMax = 8

  let savedErasures: SavedErasures
  private let meta: any MetaStore
  private let rows = Mutex<[ShardID: Row]>([:])
  private let isClosed = Atomic<Bool>(false)

  init(_ meta: any MetaStore) throws(MetaError) {
    self.meta = meta
    savedErasures = SavedErasures(meta)
    for record in try meta.list(TierEntry.bucket) {
      savedErasures.keep(record.value, at: record.key)
      guard let number = UInt64(record.key) else { continue }
      guard let entry = TierEntry.decode(record.value) else {
        throw .failed("the catalog entry tiers/\(number) is corrupt")
      }
      keep(entry, of: ShardID(number), at: record.revision)
    }
    meta.watch(TierEntry.bucket) { [weak self] change in
      self?.savedErasures.keep(change.value, at: change.key)
      let entry = change.value.flatMap(TierEntry.decode)
      guard let number = UInt64(change.key), entry != nil || change.value == nil else { return }
      self?.keep(entry, of: ShardID(number), at: change.revision)
    }
  }

  subscript(shard: ShardID) -> TierEntry? { rows.withLock { $0[shard]?.entry } }

  var all: [ShardID: TierEntry] { rows.withLock { $0 }.mapValues(\.entry) }

  /// False once the store has closed. Nothing may then use the catalog or start work.
  var isOpen: Bool { !isClosed.load(ordering: .acquiring) }

  func close() { isClosed.store(true, ordering: .releasing) }

  private func keep(_ entry: TierEntry?, of shard: ShardID, at revision: Revision) {
    rows.withLock { rows in
      if let known = rows[shard], known.revision > revision { return }
      rows[shard] = entry.map { ($0, revision) }
    }
  }

  func refresh(_ shard: ShardID, on executor: any Executor, reply: @escaping Reply<Void>) {
    guard isOpen else { return reply(.failure(.gone)) }
    let (known, reply) = (rows.withLock { $0[shard]?.revision }, executor.confine(reply))
    meta.get(TierEntry.bucket, "\(shard)", on: executor) { [self] result in
      switch result {
      case .failure(let error): return reply(.failure(.lost("cannot read the catalog: \(error)")))
      case .success(nil): if let known { keep(nil, of: shard, at: known) }
      case .success(let record?):
        guard let entry = TierEntry.decode(record.value) else {
          return reply(.failure(.lost("the catalog entry tiers/\(shard) is corrupt")))
        }
        keep(entry, of: shard, at: record.revision)
      }
      reply(.success(()))
    }
  }

  /// Applies `change` to the entry, or to `initial` if there is none, and repeats that after a conflict. Replies with
  /// the resulting entry.
  func update(
    _ shard: ShardID, initial: TierEntry? = nil, attempt: Int = 1, on executor: any Executor,
    _ change: @escaping (inout TierEntry) -> Void, reply: @escaping Reply<TierEntry>
  ) {
    let row = rows.withLock { $0[shard] }
    guard isOpen, var entry = row?.entry ?? initial else { return reply(.failure(.gone)) }
    change(&entry)
    if Invariants.isEnabled { entry.checkInvariants() }
    guard entry != row?.entry else { return reply(.success(entry)) }
    let written = executor.confine { [self] (result: Result<Revision, MetaError>) in
      switch result {
      case .success(let revision):
        keep(entry, of: shard, at: revision)
        reply(.success(entry))
      case .failure(.conflict) where attempt < Self.attemptsMax:
        let retry: Reply<Void> = onLocalSuccess(else: reply) { [self] in
          update(shard, initial: initial, attempt: attempt + 1, on: executor, change, reply: reply)
        }
        refresh(shard, on: executor, reply: retry)
      case .failure(let error): reply(.failure(.lost("cannot write to the catalog: \(error)")))
      }
    }
    meta.put(
      TierEntry.bucket, "\(shard)", entry.encode(), if: row.map { .at($0.revision) } ?? .absent,
      on: executor, reply: written)
  }

  /// Deletes the entry, unless it has changed since it was `expected`.
  func delete(
    _ shard: ShardID, expected: TierEntry, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    guard isOpen, let row = rows.withLock({ $0[shard] }), row.entry == expected else {
      return reply(.success(()))
    }
    let reply = executor.confine(reply)
    meta.delete(TierEntry.bucket, "\(shard)", if: .at(row.revision), on: executor) { [self] _ in
      refresh(shard, on: executor, reply: reply)
    }
  }
}
