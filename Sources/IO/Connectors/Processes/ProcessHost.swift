// Builds the command line, environment and files with which a connector program is started.
import CPlatform
import Glibc

package struct ProcessHost: Sendable {
  /// The parent of the runs' temporary directories.
  package var runs: String
  /// The guard's program and first arguments. The run's directory is appended.
  package var guardCommand: [String]
  /// The server's environment. Connectors inherit only a few variables.
  package var environment: [String: String]

  package init(
    runs: String, guardCommand: [String] = ["/proc/self/exe", "guard"],
    environment: [String: String]
  ) {
    self.runs = runs
    self.guardCommand = guardCommand
    self.environment = environment
  }

  /// Returns /dev/shm if it is usable, so that secrets never reach a disk, and otherwise the data directory.
  package static func runsFolder(data: String) -> String {
    let memory = "/dev/shm"
    var status = statfs()
    let isInMemory = statfs(memory, &status) == 0 && status.f_type == 0x0102_1994  // TMPFS_MAGIC
    return isInMemory && access(memory, W_OK | X_OK) == 0 ? memory : data
  }

  /// Cleans up after runs whose server and guard were both killed. Call this at startup. Active runs of other servers
  /// are not affected.
  package func removeLeftovers() { RunFolder.removeLeftovers(in: runs) }

  // MARK: - Command lines

  /// The variables that every program inherits.
  private static let inheritedVariables = ["PATH", "HOME", "LANG", "TZ"]
  /// The variables that a container runtime needs to find its daemon.
  private static let runtimeVariables = [
    "DOCKER_HOST", "DOCKER_CONFIG", "DOCKER_CERT_PATH", "DOCKER_TLS_VERIFY", "CONTAINER_HOST",
    "CONTAINERS_CONF",
    "XDG_RUNTIME_DIR",
  ]

  /// Writes the files of `plan` into `folder`, and returns the guard's instructions.
  func instructions(_ plan: ProcessPlan, in folder: RunFolder) throws(SystemCallError)
    -> GuardInstructions
  {
    var environment = inherited(Self.inheritedVariables)
    if environment["PATH"] == nil { environment["PATH"] = "/usr/local/bin:/usr/bin:/bin" }
    var own = ["PYTHONUNBUFFERED": "1"]
    for variable in plan.environment { own[variable.name] = variable.value }
    environment.merge(own) { $1 }
    environment[ProcessTree.mark] = folder.path

    var instructions: GuardInstructions
    switch plan.program {
    case .command(let command):
      let arguments = try Self.arguments(
        plan, filesIn: folder.path, seenAs: folder.path, mode: 0o600)
      instructions = GuardInstructions(command: command + arguments, environment: [])
      instructions.openFilesMax = plan.limits.openFiles
      instructions.memoryBytesMax = plan.limits.memoryBytes
      instructions.processesMax = plan.limits.processes
    case .image(let image, let runtime):
      environment.merge(inherited(Self.runtimeVariables)) { own, _ in own }
      // The files are world-writable, because a container often runs as another user and some connectors write to their
      // configuration file. The private parent directory keeps other local users out.
      let files = folder.path + "/files"
      guard mkdir(files, 0o755) == 0, chmod(files, 0o755) == 0 else {
        throw SystemCallError("create \(files)")
      }
      let arguments = try Self.arguments(plan, filesIn: files, seenAs: "/millrace", mode: 0o666)
      let name = String(folder.path[folder.path.index(after: folder.path.lastIndex(of: "/")!)...])
      instructions = GuardInstructions(
        command: [
          runtime, "run", "--rm", "-i", "--init", "--name", name, "-v", files + ":/millrace",
        ]
          + Self.flags(plan.limits) + own.keys.ordered().flatMap { ["-e", $0] } + [image]
          + arguments,
        environment: [])
      instructions.killContainer = [runtime, "kill", name]
    }
    instructions.environment = environment.ordered { $0.key < $1.key }.map {
      "\($0.key)=\($0.value)"
    }
    guard (instructions.command + instructions.environment).allSatisfy({ !$0.utf8.contains(0) })
    else {
      throw SystemCallError(
        "pass an argument or environment variable that contains a NUL byte", code: EINVAL)
    }
    return instructions
  }

  private func inherited(_ names: [String]) -> [String: String] {
    environment.filter { names.contains($0.key) }
  }

  private static func arguments(
    _ plan: ProcessPlan, filesIn folder: String, seenAs shown: String, mode: mode_t
  ) throws(SystemCallError) -> [String] {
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
