// Implements the guard, a small process that ensures that no process of a connector run outlives the server.
import CPlatform
import Glibc
import NIOCore

/// `millrace guard FOLDER`. The server starts it with the program's three pipes, a control socket and the directory
/// lock.
///
/// The guard has one thread and never touches the program's input or output. When the socket closes, it kills all of
/// its descendants. If the guard itself is killed, so is the program, and the server kills the program's process group.
public struct ProcessGuard {
  static let lifeLine: CInt = 3
  static let lock: CInt = 4
  /// How long descendants can outlive the program, in milliseconds.
  private static let afterlife = 2_000
  /// How long a container can take to exit after it was killed, in milliseconds.
  private static let containerTime = 5_000
  private static let watchPause = 500

  private let folder: String
  private let order: GuardOrder
  private let signals: CInt
  private var program: pid_t = 0
  /// When to kill all remaining processes, in milliseconds of the monotonic clock.
  private var killTime: Int?
  private var hasKilledContainer = false
  private var isLifeLineOpen = true

  /// Runs the guard until all of its descendants have exited.
  /// - Parameter settled: Called once the program has started. The guard is mostly idle after that.
  public static func run(folder: String, settled: () -> Void) -> Never {
    guard isOurs(folder) else {
      let words = "millrace guard is an internal command that only the server can start\n"
      _ = write(2, words, words.utf8.count)
      _exit(64)
    }
    var all = sigset_t()
    sigfillset(&all)
    sigprocmask(SIG_BLOCK, &all, nil)
    for descriptor in [lifeLine, lock] { _ = fcntl(descriptor, F_SETFD, FD_CLOEXEC) }
    if let order = readOrder() {
      var children = sigset_t()
      sigemptyset(&children)
      sigaddset(&children, SIGCHLD)
      let signals = signalfd(-1, &children, CInt(SFD_CLOEXEC | SFD_NONBLOCK))
      var one = ProcessGuard(folder: folder, order: order, signals: signals)
      one.start()
      settled()
      one.watch()
    }
    RunFolder.remove(folder)
    _exit(0)
  }

  private init(folder: String, order: GuardOrder, signals: CInt) {
    self.folder = folder
    self.order = order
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
  private static func readOrder() -> GuardOrder? {
    guard var head = read(byteCount: 4), let count = head.readInteger(as: UInt32.self),
      var body = read(byteCount: Int(count))
    else { return nil }
    return GuardOrder(reading: &body)
  }

  private static func read(byteCount: Int) -> ByteBuffer? {
    var buffer = ByteBuffer()
    while buffer.readableBytes < byteCount {
      let missing = byteCount - buffer.readableBytes
      let count = buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: missing) {
        max(0, Glibc.read(lifeLine, $0.baseAddress, missing))
      }
      if count == 0 { return nil }
    }
    return buffer
  }

  // MARK: - Start

  private mutating func start() {
    _ = millrace_adopt_orphans()
    var failure: [CInt] = [-1, -1]
    guard pipe(&failure) == 0 else { return tell(.notStarted(errno)) }
    for end in failure { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    let me = getpid()
    let command = order.command.map { strdup($0) } + [nil]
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
    guard program > 0 else { return tell(.notStarted(forkCode)) }
    setpgid(program, program)
    var code: CInt = 0
    if Glibc.read(failure[0], &code, MemoryLayout<CInt>.size) > 0 {
      var status: CInt = 0
      waitpid(program, &status, 0)
      program = 0
      return tell(.notStarted(code))
    }
    tell(.started(program))
  }

  /// Executes `command` in the forked child. Returns only on failure.
  private func becomeProgram(_ command: [UnsafeMutablePointer<CChar>?], guardedBy parent: pid_t) {
    setpgid(0, 0)
    _ = millrace_die_with_parent()
    if getppid() != parent { _exit(127) }
    if let count = order.openFilesMax {
      var limit = rlimit()
      getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
      limit.rlim_max = min(limit.rlim_max, rlim_t(count))
      limit.rlim_cur = limit.rlim_max
      setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
    }
    guard chdir(folder) == 0 else { return }
    clearenv()
    for variable in order.environment { putenv(strdup(variable)) }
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
        pollfd(fd: isLifeLineOpen ? Self.lifeLine : -1, events: Int16(POLLIN), revents: 0),
        pollfd(fd: signals, events: Int16(POLLIN), revents: 0),
      ]
      poll(&events, 2, CInt(pause(from: now)))
      if events[0].revents != 0 { obey() }
      if events[1].revents != 0 {
        var information = signalfd_siginfo()
        _ = Glibc.read(signals, &information, MemoryLayout<signalfd_siginfo>.size)
      }
    }
    RunFolder.remove(folder)
    tell(.gone)
  }

  private func pause(from now: Int) -> Int {
    let isWatched = order.memoryBytesMax != nil || order.processesMax != nil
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
      tell(signal == 0 ? .exited((status >> 8) & 0xff) : .signalled(signal))
      // A container outlives the program that started it.
      if signal != 0, !order.killContainer.isEmpty { beginKilling() }
      killTime = min(killTime ?? .max, Self.now() + Self.afterlife)
    }
  }

  private mutating func obey() {
    var byte: UInt8 = 0
    guard Glibc.read(Self.lifeLine, &byte, 1) == 1 else {
      isLifeLineOpen = false
      return beginKilling()
    }
    switch GuardCommand(rawValue: byte) {
    case .terminate: if program > 0 { kill(-program, SIGTERM) }
    case .kill: beginKilling()
    case nil: break
    }
  }

  private mutating func beginKilling() {
    guard !order.killContainer.isEmpty, !hasKilledContainer else {
      killTime = Self.now()
      return
    }
    hasKilledContainer = true
    // The program exits when its container does.
    killTime = min(killTime ?? .max, Self.now() + Self.containerTime)
    let command = order.killContainer.map { strdup($0) } + [nil]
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
    guard killTime == nil, order.memoryBytesMax != nil || order.processesMax != nil else { return }
    let processes = ProcessTree.descendants(of: getpid())
    if let countMax = order.processesMax, processes.count > countMax {
      tell(.overLimit(.processes))
      killTime = 0
    } else if let bytesMax = order.memoryBytesMax,
      ProcessTree.memoryBytes(of: processes, bytesMax: bytesMax) > bytesMax
    {
      tell(.overLimit(.memory))
      killTime = 0
    }
    if killTime == 0 { killAll() }
  }

  private func tell(_ event: GuardEvent) {
    var bytes = ByteBuffer()
    event.write(to: &bytes)
    // Ignore errors. If the server has exited, the guard learns that from the closed socket.
    bytes.withUnsafeReadableBytes {
      _ = send(Self.lifeLine, $0.baseAddress, $0.count, CInt(MSG_NOSIGNAL))
    }
  }

  private static func now() -> Int {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC, &time)
    return time.tv_sec * 1000 + time.tv_nsec / 1_000_000
  }
}

// MARK: - Control protocol
//
// Encodes the messages that the server and a guard exchange over their control socket.

/// The first message to the guard: the command to start and the limits to enforce.
struct GuardOrder: Equatable {
  var command: [String]
  /// Entries of the form `NAME=value`.
  var environment: [String]
  var openFilesMax: Int?
  var memoryBytesMax: Int?
  var processesMax: Int?
  /// The command that kills the run's container, which would otherwise outlive the program.
  var killContainer: [String] = []

  /// Writes a four-byte length followed by NUL-terminated strings.
  func write(to buffer: inout ByteBuffer) {
    var body = ByteBuffer()
    for limit in [openFilesMax, memoryBytesMax, processesMax] {
      body.writeNullTerminatedString(limit.map(String.init) ?? "")
    }
    for list in [command, environment, killContainer] {
      body.writeNullTerminatedString(String(list.count))
      for text in list { body.writeNullTerminatedString(text) }
    }
    buffer.writeInteger(UInt32(body.readableBytes))
    buffer.writeBuffer(&body)
  }

  /// - Parameter body: The bytes after the length.
  init?(reading body: inout ByteBuffer) {
    func number() -> Int?? { body.readNullTerminatedString().map { Int($0) } }
    func list() -> [String]? {
      guard case .some(.some(let count)) = number() else { return nil }
      var texts: [String] = []
      for _ in 0..<count {
        guard let text = body.readNullTerminatedString() else { return nil }
        texts.append(text)
      }
      return texts
    }
    guard let openFilesMax = number(), let memoryBytesMax = number(), let processesMax = number(),
      let command = list(), let environment = list(), let killContainer = list()
    else { return nil }
    self.openFilesMax = openFilesMax
    self.memoryBytesMax = memoryBytesMax
    self.processesMax = processesMax
    self.command = command
    self.environment = environment
    self.killContainer = killContainer
  }

  init(command: [String], environment: [String]) {
    self.command = command
    self.environment = environment
  }
}

/// A one-byte command from the server.
enum GuardCommand: UInt8 {
  /// Send SIGTERM to the program's process group.
  case terminate = 0x74
  /// Send SIGKILL to all descendants.
  case kill = 0x6b
}

/// An event from the guard, encoded as a one-byte kind and a four-byte number.
enum GuardEvent: Equatable {
  static let byteCount = 5

  /// Carries the program's process ID, which is also its process group ID.
  case started(Int32)
  /// Carries the `errno`.
  case notStarted(Int32)
  case exited(Int32)
  case signalled(Int32)
  case overLimit(Limit)
  /// No process is left.
  case gone

  enum Limit: Int32 {
    case memory, processes
  }

  private var parts: (kind: UInt8, number: Int32) {
    switch self {
    case .started(let process): (1, process)
    case .notStarted(let code): (2, code)
    case .exited(let code): (3, code)
    case .signalled(let signal): (4, signal)
    case .overLimit(let limit): (5, limit.rawValue)
    case .gone: (6, 0)
    }
  }

  func write(to buffer: inout ByteBuffer) {
    buffer.writeInteger(parts.kind)
    buffer.writeInteger(parts.number)
  }

  /// Reads the next event, or returns nil if it is incomplete.
  init?(reading buffer: inout ByteBuffer) {
    guard let (kind, number) = buffer.readMultipleIntegers(as: (UInt8, Int32).self) else {
      return nil
    }
    switch kind {
    case 1: self = .started(number)
    case 2: self = .notStarted(number)
    case 3: self = .exited(number)
    case 4: self = .signalled(number)
    case 5: self = .overLimit(Limit(rawValue: number) ?? .memory)
    default: self = .gone
    }
  }
}

// MARK: - Process tree
//
// Finds a run's processes and their memory usage in /proc.

enum ProcessTree {
  /// Returns all descendants of `process`, parents before their children.
  static func descendants(of process: pid_t) -> [pid_t] {
    var found = children(of: process)
    var next = 0
    while next < found.count {
      found += children(of: found[next])
      next += 1
    }
    return found
  }

  /// The environment variable that identifies a run's processes if its guard is killed. Its value is the run's
  /// directory.
  static let mark = "MILLRACE_RUN"

  /// Returns the processes whose environment identifies them as part of the run in `folder`.
  static func marked(by folder: String) -> [pid_t] {
    let mark = "\(mark)=\(folder)"
    return FolderNames.all(in: "/proc").compactMap { pid_t($0) }.filter { process in
      text(of: "/proc/\(process)/environ").split(separator: "\0").contains { $0 == mark }
    }
  }

  private static func children(of process: pid_t) -> [pid_t] {
    let threads = "/proc/\(process)/task"
    return FolderNames.all(in: threads).flatMap { numbers(in: "\(threads)/\($0)/children") }
      .map(pid_t.init)
  }

  /// Returns the total memory of `processes`.
  ///
  /// Summing resident sizes is fast but counts shared pages repeatedly. The accurate proportional sizes (PSS) require a
  /// scan of all pages, so they are read only if the fast sum exceeds `bytesMax`.
  static func memoryBytes(of processes: [pid_t], bytesMax: Int) -> Int {
    let pageBytes = sysconf(CInt(_SC_PAGESIZE))
    let resident = processes.reduce(0) { sum, process in
      let sizes = numbers(in: "/proc/\(process)/statm")
      return sum + (sizes.count > 1 ? sizes[1] * pageBytes : 0)
    }
    guard resident > bytesMax else { return resident }
    return processes.reduce(0) { $0 + proportionalBytes(of: $1) }
  }

  private static func proportionalBytes(of process: pid_t) -> Int {
    let text = text(of: "/proc/\(process)/smaps_rollup")
    guard let line = text.split(separator: "\n").first(where: { $0.hasPrefix("Pss:") }) else {
      return 0
    }
    let number = line.split(separator: " ").dropFirst().first.flatMap { Int($0) }
    return (number ?? 0) << 10
  }

  private static func numbers(in path: String) -> [Int] {
    text(of: path).split { $0 == " " || $0 == "\n" }.compactMap { Int($0) }
  }

  /// Reads a small file in /proc. Returns an empty string if the process has exited.
  private static func text(of path: String) -> String {
    let file = open(path, O_RDONLY | O_CLOEXEC)
    guard file >= 0 else { return "" }
    defer { close(file) }
    var bytes: [UInt8] = []
    var piece = [UInt8](repeating: 0, count: 4096)
    while true {
      let count = read(file, &piece, piece.count)
      guard count > 0 else { return String(decoding: bytes, as: UTF8.self) }
      bytes += piece[..<count]
    }
  }
}
