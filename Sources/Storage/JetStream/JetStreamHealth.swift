// Monitors whether the NATS servers accept appends, and which of them are unreachable or catching up.
import StorageCore
import Synchronization
import Wire

final class JetStreamHealth: Sendable {
  private struct State {
    var probeError: String?
    var probeCount: UInt64 = 0
    /// The servers that were silent at the last check. They become `absent` if they are silent at the next one too.
    var silent: [String] = []
    var absent: [String] = []
    /// The number of servers, and the number of replicas of the health log.
    var servers: Int?
    var copies: Int?
    var list = NatsServerList()
    /// The servers that have restarted since the last check.
    var restarted: Set<String> = []
    /// The number of logs in which each server is behind.
    var behind: [String: Int] = [:]
    var otherClusters: String?
    var changed: (@Sendable ([String]) -> Void)?
  }

  static let logSettings = ReplicatedLogSettings(subjects: ["health"], keepsLastOnly: true)

  private let exchange: NatsExchange
  private let names: JetStreamNames
  private let clock: any Executor
  private let replicas: Int
  private let survey: Confined<ReplicaSurvey>
  private let state = Mutex(State())

  init(
    _ exchange: NatsExchange, _ names: JetStreamNames, clock: any Executor, replicas: Int,
    list: NatsServerList
  ) {
    self.exchange = exchange
    self.names = names
    self.clock = clock
    self.replicas = replicas
    survey = Confined(ReplicaSurvey(exchange, names, on: clock), to: clock)
    state.withLock { $0.list = list }
  }

  /// Reads one server's response to `JetStreamSync.subject`.
  func observe(server response: JSONValue) {
    state.withLock { if let name = $0.list.add(response) { $0.restarted.insert(name) } }
  }

  var unready: String? { state.withLock { $0.probeError } }
  var absentServers: [String] { state.withLock { $0.absent } }
  var otherClustersNotice: String? { state.withLock { $0.otherClusters } }
  var servers: LogServers? {
    state.withLock { state in
      // A log that was created under another setting keeps its number of replicas.
      var servers = LogServers(
        total: state.servers, copies: min(replicas, state.copies ?? replicas),
        absent: state.absent)
      servers.catchingUp = state.behind.filter { !state.absent.contains($0.key) }
      servers.poolHazard = state.list.poolHazard
      return servers
    }
  }

  func whenServersChange(_ changed: @escaping @Sendable ([String]) -> Void) {
    state.withLock { $0.changed = changed }
  }

  func findOtherClusters(reply: @escaping @Sendable (String?) -> Void) {
    exchange.call("STREAM.NAMES", [:], maxWait: JetStreamLogs.maxWait) { [self] result in
      var found: Set<String> = []
      if case .success(let response) = result {
        found = Set(
          (response["streams"]?.asArray ?? []).compactMap {
            $0.asString.flatMap { JetStreamNames.cluster(ofStream: $0) }
          })
      }
      let own = names.cluster
      let others = found.filter { $0 != own }.ordered()
      let notice =
        others.isEmpty
        ? nil
        : "this start created the new cluster \(own), but the NATS servers already store: "
          + others.joined(separator: ", ") + "; to join one of them, correct NAME in --store"
      state.withLock { $0.otherClusters = notice }
      reply(notice)
    }
  }

  /// Appends a probe message now and then every few seconds, for as long as `logs` exists.
  func probe(_ logs: JetStreamLogs, asNode node: String) {
    let number = state.withLock { state in
      state.probeCount += 1
      return state.probeCount
    }
    logs.capacity?.measure()
    logs.append(
      [], to: "health", of: JetStreamLogs.healthLog, if: .anything, messageID: "\(node) \(number)",
      isRemoval: false, on: clock
    ) { [weak logs, self] result in
      guard let logs else { return }
      switch result {
      case .success: state.withLock { $0.probeError = nil }
      case .failure(let error): state.withLock { $0.probeError = "\(error)" }
      }
      checkReplicas(logs)
      // Counting is infrequent, because it makes every server scan all of its streams.
      if number % 12 == 1 { countServers() }
      let isHealthy = unready == nil
      clock.schedule(after: .seconds(isHealthy ? 5 : 1)) { [weak logs] in
        if let logs { logs.health.probe(logs, asNode: node) }
      }
    }
  }

  /// Asks the health log's leader which replicas it is not hearing from.
  private func checkReplicas(_ logs: JetStreamLogs) {
    exchange.call(
      "STREAM.INFO.\(names.stream(JetStreamLogs.healthLog))", [:], maxWait: JetStreamLogs.maxWait
    ) { [weak self] result in
      guard let self, case .success(let response) = result else { return }
      let silent = ReplicaStatus.all(in: response).filter(\.isSilent).map(\.server).ordered()
      let copies = response["config"]?["num_replicas"]?.asInteger
      let returned = state.withLock { state in
        defer { state.restarted = [] }
        return state.restarted.union(state.silent.filter { !silent.contains($0) })
      }
      if replicas > 1 { surveyReplicas(logs, returned: returned, down: Set(silent)) }
      let changed = state.withLock { state in
        state.list.add(logStatus: response)
        state.copies = copies.map { Int($0) }
        // Require two consecutive checks, because a new leader has not heard from any replica at first.
        let absent = silent.filter { state.silent.contains($0) }
        defer { (state.silent, state.absent) = (silent, absent) }
        return state.absent == absent ? nil : state.changed
      }
      changed?(absentServers)
    }
  }

  private func surveyReplicas(_ logs: JetStreamLogs, returned: Set<String>, down: Set<String>) {
    clock.execute { [self] in
      survey.value.run(logs, returned: returned, down: down) { [self] behind in
        state.withLock { $0.behind = behind }
      }
    }
  }

  private func countServers() {
    exchange.request(
      JetStreamSync.subject, [JetStreamSync.options], maxWait: JetStreamLogs.maxWait,
      receive: { [weak self] response in
        if response.status != nil { return true }
        guard let data = (try? JSONValue.parse(response.payload))?["data"],
          let count = JetStreamSync.count(in: data)
        else { return false }
        self?.state.withLock { $0.servers = count }
        return true
      }, fail: { _ in })
  }
}
