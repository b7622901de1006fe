// A lane's part in a backup: pauses commits, takes a snapshot and keeps the files that the backup has yet to read.
import StorageCore
import Synchronization
import Wire

/// The state of a lane at a backup's snapshot.
package struct LaneSnapshot: Sendable {
  package struct Log: Sendable {
    package var slot: Int
    package var handle: SharedFile
    /// Nil if the file was found by recovery and has not been written to since.
    package var bytes: Int?
    /// The sequence number of the file's last group.
    package var last: UInt64
  }
  package var number: Int
  var salt: UInt64
  var blockBytes: Int
  package var logs: [Log]
  /// Trimmed segments, whose files may already be deleted.
  package var trimmed: [SegmentCheckpoint]
  package var removed: [ShardID]
  package var pacer: Pacer?
}

/// Keeps the files of segments that are trimmed or deleted before a backup has read them.
package struct RetainedSegments: Sendable {
  /// Tracks whether the backup holds such files, so that it can be aborted when disk space runs low.
  final class Usage: Sendable {
    private let isInUse = Atomic<Bool>(false)
    private let abort: @Sendable (BackupFailure) -> Void
    init(_ abort: @escaping @Sendable (BackupFailure) -> Void) { self.abort = abort }
    func markInUse() { isInUse.store(true, ordering: .relaxed) }
    func abortIfInUse() { if isInUse.exchange(false, ordering: .relaxed) { abort(.noSpace) } }
  }

  let lane: Int
  let usage: Usage
  /// Segments created after the snapshot, which the backup does not need.
  var newSegments: Set<String> = []

  package static func path(_ lane: Int, _ records: String) -> String {
    let names = records.split(separator: "/").suffix(2)
    return "\(BackupFiles.directory(lane))/\(names.joined(separator: "-"))"
  }

  /// Moves the file into the backup's directory. If the backup has ended, that fails and the file is deleted.
  func retain(_ records: String, _ disk: any Disk) {
    guard !newSegments.contains(records) else { return }
    if (try? disk.rename(records, to: Self.path(lane, records))) != nil { usage.markInUse() }
  }
}

package final class LaneBackup {
  private unowned let lane: Lane
  private var whenDrained: (@Sendable (Bool?) -> Void)?
  private var drainTimer: ScheduledJob?
  private var whenCheckpointed: [@Sendable () -> Void] = []
  private var pinned: WALReader?
  private(set) var pausesCommits = false
  private(set) var pausesCheckpoints = false
  /// Set from the snapshot until the end of the backup.
  private(set) var retained: RetainedSegments?

  init(_ lane: Lane) { self.lane = lane }

  /// Whether a backup may have read the catalog, and has yet to read the checkpoint store.
  var isTakingSnapshot: Bool { pausesCommits || pausesCheckpoints }

  /// Requests a checkpoint, and replies when the running one has succeeded or failed.
  package func checkpoint(then reply: @escaping @Sendable (()) -> Void) {
    lane.checkpoints.request()
    guard lane.checkpoints.isRunning, !lane.isClosing else { return reply(()) }
    whenCheckpointed.append { reply(()) }
  }

  func checkpointEnded() {
    let waiting = whenCheckpointed
    whenCheckpointed = []
    for reply in waiting { reply() }
  }

  /// Replies with true once no commit is in flight, false after `limit`, or nil if the lane is closing.
  package func pauseCommits(within limit: Duration, then reply: @escaping @Sendable (Bool?) -> Void)
  {
    guard !lane.isClosing else { return reply(nil) }
    pausesCommits = true
    guard lane.committer.isCommitting else { return reply(true) }
    whenDrained = reply
    drainTimer = lane.executor.schedule(after: limit) { [lane = lane.confined] in
      lane.value.backup.endDraining(false)
    }
  }

  func commitsDrained() { endDraining(true) }

  private func endDraining(_ isDrained: Bool?) {
    guard let reply = whenDrained else { return }
    whenDrained = nil
    drainTimer?.cancel()
    reply(isDrained)
  }

  package func resumeCommits() {
    pausesCommits = false
    lane.committer.startCommit()
  }

  /// Captures the paused lane, resumes its commits and pauses its checkpoints. Returns nil if the lane is closing.
  package func snapshot(_ abort: @escaping @Sendable (BackupFailure) -> Void) -> LaneSnapshot? {
    guard pausesCommits, !lane.isClosing else { return nil }
    pausesCheckpoints = true
    lane.deleter.backupBegan()
    pinned = lane.log.pin()
    retained = RetainedSegments(lane: lane.context.number, usage: RetainedSegments.Usage(abort))
    let deletions = lane.checkpoints.pendingDeletions
    var snapshot = LaneSnapshot(
      number: lane.context.number, salt: lane.context.salt, blockBytes: lane.options.walBlockBytes,
      logs: [], trimmed: deletions.segments, removed: deletions.shards, pacer: lane.context.pacer)
    for file in lane.log.files {
      let last: UInt64
      switch file.state {
      case .free: continue
      case .active: last = lane.log.durable
      case .sealed(let group): last = group
      }
      // The write position is unknown for files that recovery found.
      let bytes = file.commits > 0 || file.state == .active ? file.position : nil
      guard bytes != 0 else { continue }
      snapshot.logs.append(
        LaneSnapshot.Log(slot: file.slot, handle: file.handle, bytes: bytes, last: last))
    }
    resumeCommits()
    return snapshot
  }

  func exclude(newSegments paths: [String]) { retained?.newSegments.formUnion(paths) }

  func abortIfHoldingSpace() { retained?.usage.abortIfInUse() }

  package func resumeCheckpoints() {
    guard pausesCheckpoints else { return }
    pausesCheckpoints = false
    lane.checkpoints.resume()
  }

  package func unpinLog() {
    if let reader = pinned.take() { lane.unpin(reader) }
  }

  /// Resumes normal operation and deletes the files that were kept for the backup.
  package func end(then reply: @escaping @Sendable (()) -> Void) {
    detach()
    // Queued after any running checkpoint, which may still move segments into the directory.
    lane.context.checkpointExecutor.execute { [deleter = lane.deleter] in
      try? deleter.deleteBackupFiles()
      reply(())
    }
  }

  func detach() {
    endDraining(nil)
    retained = nil
    resumeCheckpoints()
    unpinLog()
    if pausesCommits { resumeCommits() }
  }
}
