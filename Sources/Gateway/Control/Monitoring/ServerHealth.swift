// Derives the problems of a node, its storage and its cluster from what `/metrics` and `/readyz` report.
import Engine
import Wire

struct ServerHealth {
  /// The free space below which a disk counts as filling, whatever its trend.
  private static let freeBytesMin = 1 << 30
  private static let timeUntilFullMin = Duration.seconds(86_400)
  /// The same for the trend of the last days, which is reliable enough to leave time for a larger disk.
  private static let forecastMax = Duration.seconds(14 * 86_400)
  private static let keyAgeMax = Duration.seconds(2 * 86_400)

  private let gateway: Gateway
  private let report: ClusterReport
  private let metrics: [MetricSample]
  private let now: Timestamp
  private(set) var problems: [HealthProblem] = []

  init(_ gateway: Gateway) {
    self.gateway = gateway
    report = gateway.cluster.report
    metrics = gateway.engine.storeMetrics + (gateway.signedTokens?.metrics ?? [])
    now = gateway.clock.now
    checkSpace()
    nameGrowingStreams()
    checkStore()
    checkBucket()
    checkNode()
    checkCluster()
    checkUpgrade()
    checkPools()
  }

  private var engine: Engine { gateway.engine }
  private var isFull: Bool { isSet("millrace_store_full") }

  private func isSet(_ name: String) -> Bool { metrics.values(of: name).contains { $0 > 0 } }

  private mutating func add(
    _ kind: HealthProblem.Kind, _ severity: HealthProblem.Severity, _ message: String,
    next: String, on resource: HealthProblem.Resource? = nil, since: Timestamp? = nil,
    isShared: Bool = false
  ) {
    problems.append(
      HealthProblem(
        kind: kind, severity: severity,
        resource: resource ?? .init(kind: .node, name: report.node.text), since: since ?? now,
        message: message, nextStep: next, isShared: isShared))
  }

  private mutating func checkSpace() {
    let isCluster = engine.isClustered
    let next =
      isCluster
      ? "Set or shorten the retention of large streams, or raise the storage limit of NATS."
      : "Free disk space, set or shorten the retention of large streams, or use a larger disk."
    if isFull {
      return add(.diskFull, .critical, "The disk is full, so appends are rejected.", next: next)
    }
    if gateway.attachedQueries?.placement.isMoveBlocked == true {
      add(
        .diskFull, .warning,
        "Queries and views cannot move to this node, because its disk is full.",
        next: "Free disk space on this node, or drain it. The move then continues automatically.")
    }
    guard let free = metrics.freeBytes else { return }
    if isCluster, free == 0 {
      return add(
        .diskFull, .critical, "NATS storage is full, so appends are rejected.", next: next,
        isShared: true)
    }
    let left = "\(isCluster ? "NATS storage" : "The disk") has \(free >> 20) MiB free"
    let forecasts = [
      (gateway.monitor.history.withLock { $0.timeUntilFull }, Self.timeUntilFullMin),
      (gateway.monitor.storageTrend.withLock { $0.timeUntilFull }, Self.forecastMax),
    ]
    if let time = forecasts.compactMap({ time, limit in time.flatMap { $0 < limit ? $0 : nil } })
      .min()
    {
      add(
        .diskFilling, time < .seconds(3600) ? .critical : .warning,
        "\(left), and will be full in about \(HealthProblem.text(time)) at the current rate.",
        next: next, isShared: isCluster)
    } else if !isCluster, free < Self.freeBytesMin {
      add(.diskFilling, .warning, "\(left).", next: next)
    }
  }

  /// Extends the problems of `checkSpace`, which must be the only ones so far.
  private mutating func nameGrowingStreams() {
    guard !problems.isEmpty,
      case let streams = gateway.monitor.storageTrend.withLock({ $0.growingStreams }),
      !streams.isEmpty
    else { return }
    let list = streams.map { "\($0.name) (by \(max(1, $0.bytes >> 20)) MiB)" }.joined(
      separator: ", ")
    for index in problems.indices {
      problems[index].quoting = (
        "\(problems[index].message) These streams have grown most: \(list).",
        { scopes in
          scopes.isAdmin || streams.allSatisfy { scopes.allow(.anyOfStreams, on: $0.name) }
        }
      )
    }
  }

  private mutating func checkStore() {
    let absent = engine.logServers?.absent ?? []
    // The store reports its warnings only as text, so they are classified by their prefix.
    let checkpoints = engine.storeWarnings.filter { $0.hasPrefix("checkpoints are failing") }
    let others = engine.storeWarnings.filter { warning in
      !checkpoints.contains(warning)
        && (absent.isEmpty || !warning.hasPrefix(absent.joined(separator: ", ") + " "))
    }
    if let warning = checkpoints.first {
      add(
        .checkpointsFailing, .critical, HealthProblem.sentence(warning),
        next: "Fix the reported cause. Do not restart the server until you know it.")
    }
    guard !others.isEmpty else { return }
    let message = others.prefix(3).map(HealthProblem.sentence).joined(separator: " ")
    if isSet("millrace_store_corrupt_locations") {
      add(
        .dataCorrupt, .critical, message,
        next: "Keep your earlier backups, and run `millrace verify` to find the affected records.")
    } else {
      add(
        .storageWarning, .warning, message,
        next: "Free storage or raise the reported limit before appends are rejected.",
        isShared: engine.isClustered)
    }
  }

  private mutating func checkBucket() {
    for notice in engine.bucketNotices.all {
      let (kind, severity): (HealthProblem.Kind, HealthProblem.Severity) =
        switch notice.kind {
        case .fenced: (.bucketFenced, .critical)
        case .takeoverFailed: (.takeoverFailed, .critical)
        case .unrecoveredUploads: (.uploadsUnrecovered, .warning)
        case .retentionSuspended: (.retentionSuspended, .warning)
        }
      add(kind, severity, notice.message, next: notice.nextStep, since: notice.since)
    }
    if let failure = gateway.configuration.bucketFailure() {
      add(
        .bucketUnavailable, .critical,
        "The node cannot use the bucket. " + HealthProblem.sentence(failure.reason),
        next: "Fix the reported cause; the server retries automatically. Until then, nothing is "
          + "uploaded, and records that are only in the bucket may be unreadable.",
        since: failure.since)
    }
    if let failure = engine.snapshotStatus.failure {
      add(
        .tierSnapshotFailing, .warning,
        "The catalog snapshot cannot be stored in the bucket. "
          + HealthProblem.sentence(failure.reason),
        next: "Fix the reported cause; the server retries automatically. Until then, a restore "
          + "from the bucket lacks the changes since the last snapshot.", since: failure.since)
    }
  }

  private mutating func checkNode() {
    if let reason = engine.unready, !isFull {
      add(
        .nodeNotReady, .critical, "The node rejects appends. " + HealthProblem.sentence(reason),
        next: engine.isClustered
          ? "Run `millrace cluster status`, and restart the nodes or NATS servers that are down."
          : "Check the log of the server.")
    }
    if let warning = engine.clockWarnings.first {
      add(
        .clockStep, .warning, warning,
        next: "Check the system clock and its time synchronization.")
    }
    if let age = metrics.values(of: "millrace_jwt_keys_age_seconds").max(),
      .seconds(age) > Self.keyAgeMax
    {
      add(
        .jwtKeysStale, .warning,
        "The JWT signing keys were last fetched \(HealthProblem.text(.seconds(age))) ago.",
        next: "Find the cause in the log of the server, and do not restart it until that is fixed.")
    }
  }

  static func describeOutdated(_ node: NodeID) -> String {
    "node \(node) cannot serve until it is upgraded, because the store has been migrated"
  }

  private mutating func checkUpgrade() {
    for node in engine.outdatedNodes {
      add(
        .upgradeUnfinished, .critical, HealthProblem.sentence(Self.describeOutdated(node)),
        next: "Restart the node with the new version.", on: .init(kind: .node, name: node.text),
        isShared: true)
    }
    // An upgrade that still has running nodes to replace is no problem.
    let waiting = engine.upgrade?.waitingFor ?? []
    guard Set(waiting).isDisjoint(with: report.view?.nodes ?? []) else { return }
    for node in waiting {
      add(
        .upgradeUnfinished, .warning,
        "The store's migration waits for node \(node), which was stopped before it was upgraded.",
        next: "Start the node with the new version. If it was removed permanently, run `millrace "
          + "cluster finish-upgrade`, after which the cluster cannot be rolled back.",
        on: .init(kind: .node, name: node.text), isShared: true)
    }
  }

  private mutating func checkPools() {
    for finding in PoolReport(gateway)?.findings ?? [] {
      add(
        finding.kind, finding.severity, HealthProblem.sentence(finding.condition),
        next: finding.nextStep + ".", isShared: true)
    }
  }

  static func describeCatchingUp(_ server: String, logs: Int) -> String {
    "NATS server \(server) is catching up on \(HealthProblem.count(logs, "log")), so some records "
      + "have one replica fewer"
  }

  private mutating func checkCluster() {
    for node in report.nodes where node.status == .dead || node.status == .suspect {
      let isDead = node.status == .dead
      add(
        isDead ? .nodeDown : .nodeUnreachable, .warning,
        isDead ? "Node \(node.id) is down." : "Node \(node.id) has stopped responding.",
        next: isDead
          ? "Restart the node. If it was removed permanently, this problem ends after three days."
          : "Check the process and the network of the node.",
        on: .init(kind: .node, name: node.id.text), since: node.since, isShared: true)
    }
    for (name, logs) in engine.logServers?.catchingUp ?? [:] {
      add(
        .natsServerCatchingUp, .warning, Self.describeCatchingUp(name, logs: logs) + ".",
        next: "Wait for this to end before you stop another NATS server. If the number does not "
          + "fall, check the log, the disk and the network of \(name).",
        on: .init(kind: .natsServer, name: name), isShared: true)
    }
    guard let servers = engine.logServers else { return }
    for name in servers.absent {
      add(
        .natsServerDown, 2 * servers.absent.count >= servers.copies ? .critical : .warning,
        "NATS server \(name) is unreachable. Appends fail if a majority of the servers that store "
          + "the records is down.",
        next: "Restart the NATS server. If its disk is full, free some space first.",
        on: .init(kind: .natsServer, name: name), isShared: true)
    }
  }
}
