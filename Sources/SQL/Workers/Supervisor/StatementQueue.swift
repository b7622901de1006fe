// Decides which ad-hoc statement starts next, and which paused one must make room for it.
import DequeModule
import Wire

/// Statements start in the order of their arrival. A paused statement keeps its worker but does not count as running.
/// It continues without waiting, so more than `runningMax` statements can run for a while.
///
/// Invariant: `started.count <= runningMax + pausedMax`.
struct StatementQueue: WorkQueue {
  private struct Started {
    let job: StatementJob
    var pausedSince: Duration?
    /// The total length of its earlier pauses.
    var pausedTime = Duration.zero
    var isEvicted = false

    func pausedTime(at now: Duration) -> Duration { pausedTime + (now - (pausedSince ?? now)) }
  }

  private static let waitingMax = 64
  /// A statement that has paused for less than this in total has a client that keeps up, and is not evicted.
  private static let evictablePause = Duration.seconds(1)

  private let runningMax: Int
  private let startedMax: Int
  private var waiting = Deque<StatementJob>()
  /// The statements that have a supervising thread.
  private var started: [Started] = []
  private(set) var outcomes: [StatementOutcome: Int] = [:]

  init(runningMax: Int, pausedMax: Int) {
    self.runningMax = runningMax
    startedMax = runningMax + pausedMax
  }

  var pausedCount: Int { started.count { $0.pausedSince != nil } }
  var runningCount: Int { started.count - pausedCount }
  var usableWorkers: Int { runningMax + pausedCount }

  var hasRunnableWork: Bool {
    !waiting.isEmpty && started.count < startedMax && runningCount < runningMax
  }

  /// Returns false if too many statements are waiting.
  mutating func add(_ job: StatementJob) -> Bool {
    guard waiting.count < Self.waitingMax + max(0, runningMax - runningCount) else { return false }
    waiting.append(job)
    return true
  }

  mutating func take() -> StatementJob? {
    guard hasRunnableWork, let job = waiting.popFirst() else { return nil }
    started.append(Started(job: job))
    return job
  }

  func isWaiting(_ job: StatementJob) -> Bool { waiting.contains { $0 === job } }

  /// Returns false if the statement is no longer waiting.
  @discardableResult
  mutating func withdraw(_ job: StatementJob) -> Bool {
    guard let index = waiting.firstIndex(where: { $0 === job }) else { return false }
    waiting.remove(at: index)
    return true
  }

  /// Records the end of a statement, whose thread may still be ending its worker.
  mutating func count(_ outcome: StatementOutcome, of job: StatementJob) {
    withdraw(job)
    outcomes[outcome, default: 0] += 1
  }

  /// Records that the statement's thread is free again.
  mutating func release(_ job: StatementJob) { started.removeAll { $0.job === job } }

  mutating func setPaused(_ isPaused: Bool, _ job: StatementJob, now: Duration) {
    guard let index = started.firstIndex(where: { $0.job === job }) else { return }
    started[index].pausedTime = started[index].pausedTime(at: now)
    started[index].pausedSince = isPaused ? now : nil
  }

  /// Returns a statement to end if only the lack of a worker keeps another one from starting. It belongs to the client
  /// with the most statements, and has paused the longest.
  mutating func evict(now: Duration) -> StatementJob? {
    guard started.count == startedMax, runningCount < runningMax,
      started.count(where: \.isEvicted) < waiting.count
    else { return nil }
    let counts = Dictionary(started.map { ($0.job.statement.client, 1) }, uniquingKeysWith: +)
    func rank(_ index: Int) -> (Int, Duration) {
      (counts[started[index].job.statement.client] ?? 0, started[index].pausedTime(at: now))
    }
    let candidates = started.indices.filter {
      started[$0].pausedSince != nil && !started[$0].isEvicted && rank($0).1 >= Self.evictablePause
    }
    guard let index = candidates.max(by: { rank($0) < rank($1) }) else { return nil }
    started[index].isEvicted = true
    return started[index].job
  }
}
