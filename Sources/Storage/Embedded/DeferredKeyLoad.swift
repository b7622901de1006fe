// Reads a shard's stored idempotency keys in pages, after the shard was opened.
import StorageCore
import Synchronization
import Wire

/// Checkpoints and the opening of other shards run between two pages. The result is still complete, because the
/// shard's owner appends no key until it has the result, and a checkpoint deletes only expired keys.
final class DeferredKeyLoad: Sendable {
  /// A shard with more keys than this is opened without them.
  static let firstPageKeys = 8192
  /// Reading this many keys takes about ten milliseconds.
  private static let pageKeys = 65_536

  private let scan: Mutex<SQLiteKeyTables.Scan>
  /// The stamps in the write-ahead log, which follow the stored keys.
  private let logged: [StampedRange]

  init(continuing scan: SQLiteKeyTables.Scan, followedBy logged: [StampedRange]) {
    self.scan = Mutex(scan)
    self.logged = logged
  }

  /// Must be called on the lane's executor, and replies on any executor. It may be called again after a failure.
  func run(on lane: Confined<Lane>, reply: @escaping ShardRecovery.KeysReply) {
    guard !lane.value.isClosed else { return reply(.failure(.gone)) }
    let checkpointer = lane.value.context.checkpointer
    lane.value.hurryBackgroundJobs()
    lane.value.context.checkpointExecutor.execute { [self] in
      do throws(MetaError) {
        guard let keys = try readPage(from: checkpointer) else {
          return lane.executor.execute { self.run(on: lane, reply: reply) }
        }
        reply(.success(keys))
      } catch {
        reply(.failure(.device("\(error)")))
      }
    }
  }

  /// Returns all keys if the page was the last.
  private func readPage(from checkpointer: Checkpointer) throws(MetaError) -> ShardKeys? {
    guard let store = checkpointer.store as? SQLiteCheckpoint else {
      preconditionFailure("only SQLite reads keys in pages")
    }
    let stored = try scan.withLock { scan throws(MetaError) -> ShardKeys? in
      try store.advance(&scan, keysMax: Self.pageKeys)
      return scan.isFinished ? scan.keys : nil
    }
    guard var keys = stored else { return nil }
    for stamp in logged { keys.append(keyOf: stamp) }
    return keys
  }
}
