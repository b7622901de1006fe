// Owns one worker at a time: starts it on demand, waits for its messages, and replaces it after a failure.
import Glibc
import NIOCore
import Synchronization
import Wire

/// The reason that a worker was ended before it became idle. The raw values are metric labels.
package enum WorkerKillReason: String, CaseIterable, Sendable {
  /// The statement or filter exceeded its time limit.
  case timeout
  /// The client disconnected, or the server could not read the statement's records.
  case cancelled
  /// The client took too long to read the result.
  case slowClient = "slow_client"
  /// The statement's temporary files occupied space that appends needed.
  case diskFull = "disk_full"
  /// A slow continuous statement delayed others, and continues on a worker for slow statements.
  case moved
  /// The worker neither responded nor used CPU time.
  case stalled
  /// The worker sent an invalid message.
  case protocolError = "protocol_error"
  /// The worker exited or was killed by another process, such as the OOM killer.
  case crashed

  init(_ failure: MessageFailure) { self = failure == .closed ? .crashed : .protocolError }
}

package struct WorkerStatistics: Sendable {
  package var running = 0
  package var started = 0
  package var startFailures = 0
  package var kills: [WorkerKillReason: Int] = [:]
}

/// What the supervisors of one pool share.
final class WorkerProfile: Sendable {
  let name: String
  let setup: WorkerSetup
  /// Nil if the pool's workers need no files, or share the directory in `setup`.
  let directories: WorkerDirectories?
  let warn: @Sendable (String) -> Void
  let memoryGuard: MemoryGuard
  let statistics = Mutex(WorkerStatistics())
  /// Set once a worker has been found to run without Landlock.
  let lacksLandlock = Atomic(false)

  init(
    name: String, setup: WorkerSetup, directories: WorkerDirectories?,
    host: WorkerHost
  ) {
    self.name = name
    self.setup = setup
    self.directories = directories
    warn = host.warn
    memoryGuard = host.memoryGuard
  }
}

/// Confined to its own thread, on which it may block.
final class WorkerSupervisor {
  private static let startTime = Duration.seconds(30)

  let wakeup: Wakeup
  private let profile: WorkerProfile
  private var process: WorkerProcess?
  private var directory: String?

  init(_ profile: WorkerProfile, wakeup: Wakeup) {
    self.profile = profile
    self.wakeup = wakeup
  }

  var hasWorker: Bool { process != nil }
  var cpuTime: Duration { process?.cpuTime ?? .zero }

  /// Whether the disk of the worker's directory is about to reach the space that is reserved for appends.
  var isDiskLow: Bool {
    var status = statvfs()
    guard let directory, statvfs(directory, &status) == 0, status.f_blocks > 0 else { return false }
    return status.f_bavail * status.f_frsize < profile.setup.reservedDiskBytes / 4 * 5
  }

  // MARK: - Starting and ending

  /// Starts a worker unless one is running.
  func start() throws(SQLError) {
    // A worker that could not get a directory is replaced, because the disk may have space again.
    if profile.directories != nil, directory == nil { retire() }
    guard process == nil else { return }
    do throws(SQLError) {
      // A second attempt covers a worker that was killed while it started.
      for _ in 1...2 where try launch() { return }
      throw SQLError(.unavailable, "Cannot start an SQL worker: it exited during startup.")
    } catch {
      retire()
      let failures = profile.statistics.withLock {
        $0.startFailures += 1
        return $0.startFailures
      }
      // Clients can repeat the failure at any rate, so it is logged ever more rarely.
      if failures.nonzeroBitCount == 1 { profile.warn(error.message) }
      throw error
    }
  }

  /// Returns false if the worker exited before it was ready.
  private func launch() throws(SQLError) -> Bool {
    var setup = profile.setup
    directory = profile.directories?.create()
    setup.directory = directory ?? setup.directory
    setup.usesLandlock = !profile.lacksLandlock.load(ordering: .relaxed)
    // No valid message is larger than what the worker can build in its memory, with room for escapes. The result of a
    // step is built outside that memory.
    let messageBytesMax = setup.continuous == nil ? 2 * setup.memoryBytesMax + (64 << 20) : .max
    process = try WorkerProcess(
      pool: profile.name, messageBytesMax: min(messageBytesMax, 1 << 30),
      memoryGuard: profile.memoryGuard)
    profile.statistics.withLock {
      $0.running += 1
      $0.started += 1
    }
    send(WorkerMessage(.setup) { $0.put(setup) })
    let deadline = Duration.monotonicNow + Self.startTime
    while Duration.monotonicNow < deadline {
      let outcome: Result<Bool, SQLError>
      do throws(MessageFailure) {
        guard var message = try receive(within: Self.startTime) else { continue }
        guard message.kind == .ready else { throw .malformed }
        outcome = try message.body.take()
      } catch {
        // A system call filter that does not know Landlock, such as that of an older systemd unit, kills the caller.
        if retire() == SIGSYS { noteMissingLandlock() }
        return false
      }
      if try !outcome.get() { noteMissingLandlock() }
      return true
    }
    throw SQLError(
      .unavailable,
      "Cannot start an SQL worker: it was not ready after \(DurationText.format(Self.startTime)).")
  }

  private func noteMissingLandlock() {
    guard !profile.lacksLandlock.exchange(true, ordering: .relaxed),
      profile.directories != nil || profile.setup.directory != nil
    else { return }
    profile.warn(
      "Landlock is not available, so SQL workers are not confined to their temporary directories; "
        + "their other restrictions still apply")
  }

  /// Ends the worker, if there is one, and removes its directory.
  /// - Returns: The signal that ended the worker.
  @discardableResult
  func retire() -> CInt? {
    var signal: CInt?
    if let process = process.take() {
      signal = process.end()
      profile.statistics.withLock { $0.running -= 1 }
    }
    if let directory = directory.take() { profile.directories?.remove(directory) }
    return signal
  }

  func kill(_ reason: WorkerKillReason) {
    let signal = retire()
    profile.statistics.withLock { $0.kills[reason, default: 0] += 1 }
    let worker = "an SQL worker of the pool \(profile.name)"
    switch reason {
    case .crashed:
      profile.warn("\(worker) exited unexpectedly" + (signal.map { " (signal \($0))" } ?? ""))
    case .protocolError: profile.warn("killed \(worker), because it sent an invalid message")
    case .stalled: profile.warn("killed \(worker), because it stopped running")
    case .timeout, .cancelled, .slowClient, .diskFull, .moved: break
    }
  }

  // MARK: - Messages

  /// Queues a message. It is written during the following calls of `receive` and `wait`.
  func send(_ message: WorkerMessage, attachments: [ByteBuffer] = []) {
    process?.socket.enqueue(message, attachments: attachments)
  }

  /// Returns the worker's next message. May return nil before `timeout` has passed, for example after a wakeup.
  func receive(within timeout: Duration) throws(MessageFailure) -> WorkerMessage? {
    guard let process else { throw .closed }
    process.socket.flush()
    if let message = try process.socket.receive() { return message }
    guard timeout > .zero, poll(readable: true, timeout) else { return nil }
    return try process.socket.receive()
  }

  /// Waits for a wakeup without reading from the worker. May return early.
  func wait(atMost timeout: Duration) {
    process?.socket.flush()
    _ = poll(readable: false, timeout)
  }

  /// Like `wait`, for a worker that has no work. Such a worker sends nothing, so a readable socket means that it died.
  func idle(atMost timeout: Duration) {
    if poll(readable: true, timeout) { kill(.crashed) }
  }

  /// Returns whether the socket has data or was closed.
  private func poll(readable: Bool, _ timeout: Duration) -> Bool {
    let events = (readable ? POLLIN : 0) | (process?.socket.hasUnsentBytes == true ? POLLOUT : 0)
    let socket = events == 0 ? nil : process?.socket.descriptor
    var watched = [
      pollfd(fd: wakeup.descriptor, events: Int16(POLLIN), revents: 0),
      pollfd(fd: socket ?? -1, events: Int16(events), revents: 0),
    ]
    Glibc.poll(&watched, 2, CInt(clamping: max(timeout.milliseconds, 0) + 1))
    if watched[0].revents != 0 { wakeup.clear() }
    return watched[1].revents & ~Int16(POLLOUT) != 0
  }
}
