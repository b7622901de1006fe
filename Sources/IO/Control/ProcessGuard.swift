// Implements the guard, a small process that ensures that no process of a connector run outlives the server.
import CPlatform
import Glibc
import NIOCore

/// `millrace guard FOLDER`. The server starts it with the program's three pipes, a control socket and the directory
/// lock.
///
/// The guard has one thread and never touches the program's input or output. When the socket closes, it kills all of
/// its descendants. If the guard itself is killed, so is the program, and the server kills the program's process group.
package struct ProcessGuard {
  static let controlSocket: CInt = 3
  static let lock: CInt = 4
  /// How long descendants can outlive the program, in milliseconds.
  private static let gracePeriod = 2_000
  /// How long a container can take to exit after it was killed, in milliseconds.
  private static let containerTime = 5_000
  private static let watchPause = 500

  private let folder: String
  private let instructions: GuardInstructions
  private let signals: CInt
  private var program: pid_t = 0
  /// When to kill all remaining processes, in milliseconds of the monotonic clock.
  private var killTime: Int?
  private var hasKilledContainer = false
  private var isControlSocketOpen = true

  /// Runs the guard until all of its descendants have exited.
  /// - Parameter settled: Called once the program has started. The guard is mostly idle after that.
  package static func run(folder: String, settled: () -> Void) -> Never {
    guard isOurs(folder) else {
      let message = "millrace guard is an internal command that only the server can start\n"
      _ = write(2, message, message.utf8.count)
      _exit(64)
    }
    var all = sigset_t()
    sigfillset(&all)
    sigprocmask(SIG_BLOCK, &all, nil)
    for descriptor in [controlSocket, lock] { _ = fcntl(descriptor, F_SETFD, FD_CLOEXEC) }
    if let instructions = readInstructions() {
      var children = sigset_t()
      sigemptyset(&children)
      sigaddset(&children, SIGCHLD)
      let signals = signalfd(-1, &children, CInt(SFD_CLOEXEC | SFD_NONBLOCK))
      var one = ProcessGuard(folder: folder, instructions: instructions, signals: signals)
      one.start()
      settled()
      one.watch()
    }
    RunFolder.remove(folder)
    _exit(0)
  }

  private init(folder: String, instructions: GuardInstructions, signals: CInt) {
    self.folder = folder
    self.instructions = instructions
    self.signals = signals
  }

  /// Verifies that the inherited lock belongs to `folder`, because the guard will delete that directory.
  private static func isOurs(_ folder: String) -> Bool {
    var locked = stat()
    var named = stat()
    return fstat(lock, &locked) == 0 && lstat(folder, &named) == 0
      && (locked.st_dev, locked.st_ino) == (named.st_dev, named.st_ino)
      && RunFolder.isRun(folder)
  }

  /// Returns nil if the server has exited.
  private static func readInstructions() -> GuardInstructions? {
    guard var head = read(byteCount: 4), let count = head.readInteger(as: UInt32.self),
      var body = read(byteCount: Int(count))
    else { return nil }
    return GuardInstructions(reading: &body)
  }

  private static func read(byteCount: Int) -> ByteBuffer? {
    var buffer = ByteBuffer()
    while buffer.readableBytes < byteCount {
      let missing = byteCount - buffer.readableBytes
      let count = buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: missing) {
        max(0, Glibc.read(controlSocket, $0.baseAddress, missing))
      }
      if count == 0 { return nil }
    }
    return buffer
  }

  // MARK: - Start

  private mutating func start() {
    _ = millrace_adopt_orphans()
    var failure: [CInt] = [-1, -1]
    guard pipe(&failure) == 0 else { return notify(.notStarted(errno)) }
    for end in failure { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    let me = getpid()
    let command = instructions.command.map { strdup($0) } + [nil]
    program = millrace_fork()
    if program == 0 {
      becomeProgram(command, guardedBy: me)
      var code = errno
      write(failure[1], &code, MemoryLayout<CInt>.size)
      _exit(127)
    }
    let forkCode = errno
    // Close the guard's copies of the pipes, or the server would never see their end.
    let nothing = open("/dev/null", O_RDWR)
    for descriptor in CInt(0)...2 { dup2(nothing, descriptor) }
    if nothing > 2 { close(nothing) }
    close(failure[1])
    defer { close(failure[0]) }
    guard program > 0 else { return notify(.notStarted(forkCode)) }
    setpgid(program, program)
    var code: CInt = 0
    if Glibc.read(failure[0], &code, MemoryLayout<CInt>.size) > 0 {
      var status: CInt = 0
      waitpid(program, &status, 0)
      program = 0
      return notify(.notStarted(code))
    }
    notify(.started(program))
  }

  /// Executes `command` in the forked child. Returns only on failure.
  private func becomeProgram(_ command: [UnsafeMutablePointer<CChar>?], guardedBy parent: pid_t) {
    setpgid(0, 0)
    _ = millrace_die_with_parent()
    if getppid() != parent { _exit(127) }
    if let count = instructions.openFilesMax {
      var limit = rlimit()
      getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
      limit.rlim_max = min(limit.rlim_max, rlim_t(count))
      limit.rlim_cur = limit.rlim_max
      setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
    }
    guard chdir(folder) == 0 else { return }
    clearenv()
    for variable in instructions.environment { putenv(strdup(variable)) }
    var none = sigset_t()
    sigemptyset(&none)
    sigprocmask(SIG_SETMASK, &none, nil)
    if let program = command[0] { execvp(program, command) }
  }

  // MARK: - Supervision

  /// Returns when no process is left.
  private mutating func watch() {
    while reap() {
      let now = Self.now()
      if let killTime, killTime <= now { killAll() } else { checkLimits() }
      var events = [
        pollfd(
          fd: isControlSocketOpen ? Self.controlSocket : -1, events: Int16(POLLIN), revents: 0),
        pollfd(fd: signals, events: Int16(POLLIN), revents: 0),
      ]
      poll(&events, 2, CInt(pause(from: now)))
      if events[0].revents != 0 { execute() }
      if events[1].revents != 0 {
        var information = signalfd_siginfo()
        _ = Glibc.read(signals, &information, MemoryLayout<signalfd_siginfo>.size)
      }
    }
    RunFolder.remove(folder)
    notify(.gone)
  }

  private func pause(from now: Int) -> Int {
    let isWatched = instructions.memoryBytesMax != nil || instructions.processesMax != nil
    guard let killTime else { return isWatched ? Self.watchPause : -1 }
    // Check again soon after a kill, because a process may have forked in the meantime.
    return killTime > now ? min(killTime - now, Self.watchPause) : 5
  }

  /// Reaps the processes that have exited.
  /// - Returns: False if no process is left. The guard adopts orphans, so it sees every descendant.
  private mutating func reap() -> Bool {
    while true {
      var status: CInt = 0
      let process = waitpid(-1, &status, WNOHANG)
      if process < 0, errno == EINTR { continue }
      guard process > 0 else { return process == 0 }
      guard process == program else { continue }
      program = 0
      let signal = status & 0x7f
      notify(signal == 0 ? .exited((status >> 8) & 0xff) : .signalled(signal))
      // A container outlives the program that started it.
      if signal != 0, !instructions.killContainer.isEmpty { beginKilling() }
      killTime = min(killTime ?? .max, Self.now() + Self.gracePeriod)
    }
  }

  private mutating func execute() {
    var byte: UInt8 = 0
    guard Glibc.read(Self.controlSocket, &byte, 1) == 1 else {
      isControlSocketOpen = false
      return beginKilling()
    }
    switch GuardCommand(rawValue: byte) {
    case .terminate: if program > 0 { kill(-program, SIGTERM) }
    case .kill: beginKilling()
    case nil: break
    }
  }

  private mutating func beginKilling() {
    guard !instructions.killContainer.isEmpty, !hasKilledContainer else {
      killTime = Self.now()
      return
    }
    hasKilledContainer = true
    // The program exits when its container does.
    killTime = min(killTime ?? .max, Self.now() + Self.containerTime)
    let command = instructions.killContainer.map { strdup($0) } + [nil]
    let me = getpid()
    if millrace_fork() == 0 {
      becomeProgram(command, guardedBy: me)
      _exit(127)
    }
  }

  /// Kills entire process groups where possible, because a concurrent fork cannot escape a group's signal.
  private func killAll() {
    let own = getpgrp()
    for process in ProcessTree.descendants(of: getpid()) {
      let group = getpgid(process)
      kill(group > 1 && group != own ? -group : process, SIGKILL)
    }
  }

  private mutating func checkLimits() {
    guard killTime == nil, instructions.memoryBytesMax != nil || instructions.processesMax != nil
    else { return }
    let processes = ProcessTree.descendants(of: getpid())
    if let countMax = instructions.processesMax, processes.count > countMax {
      notify(.overLimit(.processes))
      killTime = 0
    } else if let bytesMax = instructions.memoryBytesMax,
      ProcessTree.memoryBytes(of: processes, bytesMax: bytesMax) > bytesMax
    {
      notify(.overLimit(.memory))
      killTime = 0
    }
    if killTime == 0 { killAll() }
  }

  private func notify(_ event: GuardEvent) {
    var bytes = ByteBuffer()
    event.write(to: &bytes)
    // Ignore errors. If the server has exited, the guard learns that from the closed socket.
    bytes.withUnsafeReadableBytes {
      _ = send(Self.controlSocket, $0.baseAddress, $0.count, CInt(MSG_NOSIGNAL))
    }
  }

  private static func now() -> Int {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC, &time)
    return time.tv_sec * 1000 + time.tv_nsec / 1_000_000
  }
}
