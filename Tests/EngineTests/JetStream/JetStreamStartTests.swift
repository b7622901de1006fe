// Tests the startup checks of the NATS servers, and appends during server failures.
import Engine
import Glibc
import Testing
import Wire

@Suite(.needsNats) struct JetStreamStartTests {
  private func refusal(
    _ options: NatsCluster.Options, _ change: (inout JetStreamSettings) -> Void = { _ in }
  ) async -> String {
    let cluster = await NatsCluster(options)
    defer { cluster.stop() }
    var settings = JetStreamSettings(address: cluster.address, name: "start")
    settings.replicas = 1
    change(&settings)
    // These errors are transient, because the server may be starting or busy.
    var passing = ["Cannot connect", "not ready", "lost during startup", "no response"]
    if options.lendsQuestion { passing.append("import it into this account") }
    for _ in 0..<20 {
      do {
        try await cluster.connect(settings, maxWait: .seconds(10)).close()
        return "started"
      } catch {
        let reason = "\(error)"
        if !passing.contains(where: reason.contains) { return reason }
      }
    }
    return "no answer"
  }

  @Test func `servers that do not sync are refused, unless that is allowed`() async {
    var options = NatsCluster.Options(servers: 1)
    #expect(await refusal(options) == "started")
    options.jetStream = ""
    #expect(await refusal(options).contains("sync_interval: always"))
    #expect(await refusal(options) { $0.allowsUnsynced = true } == "started")
    options.lendsQuestion = false
    let reason = await refusal(options)
    #expect(reason.contains("import it into this account"))
  }

  @Test func `what else is wrong is said with its remedy`() async {
    var small = NatsCluster.Options(servers: 1)
    small.top = ""
    #expect(await refusal(small).contains("max_payload: 8MB"))
    var without = NatsCluster.Options(servers: 1)
    without.account = "jetstream: disabled"
    #expect(await refusal(without).contains("JetStream is not enabled"))
    let one = NatsCluster.Options(servers: 1)
    #expect(await refusal(one) { $0.replicas = 3 }.contains("configure fewer replicas"))
    #expect(await refusal(one) { $0.name = "a_b" }.contains("The cluster name"))
  }

  @Test func `a log has every acknowledged message once, whichever server dies`() async throws {
    let cluster = await NatsCluster()
    defer { cluster.stop() }
    let logs = try await cluster.logs("faults")
    defer { logs.close() }
    let log = ReplicatedLogName("log")
    try await logs.create(log, ReplicatedLogSettings(subjects: ["log"])).get()
    var next: UInt64 = 1
    func append(_ count: Int) async throws {
      for _ in 0..<count {
        let answer = await logs.append(
          "\(next)", to: "log", of: log, if: .last(next - 1), id: "\(next)")
        try #require(answer == .success(next))
        next += 1
      }
    }
    for place in 0..<3 {
      try await append(30)
      cluster.signal(place, SIGKILL)
      try await append(30)
      await cluster.start(place)
    }
    var messages: [LoggedMessage] = []
    while messages.count < 180 {
      messages += (try? await logs.read(log, from: UInt64(messages.count) + 1).get()) ?? []
    }
    #expect(messages.map { String(buffer: $0.payload) } == (1...180).map { "\($0)" })
  }
}
