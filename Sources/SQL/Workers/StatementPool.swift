// Runs ad-hoc statements in worker processes, one statement per worker.
import Synchronization
import Wire

/// How a statement ended. The raw values are metric labels.
package enum StatementOutcome: String, CaseIterable, Sendable {
  case succeeded, failed, cancelled, rejected
  case limitExceeded = "limit_exceeded"
}

package final class StatementPool: StatementRunner {
  /// A burst, such as the statements of a dashboard, waits this long for workers.
  private static let waitMax = Duration.seconds(3)

  private let pool: WorkerPool<StatementQueue>
  private let limits: WorkerLimits
  private let host: WorkerHost

  /// Removes the temporary directories that a crash left behind.
  /// - Parameter directory: The parent of the workers' temporary directories. No other process may use it.
  package init(_ limits: WorkerLimits, directory: String, host: WorkerHost) {
    self.limits = limits
    self.host = host
    let directories = WorkerDirectories(root: directory)
    directories.removeAll()
    let setup = WorkerSetup(
      memoryBytesMax: limits.statementMemoryBytesMax,
      memoryLimitText:
        "\(ByteCount.format(limits.statementMemoryBytesMax)) (--sql-memory-bytes-max)",
      timeLimitText: "\(DurationText.format(limits.statementTimeout)) (--sql-timeout)",
      temporaryBytesMax: limits.temporaryBytesMax, reservedDiskBytes: limits.reservedDiskBytes,
      isLowPriority: true)
    pool = WorkerPool(
      StatementQueue(runningMax: limits.statementsMax, pausedMax: limits.pausedStatementsMax),
      profile: WorkerProfile(
        name: "statements", setup: setup, directories: directories, host: host),
      workersMax: limits.statementsMax + limits.pausedStatementsMax,
      idleTimeout: limits.idleTimeout,
      perform: { job, worker, pool in
        let result = StatementSession.run(job, on: worker, limits: limits)
        job.finish(result)
        pool.withQueue { $0.release(job) }
      },
      reject: { job, error, pool in
        pool.withQueue { $0.release(job) }
        host.later { job.finish(.failure(error)) }
      })
  }

  package var outcomes: [StatementOutcome: Int] { pool.withQueue { $0.outcomes } }
  package var runningStatements: Int { pool.withQueue { $0.runningCount } }
  package var pausedStatements: Int { pool.withQueue { $0.pausedCount } }
  package var workers: WorkerStatistics { pool.profile.statistics.withLock { $0 } }

  package func run(
    _ statement: SQLStatement, delegate: any StatementDelegate
  ) -> any RunningStatement {
    let job = StatementJob(statement, delegate: delegate) { [pool] job, isPaused in
      pool.withQueue { $0.setPaused(isPaused, job, now: .monotonicNow) }
      if isPaused { pool.dispatch() }
    } ended: { [pool] job, outcome in
      pool.withQueue { $0.count(outcome, of: job) }
    }
    guard pool.withQueue({ $0.add(job) }) else {
      host.later { [busy] in job.finish(.failure(busy)) }
      return job
    }
    pool.dispatch()
    watch(job, remaining: Self.waitMax)
    return job
  }

  /// While `job` waits, ends paused statements whose workers it needs, and rejects it when its time is up.
  private func watch(_ job: StatementJob, remaining: Duration) {
    let interval = Duration.milliseconds(100)
    host.after(interval) { [self, weak job] in
      guard let job, pool.withQueue({ $0.isWaiting(job) }) else { return }
      guard remaining > interval else {
        if pool.withQueue({ $0.withdraw(job) }) { job.finish(.failure(busy)) }
        return
      }
      pool.withQueue { $0.evict(now: .monotonicNow) }?.abort(evicted)
      watch(job, remaining: remaining - interval)
    }
  }

  private var busy: SQLError {
    SQLError(
      .busy,
      "The limit of \(limits.statementsMax) concurrent statements (--sql-statements-max) is "
        + "reached. Retry when one of them has finished.")
  }

  private var evicted: SQLError {
    SQLError(
      .limitExceeded,
      "The statement was ended to make room for another one, because more than "
        + "\(limits.pausedStatementsMax) statements were waiting for slow or rate-limited clients "
        + "(--sql-paused-statements-max). Read faster, or run fewer statements at once.")
  }

  /// Call this when the server stops. The workers themselves end with the server's process.
  package func removeDirectories() { pool.profile.directories?.removeAll() }
}
