// Holds the reads of a view's rows until the view can serve them, and the snapshots that they pin.
import StorageCore
import Wire

package struct ViewRows: Sendable {
  /// In byte order of their keys.
  package var rows: [OutputRecord]
  /// Whether rows follow the last one of a page.
  package var hasMore: Bool
  /// The offset in the view's stream of the first change that the rows do not include.
  package var changes: Offset
  /// The view's state at the time of the read.
  package var state = QueryStatus.State.running
  /// Whether a query or view that feeds this one is stopped. Only a fresh read finds that out.
  package var hasStoppedUpstream = false

  /// The warning names no upstream query, because the client may not be allowed to see it.
  package func warning(aboutView name: String) -> String? {
    guard hasStoppedUpstream, !state.isStale else { return state.warning(aboutView: name) }
    return "A query or view that feeds the view \"\(name)\" is paused or has failed, so its rows "
      + "may be out of date."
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

  private static let waitingMax = 10_000
  /// A snapshot is released after this long without a read, because the node that uses it may have died.
  private static let snapshotIdleMax = Duration.seconds(120)

  private let services: QueryServices
  private let executor: any Executor
  /// In order of deadline.
  private var waiting: [(read: Read, deadline: Duration)] = []
  private var timer: ScheduledJob?
  private var snapshots: [Int: (session: any ContinuousSession, timer: ScheduledJob)] = [:]

  init(services: QueryServices, on executor: any Executor) {
    self.services = services
    self.executor = executor
  }

  func add(_ read: Read) {
    guard waiting.count < Self.waitingMax else {
      return read.reply(
        .failure(.unavailable("\(Self.waitingMax) reads are already waiting for the view.")))
    }
    waiting.append((read, services.clock.monotonic + services.tuning.readWaitMax))
    if timer == nil { expire() }
  }

  /// Runs the reads whose tails `position` has reached. Without a position, only those without tails run.
  /// - Parameter stop: Set if the position will not advance, which fails the other reads.
  func serve(
    from session: any ContinuousSession, in state: QueryStatus.State, at position: InputPosition?,
    stoppedBecause stop: RowsFailure?
  ) {
    let all = waiting
    waiting = []
    for entry in all {
      if entry.read.tails.isEmpty || position?.hasReached(entry.read.tails) == true {
        run(entry.read, in: session, state)
      } else if let stop {
        entry.read.reply(.failure(stop))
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
    guard let (session, timer) = snapshots.removeValue(forKey: snapshot) else { return }
    timer.cancel()
    session.release(snapshot: snapshot)
  }

  private func run(_ read: Read, in session: any ContinuousSession, _ state: QueryStatus.State) {
    if let snapshot = read.request.snapshot {
      snapshots[snapshot]?.timer.cancel()
      let release = executor.confine { [weak self] (_: Void) in self?.release(snapshot: snapshot) }
      snapshots[snapshot] = (
        session, executor.schedule(after: Self.snapshotIdleMax) { release(()) }
      )
    }
    session.rows(read.request) { result in
      read.reply(
        result.map {
          ViewRows(rows: $0.rows, hasMore: $0.hasMore, changes: $0.version.changes, state: state)
        }
        .mapError { $0.kind == .unavailable ? .interrupted($0.message) : .unavailable($0.message) })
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
      let goal = entry.read.tails.isEmpty ? "load its rows" : "catch up with its input"
      entry.read.reply(
        .failure(.unavailable("The view did not \(goal) within \(limit). Check its state and lag."))
      )
    }
  }
}
