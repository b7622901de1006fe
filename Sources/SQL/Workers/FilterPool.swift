// Evaluates the filters of reads and subscriptions in worker processes.
import NIOCore
import Synchronization
import Wire

package final class FilterPool: FilterEvaluator {
  package struct Statistics: Sendable {
    package var batches = 0
    package var records = 0
    package var matches = 0
    /// Jobs that found the queue full.
    package var rejected = 0
    /// Records for which the condition of a ticket raised an error.
    package var pinnedFailures = 0
  }

  /// The frames of one request. The caller asks again for the remainder of a longer range.
  private static let batchBytesMax = 4 << 20

  /// Requests for equalities share one turn in the queue, so that thousands of them are pipelined and do not delay
  /// evaluations.
  private static let equalitiesKey = 0

  private let pool: WorkerPool<FilterQueue>
  private let runner: FilterSupervisor
  private let later: @Sendable (@escaping @Sendable () -> Void) -> Void

  package init(_ limits: WorkerLimits, host: WorkerHost) {
    let runner = FilterSupervisor(timeout: limits.filterTimeout, warn: host.warn)
    self.runner = runner
    later = host.later
    let setup = WorkerSetup(
      memoryBytesMax: limits.filterMemoryBytesMax,
      memoryLimitText:
        "\(ByteCount.format(limits.filterMemoryBytesMax)) (--filter-memory-bytes-max)",
      timeLimitText: runner.limitText)
    pool = WorkerPool(
      FilterQueue(workersMax: limits.filterWorkersMax),
      profile: WorkerProfile(name: "filters", setup: setup, directories: nil, host: host),
      workersMax: limits.filterWorkersMax, idleTimeout: limits.idleTimeout,
      perform: { runner.perform($0, on: $1, in: $2) },
      reject: { work, error, pool in
        pool.withQueue { $0.finish(FilterQueue.Work(tier: work.tier, jobs: [])) }
        host.later { for job in work.jobs { job.reply(.failure(error)) } }
      })
  }

  package var statistics: Statistics { runner.statistics.withLock { $0 } }
  package var workers: WorkerStatistics { pool.profile.statistics.withLock { $0 } }
  package var queuedJobs: Int { pool.withQueue { $0.count } }

  package func check(_ spec: FilterSpec, reply: @escaping @Sendable (SQLError?) -> Void) {
    submit(.check, spec) { outcome in
      if case .failure(let error) = outcome { reply(error) } else { reply(nil) }
    }
  }

  package func findEqualities(
    in spec: FilterSpec, reply: @escaping @Sendable (Result<FilterEqualities, SQLError>) -> Void
  ) {
    submit(.equalities, spec) { outcome in reply(outcome.map { $0.equalities ?? [:] }) }
  }

  package func evaluate(
    _ spec: FilterSpec, chunk: FrameChunk, range: Range<Offset>, shard: Int,
    reply: @escaping @Sendable (Result<FilterResult, SQLError>) -> Void
  ) {
    let batch = ScanBatch(shard: shard, chunk: chunk, range: range)
    submit(.evaluate, spec, batch: batch.trimmed(bytesMax: Self.batchBytesMax), reply: reply)
  }

  private func submit(
    _ kind: WorkerMessage.Kind, _ spec: FilterSpec, batch: ScanBatch? = nil,
    reply: @escaping @Sendable (Result<FilterResult, SQLError>) -> Void
  ) {
    var encoded = ByteBuffer()
    encoded.put(spec)
    let job = FilterJob(
      kind: kind, spec: encoded, key: kind == .equalities ? Self.equalitiesKey : encoded.hashValue,
      hasProjection: spec.projection != nil, batch: batch, reply: reply)
    if pool.withQueue({ $0.add(job) }) { return pool.dispatch() }
    runner.statistics.withLock { $0.rejected += 1 }
    let error = SQLError(
      .busy,
      "Too many evaluations are waiting for a filter worker (--filter-workers-max). Retry later, "
        + "or simplify the filter.")
    later { reply(.failure(error)) }
  }
}
