// Starts, measures and ends one worker process.
import CPlatform
import Glibc
import Wire

/// Confined to the thread that created it. That thread must outlive the process, because the kernel kills a worker
/// when its parent thread exits, which is also what ends the workers of a killed server.
final class WorkerProcess {
  /// Holds a few batches, so that the server writes the next one while the worker computes. The kernel lowers it to
  /// net.core.wmem_max.
  private static let sendBufferBytes: CInt = 2 << 20

  var socket: MessageSocket
  private let id: pid_t
  private let memoryGuard: MemoryGuard
  private var clock: clockid_t = 0

  /// - Parameter pool: Shown in the process list.
  init(pool: String, messageBytesMax: Int, memoryGuard: MemoryGuard) throws(SQLError) {
    self.memoryGuard = memoryGuard
    var ends: [CInt] = [-1, -1]
    guard socketpair(AF_UNIX, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &ends) == 0
    else { throw .cannotStartWorker("socketpair") }
    defer { close(ends[1]) }
    do {
      id = try Self.spawn(["millrace", "sql-worker", pool], socket: ends[1])
    } catch {
      close(ends[0])
      throw error
    }
    _ = fcntl(ends[0], F_SETFL, O_NONBLOCK)
    var size = Self.sendBufferBytes
    setsockopt(ends[0], SOL_SOCKET, SO_SNDBUF, &size, socklen_t(MemoryLayout<CInt>.size))
    socket = MessageSocket(ends[0], bodyBytesMax: messageBytesMax)
    clock_getcpuclockid(id, &clock)
    memoryGuard.add(id)
  }

  /// The CPU time that the process has used, according to the kernel.
  var cpuTime: Duration { Duration(clock: clock) ?? .zero }

  /// Kills and reaps the process. Call this exactly once.
  /// - Returns: The signal that ended the process, or nil if it exited.
  func end() -> CInt? {
    memoryGuard.remove(id)
    kill(id, SIGKILL)
    close(socket.descriptor)
    var status: CInt = 0
    while waitpid(id, &status, 0) < 0, errno == EINTR {}
    return status & 0x7f == 0 ? nil : status & 0x7f
  }

  private static func spawn(_ command: [String], socket: CInt) throws(SQLError) -> pid_t {
    var actions = posix_spawn_file_actions_t()
    posix_spawn_file_actions_init(&actions)
    defer { posix_spawn_file_actions_destroy(&actions) }
    posix_spawn_file_actions_adddup2(&actions, socket, STDIN_FILENO)
    posix_spawn_file_actions_addopen(&actions, STDOUT_FILENO, "/dev/null", O_WRONLY, 0)
    posix_spawn_file_actions_adddup2(&actions, STDOUT_FILENO, STDERR_FILENO)
    millrace_close_from(&actions, STDERR_FILENO + 1)

    var attributes = posix_spawnattr_t()
    posix_spawnattr_init(&attributes)
    defer { posix_spawnattr_destroy(&attributes) }
    // systemd and terminals send these to all of the server's processes, but statements must finish during a shutdown.
    // The worker stays in the server's session, because Linux compares nice values only within a session (autogroup).
    var signals = sigset_t()
    sigemptyset(&signals)
    for signal in [SIGTERM, SIGINT, SIGHUP] { sigaddset(&signals, signal) }
    posix_spawnattr_setsigmask(&attributes, &signals)
    posix_spawnattr_setflags(&attributes, Int16(POSIX_SPAWN_SETSIGMASK))

    // The executable may need this variable to find its libraries.
    let environment = getenv("LD_LIBRARY_PATH").map { ["LD_LIBRARY_PATH=\(String(cString: $0))"] }
    var arguments = command.map { strdup($0) } + [nil]
    var variables = (environment ?? []).map { strdup($0) } + [nil]
    defer { for text in arguments + variables { free(text) } }
    var process: pid_t = 0
    // This path leads to the running executable even after an upgrade has replaced or removed its file.
    let code = posix_spawn(
      &process, "/proc/self/exe", &actions, &attributes, &arguments, &variables)
    guard code == 0 else { throw .cannotStartWorker("posix_spawn", code: code) }
    return process
  }
}
