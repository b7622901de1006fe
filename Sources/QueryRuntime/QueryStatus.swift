// The status of a query or view, and the reasons that it stops.
import EngineCore
import RunJournals
import Wire

package struct QueryStatus: Sendable {
  package enum State: String, Sendable, CaseIterable {
    /// The state is being loaded, rebuilt or cleared.
    case starting
    case running
    /// A temporary error occurred, and the query will retry.
    case backoff
    case paused
    /// The query stopped for the reason in `lastError`, and continues when it is resumed.
    case failed
  }

  package var state = State.starting
  /// The number of input records that have not been processed, or nil while the position is unknown.
  package var lag: Int?
  /// The counts of the current generation.
  package var counts = QueryCounts()
  package var size = StateSize()
  /// The reason for `failed` or `backoff`, or the last temporary error.
  package var lastError: (message: String, at: Timestamp)?
  /// Nil until the journal has been read.
  var position: InputPosition?
  /// What the statement has seen since it started on this node.
  var fields = FieldObservations()
  /// The plan's warnings, and the latest skip and rejection.
  var notes: [String] = []

  package init() {}

  /// The end of the year 9999, which is the latest time that RFC 3339 can express.
  private static let endOfTimeMilliseconds: Int64 = 253_402_300_799_999

  /// Once all inputs are closed and read, this is the end of the year 9999.
  package var watermark: Timestamp? {
    position?.watermarkMilliseconds.map {
      Timestamp(milliseconds: min($0, Self.endOfTimeMilliseconds))
    }
  }
  package var warnings: [String] { notes + fields.warnings.filter { !notes.contains($0) } }
}

/// The reason that a run ended.
struct QueryFailure: Error, Equatable {
  /// The input or window that `:resume?skip=true` skips.
  enum Skip { case gap, window, oversizedRecords }

  /// One or more complete sentences.
  var message: String
  /// Whether a new run is started after a backoff. Otherwise the query fails until it is resumed.
  var isTemporary = false
  var skip: Skip?

  static func temporary(_ message: String) -> QueryFailure {
    QueryFailure(message: message, isTemporary: true)
  }

  static func damagedJournal(_ reason: String) -> QueryFailure {
    QueryFailure(
      message: "The journal is corrupt: \(reason). Restore a backup, or delete this query or view "
        + "and create it again.")
  }

  static func deleted(_ stream: String, role: String) -> QueryFailure {
    QueryFailure(
      message: "The \(role) stream \"\(stream)\" was deleted or has expired. Create it again, and "
        + "then use :reset to start over with the new stream.")
  }

  /// - Parameter subject: Names the stream, as the start of a sentence.
  static func closed(_ subject: String) -> QueryFailure {
    QueryFailure(
      message: "\(subject) is closed, and accepts no more records. Create a query or view that "
        + "writes to another stream, or delete the stream, create it again and use :reset.")
  }
}

extension QueryFailure {
  init(_ error: SQLError) {
    let isTemporary = error.kind == .unavailable || error.kind == .busy
    self.init(message: error.message, isTemporary: isTemporary, skip: isTemporary ? nil : .window)
  }

  init(_ failure: InputFailure) {
    switch failure {
    case .deleted(let stream): self = .deleted(stream, role: "input")
    case .trimmed:
      self.init(
        message: failure.message + " Use :resume?skip=true to continue without them.", skip: .gap)
    case .damaged: self.init(message: failure.message + " Use :reset to start over.")
    case .unavailable: self = .temporary(failure.message)
    }
  }

  init(_ failure: CheckpointFailure) {
    switch failure {
    case .refused(let reason): self = .temporary("The run was not granted: \(reason).")
    case .fenced: self = .temporary("Another run has taken over.")
    case .stopping: self = .temporary("The server is shutting down.")
    // The next run finds out which stream it was.
    case .streamGone, .shortened: self = .temporary("An output stream was deleted.")
    case .append(.tooLarge(let bytes, let bytesMax)):
      self.init(
        message: "A batch of \(bytes) bytes exceeds the store's limit of \(bytesMax). Raise "
          + "max_payload in the configuration of every NATS server, and then resume.")
    case .append(let error) where error.isCausedByClose:
      self = .closed("The output or dead-letter stream")
    case .append(let error): self = .temporary("A write failed: \(error).")
    case .read(.damaged(let file, let position, let reason)):
      self = .damagedJournal("\(file), byte \(position): \(reason)")
    case .read(let error): self = .temporary("The journal cannot be read: \(error).")
    }
  }
}

extension AppendError {
  fileprivate var isCausedByClose: Bool { if case .closed = rejection { true } else { false } }
}
