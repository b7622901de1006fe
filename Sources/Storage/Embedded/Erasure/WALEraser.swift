// Overwrites deleted, trimmed and erased records in a lane's write-ahead log files.
//
// Log files are reused, so on a quiet server they would keep old records indefinitely. A pass marks every file, then
// fills each one with zeros as soon as a checkpoint has freed it. The active file is sealed early for that purpose.
//
// A busy lane overwrites its files within seconds anyway. A scheduled pass therefore waits for that, and then
// fills only the part of each file that commits have not reached.
import NIOCore
import StorageCore
import Wire

/// Invariants: at most one file is being erased, and that file is free and pinned, so no commit can select it.
/// A pass is not complete while a file is being erased.
final class WALEraser {
  /// Retention and subscriptions trim all the time, so trims wait this many times longer than deletions.
  static let trimDelayFactor = 20

  private unowned let lane: Lane
  /// When the next pass begins, on the monotonic clock, and its timer.
  private var next: (due: Duration, timer: ScheduledJob)?
  /// Set while the current pass leaves the files to commits.
  private var reuseTimer: ScheduledJob?
  private var stepTimer: ScheduledJob?
  /// After this monotonic time, the current pass writes at full speed, so that it ends within the promised time.
  private var pacedUntil = Duration.zero
  private var isErasingFile = false
  private var sealsAfterCommit = false
  private var begunPasses = 0
  /// A pass must begin as soon as the current one has ended.
  private var isPassRequested = false
  /// The latest pass that a scrub waits for.
  private var awaitedPass = 0
  private(set) var completedPasses = 0
  /// Whether the last attempt to overwrite a file failed.
  private(set) var isFailing = false

  init(_ lane: Lane) { self.lane = lane }

  func cancelTimers() {
    next?.timer.cancel()
    stepTimer?.cancel()
    reuseTimer?.cancel()
  }

  func commitSucceeded() {
    if sealsAfterCommit { sealActiveFile() }
  }

  /// Ensures that a pass begins within `delayFactor` times `options.erasureDelay`.
  func schedule(delayFactor: Int = 1) {
    guard let erasureDelay = lane.options.erasureDelay, !lane.isClosing else { return }
    let delay = erasureDelay * delayFactor
    let due = lane.context.time.monotonic + delay
    if let next, next.due <= due { return }
    next?.timer.cancel()
    let (confined, generation) = (lane.confined, lane.log.nextGeneration)
    let timer = lane.executor.schedule(after: delay) {
      let lane = confined.value
      let isBusy = lane.log.nextGeneration - generation >= lane.log.files.count * delayFactor
      lane.eraser.beginPass(awaitingReuseFor: isBusy ? erasureDelay / 2 : nil)
    }
    next = (due, timer)
  }

  /// Returns the value of `completedPasses` at which the log no longer holds any frame that is committed now. Callers
  /// share the next pass, because restarting the current one for each of them could keep it from ending.
  func requestPass() -> Int {
    isPassRequested = true
    reuseTimer.take()?.cancel()
    lane.executor.execute { [lane = lane.confined] in lane.value.eraser.advance() }
    awaitedPass = begunPasses + 1
    return awaitedPass
  }

  private func beginPass(awaitingReuseFor wait: Duration? = nil) {
    next.take()?.timer.cancel()
    reuseTimer.take()?.cancel()
    // Neither an unfinished pass nor a scrub may be delayed any further.
    if completedPasses == begunPasses {
      pacedUntil = lane.context.time.monotonic + (lane.options.erasureDelay ?? .zero)
      if let wait, awaitedPass <= completedPasses {
        reuseTimer = lane.executor.schedule(after: wait) { [lane = lane.confined] in
          lane.value.eraser.reuseTimer = nil
          lane.value.eraser.advance()
        }
      }
    }
    begunPasses += 1
    isPassRequested = false
    // Frames of a removed shard that are still queued may go to a file that this pass does not cover.
    if lane.checkpoints.hasQueuedFramesOfRemovedShards { schedule() }
    for index in lane.log.files.indices {
      lane.log.files[index].needsErasure = true
      lane.log.files[index].overwrittenBytes = nil
    }
    advance()
  }

  /// Takes the next step of the current pass, if there is one.
  func advance() {
    guard !lane.isClosing, !isErasingFile, reuseTimer == nil else { return }
    guard lane.log.files.contains(where: \.needsErasure) else {
      completedPasses = begunPasses
      guard exchange(&isPassRequested, with: false) else { return }
      // Deferred, because a pass starts a checkpoint, and the caller may be completing one.
      lane.executor.execute { [lane = lane.confined] in lane.value.eraser.beginPass() }
      return
    }
    // The free files come first, so that commits have an erased file to continue in.
    if let file = lane.log.files.firstIndex(where: {
      $0.needsErasure && $0.state == .free && $0.pins == 0
    }) {
      return erase(file)
    }
    guard stepTimer == nil else { return }
    advanceLater()
    if !lane.committer.isCommitting { sealActiveFile() } else { sealsAfterCommit = true }
  }

  private func advanceLater() {
    guard stepTimer == nil, !lane.isClosing else { return }
    stepTimer = lane.executor.schedule(after: lane.options.retryDelay) { [lane = lane.confined] in
      lane.value.eraser.stepTimer = nil
      lane.value.eraser.advance()
    }
  }

  /// Must not be called while a commit is in flight.
  private func sealActiveFile() {
    sealsAfterCommit = false
    // While checkpoints fail, a sealed file is not freed, and its remaining room is needed for trims.
    guard !lane.checkpoints.isFailing, !lane.isClosing else { return }
    if let active = lane.log.active, lane.log.files[active].needsErasure { lane.log.sealActive() }
    lane.checkpoints.request(mayPostpone: true)
  }

  /// Whether the file must also be overwritten where it reads as zeros. That is slow, so only a scrub requires it.
  private func needsFullOverwrite(_ index: Int) -> Bool {
    lane.log.files[index].mayDifferFromCache && completedPasses < awaitedPass
  }

  private func erase(_ index: Int) {
    isErasingFile = true
    lane.log.files[index].pins += 1
    let (handle, isFull) = (lane.log.files[index].handle, needsFullOverwrite(index))
    let start = isFull ? 0 : lane.log.files[index].overwrittenBytes ?? 0
    let pacer = lane.context.time.monotonic < pacedUntil ? lane.context.pacer : nil
    lane.context.checkpointExecutor.execute { [lane = lane.confined] in
      let file = handle.file.paced(by: pacer)
      let isErased = (try? Self.overwriteWithZeros(file, from: start, isFull: isFull)) != nil
      lane.executor.execute {
        lane.value.eraser.erased(handle, isErased, from: start, isFull: isFull)
      }
    }
  }

  private func erased(_ handle: SharedFile, _ isErased: Bool, from start: Int, isFull: Bool) {
    isErasingFile = false
    isFailing = !isErased
    guard let index = lane.log.files.firstIndex(where: { $0.handle === handle }) else { return }
    if Invariants.isEnabled { checkInvariants(erasing: index) }
    lane.log.files[index].pins -= 1
    if isFull || !isErased { lane.log.files[index].mayDifferFromCache = !isErased }
    // A pass that began meanwhile also covers the bytes that this one skipped.
    let skippedTooMuch = start > lane.log.files[index].overwrittenBytes ?? 0
    lane.log.files[index].needsErasure = !isErased || skippedTooMuch || needsFullOverwrite(index)
    lane.committer.resumeIfStalled()
    if isErased { advance() } else { advanceLater() }
  }

  private func checkInvariants(erasing index: Int) {
    let file = lane.log.files[index]
    precondition(file.state == .free && file.pins > 0, "\(file.path) was reused during its erasure")
    precondition(completedPasses < begunPasses, "a pass ended before \(file.path) was erased")
  }

  /// Blocks. The first group header stays: it has no records, and recovery needs it to keep generations increasing.
  private static func overwriteWithZeros(_ file: any DiskFile, from first: Int, isFull: Bool)
    throws(DiskError)
  {
    let chunkBytes = 256 << 10
    let zeros = ByteBuffer(repeating: 0, count: chunkBytes)
    let size = try file.size()
    var chunk = ByteBuffer()
    for start in stride(from: first, to: size, by: chunkBytes) {
      let position = max(start, GroupHeader.bytes)
      chunk.clear()
      let count = try file.read(at: position, count: start + chunkBytes - position, into: &chunk)
      let blank = zeros.getSlice(at: 0, length: count)!
      if isFull || chunk != blank { try file.writePaced(blank, at: position) }
    }
    try file.sync()
  }
}
