// Holds the reads of a view's rows until the view can serve them, and the snapshots that they pin.
import EngineCore
import StorageCore
import Wire

package struct ViewRows: Sendable {
  /// In byte order of their keys.
  package var rows: [OutputRecord]
  /// Whether rows follow the last one of a page.
  package var hasMore: Bool
  /// For each shard of the view's or table's stream, the offset of the first change that the rows do not include.
  package var offsets: [Offset]
  /// The view's state at the time of the read.
  package var state = QueryStatus.State.running
  /// The records of plain streams that the view has rejected, and that no operator has dismissed.
  var rejectedRecords = 0
  /// Whether a query or view that feeds this one is stopped. Only a fresh read finds that out.
  package var hasStoppedUpstream = false
  /// The result of `Queries.findWarnings`.
  package internal(set) var inputWarnings: [String] = []

  /// Whether the rows include all changes before `others`.
  package func includes(_ others: [Offset]) -> Bool { zip(offsets, others).allSatisfy(>=) }

  /// The reasons why the rows may be outdated or incomplete, other than `state`. They name no upstream resource,
  /// because the client may not be allowed to see it.
  package func upstreamWarnings(about view: ContinuousQuery) -> [String] {
    var warnings: [String] = []
    if hasStoppedUpstream, !state.isStale {
      warnings.append(
        "A query or view that feeds the \(view.kind.rawValue) \"\(view.name)\" is paused or has "
          + "failed, so its rows may be out of date.")
    }
    if rejectedRecords > 0 {
      warnings.append(
        "The view \"\(view.name)\" has rejected \(rejectedRecords) of its input records, so its "
          + "rows do not include them. Its status has the cause.")
    }
    return warnings + inputWarnings
  }

  package func warnings(about view: ContinuousQuery) -> [String] {
    [state.warning(aboutView: view.name, kind: view.kind)].compactMap { $0 }
      + upstreamWarnings(about: view)
  }
}

package enum RowsFailure: Error, Sendable, Equatable {
  /// The view was deleted.
  case notFound
  /// The view is paused or has failed, so it cannot become fresh or cannot load its rows.
  case stopped(String)
  /// A later attempt may succeed.
  case unavailable(String)
  /// The view is moving or restarting. `QueryPlacement` repeats the read for a while, and then reports `unavailable`.
  case interrupted(String)

  package static let withheld = RowsFailure.stopped(
    "The rows are withheld until the view has applied an erasure. Repair or resume the view and "
      + "the views that it reads.")

  static func failing(rows count: Int) -> RowsFailure {
    .stopped(
      "The view's statement raises an error for \(count) \(count == 1 ? "row" : "rows"). "
        + "To find the cause, see its status or run it with POST /v1/sql. The view recovers once "
        + "the rows are corrected or deleted.")
  }

  /// One or more complete sentences.
  package var message: String {
    switch self {
    case .notFound: "The view does not exist."
    case .stopped(let message), .unavailable(let message), .interrupted(let message): message
    }
  }
}

/// Confined to the journal's executor.
final class RowReads {
  struct Read: Sendable {
    var request: RowsRequest
    /// The tails of the inputs that the rows must include. Empty if any rows will do.
    var tails: [[Offset]]
    /// Called on any thread.
    var reply: @Sendable (Result<ViewRows, RowsFailure>) -> Void
  }

  /// A commit of a table. Its state file does not have the offsets, because they also advance without a change.
  struct TableCommit: Sendable {
    let offsets: [Offset]
    let step: Int64

    init(_ progress: QueryProgress) {
      (offsets, step) = (progress.input.tables[0].offsets, progress.version.step)
    }
  }

  private struct Snapshot {
    var session: any ContinuousSession
    var timer: ScheduledJob
    var commit: TableCommit?
  }

  private static let waitingMax = 10_000
  /// A snapshot is released after this long without a read, because the node that uses it may have died.
  private static let snapshotIdleMax = Duration.seconds(120)

  /// See `ViewRows.rejectedRecords`.
  var rejectedRecords = 0
  private let services: QueryServices
  private let executor: any Executor
  /// In order of deadline.
  private var waiting: [(read: Read, deadline: Duration, arrivalMilliseconds: Int64)] = []
  private var timer: ScheduledJob?
  private var snapshots: [Int: Snapshot] = [:]
  /// A full disk can keep a table's last step out of its state file, which then still has the one before.
  private var commits: (last: TableCommit?, previous: TableCommit?)

  init(services: QueryServices, on executor: any Executor) {
    self.services = services
    self.executor = executor
  }

  func add(_ read: Read) {
    guard waiting.count < Self.waitingMax else {
      return read.reply(
        .failure(.unavailable("\(Self.waitingMax) reads are already waiting for the view.")))
    }
    let clock = services.clock
    waiting.append((read, clock.monotonic + services.tuning.readWaitMax, clock.now.milliseconds))
    if timer == nil { expire() }
  }

  /// What the oldest fresh read is waiting for.
  var oldestDemand: Freshness? {
    waiting.first { !$0.read.tails.isEmpty }.map {
      Freshness(tails: $0.read.tails, timeMilliseconds: $0.arrivalMilliseconds)
    }
  }

  /// Runs the reads that have no tails, and those for which `isFresh` returns true.
  /// - Parameters:
  ///   - commit: The session's last commit, if it belongs to a table.
  ///   - stop: Set if the view will not advance, which fails the other reads.
  ///   - failedRows: See `StateSize.failedRows`. While there are any, the reads with tails fail.
  func serve(
    from session: any ContinuousSession, _ commit: TableCommit?, in state: QueryStatus.State,
    stoppedBecause stop: RowsFailure?, failedRows: Int = 0, isFresh: (Freshness) -> Bool
  ) {
    commits = (commit, commit?.step == commits.last?.step ? commits.previous : commits.last)
    let all = waiting
    waiting = []
    for entry in all {
      let wanted = Freshness(tails: entry.read.tails, timeMilliseconds: entry.arrivalMilliseconds)
      if wanted.tails.isEmpty || isFresh(wanted) {
        guard wanted.tails.isEmpty || failedRows == 0 else {
          entry.read.reply(.failure(.failing(rows: failedRows)))
          continue
        }
        run(entry.read, in: session, commit, state)
      } else if let stop {
        entry.read.reply(.failure(stop))
      } else {
        waiting.append(entry)
      }
    }
  }

  /// Runs only the reads that continue a snapshot of `session`.
  func servePinned(from session: any ContinuousSession, in state: QueryStatus.State) {
    let all = waiting
    waiting = []
    for entry in all {
      if entry.read.request.snapshot.flatMap({ snapshots[$0] })?.session === session {
        run(entry.read, in: session, nil, state)
      } else {
        waiting.append(entry)
      }
    }
  }

  func failAll(_ failure: RowsFailure) {
    let all = waiting
    waiting = []
    timer.take()?.cancel()
    for entry in all { entry.read.reply(.failure(failure)) }
  }

  func release(snapshot: Int) {
    guard let pinned = snapshots.removeValue(forKey: snapshot) else { return }
    pinned.timer.cancel()
    pinned.session.release(snapshot: snapshot)
  }

  private func run(
    _ read: Read, in session: any ContinuousSession, _ latest: TableCommit?,
    _ state: QueryStatus.State
  ) {
    let pinned = read.request.snapshot.flatMap { snapshots[$0] }
    let commit = pinned?.session === session ? pinned?.commit : latest
    if let snapshot = read.request.snapshot {
      pinned?.timer.cancel()
      let release = executor.confine { [weak self] (_: Void) in self?.release(snapshot: snapshot) }
      let timer = executor.schedule(after: Self.snapshotIdleMax) { release(()) }
      snapshots[snapshot] = Snapshot(session: session, timer: timer, commit: commit)
    }
    session.rows(read.request) { [previous = commits.previous, rejectedRecords] result in
      let isBehind = state.isStale && (try? result.get())?.version.step == previous?.step
      let commit = isBehind ? previous : commit
      switch result {
      case .failure(let error):
        let isInterrupted = error.kind == .unavailable
        read.reply(
          .failure(isInterrupted ? .interrupted(error.message) : .unavailable(error.message)))
      case .success(let page) where page.version.step != commit?.step ?? page.version.step:
        let reason =
          "The table's latest rows could not be loaded, usually because the disk is full. "
          + "See /v1/problems."
        read.reply(.failure(.unavailable(reason)))
      case .success(let page):
        let offsets = commit?.offsets ?? [page.version.changes]
        read.reply(
          .success(
            ViewRows(
              rows: page.rows, hasMore: page.hasMore, offsets: offsets, state: state,
              rejectedRecords: rejectedRecords))
        )
      }
    }
  }

  /// Fails the reads that have waited too long, and sets the timer for the next one.
  private func expire() {
    let now = services.clock.monotonic
    let expired = Array(waiting.prefix { $0.deadline <= now })
    waiting.removeFirst(expired.count)
    let again = executor.confine { [weak self] (_: Void) in self?.expire() }
    timer = waiting.first.map { executor.schedule(after: $0.deadline - now) { again(()) } }
    let limit = DurationText.format(services.tuning.readWaitMax)
    for entry in expired {
      let goal = entry.read.tails.isEmpty ? "load or publish its rows" : "catch up with its input"
      entry.read.reply(
        .failure(
          .unavailable(
            "The view did not \(goal) within \(limit). Check its state and lag, and whether its "
              + "source is still reading a snapshot.")))
    }
  }
}
