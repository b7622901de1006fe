// The dispatcher decisions that must be written to the journal.
import Wire

/// A decision, other than an acknowledgement, that must survive a restart.
enum DispatchEvent: Sendable, Equatable {
  /// A delivery of a record did not succeed.
  case attempted(CursorID, CursorState.Attempt)
  /// A record became undeliverable and must be appended to the dead-letter stream.
  case undeliverable(Undeliverable)
  /// A dead letter was appended to its stream, which settles its record.
  case deadLettered(serial: UInt64, at: DeadLetterLocation?)
  /// An undeliverable record was dropped and settled, because there is no dead-letter stream.
  case dropped(
    CursorID, shardIndex: Int, offset: Offset, deliveries: Int, reason: String,
    at: Timestamp)
  /// These records were trimmed before they were settled. All offsets below `below` now count as settled.
  case missing(CursorID, OffsetRanges, below: Offset)
  case batchFormed(BatchState)
  case batchTried(UInt64, deliveries: Int, failures: Int, notBefore: Timestamp)
  /// The members of the batch were settled, or are delivered individually from now on.
  case batchEnded(UInt64)
  /// A replay started. The records that it covers no longer count as failed.
  case cursorAdded(CursorState)
  /// A replay was cancelled. This event is valid in a journal, but the dispatcher never produces it.
  case cursorRemoved(CursorID)
}

/// The decisions between two calls of `Dispatcher.drainChanges`. Recovery applies the events in order, and then the
/// acknowledgements.
struct DispatchChanges: Sendable, Equatable {
  struct Settled: Sendable, Equatable {
    var cursor: CursorID
    var offsets: OffsetRanges
  }
  var events: [DispatchEvent] = []
  /// The acknowledged records, with at most one element for each cursor, sorted by cursor ID.
  var settled: [Settled] = []

  var isEmpty: Bool { events.isEmpty && settled.isEmpty }
}
