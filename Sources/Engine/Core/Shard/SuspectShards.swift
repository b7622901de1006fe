// Collects the shards whose owner has failed to open or read them, until a background check examines them.
import Synchronization
import Wire

/// Thread-safe. One failure proves nothing, because a failover or an election in NATS also causes failures.
package final class SuspectShards: Sendable {
  package struct Suspect: Sendable {
    package weak var shard: Shard?
    /// The record that could not be read, or nil if the log could not be opened.
    package var offset: Offset?
  }

  private let suspects = Mutex<[ShardID: Suspect]>([:])

  package func add(_ shard: Shard, at offset: Offset?) {
    suspects.withLock { $0[shard.id] = Suspect(shard: shard, offset: offset) }
  }

  /// Adds a cluster's shard if the read has failed, or has skipped records that no trim covers.
  func observe(_ outcome: ReadOutcome, of shard: Shard, from: Offset) {
    switch outcome {
    case .failed: add(shard, at: from)
    case .trimmed(let next) where next > shard.earliest: add(shard, at: Offset(next.rawValue - 1))
    default: break
    }
  }

  package func removeAll() -> [Suspect] {
    Array(suspects.withLock { exchange(&$0, with: [:]) }.values)
  }
}

extension OwnerServices {
  /// - Parameter offset: Nil if the log could not be opened.
  func suspect(_ shard: Shard, at offset: Offset? = nil, after error: LogError) {
    switch error {
    case .device: suspects.add(shard, at: offset)
    // The embedded store and the tier report these errors themselves.
    case .damaged, .lost, .bucket: if cluster != nil { suspects.add(shard, at: offset) }
    case .fenced, .full, .gone: break
    }
  }
}
