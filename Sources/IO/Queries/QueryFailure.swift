// The reasons that a run of a query or view ends, and what lets it continue.
import EngineCore
import RunJournals
import Wire

/// What lets a query continue after an error.
package enum QueryRemedy: Sendable, Equatable {
  /// The error is temporary.
  case retry
  /// The query continues by itself once the disk, or the cluster's store, has space.
  case freeSpace
  /// The query continues by itself once this write fits.
  case freeQuota(StorageQuotaExceeded)
  /// `:resume?skip=true`.
  case skip
  /// `:reset`, once every input exists.
  case reset
  /// `:resume`, once a stream with this name exists.
  case createStream(String)
  /// `:resume`, after a change of the server's limits. Otherwise the statement must be changed.
  case raiseLimit
  /// The query can never continue as it is.
  case replace
}

struct QueryFailure: Error, Equatable {
  /// The input or window that `:resume?skip=true` skips.
  enum Skip { case gap, window, oversizedRecords }

  /// One or more complete sentences.
  var message: String
  var remedy: QueryRemedy
  var skip: Skip?
  /// Replaces a message that can quote input records.
  var redaction: String?
  /// Whether another run may be writing, so that this node's state may be outdated.
  var isSuperseded = false

  var redactedMessage: String { redaction ?? message }

  /// Whether a new run is started without a request.
  var isTemporary: Bool { remedy == .retry || isShortage }
  var isShortage: Bool { remedy == .freeSpace || exceededQuota != nil }
  var exceededQuota: StorageQuotaExceeded? {
    if case .freeQuota(let rejection) = remedy { rejection } else { nil }
  }

  static func temporary(_ message: String) -> QueryFailure {
    QueryFailure(message: message, remedy: .retry)
  }

  static let unreadableSettings = QueryFailure(
    message: "The settings are corrupt.", remedy: .replace)

  static let lostJournal = QueryFailure(
    message: "The query's position and state were lost in a restore from the bucket. Use :reset to "
      + "start over, which can repeat earlier output, or create a query with a later start.",
    remedy: .reset)

  static func superseded(_ message: String) -> QueryFailure {
    QueryFailure(message: message, remedy: .retry, isSuperseded: true)
  }

  static func damagedJournal(_ reason: String) -> QueryFailure {
    QueryFailure(
      message: "The journal is corrupt: \(reason). Restore a backup, or delete this query or view "
        + "and create it again.", remedy: .replace)
  }

  static func deleted(_ stream: String, role: String) -> QueryFailure {
    QueryFailure(
      message: "The \(role) stream \"\(stream)\" was deleted or has expired. Create it again, and "
        + "then use :reset to start over with the new stream.", remedy: .reset)
  }

  /// Skipping would keep deleted rows, while a reset loses nothing of that view.
  static func missedChanges(of view: String) -> QueryFailure {
    QueryFailure(
      message: "Changes of \"\(view)\" were trimmed before they were read. Use :reset to "
        + "start over with its current rows.", remedy: .reset)
  }

  static func deletedDeadLetters(_ stream: String) -> QueryFailure {
    QueryFailure(
      message: "The dead-letter stream \"\(stream)\" was deleted or has expired. Create it again, "
        + "and then use :resume.", remedy: .createStream(stream))
  }

  /// - Parameter subject: Names the stream, as the start of a sentence.
  static func closed(_ subject: String) -> QueryFailure {
    QueryFailure(
      message: "\(subject) is closed, and accepts no more records. Create a query or view that "
        + "writes to another stream, or delete the stream, create it again and use :reset.",
      remedy: .replace)
  }
}

extension QueryFailure {
  init(_ error: SQLError) {
    switch error.kind {
    case .unavailable, .busy: self = .temporary(error.message)
    case .diskFull: self.init(message: error.message, remedy: .freeSpace)
    case .invalid, .unknownStream, .failed, .limitExceeded:
      let isLimit = error.kind == .limitExceeded
      self.init(
        message: error.message,
        remedy: error.isSkippable ? .skip : isLimit ? .raiseLimit : .replace,
        skip: .window)
      // Only the errors of a window or record add its values to the message of a limit.
      guard error.isSkippable || !isLimit else { return }
      redaction =
        "The statement \(isLimit ? "exceeded a limit" : "failed"). The details can quote records, "
        + "so they require the scope streams:read for every input."
    }
  }

  init(_ error: StorageQuotaExceeded) {
    self.init(message: "A quota is exhausted: \(error).", remedy: .freeQuota(error))
  }

  init(_ failure: InputFailure) {
    switch failure {
    case .deleted(let stream): self = .deleted(stream, role: "input")
    case .trimmed:
      self.init(
        message: failure.message + " Use :resume?skip=true to continue without them.",
        remedy: .skip,
        skip: .gap)
    case .damaged:
      self.init(message: failure.message + " Use :reset to start over.", remedy: .reset)
    case .unavailable: self = .temporary(failure.message)
    }
  }

  init(_ failure: CheckpointFailure) {
    switch failure {
    case .refused(let reason): self = .temporary("The run was not granted: \(reason).")
    case .fenced: self = .superseded("Another run has taken over.")
    case .stopping: self = .superseded("The server is shutting down.")
    // The next run finds out which stream it was.
    case .streamGone, .shortened: self = .temporary("An output stream was deleted.")
    case .append(.tooLarge(let bytes, let bytesMax)):
      self.init(
        message: "A batch of \(bytes) bytes exceeds the store's limit of \(bytesMax). Raise "
          + "max_payload in the configuration of every NATS server, and then resume.",
        remedy: .raiseLimit)
    case .append(let error) where error.isCausedByClose:
      self = .closed("The output or dead-letter stream")
    case .append(let error):
      self.init(
        message: "A write failed: \(error).", remedy: error == .diskFull ? .freeSpace : .retry)
    case .read(.damaged(let file, let position, let reason)):
      self = .damagedJournal("\(file), byte \(position): \(reason)")
    case .read(let error): self = .temporary("The journal cannot be read: \(error).")
    }
  }
}

extension AppendError {
  fileprivate var isCausedByClose: Bool { if case .closed = self { true } else { false } }
}
