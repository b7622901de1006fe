// The files that a backup consists of, and the ways in which a backup can fail.
import NIOCore
import StorageCore
import Synchronization
import Wire

package enum BackupFailure: Error, Sendable, Equatable {
  /// Another backup is in progress.
  case isRunning
  case stopping
  /// The commits in flight did not complete in time, in any attempt to pause the store.
  case noQuiet
  /// The disk is nearly full, and the backup holds space that deletions would otherwise have freed.
  case noSpace
  case failed(String)

  package init(_ error: DiskError) { self = error.kind == .full ? .noSpace : .failed("\(error)") }
}

package enum BackupFiles {
  /// Deleted when the backup ends, or at the next startup after a crash.
  package static let root = "backup"
  package static let catalog = "\(root)/catalog.db"
  package static func directory(_ lane: Int) -> String { "\(root)/\(lane)" }
  package static func checkpoint(_ lane: Int) -> String { "\(directory(lane))/checkpoint.db" }
  package static func log(_ lane: Int, slot: Int) -> String { "\(directory(lane))/wal-\(slot).log" }
}
