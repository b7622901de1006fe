// Keeps one query or view running on this node: starts its runs, retries them, and holds its failure.
import EngineCore
import Wire

/// Confined to the journal's executor. A paused or failed query keeps a run that takes no steps, so that its position
/// is known and a view's rows stay readable.
///
/// A failure is not stored. After a restart the query tries again, and fails again if the cause remains.
package final class QueryRunner {
  private(set) var query: ContinuousQuery
  let reads: RowReads
  private let services: QueryServices
  private let readRows: StepSource.RowsReader
  private let publish: (QueryStatus) -> Void
  private var run: QueryRun?
  private var status = QueryStatus()
  /// The reason that the query is stopped until it is resumed.
  private var failure: QueryFailure?
  private var skip: QueryFailure.Skip?
  /// The number of consecutive runs that ended with a temporary error.
  private var retries = 0
  private var retryTimer: ScheduledJob?
  private var lastSkip: String?
  private var lastRejection: String?

  private var executor: any Executor { query.journal.executor }
  private var isStepping: Bool { failure == nil && !query.spec.isPaused }

  init(
    _ query: ContinuousQuery, services: QueryServices, readRows: @escaping StepSource.RowsReader,
    publish: @escaping (QueryStatus) -> Void
  ) {
    self.query = query
    self.services = services
    self.readRows = readRows
    self.publish = publish
    reads = RowReads(services: services, on: query.journal.executor)
  }

  /// Replaces the current run.
  func start() {
    endRun()
    guard let settings = try? QuerySettings(query.spec.settings, kind: query.kind) else {
      return ended(QueryFailure(message: "The settings are corrupt or need a newer version."))
    }
    let run = QueryRun(query, settings, services: services, readRows: readRows)
    self.run = run
    run.skip = skip
    run.changed = { [weak self] in self?.changed() }
    run.failed = { [weak self] in self?.ended($0) }
    run.skipped = { [weak self] in self?.skipped($0) }
    run.stepped = { [weak self] in self?.stepped($0) }
    run.setStepping(isStepping)
    changed()
    run.start()
  }

  func update(to now: ContinuousQuery) {
    let isReset = now.spec.generation != query.spec.generation
    query = now
    guard isReset else {
      run?.setStepping(isStepping)
      return changed()
    }
    (status, failure, skip, retries, lastSkip, lastRejection) = (
      QueryStatus(), nil, nil, 0, nil, nil
    )
    start()
  }

  /// Continues after a failure, or retries at once after a temporary error.
  package func resume(skipping: Bool) {
    guard failure != nil || run == nil else { return }
    skip = skipping ? failure?.skip : nil
    (failure, retries, status.lastError) = (nil, 0, nil)
    guard let run else { return start() }
    run.skip = skip
    run.setStepping(isStepping)
    changed()
  }

  /// - Parameter reason: The error for the reads that are waiting.
  func stop(_ reason: RowsFailure) {
    endRun()
    reads.failAll(reason)
  }

  func drain(then: @escaping () -> Void) {
    let run = run.take()
    stop(.unavailable("The server is shutting down."))
    guard let run else { return then() }
    run.drain(then: then)
  }

  private func endRun() {
    retryTimer.take()?.cancel()
    run.take()?.stop()
  }

  // MARK: Events of the run

  private func ended(_ reason: QueryFailure) {
    let wasReady = run?.progress != nil
    if let run { skip = run.skip }
    endRun()
    if status.lastError?.message != reason.message, failure == nil {
      let verb = reason.isTemporary ? "will retry" : "has failed"
      services.warn("the \(query.kind.rawValue) \(query.name) \(verb): \(reason.message)")
    }
    if failure == nil { status.lastError = (reason.message, services.clock.now) }
    guard reason.isTemporary else {
      let wasFailed = failure != nil
      (failure, skip) = (failure ?? reason, nil)
      return wasReady && !wasFailed ? start() : changed()
    }
    retries += 1
    services.totals.count(\.retries)
    let retry = executor.confine { [weak self] (_: Void) in
      if self?.retryTimer != nil { self?.start() }
    }
    retryTimer = executor.schedule(after: services.tuning.backoff.delay(afterFailures: retries)) {
      retry(())
    }
    changed()
  }

  private func skipped(_ description: String) {
    lastSkip = "Skipped on request: \(description)"
    services.warn("the \(query.kind.rawValue) \(query.name) skipped on request: \(description)")
  }

  private func stepped(_ result: StepResult) {
    retries = 0
    status.fields.merge(result.fields)
    guard let record = result.rejected.last else { return }
    lastRejection =
      "The last rejected record (\(record.reason.name)) was offset \(record.offset) in shard "
      + "\(record.shard) of \(query.spec.inputs[record.input].stream.name): \(record.message)"
  }

  private func changed() {
    if let run, let progress = run.progress {
      (status.position, status.counts, status.size) = (progress.input, progress.counts, run.size)
      status.notes = (run.plan?.warnings ?? []) + [lastSkip, lastRejection].compactMap { $0 }
      if !isStepping { retries = 0 }
    }
    status.state =
      if failure != nil {
        .failed
      } else if query.spec.isPaused, run?.isBusy != true {
        .paused
      } else if retries > 0 {
        .backoff
      } else {
        run?.isReady == true ? .running : .starting
      }
    publish(status)
    serveReads()
  }

  // MARK: Rows

  func read(_ read: RowReads.Read) {
    reads.add(read)
    serveReads()
  }

  private func serveReads() {
    let stop: String? =
      if let failure {
        "The view has failed. \(failure.message)"
      } else {
        status.state == .paused ? "The view is paused." : nil
      }
    if let stop, run == nil, retryTimer == nil { return reads.failAll(.stopped(stop)) }
    guard let session = run?.readableSession, let position = run?.progress?.input else { return }
    let isCurrent = run?.hasStepped == true || stop != nil
    reads.serve(from: session, at: isCurrent ? position : nil, stoppedBecause: stop)
  }

  func release(snapshot: Int) { reads.release(snapshot: snapshot) }
}
