// Deletes a lane's surplus log files and the files that it kept for a backup. Blocks.
//
// Both kinds of file hold records. Their deletion may fail and is not synced, so an erasure has to complete it.
import StorageCore
import Synchronization
import Wire

/// Runs on the lane's checkpoint executor, except for `backupBegan`.
final class LaneFileDeleter: Sendable {
  private let lane: Int
  private let disk: any Disk
  /// The log files that could not be deleted.
  private let undeletedSlots = Mutex<Set<Int>>([])
  private let isBackupUndeleted = Atomic(false)

  init(lane: Int, disk: any Disk) {
    self.lane = lane
    self.disk = disk
  }

  /// A file that cannot be deleted is left to the next erasure or startup.
  func deleteLogs(_ slots: [Int]) {
    undeletedSlots.withLock { $0.formUnion(slots) }
    guard (try? LogFileList.forget(slots, disk, lane: lane)) != nil else { return }
    for slot in slots { try? deleteUnlistedLog(slot) }
  }

  /// Call this before creating a log file, which would otherwise inherit the records of an undeleted one.
  func clear(slot: Int) throws(DiskError) {
    guard undeletedSlots.withLock({ $0.contains(slot) }) else { return }
    try LogFileList.forget([slot], disk, lane: lane)
    try deleteUnlistedLog(slot)
  }

  private func deleteUnlistedLog(_ slot: Int) throws(DiskError) {
    try disk.remove(LaneFiles.log(lane, slot: slot))
    _ = undeletedSlots.withLock { $0.remove(slot) }
  }

  func deleteBackupFiles() throws(DiskError) {
    isBackupUndeleted.store(true, ordering: .relaxed)
    try disk.remove(BackupFiles.directory(lane))
    isBackupUndeleted.store(false, ordering: .relaxed)
  }

  /// A backup deletes the files of the previous one before it begins.
  func backupBegan() { isBackupUndeleted.store(false, ordering: .relaxed) }

  /// Repeats the deletions that failed, and makes all deletions durable, including those of former lanes at startup.
  func finishDeletions() throws(DiskError) {
    for slot in undeletedSlots.withLock({ $0 }).ordered() { try clear(slot: slot) }
    if isBackupUndeleted.load(ordering: .relaxed) { try deleteBackupFiles() }
    for directory in [LaneFiles.directory(lane), LaneFiles.root, BackupFiles.root, ""] {
      do {
        try disk.syncDirectory(directory)
      } catch {
        guard error.kind == .notFound else { throw error }
      }
    }
  }
}
