// Where runs take place: what the server lends to each, and the command line that follows from a plan.
import CPlatform
import Glibc
import NIOCore

public struct ProcessHost: Sendable {
  /// The folder in which each run gets one of its own.
  public var runs: String
  /// The program that guards a run, with its first arguments; the run's folder follows.
  public var guardCommand: [String]
  /// The server's own variables; only a few are passed on.
  public var environment: [String: String]

  public init(
    runs: String, guardCommand: [String] = ["/proc/self/exe", "guard"],
    environment: [String: String]
  ) {
    self.runs = runs
    self.guardCommand = guardCommand
    self.environment = environment
  }

  /// Where runs' folders go best: in memory, so that secrets never reach a disk, else in the server's `data` folder.
  public static func runsFolder(data: String) -> String {
    let memory = "/dev/shm"
    var status = statfs()
    let isInMemory = statfs(memory, &status) == 0 && status.f_type == 0x0102_1994  // TMPFS_MAGIC
    return isInMemory && access(memory, W_OK | X_OK) == 0 ? memory : data
  }

  /// Removes what runs left whose server and guard were both killed. To be called at the start; other servers' runs
  /// are left alone.
  public func removeLeftovers() { RunFolder.removeLeftovers(in: runs) }

  // MARK: - Command lines

  /// What every program gets of the server's variables.
  private static let passedOn = ["PATH", "HOME", "LANG", "TZ"]
  /// What a container's runtime needs to find its service.
  private static let passedToRuntimes = [
    "DOCKER_HOST", "DOCKER_CONFIG", "DOCKER_CERT_PATH", "DOCKER_TLS_VERIFY", "CONTAINER_HOST",
    "CONTAINERS_CONF",
    "XDG_RUNTIME_DIR",
  ]

  /// Writes the files that `plan` names into `folder`, and says what the guard is to start.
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
      // The program in the container is often another user, and some write to their configuration's file. The folder
      // around keeps others of this machine out.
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
// What is started for a connector, and how it ended: the words between the runtime and its processes.

/// A connector's program: a command of this machine, or a container's image.
public enum ConnectorProgram: Sendable, Equatable {
  /// The program and its first arguments; the protocol's own follow.
  case command([String])
  /// Run by `runtime` (docker, podman) as `runtime run -i --rm … image`.
  case image(String, runtime: String)
}

/// What a connector's processes may use together; nil: no limit but the system's.
public struct ProcessLimits: Sendable, Equatable {
  /// Resident memory.
  public var memoryBytes: Int?
  public var processes: Int?
  /// Of each process.
  public var openFiles: Int?
  /// Processors' worth of time: 0.5 is half of one.
  public var processors: Double?
  public init() {}
}

/// One run of a connector's program.
struct ProcessPlan: Sendable {
  enum Argument: Sendable {
    case text(String)
    /// The path of a file that holds `contents` while the process runs, readable by nobody else.
    case file(name: String, contents: ByteBuffer)
  }
  var program: ConnectorProgram
  var arguments: [Argument]
  /// On top of what every connector gets: PATH, HOME, LANG, TZ and PYTHONUNBUFFERED=1.
  var environment: [(name: String, value: String)] = []
  var limits = ProcessLimits()
  /// Longer lines end the run: no connector's record is as large.
  var lineBytesMax = ProcessPlan.lineBytesMaxDefault
  static let lineBytesMaxDefault = 32 << 20
}

/// How a run ended. Nothing of it lives any more.
struct ProcessEnd: Sendable, Equatable {
  enum Cause: Sendable, Equatable {
    case exited(Int32)
    case signalled(Int32)
    /// It could not be started; why, and what to do.
    case notStarted(String)
    /// Its processes together went over this limit, named as in a type's file, and were killed.
    case overLimit(String)
    /// A line was longer than `lineBytesMax`.
    case lineTooLong
  }
  var cause: Cause
  /// `stop` was called before.
  var wasStopped: Bool
}

/// Hears a process on its event loop.
protocol ProcessClient: AnyObject {
  /// Whole lines of standard output, each without its end; the bytes are lent for the call.
  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun)
  /// A line of standard error, or what is there of one that is too long; for the log.
  func process(_ process: ConnectorProcess, complains line: String)
  /// What was written and not yet taken has come below `ConnectorProcess.unsentBytesLow`.
  func processTakesMore(_ process: ConnectorProcess)
  /// The last word, once, after all lines.
  func process(_ process: ConnectorProcess, ended end: ProcessEnd)
}

// MARK: - Folders
//
// The folder of one run: the files that its program is given, and what it leaves. Nobody else can read it.

struct RunFolder {
  private static let prefix = "millrace-run-"

  let path: String
  /// A descriptor that holds the folder's lock. Whoever has it open uses the folder: the server, then the guard.
  let lock: CInt

  /// Makes a folder in `parent`.
  /// - Throws: the system's reason.
  init(in parent: String) throws(SystemFault) {
    while true {
      var template = Array("\(parent)/\(Self.prefix)XXXXXX".utf8CString)
      guard mkdtemp(&template) != nil else { throw SystemFault("create a directory in \(parent)") }
      let path = Self.absolute(
        template.withUnsafeBufferPointer { String(cString: $0.baseAddress!) })
      let lock = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
      var status = stat()
      // Another server that starts may have taken it for a leftover before it was locked.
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

  /// Whether `path` has such a folder's name.
  static func isRun(_ path: String) -> Bool {
    path.split(separator: "/").last?.hasPrefix(prefix) == true
  }

  /// - Parameter mode: of the file.
  static func write(
    _ contents: ByteBuffer, to path: String, mode: mode_t
  ) throws(SystemFault) {
    let file = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode)
    guard file >= 0 else { throw SystemFault("create \(path)") }
    defer { close(file) }
    // The server's umask keeps others out.
    guard fchmod(file, mode) == 0 else { throw SystemFault("create \(path)") }
    var rest = contents
    while rest.readableBytes > 0 {
      let count = rest.withUnsafeReadableBytes { Glibc.write(file, $0.baseAddress, $0.count) }
      if count < 0, errno == EINTR { continue }
      guard count > 0 else { throw SystemFault("write \(path)") }
      rest.moveReaderIndex(forwardBy: count)
    }
  }

  /// The path from the root: the program that gets it works in another folder than the server.
  private static func absolute(_ path: String) -> String {
    guard let resolved = realpath(path, nil) else { return path }
    defer { free(resolved) }
    return String(cString: resolved)
  }

  /// Removes what is at `path` with everything in it; what cannot be removed stays.
  static func remove(_ path: String) {
    if unlink(path) == 0 || errno == ENOENT { return }
    for name in FolderNames.all(in: path) { remove("\(path)/\(name)") }
    rmdir(path)
  }

  /// Removes the folders in `parent` that nobody uses, those of runs whose guard and server were killed, and ends what
  /// is left of these runs.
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
  /// What is in the folder at `path`; nothing if it cannot be read.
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

/// A call of the system that failed.
struct SystemFault: Error, Equatable {
  /// What was to be done, as in "cannot …".
  let attempt: String
  let code: CInt

  /// To be made right after the call.
  init(_ attempt: String, code: CInt = errno) {
    self.attempt = attempt
    self.code = code
  }

  var words: String { "cannot \(attempt): \(String(cString: strerror(code)))" }
}
