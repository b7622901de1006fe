// Runs a shell command as a child process, with its input in a temporary file.
import CPlatform
import Glibc
import Synchronization
import Wire

/// The child has its own process group, so that Ctrl-C in the terminal does not reach it.
struct ChildProcess {
  enum Exit: Equatable {
    case code(CInt)
    case signal(CInt)
  }

  static let countMax = 256
  /// Linux's limit for one environment variable.
  private static let variableBytesMax = 128 << 10

  let process: pid_t
  private let slot: Int

  /// - Parameters:
  ///   - command: run by `/bin/sh -c`.
  ///   - variables: any that contain a NUL or are too large are omitted.
  init(
    _ command: String, input: [UInt8], variables: [(name: String, value: String)]
  ) throws(CommandError) {
    _ = ExitPipe.watched
    let file = try Self.file(with: input)
    defer { close(file) }
    var actions = posix_spawn_file_actions_t()
    posix_spawn_file_actions_init(&actions)
    defer { posix_spawn_file_actions_destroy(&actions) }
    posix_spawn_file_actions_adddup2(&actions, file, 0)
    millrace_close_from(&actions, 3)
    var attributes = posix_spawnattr_t()
    posix_spawnattr_init(&attributes)
    defer { posix_spawnattr_destroy(&attributes) }
    var signals = sigset_t()
    sigemptyset(&signals)
    posix_spawnattr_setsigmask(&attributes, &signals)
    sigfillset(&signals)
    posix_spawnattr_setsigdefault(&attributes, &signals)
    posix_spawnattr_setpgroup(&attributes, 0)
    posix_spawnattr_setflags(
      &attributes,
      Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETPGROUP))

    var arguments = ["/bin/sh", "-c", command].map { (text: String) in strdup(text) } + [nil]
    let added = variables.compactMap { name, value in
      value.utf8.contains(0) || value.utf8.count + 100 > Self.variableBytesMax
        ? nil : strdup("\(name)=\(value)")
    }
    defer { for text in arguments + added { free(text) } }
    var all = Self.inherited(without: variables.map(\.name)) + added + [nil]
    var process: pid_t = 0
    let code = posix_spawn(&process, "/bin/sh", &actions, &attributes, &arguments, &all)
    guard code == 0 else {
      throw CommandError("cannot start the command: \(String(cString: strerror(code)))")
    }
    self.process = process
    slot = Interruption.groups.add(process)
  }

  /// This process's environment, without the variables in `names`.
  private static func inherited(without names: [String]) -> [UnsafeMutablePointer<CChar>?] {
    var entries: [UnsafeMutablePointer<CChar>?] = []
    var next = environ
    while let entry = next.pointee {
      let isOverridden = names.contains { name in
        strncmp(entry, name, name.utf8.count) == 0
          && entry[name.utf8.count] == CChar(bitPattern: UInt8(ascii: "="))
      }
      if !isOverridden { entries.append(entry) }
      next += 1
    }
    return entries
  }

  /// Writes an unlinked temporary file. Unlike a pipe, it cannot block if the command does not read its input.
  private static func file(with bytes: [UInt8]) throws(CommandError) -> CInt {
    let directory = EnvironmentVariables["TMPDIR"] ?? "/tmp"
    var path = Array("\(directory)/millrace-XXXXXX".utf8CString)
    let file = mkstemp(&path)
    if file >= 0 {
      _ = fcntl(file, F_SETFD, FD_CLOEXEC)
      unlink(path)
    }
    guard file >= 0, Terminal.write(bytes, to: file) == nil, lseek(file, 0, SEEK_SET) == 0 else {
      let reason = String(cString: strerror(errno))
      if file >= 0 { close(file) }
      throw CommandError(
        "cannot write a temporary file for the command's input in \(directory): \(reason)",
        hint: "Set TMPDIR to a writable directory.")
    }
    return file
  }

  /// Reaps the process and returns its exit status, or returns nil while it is running.
  func end() -> Exit? {
    var status: CInt = 0
    guard waitpid(process, &status, WNOHANG) != 0 else { return nil }
    Interruption.groups.remove(slot)
    let signal = status & 0x7f
    return signal == 0 ? .code(status >> 8 & 0xff) : .signal(signal)
  }

  /// Signals the command and every process that it started.
  func send(_ signal: CInt) { kill(-process, signal) }

  /// Turns SIGCHLD into a readable pipe, which the HTTP client can poll.
  enum ExitPipe {
    private static let pipeEnd = Atomic<CInt>(-1)
    /// Becomes readable when a child exits, and stays readable until `clear`.
    static let watched = arm()

    private static func arm() -> CInt {
      var ends: [CInt] = [-1, -1]
      precondition(
        pipe(&ends) == 0, "cannot create the pipe for child process exits: errno \(errno)")
      for end in ends {
        _ = fcntl(end, F_SETFD, FD_CLOEXEC)
        _ = fcntl(end, F_SETFL, O_NONBLOCK)
      }
      pipeEnd.store(ends[1], ordering: .releasing)
      var action = sigaction()
      action.__sigaction_handler.sa_handler = { _ in
        let saved = errno
        var byte: UInt8 = 0
        _ = write(ExitPipe.pipeEnd.load(ordering: .acquiring), &byte, 1)
        errno = saved
      }
      action.sa_flags = SA_RESTART | SA_NOCLDSTOP
      sigaction(SIGCHLD, &action, nil)
      return ends[0]
    }

    static func clear() {
      var bytes: (UInt64, UInt64) = (0, 0)
      while read(watched, &bytes, 16) > 0 {}
    }
  }
}
