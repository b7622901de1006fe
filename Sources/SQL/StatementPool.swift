// Runs ad-hoc statements in worker processes, one statement per worker.
import DequeModule
import Synchronization
import Wire

/// How a statement ended. The raw values are metric labels.
package enum StatementOutcome: String, CaseIterable, Sendable {
  case succeeded, failed, cancelled, rejected
  case limitExceeded = "limit_exceeded"
}

package final class StatementPool: StatementRunner {
  /// A burst, such as the statements of a dashboard, waits for workers within these limits.
  private static let waitingMax = 64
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
      temporaryBytesMax: limits.temporaryBytesMax, isLowPriority: true)
    pool = WorkerPool(
      StatementQueue(),
      profile: WorkerProfile(
        name: "statements", setup: setup, directories: directories, warn: host.warn),
      workersMax: limits.statementsMax, idleTimeout: limits.idleTimeout,
      perform: { job, worker, _ in
        job.finish(StatementSession.run(job, on: worker, limits: limits))
      },
      reject: { job, error, _ in host.later { job.finish(.failure(error)) } })
  }

  package var outcomes: [StatementOutcome: Int] { pool.withQueue { $0.outcomes } }
  package var runningStatements: Int { min(pool.withQueue { $0.admitted }, limits.statementsMax) }
  package var workers: WorkerStatistics { pool.profile.statistics.withLock { $0 } }

  package func run(
    _ statement: SQLStatement, delegate: any StatementDelegate
  ) -> any RunningStatement {
    let isAdmitted = pool.withQueue { $0.admit(limit: limits.statementsMax + Self.waitingMax) }
    let job = StatementJob(statement, delegate: delegate) { [pool] job, outcome in
      if isAdmitted { pool.withQueue { $0.release(job, outcome) } }
    }
    let busy = SQLError(
      .busy,
      "The limit of \(limits.statementsMax) concurrent statements (--sql-statements-max) is "
        + "reached. Retry when one of them has finished.")
    guard isAdmitted else {
      host.later { job.finish(.failure(busy)) }
      return job
    }
    let mustWait = pool.withQueue {
      $0.waiting.append(job)
      return $0.admitted > limits.statementsMax
    }
    pool.dispatch()
    if mustWait {
      host.after(Self.waitMax) { [pool, weak job] in
        guard let job, pool.withQueue({ $0.withdraw(job) }) else { return }
        job.finish(.failure(busy))
      }
    }
    return job
  }

  /// Call this when the server stops. The workers themselves end with the server's process.
  package func removeDirectories() { pool.profile.directories?.removeAll() }
}

/// Statements start in the order of their arrival.
private struct StatementQueue: WorkQueue {
  var waiting = Deque<StatementJob>()
  /// The number of waiting and running statements.
  private(set) var admitted = 0
  private(set) var outcomes: [StatementOutcome: Int] = [:]

  var hasRunnableWork: Bool { !waiting.isEmpty }

  mutating func take() -> StatementJob? { waiting.popFirst() }

  mutating func admit(limit: Int) -> Bool {
    guard admitted < limit else {
      outcomes[.rejected, default: 0] += 1
      return false
    }
    admitted += 1
    return true
  }

  /// Returns false if the statement is no longer waiting.
  @discardableResult
  mutating func withdraw(_ job: StatementJob) -> Bool {
    guard let index = waiting.firstIndex(where: { $0 === job }) else { return false }
    waiting.remove(at: index)
    return true
  }

  mutating func release(_ job: StatementJob, _ outcome: StatementOutcome) {
    withdraw(job)
    admitted -= 1
    outcomes[outcome, default: 0] += 1
  }
}
