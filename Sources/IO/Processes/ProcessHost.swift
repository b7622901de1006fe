// Builds the command line, environment and files with which a connector program is started.
import CPlatform
import Glibc
import NIOCore

public struct ProcessHost: Sendable {
  /// The parent of the runs' temporary directories.
  public var runs: String
  /// The guard's program and first arguments. The run's directory is appended.
  public var guardCommand: [String]
  /// The server's environment. Connectors inherit only a few variables.
  public var environment: [String: String]

  public init(
    runs: String, guardCommand: [String] = ["/proc/self/exe", "guard"],
    environment: [String: String]
  ) {
    self.runs = runs
    self.guardCommand = guardCommand
    self.environment = environment
  }

  /// Returns /dev/shm if it is usable, so that secrets never reach a disk, and otherwise the data directory.
  public static func runsFolder(data: String) -> String {
    let memory = "/dev/shm"
    var status = statfs()
    let isInMemory = statfs(memory, &status) == 0 && status.f_type == 0x0102_1994  // TMPFS_MAGIC
    return isInMemory && access(memory, W_OK | X_OK) == 0 ? memory : data
  }

  /// Cleans up after runs whose server and guard were both killed. Call this at startup. Active runs of other servers
  /// are not affected.
  public func removeLeftovers() { RunFolder.removeLeftovers(in: runs) }

  // MARK: - Command lines

  /// The variables that every program inherits.
  private static let passedOn = ["PATH", "HOME", "LANG", "TZ"]
  /// The variables that a container runtime needs to find its daemon.
  private static let passedToRuntimes = [
    "DOCKER_HOST", "DOCKER_CONFIG", "DOCKER_CERT_PATH", "DOCKER_TLS_VERIFY", "CONTAINER_HOST",
    "CONTAINERS_CONF",
    "XDG_RUNTIME_DIR",
  ]

  /// Writes the files of `plan` into `folder`, and returns the guard's instructions.
  func order(_ plan: ProcessPlan, in folder: RunFolder) throws(SystemFault) -> GuardOrder {
    var environment = inherited(Self.passedOn)
    if environment["PATH"] == nil { environment["PATH"] = "/usr/local/bin:/usr/bin:/bin" }
    var own = ["PYTHONUNBUFFERED": "1"]
    for variable in plan.environment { own[variable.name] = variable.value }
    environment.merge(own) { $1 }
    environment[ProcessTree.mark] = folder.path

    var order: GuardOrder
    switch plan.program {
    case .command(let command):
      let arguments = try Self.arguments(
        plan, filesIn: folder.path, seenAs: folder.path, mode: 0o600)
      order = GuardOrder(command: command + arguments, environment: [])
      order.openFilesMax = plan.limits.openFiles
      order.memoryBytesMax = plan.limits.memoryBytes
      order.processesMax = plan.limits.processes
    case .image(let image, let runtime):
      environment.merge(inherited(Self.passedToRuntimes)) { own, _ in own }
      // The files are world-writable, because a container often runs as another user and some connectors write to their
      // configuration file. The private parent directory keeps other local users out.
      let files = folder.path + "/files"
      guard mkdir(files, 0o755) == 0, chmod(files, 0o755) == 0 else {
        throw SystemFault("create \(files)")
      }
      let arguments = try Self.arguments(plan, filesIn: files, seenAs: "/millrace", mode: 0o666)
      let name = String(folder.path[folder.path.index(after: folder.path.lastIndex(of: "/")!)...])
      order = GuardOrder(
        command: [
          runtime, "run", "--rm", "-i", "--init", "--name", name, "-v", files + ":/millrace",
        ]
          + Self.flags(plan.limits) + own.keys.sorted().flatMap { ["-e", $0] } + [image]
          + arguments,
        environment: [])
      order.killContainer = [runtime, "kill", name]
    }
    order.environment = environment.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
    guard (order.command + order.environment).allSatisfy({ !$0.utf8.contains(0) }) else {
      throw SystemFault(
        "pass an argument or environment variable that contains a NUL byte", code: EINVAL)
    }
    return order
  }

  private func inherited(_ names: [String]) -> [String: String] {
    environment.filter { names.contains($0.key) }
  }

  private static func arguments(
    _ plan: ProcessPlan, filesIn folder: String, seenAs shown: String, mode: mode_t
  ) throws(SystemFault) -> [String] {
    var arguments: [String] = []
    for argument in plan.arguments {
      switch argument {
      case .text(let text): arguments.append(text)
      case .file(let name, let contents):
        precondition(!name.contains("/"), "\(name) is a file's name, not a path")
        try RunFolder.write(contents, to: "\(folder)/\(name)", mode: mode)
        arguments.append("\(shown)/\(name)")
      }
    }
    return arguments
  }

  private static func flags(_ limits: ProcessLimits) -> [String] {
    var flags: [String] = []
    if let bytes = limits.memoryBytes { flags += ["--memory", "\(bytes)"] }
    if let count = limits.processes { flags += ["--pids-limit", "\(count)"] }
    if let count = limits.processors { flags += ["--cpus", "\(count)"] }
    if let count = limits.openFiles { flags += ["--ulimit", "nofile=\(count):\(count)"] }
    return flags
  }
}

// MARK: - Plans
//
// Describes a connector process to start, and how it ended.

/// A connector's program, which is a local command or a container image.
public enum ConnectorProgram: Sendable, Equatable {
  /// The program and its first arguments. The protocol's arguments are appended.
  case command([String])
  /// Started as `runtime run -i --rm … image`, where `runtime` is docker or podman.
  case image(String, runtime: String)
}

/// Limits on all processes of a connector together. Nil means no limit.
public struct ProcessLimits: Sendable, Equatable {
  /// The limit on resident memory.
  public var memoryBytes: Int?
  public var processes: Int?
  /// Applies to each process separately.
  public var openFiles: Int?
  /// CPU time in cores. For example, 0.5 is half of one core.
  public var processors: Double?
  public init() {}
}

/// Describes one invocation of a connector's program.
struct ProcessPlan: Sendable {
  enum Argument: Sendable {
    case text(String)
    /// Becomes the path of a private file that holds `contents` while the process runs.
    case file(name: String, contents: ByteBuffer)
  }
  var program: ConnectorProgram
  var arguments: [Argument]
  /// Added to the variables that every connector gets: PATH, HOME, LANG, TZ and PYTHONUNBUFFERED=1.
  var environment: [(name: String, value: String)] = []
  var limits = ProcessLimits()
  /// A longer output line ends the run.
  var lineBytesMax = ProcessPlan.lineBytesMaxDefault
  static let lineBytesMaxDefault = 32 << 20
}

/// How a run ended. All of its processes have exited.
struct ProcessEnd: Sendable, Equatable {
  enum Cause: Sendable, Equatable {
    case exited(Int32)
    case signalled(Int32)
    /// Carries the error message.
    case notStarted(String)
    /// The processes exceeded this limit and were killed.
    case overLimit(String)
    /// A line was longer than `lineBytesMax`.
    case lineTooLong
  }
  var cause: Cause
  /// Whether `stop` had been called.
  var wasStopped: Bool
}

/// Receives a process's output and exit on its event loop.
protocol ProcessClient: AnyObject {
  /// Receives complete lines of standard output. The bytes are valid only during the call.
  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun)
  /// Receives a line of standard error, truncated if it is too long.
  func process(_ process: ConnectorProcess, complains line: String)
  /// Called when the unsent input has fallen below `ConnectorProcess.unsentBytesLow`.
  func processTakesMore(_ process: ConnectorProcess)
  /// Called once, after all lines.
  func process(_ process: ConnectorProcess, ended end: ProcessEnd)
}

// MARK: - Run directories
//
// Manages the private temporary directory of a run, which holds the program's input files.

struct RunFolder {
  private static let prefix = "millrace-run-"

  let path: String
  /// A descriptor that holds the directory's lock while it is in use, first in the server and then in the guard.
  let lock: CInt

  /// Creates and locks a new directory in `parent`.
  init(in parent: String) throws(SystemFault) {
    while true {
      var template = Array("\(parent)/\(Self.prefix)XXXXXX".utf8CString)
      guard mkdtemp(&template) != nil else { throw SystemFault("create a directory in \(parent)") }
      let path = Self.absolute(
        template.withUnsafeBufferPointer { String(cString: $0.baseAddress!) })
      let lock = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
      var status = stat()
      // Another server that is starting can remove the directory as a leftover before it is locked.
      if lock >= 0, flock(lock, LOCK_EX | LOCK_NB) == 0, fstat(lock, &status) == 0,
        status.st_nlink > 0
      {
        self.path = path
        self.lock = lock
        return
      }
      let fault = SystemFault("lock \(path)")
      if lock >= 0 { close(lock) }
      guard fault.code == ENOENT || fault.code == EWOULDBLOCK || fault.code == 0 else {
        throw fault
      }
    }
  }

  /// Whether `path` has the name of a run directory.
  static func isRun(_ path: String) -> Bool {
    path.split(separator: "/").last?.hasPrefix(prefix) == true
  }

  static func write(
    _ contents: ByteBuffer, to path: String, mode: mode_t
  ) throws(SystemFault) {
    let file = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode)
    guard file >= 0 else { throw SystemFault("create \(path)") }
    defer { close(file) }
    // Override the server's restrictive umask.
    guard fchmod(file, mode) == 0 else { throw SystemFault("create \(path)") }
    var rest = contents
    while rest.readableBytes > 0 {
      let count = rest.withUnsafeReadableBytes { Glibc.write(file, $0.baseAddress, $0.count) }
      if count < 0, errno == EINTR { continue }
      guard count > 0 else { throw SystemFault("write \(path)") }
      rest.moveReaderIndex(forwardBy: count)
    }
  }

  /// Returns the absolute path, because the program has a different working directory than the server.
  private static func absolute(_ path: String) -> String {
    guard let resolved = realpath(path, nil) else { return path }
    defer { free(resolved) }
    return String(cString: resolved)
  }

  /// Removes `path` recursively and ignores errors.
  static func remove(_ path: String) {
    if unlink(path) == 0 || errno == ENOENT { return }
    for name in FolderNames.all(in: path) { remove("\(path)/\(name)") }
    rmdir(path)
  }

  /// Removes the unlocked run directories in `parent` and kills their remaining processes. Such directories are left
  /// when both the guard and the server were killed.
  static func removeLeftovers(in parent: String) {
    for name in FolderNames.all(in: parent) where name.hasPrefix(prefix) {
      let path = absolute("\(parent)/\(name)")
      let lock = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC)
      guard lock >= 0 else { continue }
      if flock(lock, LOCK_EX | LOCK_NB) == 0 {
        for process in ProcessTree.marked(by: path) { kill(process, SIGKILL) }
        remove(path)
      }
      close(lock)
    }
  }
}

enum FolderNames {
  /// Lists the directory at `path`. Returns an empty array if it cannot be read.
  static func all(in path: String) -> [String] {
    guard let folder = opendir(path) else { return [] }
    defer { closedir(folder) }
    var names: [String] = []
    while let entry = readdir(folder) {
      let name = withUnsafePointer(to: &entry.pointee.d_name) {
        $0.withMemoryRebound(to: CChar.self, capacity: 256) { String(cString: $0) }
      }
      if name != ".", name != ".." { names.append(name) }
    }
    return names
  }
}

/// A failed system call.
struct SystemFault: Error, Equatable {
  /// The operation, phrased to follow "cannot".
  let attempt: String
  let code: CInt

  /// Reads `errno` by default, so create the error immediately after the call.
  init(_ attempt: String, code: CInt = errno) {
    self.attempt = attempt
    self.code = code
  }

  var words: String { "cannot \(attempt): \(String(cString: strerror(code)))" }
}
