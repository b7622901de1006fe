// Creates the pools of SQL workers, and exports their metrics.
import Engine
import Glibc
import Logging
import SQL

struct SQLPools: Sendable {
  let filters: FilterPool
  let statements: StatementPool
  let continuous: ContinuousPool

  /// Starts no process. The data directory must already be locked.
  init(_ configuration: Configuration, lanes: [any Executor], logger: Logger) {
    let executor = lanes[0]
    let host = WorkerHost(
      later: { executor.execute($0) },
      after: { delay, job in executor.execute { _ = executor.schedule(after: delay, job) } },
      warn: { logger.warning("\($0)") })
    var limits = configuration.sql.workerLimits
    limits.recordBytesMax = configuration.recordBytesMax
    func limitsFor(_ directory: String) -> WorkerLimits {
      guard case .file = configuration.storeLocation,
        Self.isOnSameDisk(directory, as: configuration.data)
      else { return limits }
      var shared = limits
      shared.reservedDiskBytes = configuration.store.reserveBytes * lanes.count
      return shared
    }
    let temporary = "\(configuration.data)/sql-temp"
    let states = "\(configuration.data)/sql-state"
    filters = FilterPool(limits, host: host)
    statements = StatementPool(limitsFor(temporary), directory: temporary, host: host)
    continuous = ContinuousPool(limitsFor(states), directory: states, host: host)
  }

  /// A directory that does not exist yet will be created inside `parent`.
  private static func isOnSameDisk(_ directory: String, as parent: String) -> Bool {
    var (first, second) = (stat(), stat())
    return stat(directory, &first) != 0 || stat(parent, &second) != 0
      || first.st_dev == second.st_dev
  }

  var samples: [MetricSample] { workerSamples + statementSamples + filterSamples }

  private var workerSamples: [MetricSample] {
    let pools = [
      ("filters", filters.workers), ("statements", statements.workers),
      ("continuous", continuous.workers),
    ]
    func byPool(
      _ name: String, _ kind: MetricSample.Kind, _ help: String, _ value: (WorkerStatistics) -> Int
    ) -> [MetricSample] {
      pools.map { MetricSample(name, kind, help, labels: [("pool", $0)], value: Double(value($1))) }
    }
    let kills = pools.flatMap { pool, workers in
      WorkerKillReason.allCases.map { reason in
        MetricSample(
          "millrace_sql_worker_kills_total", .counter,
          "SQL workers that were killed or that crashed, by reason.",
          labels: [("pool", pool), ("reason", reason.rawValue)],
          value: Double(workers.kills[reason] ?? 0))
      }
    }
    return byPool("millrace_sql_workers", .gauge, "Running SQL worker processes.", \.running)
      + byPool("millrace_sql_worker_starts_total", .counter, "SQL workers started.", \.started)
      + byPool(
        "millrace_sql_worker_start_failures_total", .counter,
        "Failed attempts to start an SQL worker.", \.startFailures) + kills
  }

  private var statementSamples: [MetricSample] {
    let outcomes = statements.outcomes
    let running = MetricSample(
      "millrace_sql_statements_running", .gauge, "SQL statements that are running.",
      value: Double(statements.runningStatements))
    let paused = MetricSample(
      "millrace_sql_statements_paused", .gauge,
      "SQL statements that wait for a slow or rate-limited client.",
      value: Double(statements.pausedStatements))
    return [running, paused]
      + StatementOutcome.allCases.map {
        MetricSample(
          "millrace_sql_statements_total", .counter, "SQL statements that have ended, by outcome.",
          labels: [("outcome", $0.rawValue)], value: Double(outcomes[$0] ?? 0))
      }
  }

  private var filterSamples: [MetricSample] {
    let counts = filters.statistics
    return [
      MetricSample(
        "millrace_filter_batches_total", .counter, "Batches of records that filters evaluated.",
        value: Double(counts.batches)),
      MetricSample(
        "millrace_filter_records_total", .counter, "Records that filters evaluated.",
        value: Double(counts.records)),
      MetricSample(
        "millrace_filter_matches_total", .counter, "Records that matched a filter.",
        value: Double(counts.matches)),
      MetricSample(
        "millrace_filter_ticket_errors_total", .counter,
        "Records and rows that were hidden because the condition of a ticket raised an error.",
        value: Double(counts.pinnedFailures)),
      MetricSample(
        "millrace_filter_batches_queued", .gauge, "Batches that are waiting for a filter worker.",
        value: Double(filters.queuedJobs)),
      MetricSample(
        "millrace_filter_batches_rejected_total", .counter,
        "Batches that were rejected because the filter queue was full.",
        value: Double(counts.rejected)),
    ]
  }
}
