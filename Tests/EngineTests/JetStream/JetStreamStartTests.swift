// Tests the startup checks of the NATS servers, and appends during server failures.
import Engine
import Glibc
import Testing
import Wire

@Suite(.needsNats) struct JetStreamStartTests {
  private func startupError(
    _ options: NatsCluster.Options, _ change: (inout JetStreamSettings) -> Void = { _ in }
  ) async -> String {
    let cluster = await NatsCluster(options)
    defer { cluster.stop() }
    var settings = JetStreamSettings(address: cluster.address, name: "start")
    settings.replicas = 1
    change(&settings)
    // These errors are transient, because the server may be starting or busy.
    var transient = ["Cannot connect", "not ready", "lost during startup", "no response"]
    if options.exportsSyncService { transient.append("import it into this account") }
    for _ in 0..<20 {
      do {
        try await cluster.connect(settings, maxWait: .seconds(10)).close()
        return "started"
      } catch {
        let reason = "\(error)"
        if !transient.contains(where: reason.contains) { return reason }
      }
    }
    return "no reply"
  }

  @Test func `servers that do not sync are rejected unless that is allowed`() async {
    var options = NatsCluster.Options(servers: 1)
    #expect(await startupError(options) == "started")
    options.jetStream = ""
    #expect(await startupError(options).contains("sync_interval: always"))
    #expect(await startupError(options) { $0.allowsUnsynced = true } == "started")
    options.exportsSyncService = false
    let reason = await startupError(options)
    #expect(reason.contains("import it into this account"))
  }

  @Test func `other startup errors suggest a fix`() async {
    var small = NatsCluster.Options(servers: 1)
    small.top = ""
    #expect(await startupError(small).contains("max_payload: 8MB"))
    var without = NatsCluster.Options(servers: 1)
    without.account = "jetstream: disabled"
    #expect(await startupError(without).contains("JetStream is not enabled"))
    let one = NatsCluster.Options(servers: 1)
    #expect(await startupError(one) { $0.replicas = 3 }.contains("configure fewer replicas"))
    #expect(await startupError(one) { $0.name = "a_b" }.contains("The cluster name"))
  }

  @Test func `every acknowledged message is stored once, whichever server fails`() async throws {
    let cluster = await NatsCluster()
    defer { cluster.stop() }
    let logs = try await cluster.logs("faults")
    defer { logs.close() }
    let log = ReplicatedLogName("log")
    try await logs.create(log, ReplicatedLogSettings(subjects: ["log"])).get()
    var next: UInt64 = 1
    func append(_ count: Int) async throws {
      for _ in 0..<count {
        let response = await logs.append(
          "\(next)", to: "log", of: log, if: .last(next - 1), id: "\(next)")
        try #require(response == .success(next))
        next += 1
      }
    }
    for index in 0..<3 {
      try await append(30)
      try await cluster.waitUntilHealthy()
      cluster.signal(index, SIGKILL)
      try await append(30)
      await cluster.start(index)
    }
    var messages: [LoggedMessage] = []
    let start = ContinuousClock.now
    while messages.count < 180, .now - start < .seconds(120) {
      messages += (try? await logs.read(log, from: UInt64(messages.count) + 1).get()) ?? []
    }
    #expect(messages.map { String(buffer: $0.payload) } == (1...180).map { "\($0)" })
  }
}
