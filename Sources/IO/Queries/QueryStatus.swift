// The status of a query or view.
import EngineCore
import Wire

package struct QueryStatus: Sendable {
  package enum State: String, Sendable, CaseIterable {
    /// The state is being loaded, rebuilt or cleared.
    case starting
    case running
    /// A temporary error occurred, and the query will retry.
    case backoff
    case paused
    /// The query stopped for the reason in `lastError`, and continues once its `remedy` has been applied.
    case failed

    /// Whether a view's rows have stopped following its input.
    package var isStale: Bool { self != .starting && self != .running }

    /// Returns nil unless the state is stale.
    package func warning(aboutView name: String, kind: ContinuousQuery.Kind = .view) -> String? {
      guard isStale else { return nil }
      let condition =
        self == .paused
        ? "is paused" : self == .failed ? "has failed" : "is retrying after an error"
      return "The \(kind.rawValue) \"\(name)\" \(condition), so its rows may be out of date."
    }
  }

  package struct LastError: Sendable {
    /// Can quote input records.
    package var message: String
    package var redactedMessage: String
    package var at: Timestamp
  }

  package var state = State.starting
  /// The number of input records that have not been processed, or nil while the position is unknown.
  package var lag: Int?
  /// The counts of the current generation.
  package var counts = QueryCounts()
  package var recentRejections = RejectionShare()
  package var size = StateSize()
  /// The reason for `failed` or `backoff`, or the last temporary error.
  package var lastError: LastError?
  /// What ends the state `failed` or `backoff`.
  package var remedy: QueryRemedy?
  /// Whether the query has arrived on this node, and has neither loaded its state nor run into a lasting error.
  var isLoading = true
  /// The revision of the query that the runner has applied.
  var revision: Revision?
  /// Nil until the journal has been read.
  var position: InputPosition?
  /// The planner as of the last commit on this node.
  var planner: StepPlanner?
  /// See `QueryRun.commits`.
  var commits: [PublishedCommit] = []
  /// See `ContinuousPlan.keyColumns`. Empty until the rows are known to belong to the current statement.
  var keyColumns: [String] = []
  /// See `ContinuousPlan.columns`. Empty under the same condition.
  var columns: [String] = []
  /// What the statement has seen since it started on this node.
  var fields = FieldObservations()
  /// The plan's warnings, and the latest skip and rejection.
  var notes: [String] = []
  /// The inputs of the plan, which are empty until the state has been opened.
  var inputs: [ContinuousPlan.Input] = []
  /// See `ContinuousPlan.stages`. It is empty until the state has been opened.
  package var stages: [String] = []
  package var changedColumns: [ChangedColumn] = []

  package init() {}

  /// The end of the year 9999, which is the latest time that RFC 3339 can express.
  private static let endOfTimeMilliseconds: Int64 = 253_402_300_799_999

  /// Once all inputs are closed and read, this is the end of the year 9999.
  package var watermark: Timestamp? {
    position?.watermarkMilliseconds.map {
      Timestamp(milliseconds: min($0, Self.endOfTimeMilliseconds))
    }
  }

  package var warnings: [String] {
    changedColumns.map(\.message) + notes + fields.warnings.filter { !notes.contains($0) }
  }
}

extension ContinuousPlan {
  /// Whether `record` is a result of an earlier stage, which has no offset in an input.
  package func isIntermediate(_ record: RejectedRecord) -> Bool {
    !stages.isEmpty && record.stored != nil && record.input == 0 && record.offset == .zero
  }
}

/// The part of a status that other nodes need.
package struct QuerySummary: Sendable {
  package var state: QueryStatus.State
  package var isLoading: Bool
  var stateBytes: Int
  package var keyColumns: [String] = []
  package var columns: [String] = []
  /// Set on request, once the query knows its position and has the rows of the views that it reads.
  var position: UpstreamPosition?
  /// Set together with `position`, but also while a view is between two commits.
  var commits: [PublishedCommit] = []
}

/// Estimates how many of the last thousand input records were rejected.
package struct RejectionShare: Sendable {
  private static let recordsMax = 1000.0

  package private(set) var records = 0.0
  package private(set) var rejected = 0.0
  package private(set) var lastRejectionAt: Timestamp?

  mutating func add(records added: Int, rejected addedRejections: Int, at now: Timestamp) {
    guard added > 0 || addedRejections > 0 else { return }
    if addedRejections > 0 { lastRejectionAt = now }
    let newWeight = min(1, Self.recordsMax / Double(max(added, 1)))
    let oldWeight = min(1, (Self.recordsMax - Double(added) * newWeight) / max(records, 1))
    records = records * oldWeight + Double(added) * newWeight
    rejected = min(records, rejected * oldWeight + Double(addedRejections) * newWeight)
  }
}
