// The interface for removing the bytes of erased records from a store.
import Wire

package protocol ScrubbingStore {
  /// Replaces the records that `mask` matches with placeholders, in every file or object of an open shard. The caller
  /// repeats the call until it is done, one at a time for each shard. *(shard's executor; replies there)*
  func scrub(_ shard: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void)

  /// Removes every byte of the records before `end` from the files of an open journal shard, which is already trimmed
  /// at least that far. The caller repeats the call until it is done, one at a time for each shard.
  /// *(shard's executor; replies there)*
  func removeTrimmed(
    _ shard: ShardID, before end: Offset, reply: @escaping @Sendable (ScrubOutcome) -> Void)
}

package enum ScrubOutcome: Sendable {
  /// The store no longer holds any byte of the records.
  case done
  case waiting(ScrubFailure)

  package var isDone: Bool { if case .done = self { true } else { false } }
}

/// The reason that an attempt has not removed all erased records. A later attempt may succeed.
package enum ScrubFailure: Error {
  case unsupportedStore
  case shardRemoved
  case shardMoving
  case shardReopening
  case openFailed(any Error)

  // MARK: The embedded store

  case storeClosing
  case backupRunning
  case checkpointsFailing(lastFailure: String)
  case walNotOverwritten
  case sweeping
  case diskFull
  case rewriteFailed(DiskError)
  case deleteFailed(DiskError)
  case segmentUnreadable(LogError, end: Offset)
  case segmentMissing(path: String, end: Offset)

  // MARK: NATS

  /// The records can be purged once the shard is trimmed up to `until`, or up to its tail if that is nil.
  case retained(until: Offset?)
  /// The shard's relocation to a new log has not completed. The error's description has full sentences.
  case relocation(any Error)

  // MARK: Object storage

  case bucket(LogError)
}

extension ScrubFailure: CustomStringConvertible {
  /// Full sentences for the status of an erasure.
  package var description: String {
    switch self {
    case .unsupportedStore: "This store cannot remove single records. Delete the stream instead."
    case .shardRemoved: "The shard was removed."
    case .shardMoving: "The shard is moving to another node."
    case .shardReopening: "The shard is being reopened."
    case .openFailed(let error): "The shard cannot be opened: \(error)."
    case .storeClosing: "The server is restarting."
    case .backupRunning: "A backup is reading the files. The removal continues when it ends."
    case .checkpointsFailing(let lastFailure): "Checkpoints are failing: \(lastFailure)."
    case .walNotOverwritten: "A write-ahead log file cannot be overwritten. Check the disk."
    case .sweeping: "Their bytes are being removed from the files."
    case .diskFull: "The disk has no space for a copy of a segment. Free disk space."
    case .rewriteFailed(let error): "A segment cannot be rewritten: \(error)."
    case .deleteFailed(let error): "A file cannot be deleted: \(error)."
    case .segmentUnreadable(let error, let end):
      "A segment cannot be read: \(error). Restore the file, or trim the shard up to offset \(end)."
    case .segmentMissing(let path, let end):
      "The file \(path) is missing. Restore the file, or trim the shard up to offset \(end)."
    case .retained(let end):
      "NATS holds the records until retention or tiering passes them. To finish sooner, enable "
        + "tiering with a short local window, or trim the shard up to "
        + (end.map { "offset \($0)." } ?? "its tail.")
    case .relocation(let error): "\(error)"
    case .bucket(let error): "The records may still be in the bucket: \(error)."
    }
  }
}
