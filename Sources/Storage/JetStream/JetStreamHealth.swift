// Monitors whether the NATS servers accept appends, and which of them are unreachable.
import Synchronization
import Wire

final class JetStreamHealth: Sendable {
  private struct State {
    var complaint: String?
    var samples: UInt64 = 0
    /// The servers that were silent at the last check. They become `absent` if they are silent at the next one too.
    var silent: [String] = []
    var absent: [String] = []
    /// The number of servers, and the number of replicas of the health log.
    var servers: Int?
    var copies: Int?
    var neighbours: String?
    var changed: (@Sendable ([String]) -> Void)?
  }

  static let healthSettings = ReplicatedLogSettings(subjects: ["health"], keepsLastOnly: true)

  private let exchange: NatsExchange
  private let names: JetStreamNames
  private let clock: any Executor
  private let replicas: Int
  private let state = Mutex(State())

  init(_ exchange: NatsExchange, _ names: JetStreamNames, clock: any Executor, replicas: Int) {
    self.exchange = exchange
    self.names = names
    self.clock = clock
    self.replicas = replicas
  }

  var unready: String? { state.withLock { $0.complaint } }
  var absentServers: [String] { state.withLock { $0.absent } }
  var otherClustersNotice: String? { state.withLock { $0.neighbours } }
  var servers: LogServers? {
    state.withLock { health in
      // A log that was created under another setting keeps its number of replicas.
      LogServers(
        total: health.servers, copies: min(replicas, health.copies ?? replicas),
        absent: health.absent)
    }
  }

  func whenServersChange(_ changed: @escaping @Sendable ([String]) -> Void) {
    state.withLock { $0.changed = changed }
  }

  func findOtherClusters(reply: @escaping @Sendable (String?) -> Void) {
    exchange.call("STREAM.NAMES", [:], maxWait: JetStreamLogs.maxWait) { [self] result in
      var found: Set<String> = []
      if case .success(let answer) = result {
        found = Set(
          (answer["streams"]?.asArray ?? []).compactMap {
            $0.asString.flatMap { JetStreamNames.cluster(ofStream: $0) }
          })
      }
      let own = names.cluster
      let others = found.filter { $0 != own }.sorted()
      let remark =
        others.isEmpty
        ? nil
        : "this start created the new cluster \(own), but the NATS servers already store: "
          + others.joined(separator: ", ") + "; to join one of them, correct NAME in --store"
      state.withLock { $0.neighbours = remark }
      reply(remark)
    }
  }

  /// Appends a probe message now and then every few seconds, for as long as `logs` exists.
  func probe(_ logs: JetStreamLogs, asNode node: String) {
    let sample = state.withLock { health in
      health.samples += 1
      return health.samples
    }
    logs.capacity?.measure()
    logs.append(
      [], to: "health", of: JetStreamLogs.healthLog, if: .anything, messageID: "\(node) \(sample)",
      isRemoval: false, on: clock
    ) { [weak logs, self] result in
      guard let logs else { return }
      switch result {
      case .success: state.withLock { $0.complaint = nil }
      case .failure(let error): state.withLock { $0.complaint = "\(error)" }
      }
      lookForServers()
      // Counting is infrequent, because it makes every server scan all of its streams.
      if sample % 12 == 1 { countServers() }
      let isWell = unready == nil
      clock.schedule(after: .seconds(isWell ? 5 : 1)) { [weak logs] in
        if let logs { logs.health.probe(logs, asNode: node) }
      }
    }
  }

  /// Replicas send a heartbeat every second. NATS itself marks them offline only after a minute.
  private static let silence = Duration.seconds(5)

  /// Asks the health log's leader which replicas it is not hearing from.
  private func lookForServers() {
    exchange.call(
      "STREAM.INFO.\(names.stream(JetStreamLogs.healthLog))", [:], maxWait: JetStreamLogs.maxWait
    ) { [weak self] result in
      guard let self, case .success(let answer) = result else { return }
      let others = answer["cluster"]?["replicas"]?.asArray ?? []
      let silent = others.compactMap { server in
        // The value is 0 if this leader has never heard from the replica.
        let silence = server["active"]?.asInteger ?? 0
        let isSilent =
          server["current"]?.asBool == false
          && (silence == 0 || silence > Self.silence.nanoseconds)
        return server["offline"]?.asBool == true || isSilent ? server["name"]?.asString : nil
      }.sorted()
      let copies = answer["config"]?["num_replicas"]?.asInteger
      let changed = state.withLock { health in
        health.copies = copies.map { Int($0) }
        // Require two consecutive checks, because a new leader has not heard from any replica at first.
        let absent = silent.filter { health.silent.contains($0) }
        defer { (health.silent, health.absent) = (silent, absent) }
        return health.absent == absent ? nil : health.changed
      }
      changed?(absentServers)
    }
  }

  private func countServers() {
    exchange.ask(
      JetStreamSync.question, [JetStreamSync.options], maxWait: JetStreamLogs.maxWait,
      receive: { [weak self] answer in
        if answer.status != nil { return true }
        guard let data = (try? JSONValue.parse(answer.payload))?["data"],
          let count = JetStreamSync.count(in: data)
        else { return false }
        self?.state.withLock { $0.servers = count }
        return true
      }, fail: { _ in })
  }
}
