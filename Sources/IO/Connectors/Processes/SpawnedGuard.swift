// Starts a run's guard process, with the pipes that connect the server to the connector program.
import CPlatform
import Glibc

/// The guard's process ID and the server's ends of the pipes. The caller must close them.
struct SpawnedGuard {
  private(set) var process: pid_t = 0
  private(set) var input: CInt = -1
  private(set) var output: CInt = -1
  private(set) var errors: CInt = -1
  private(set) var controlSocket: CInt = -1

  /// The pipe capacity, which is the default maximum for an unprivileged process (pipe(7)).
  private static let pipeBytes: CInt = 1 << 20
  /// Descriptors are first moved to this number or above, so that assigning the guard's 0 to 4 overwrites none.
  private static let firstFree: CInt = 10
  /// F_SETPIPE_SZ, which glibc defines only with _GNU_SOURCE.
  private static let setPipeSize: CInt = 1031

  /// - Parameter lock: The lock on the run's directory, which the guard inherits.
  init(_ command: [String], environment: [String: String], lock: CInt) throws(SystemCallError) {
    var theirs: [CInt] = []
    defer { for end in theirs { close(end) } }
    do throws(SystemCallError) {
      var ends = try Self.pipe()
      (input, theirs) = (ends.write, [ends.read])
      ends = try Self.pipe()
      output = ends.read
      theirs.append(ends.write)
      ends = try Self.pipe()
      errors = ends.read
      theirs.append(ends.write)
      let line = try Self.socketPair()
      controlSocket = line.0
      theirs.append(line.1)
      let raisedLock = fcntl(lock, F_DUPFD_CLOEXEC, Self.firstFree)
      guard raisedLock >= 0 else { throw SystemCallError("open more files") }
      theirs.append(raisedLock)
      _ = fcntl(output, Self.setPipeSize, Self.pipeBytes)
      process = try Self.spawn(command, environment, theirs)
    } catch {
      for end in [input, output, errors, controlSocket] where end >= 0 { close(end) }
      throw error
    }
  }

  private static func pipe() throws(SystemCallError) -> (read: CInt, write: CInt) {
    var ends: [CInt] = [-1, -1]
    guard Glibc.pipe(&ends) == 0 else { throw SystemCallError("create a pipe") }
    return try raised(ends)
  }

  private static func socketPair() throws(SystemCallError) -> (CInt, CInt) {
    var ends: [CInt] = [-1, -1]
    guard socketpair(AF_UNIX, CInt(SOCK_STREAM.rawValue), 0, &ends) == 0 else {
      throw SystemCallError("create a socket for the guard process")
    }
    return try raised(ends)
  }

  /// Moves two descriptors to `firstFree` or above, and marks them close-on-exec.
  private static func raised(_ ends: [CInt]) throws(SystemCallError) -> (CInt, CInt) {
    let raised = ends.map { fcntl($0, F_DUPFD_CLOEXEC, firstFree) }
    let failure = SystemCallError("open more files")
    for end in ends { close(end) }
    guard raised.allSatisfy({ $0 >= 0 }) else {
      for end in raised where end >= 0 { close(end) }
      throw failure
    }
    return (raised[0], raised[1])
  }

  /// - Parameter descriptors: The child's descriptors 0, 1, 2 and so on. All others are closed.
  private static func spawn(
    _ command: [String], _ environment: [String: String], _ descriptors: [CInt]
  ) throws(SystemCallError) -> pid_t {
    var actions = posix_spawn_file_actions_t()
    posix_spawn_file_actions_init(&actions)
    defer { posix_spawn_file_actions_destroy(&actions) }
    for (number, descriptor) in descriptors.enumerated() {
      posix_spawn_file_actions_adddup2(&actions, descriptor, CInt(number))
    }
    millrace_close_from(&actions, CInt(descriptors.count))

    var attributes = posix_spawnattr_t()
    posix_spawnattr_init(&attributes)
    defer { posix_spawnattr_destroy(&attributes) }
    var signals = sigset_t()
    sigfillset(&signals)
    posix_spawnattr_setsigdefault(&attributes, &signals)
    // Block all signals, so that Ctrl-C in a terminal cannot kill the guard during its startup.
    posix_spawnattr_setsigmask(&attributes, &signals)
    let newSession: CInt = 0x80  // POSIX_SPAWN_SETSID
    posix_spawnattr_setflags(
      &attributes, Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK | newSession))

    // The connector's variables are sent over the socket instead, so that they cannot affect the guard.
    let own = environment.filter { $0.key == "LD_LIBRARY_PATH" }.map { "\($0.key)=\($0.value)" }
    var arguments = command.map { strdup($0) } + [nil]
    var variables = own.map { strdup($0) } + [nil]
    defer { for text in arguments + variables { free(text) } }
    var process: pid_t = 0
    let code = posix_spawn(
      &process, command[0], &actions, &attributes, &arguments, &variables)
    guard code == 0 else { throw SystemCallError("start \(command[0])", code: code) }
    return process
  }
}
