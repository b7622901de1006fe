// Finds the NATS servers whose replicas are behind their leaders, by requesting the status of every log.
import StorageCore
import Wire

/// Confined to the executor of the health probes, each of which can start a round.
///
/// A replica of a busy log is often a few messages behind. It therefore counts only if it has not reached the position
/// that the leader had in the previous round, or if its server has just returned.
final class ReplicaSurvey {
  private let exchange: NatsExchange
  private let names: JetStreamNames
  private let executor: any Executor
  /// The last sequence number of each log that had an outdated replica in the previous round.
  private var watched: [ReplicatedLogName: Int64] = [:]
  /// The servers that have restarted or become reachable since the last round began.
  private var returned: Set<String> = []
  private var nextFullRound = Duration.zero
  private var isRunning = false

  init(_ exchange: NatsExchange, _ names: JetStreamNames, on executor: any Executor) {
    self.exchange = exchange
    self.names = names
    self.executor = executor
  }

  /// Replies with the number of logs in which each server is behind, unless a round is already running.
  /// - Parameter down: The servers to ignore, because they are unreachable.
  func run(
    _ logs: JetStreamLogs, returned servers: Set<String>, down: Set<String>,
    reply: @escaping ([String: Int]) -> Void
  ) {
    returned.formUnion(servers)
    guard !isRunning else { return }
    isRunning = true
    let now = SystemTime().monotonic
    guard now >= nextFullRound || !returned.isEmpty else {
      return check(Array(watched.keys), returned: [], down: down, reply: reply)
    }
    logs.names(
      prefix: "", on: executor,
      reply: executor.confine { [self] result in
        let all = try? result.get()
        // This limits a node to ten requests per second on average.
        nextFullRound = now + max(.seconds(30), .milliseconds(100) * (all?.count ?? 0))
        let servers = returned
        returned = []
        check(all ?? Array(watched.keys), returned: servers, down: down, reply: reply)
      })
  }

  private func check(
    _ logs: [ReplicatedLogName], returned: Set<String>, down: Set<String>,
    reply: @escaping ([String: Int]) -> Void
  ) {
    let previous = watched
    watched = [:]
    var behind: [String: Int] = [:]
    let finish: (Result<Void, Never>) -> Void = { [self] _ in
      isRunning = false
      reply(behind)
    }
    inBatches(logs[...], of: 16, reply: finish) { [self] log, done in
      let received = executor.confine { [self] (result: Result<JSONValue, JetStreamFailure>) in
        defer { done(.success(())) }
        guard case .success(let info) = result, info["cluster"]?["leader"] != nil else {
          if result.failure?.logError != .noLog { watched[log] = previous[log] ?? 0 }
          return
        }
        let last = info["state"]?["last_seq"]?.asInteger ?? 0
        for replica in ReplicaStatus.all(in: info)
        where !replica.isCurrent && !down.contains(replica.server) {
          watched[log] = last
          let isBehind = previous[log].map { replica.isSilent || replica.lag > last - $0 }
          if isBehind == true || returned.contains(replica.server) {
            behind[replica.server, default: 0] += 1
          }
        }
      }
      exchange.call("STREAM.INFO.\(names.stream(log))", [:], maxWait: .seconds(2), reply: received)
    }
  }
}

/// What the leader of a log knows about one of the other replicas.
struct ReplicaStatus {
  /// Replicas send a heartbeat every second. NATS itself marks them offline only after a minute.
  private static let silence = Duration.seconds(5)

  let server: String
  let isCurrent: Bool
  let isSilent: Bool
  /// Whether the replica is behind or has missed two heartbeats. NATS reports it as current for longer.
  let isOutdated: Bool
  /// The number of operations that the replica lacks.
  let lag: Int64

  /// Reads the response to `STREAM.INFO`.
  static func all(in info: JSONValue) -> [ReplicaStatus] {
    (info["cluster"]?["replicas"]?.asArray ?? []).compactMap { replica in
      guard let server = replica["name"]?.asString else { return nil }
      let isCurrent = replica["current"]?.asBool != false
      // The value is 0 if this leader has never heard from the replica.
      let elapsed = replica["active"]?.asInteger ?? 0
      let isSilent = !isCurrent && (elapsed == 0 || elapsed > silence.nanoseconds)
      return ReplicaStatus(
        server: server, isCurrent: isCurrent,
        isSilent: isSilent || replica["offline"]?.asBool == true,
        isOutdated: !isCurrent || elapsed > Duration.milliseconds(2500).nanoseconds,
        lag: replica["lag"]?.asInteger ?? 0)
    }
  }
}
