// Presents the state of a cluster's pools as a status document, as metrics and as problems.
import Engine
import Wire

struct PoolReport {
  struct Finding {
    var kind: HealthProblem.Kind
    var severity: HealthProblem.Severity
    /// Both texts lack the final period, like the warnings of `/v1/cluster`.
    var condition: String
    var nextStep: String
  }

  private let status: PoolStatus
  /// The names of the lost NATS streams.
  private let missing: [String]
  private let hazard: String?

  /// Returns nil on a single server.
  init?(_ gateway: Gateway) {
    guard let status = gateway.engine.poolStatus else { return nil }
    self.status = status
    hazard = gateway.engine.logServers?.poolHazard
    let prefix = gateway.cluster.report.name.map { "millrace_\($0)_" } ?? ""
    missing = status.missing.map { prefix + $0 }
  }

  var document: JSONValue {
    [
      "enabled": .bool(status.isEnabled), "count": .int(status.pools),
      "shards": .int(status.shards), "shards_max": .int(status.shardsMax),
      "bytes": .string(String(status.bytes)), "dedicated_logs": .int(status.dedicatedLogs),
      "missing": .array(missing.map(JSONValue.string)),
    ]
  }

  /// Why pools cannot be enabled, and the remedy, without the final period.
  var refusal: String? {
    guard !status.isEnabled, let hazard else { return nil }
    return "pools cannot be enabled, because \(hazard). \(JetStreamLogs.poolHazardRemedy), and "
      + "then run `millrace cluster enable-pools`"
  }

  var warnings: [String] { findings.map { "\($0.condition). \($0.nextStep)" } }

  var findings: [Finding] {
    guard status.isEnabled else { return [] }
    var findings: [Finding] = []
    if let hazard {
      findings.append(
        Finding(
          kind: .natsVersionUnsafe, severity: .critical,
          condition: "pools are in use, but \(hazard)", nextStep: JetStreamLogs.poolHazardRemedy))
    }
    if !missing.isEmpty {
      let names = missing.prefix(5).joined(separator: ", ") + (missing.count > 5 ? ", …" : "")
      findings.append(
        Finding(
          kind: .poolMissing, severity: .critical,
          condition:
            "NATS has lost \(HealthProblem.count(missing.count, "pool")) (\(names)), so requests "
            + "for the shards stored there fail",
          nextStep: "Follow \"Recover a lost NATS stream\" in docs/cluster.md"))
    }
    if status.isFull || 10 * status.shards >= 9 * status.shardsMax {
      findings.append(
        Finding(
          kind: .poolsFull, severity: status.isFull ? .critical : .warning,
          condition: "the pools hold \(status.shards) of at most \(status.shardsMax) shards"
            + (status.isFull ? ", so new streams and subscriptions are rejected" : ""),
          nextStep: "Delete streams or subscriptions, or raise --pools-max on every node"))
    }
    if let failure = status.failure {
      findings.append(
        Finding(
          kind: .poolsDegraded, severity: .warning,
          condition: "the pools cannot be maintained: \(failure)",
          nextStep: "Check that all NATS servers are running, and check the account's limits"))
    } else if status.dedicatedLogs >= status.dedicatedLogsMax {
      findings.append(
        Finding(
          kind: .poolsDegraded, severity: .warning,
          condition:
            "growing shards stay in their pools and slow them down, because "
            + "\(status.dedicatedLogs) shards already have a NATS stream of their own",
          nextStep:
            "Delete large or multi-shard streams, or raise --dedicated-logs-max on every node"))
    }
    return findings
  }

  var samples: [MetricSample] {
    let gauges: [(name: String, help: String, value: Int)] = [
      ("millrace_cluster_pools", "NATS streams that small shards share.", status.pools),
      ("millrace_cluster_pools_missing", "Pools that NATS has lost.", missing.count),
      (
        "millrace_cluster_pools_unsafe",
        "1 if pools are in use on a version of NATS that they can deadlock.",
        status.isEnabled && hazard != nil ? 1 : 0
      ),
      ("millrace_cluster_pool_shards", "Shards and journals in pools.", status.shards),
      ("millrace_cluster_pool_shards_max", "Limit on shards in pools.", status.shardsMax),
      ("millrace_cluster_pool_bytes", "Size of all pools, without replicas.", status.bytes),
      ("millrace_cluster_pool_largest_bytes", "Size of the largest pool.", status.largestBytes),
      ("millrace_cluster_pool_pending_purges", "Purges that are queued.", status.pendingPurges),
      ("millrace_cluster_dedicated_logs", "NATS streams of a single shard.", status.dedicatedLogs),
    ]
    let counters: [(name: String, help: String, value: Int)] = [
      ("millrace_cluster_pool_moves_total", "Shards that outgrew their pool.", status.moves),
      ("millrace_cluster_pool_idle_closes_total", "Idle shards closed.", status.idleCloses),
      ("millrace_cluster_pool_purges_total", "Purges after trims and deletions.", status.purges),
      (
        "millrace_cluster_pool_orphans_removed_total",
        "Deleted shards whose remaining messages were removed later.", status.orphansRemoved
      ),
    ]
    return gauges.map { MetricSample($0.name, .gauge, $0.help, value: Double($0.value)) }
      + counters.map { MetricSample($0.name, .counter, $0.help, value: Double($0.value)) }
  }
}
