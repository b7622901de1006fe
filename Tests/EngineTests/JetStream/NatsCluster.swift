// Real NATS servers on the loopback interface, which a test can kill, suspend and restart.
import CPlatform
import Glibc
import Samples
import Synchronization
import Testing

@testable import Engine
@testable import Storage
@testable import StorageJetStream

final class NatsCluster: Sendable {
  /// The path of nats-server, from NATS_SERVER, the PATH, .venv/bin or .nats/bin.
  static let program: String? = {
    if let named = getenv("NATS_SERVER") { return String(cString: named) }
    let path = getenv("PATH").map { String(cString: $0) } ?? ""
    let folders = path.split(separator: ":").map(String.init) + [".venv/bin", ".nats/bin"]
    return folders.map { $0 + "/nats-server" }.first { access($0, X_OK) == 0 }
  }()

  struct Options: Sendable {
    var servers = 3
    var jetStream = "sync_interval: always"
    var account = "jetstream: enabled"
    var top = "max_payload: 8MB"
    var exportsSyncService = true
  }

  private struct Server {
    var configuration: String
    var process: pid_t?
  }

  let ports: [UInt16]
  private let monitoringPorts: [UInt16]
  private let directory = TemporaryDirectory()
  private let servers: Mutex<[Server]>
  /// The kernel kills the servers when the thread that started them exits, so this thread must outlive them.
  private let thread = ThreadExecutor(name: "nats-server")

  init(_ options: Options = Options()) async {
    let count = options.servers
    let ports = (0..<2 * count).map { _ in heldPort() }
    self.ports = Array(ports[..<count])
    monitoringPorts = (0..<count).map { _ in heldPort() }
    let routes = ports[count...].map { "\"nats://127.0.0.1:\($0)\"" }.joined(separator: ", ")
    let export =
      options.exportsSyncService ? "{service: \"\(Self.syncService)\", response_type: stream}" : ""
    let grant =
      options.exportsSyncService
      ? "{service: {account: SYS, subject: \"\(Self.syncService)\"}}" : ""
    var servers: [Server] = []
    for index in 0..<count {
      let text = """
        server_name: n\(index)
        listen: 127.0.0.1:\(ports[index])
        http: 127.0.0.1:\(monitoringPorts[index])
        \(options.top)
        jetstream { store_dir: "\(directory.path)/\(index)"
        \(options.jetStream) }
        accounts {
          SYS { exports: [\(export)] }
          M { users: [{user: millrace, password: secret}], \(options.account), imports: [\(grant)] }
        }
        system_account: SYS
        """
      let cluster = """

        cluster { name: c, listen: 127.0.0.1:\(ports[count + index]), routes: [\(routes)] }
        """
      let path = "\(directory.path)/\(index).conf"
      Self.write(count > 1 ? text + cluster : text, to: path)
      servers.append(Server(configuration: path))
    }
    self.servers = Mutex(servers)
    for index in 0..<count { await start(index) }
  }

  private static let syncService = "$SYS.REQ.SERVER.PING.JSZ"

  var address: NatsAddress {
    var address = NatsAddress(servers: ports.map { "nats://127.0.0.1:\($0)" })
    address.user = ("millrace", "secret")
    return address
  }

  /// Connects as the Millrace cluster `name`, which should be unique to the test.
  func logs(_ name: String, replicas: Int = 3) async throws -> JetStreamLogs {
    var settings = JetStreamSettings(address: address, name: name)
    settings.replicas = replicas
    return try await connect(settings)
  }

  func connect(_ settings: JetStreamSettings, maxWait: Duration = .seconds(60)) async throws
    -> JetStreamLogs
  {
    try await onThread {
      Result { () throws(JetStreamStartError) in
        try JetStreamLogs.connect(settings, maxWait: maxWait)
      }
    }.get()
  }

  func start(_ index: Int) async {
    let configuration = servers.withLock { $0[index].configuration }
    let process = await onThread {
      Self.spawn([
        "/usr/bin/setpriv", "--pdeathsig", "KILL", Self.program!, "-c", configuration, "-l",
        configuration + ".log",
      ])
    }
    servers.withLock { $0[index].process = process }
  }

  /// Waits until `/healthz` of every server returns 200, as docs/cluster.md requires before a server is stopped.
  ///
  /// A replica that is still catching up counts as failed. If a second server fails meanwhile, the stream can remain
  /// without a leader until that server returns.
  func waitUntilHealthy() async throws {
    for port in monitoringPorts {
      let status = await onThread {
        let curl = Self.spawn([
          "/usr/bin/env", "curl", "--silent", "--fail", "--output", "/dev/null", "--noproxy", "*",
          "--max-time", "10", "--retry", "120", "--retry-delay", "1", "--retry-max-time", "120",
          "--retry-all-errors", "http://127.0.0.1:\(port)/healthz",
        ])
        var status: CInt = -1
        while waitpid(curl, &status, 0) < 0, errno == EINTR {}
        return status
      }
      try #require(status == 0, "A NATS server did not become healthy within two minutes.")
    }
  }

  /// Sends a signal to one server, and reaps the process after SIGKILL.
  func signal(_ index: Int, _ number: CInt) {
    servers.withLock { servers in
      guard let process = servers[index].process else { return }
      kill(process, number)
      guard number == SIGKILL else { return }
      waitpid(process, nil, 0)
      servers[index].process = nil
    }
  }

  func stop() {
    for index in ports.indices { signal(index, SIGKILL) }
    thread.stop()
  }

  private func onThread<Value: Sendable>(_ body: @escaping @Sendable () -> Value) async -> Value {
    await withCheckedContinuation { done in thread.execute { done.resume(returning: body()) } }
  }

  private static func spawn(_ command: [String]) -> pid_t {
    var arguments: [UnsafeMutablePointer<CChar>?] = command.map { strdup($0) }
    defer { for argument in arguments { free(argument) } }
    arguments.append(nil)
    // The child must not inherit other suites' sockets, because it would keep their connections open.
    var actions = posix_spawn_file_actions_t()
    posix_spawn_file_actions_init(&actions)
    defer { posix_spawn_file_actions_destroy(&actions) }
    millrace_close_from(&actions, 3)
    var process = pid_t()
    let failure = posix_spawn(&process, command[0], &actions, nil, arguments, environ)
    precondition(failure == 0, "\(command[0]): errno \(failure)")
    return process
  }

  private static func write(_ text: String, to path: String) {
    let file = fopen(path, "w")
    precondition(file != nil, "\(path): errno \(errno)")
    fputs(text, file)
    fclose(file)
  }
}

/// Provides one NATS cluster for all tests of a suite, which starts on first use.
struct NatsTrait: SuiteTrait, TestScoping {
  func provideScope(
    for test: Test, testCase: Test.Case?, performing function: @Sendable () async throws -> Void
  ) async throws {
    let suite = SuiteNatsCluster()
    defer { suite.stop() }
    try await SuiteNatsCluster.$current.withValue(suite) { try await function() }
  }
}

extension Trait where Self == NatsTrait {
  static var nats: Self { NatsTrait() }
}

extension Trait where Self == ConditionTrait {
  /// Fails the tests, rather than skipping them, if nats-server is not installed.
  static var needsNats: Self {
    .enabled {
      try MissingNatsServer.check()
      return true
    }
  }
}

struct MissingNatsServer: Error, CustomStringConvertible {
  var description: String {
    "nats-server is not installed. Run `make deps-test`, or set NATS_SERVER to its path."
  }

  static func check() throws {
    if NatsCluster.program == nil { throw MissingNatsServer() }
  }
}

final class SuiteNatsCluster: Sendable {
  @TaskLocal static var current: SuiteNatsCluster?
  private let starting = Mutex<Task<NatsCluster, Never>?>(nil)
  private let started = Mutex<NatsCluster?>(nil)

  /// Returns the current suite's cluster.
  static func cluster() async throws -> NatsCluster {
    try MissingNatsServer.check()
    let suite = try #require(current)
    let task = suite.starting.withLock { starting in
      if let starting { return starting }
      let task = Task {
        let cluster = await NatsCluster()
        suite.started.withLock { $0 = cluster }
        return cluster
      }
      starting = task
      return task
    }
    return await task.value
  }

  fileprivate func stop() { started.withLock { $0?.stop() } }
}
