// This node's copy of the catalog entries that keep a stream's pending erasures after its deletion.
import StorageCore
import Synchronization
import Wire

/// An entry is written before the deletion, so its stream may still exist. The Engine defines the values.
package final class SavedErasures: Sendable {
  package static let prefix = "erasure-"

  private let meta: any MetaStore
  private let rows = Mutex<[String: (value: [UInt8], failure: TierFailure?)]>([:])

  init(_ meta: any MetaStore) { self.meta = meta }

  package var all: [String: [UInt8]] { rows.withLock { $0 }.mapValues { $0.value } }
  var failures: [TierFailure] { rows.withLock { $0 }.values.compactMap { $0.failure } }

  /// Ignores the keys of other kinds of entries.
  func keep(_ value: [UInt8]?, at key: String) {
    guard key.hasPrefix(Self.prefix) else { return }
    rows.withLock { rows in rows[key] = value.map { ($0, nil) } }
  }

  package func save(
    _ value: [UInt8], incarnation: UInt64, generation: UInt64, on executor: any Executor,
    reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    let key = "\(Self.prefix)\(incarnation)-\(generation)"
    meta.put(TierEntry.bucket, key, value, if: .always, on: executor) { [self] result in
      if case .success = result { keep(value, at: key) }
      reply(result)
    }
  }

  /// The entry remains in `all` if that fails.
  package func remove(_ key: String, on executor: any Executor, then: @escaping () -> Void) {
    let then = Confined(then, to: executor)
    meta.delete(TierEntry.bucket, key, if: .always, on: executor) { [self] result in
      if case .success = result { keep(nil, at: key) }
      then.value()
    }
  }

  /// Lists a problem until the entry is removed.
  package func report(_ reason: String, for key: String, stream: String, now: Timestamp) {
    rows.withLock { rows in
      let since = rows[key]?.failure?.since ?? now
      rows[key]?.failure = TierFailure(
        kind: .erasure, stream: stream, shard: ShardID(0), reason: reason, since: since)
    }
  }
}
