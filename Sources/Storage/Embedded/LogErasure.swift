// Overwrites the records of deleted and trimmed shards in a lane's write-ahead log files.
//
// Log files are reused, so on a quiet server they would keep old records indefinitely. A pass marks every file, then
// fills each one with zeros as soon as a checkpoint has freed it. The active file is sealed early for that purpose.
import NIOCore
import Wire

extension Lane {
  /// Invariants: at most one file is being erased, and that file is free and pinned, so no commit can select it.
  struct Erasure {
    /// When the next pass begins, on the monotonic clock, and its timer.
    var next: (due: Duration, timer: ScheduledJob)?
    var stepTimer: ScheduledJob?
    var isErasingFile = false
    /// The active file is to be sealed when the commit in flight has completed.
    var sealsAfterCommit = false
  }

  /// Retention and subscriptions trim all the time, so trims wait this many times longer than deletions.
  static let trimErasureDelayFactor = 20

  /// Ensures that a pass begins within `delayFactor` times `options.erasureDelay`.
  func scheduleErasure(delayFactor: Int = 1) {
    guard let delay = options.erasureDelay.map({ $0 * delayFactor }), !isClosing else { return }
    let due = parts.time.monotonic + delay
    if let next = erasure.next, next.due <= due { return }
    erasure.next?.timer.cancel()
    let lane = confined
    erasure.next = (due, executor.schedule(after: delay) { lane.value.beginErasure() })
  }

  private func beginErasure() {
    erasure.next = nil
    // Frames of a removed shard that are still queued may go to a file that this pass does not cover.
    if removed.contains(where: { $0.queued > 0 }) { scheduleErasure() }
    for index in log.files.indices { log.files[index].needsErasure = true }
    continueErasure()
  }

  /// Takes the next step of the current pass, if there is one.
  func continueErasure() {
    guard !isClosing, !erasure.isErasingFile, log.files.contains(where: \.needsErasure) else {
      return
    }
    // The free files come first, so that commits have an erased file to continue in.
    if let file = log.files.firstIndex(where: {
      $0.needsErasure && $0.state == .free && $0.pins == 0
    }) {
      return erase(file)
    }
    guard erasure.stepTimer == nil else { return }
    continueErasureLater()
    if flight == nil { sealForErasure() } else { erasure.sealsAfterCommit = true }
  }

  private func continueErasureLater() {
    guard erasure.stepTimer == nil, !isClosing else { return }
    let lane = confined
    erasure.stepTimer = executor.schedule(after: options.retryDelay) {
      lane.value.erasure.stepTimer = nil
      lane.value.continueErasure()
    }
  }

  /// Must not be called while a commit is in flight.
  func sealForErasure() {
    erasure.sealsAfterCommit = false
    // While checkpoints fail, a sealed file is not freed, and its remaining room is needed for trims.
    guard !checkpointing.hasFailed, !isClosing else { return }
    if let active = log.active, log.files[active].needsErasure { log.sealActive() }
    requestCheckpoint()
  }

  private func erase(_ index: Int) {
    erasure.isErasingFile = true
    log.files[index].pins += 1
    let (handle, lane) = (log.files[index].handle, confined)
    parts.checkpointExecutor.executeGivingWay {
      let isErased = (try? Self.overwriteWithZeros(handle.file)) != nil
      lane.executor.execute { lane.value.erased(handle, isErased) }
    }
  }

  private func erased(_ handle: SharedFile, _ isErased: Bool) {
    erasure.isErasingFile = false
    guard let index = log.files.firstIndex(where: { $0.handle === handle }) else { return }
    log.files[index].pins -= 1
    log.files[index].needsErasure = !isErased
    if isStalled { startCommit() }
    if isErased { continueErasure() } else { continueErasureLater() }
  }

  /// Blocks. The first group header stays: it has no records, and recovery needs it to keep generations increasing.
  private static func overwriteWithZeros(_ file: any DiskFile) throws(DiskError) {
    let chunkBytes = 256 << 10
    let zeros = ByteBuffer(repeating: 0, count: chunkBytes)
    let size = try file.size()
    var chunk = ByteBuffer()
    for start in stride(from: 0, to: size, by: chunkBytes) {
      let position = max(start, GroupHeader.bytes)
      chunk.clear()
      let count = try file.read(at: position, count: start + chunkBytes - position, into: &chunk)
      let blank = zeros.getSlice(at: 0, length: count)!
      if chunk != blank { try file.writePaced(blank, at: position) }
    }
    try file.sync()
  }
}
