// Decides when a lane rejects appends because the disk is full, and polls until space is free again.
import StorageCore
import Wire

final class DiskSpaceMonitor {
  private unowned let lane: Lane
  private let reserveBytes: Int
  private var pollTimer: ScheduledJob?
  private var isCheckingIfLow = false
  private(set) var isFull = false {
    didSet { lane.counters.isFull.set(isFull ? 1 : 0) }
  }

  init(_ lane: Lane) {
    self.lane = lane
    reserveBytes = lane.context.reserveBytes
  }

  /// Blocks. Called before the lane runs.
  func measureAtStartup() {
    guard let free = try? lane.context.disk.freeBytes() else { return }
    isFull = free < reserveBytes
    lane.counters.freeBytes.set(free)
  }

  func start() {
    if isFull { becameFull() }
  }

  func cancelTimer() { pollTimer?.cancel() }

  /// Before appends are rejected, tries to free space by aborting a backup and deleting spare log files.
  func checkpointMeasured(freeBytes: Int) {
    lane.counters.freeBytes.set(freeBytes)
    if freeBytes < reserveBytes / 4 * 5 { lane.backup.abortIfHoldingSpace() }
    guard freeBytes < reserveBytes else { return }
    let spare = lane.log.spareBytes
    lane.filePool.removeSpareFiles(isSpaceLow: true)
    if freeBytes + spare < reserveBytes { markFull() }
  }

  func markFull() {
    guard !isFull else { return }
    isFull = true
    becameFull()
  }

  private func becameFull() {
    lane.context.notify(.full(lane: lane.context.number))
    lane.backup.abortIfHoldingSpace()
    lane.filePool.removeSpareFiles()
    poll()
  }

  /// Skips the usual checkpoint delay if space is low. Called when files are waiting to be deleted, because an idle
  /// lane does not otherwise notice that another program has filled the disk.
  func checkpointIfLow() {
    guard !isCheckingIfLow, !lane.isClosing else { return }
    isCheckingIfLow = true
    let (disk, reserveBytes) = (lane.context.disk, reserveBytes)
    lane.context.checkpointExecutor.execute { [lane = lane.confined] in
      let isLow = ((try? disk.freeBytes()) ?? .max) < reserveBytes
      lane.executor.execute {
        lane.value.space.isCheckingIfLow = false
        if isLow, !lane.value.isClosing { lane.value.checkpoints.request() }
      }
    }
  }

  private func poll() {
    guard isFull, pollTimer == nil, !lane.isClosing else { return }
    let (disk, reserve) = (lane.context.disk, lane.options.emergencyReserve)
    let background = lane.context.checkpointExecutor
    pollTimer = lane.executor.schedule(after: lane.options.retryDelay) { [lane = lane.confined] in
      background.execute {
        reserve?.refill()
        let free = (try? disk.freeBytes()) ?? 0
        lane.executor.execute { lane.value.space.polled(freeBytes: free) }
      }
    }
  }

  private func polled(freeBytes: Int) {
    pollTimer = nil
    lane.counters.freeBytes.set(freeBytes)
    // The extra eighth is hysteresis, so that the state does not flap.
    guard freeBytes >= reserveBytes + reserveBytes / 8 else { return poll() }
    isFull = false
    lane.context.notify(.room(lane: lane.context.number))
    lane.filePool.prepareSpareFile()
    if lane.checkpoints.hasWork { lane.checkpoints.request() }
    lane.committer.startCommit()
  }
}
