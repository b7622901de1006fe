// The delivery state of one record in a cursor's window.
import EngineCore
import Wire

struct Slot {
  enum State: UInt8 {
    /// The record is waiting for a consumer, for its backoff to end, or for earlier records with its key.
    case waiting
    /// The record is leased to a consumer.
    case inFlight
    /// The record belongs to a batch that is not leased.
    case parked
    /// The record was acknowledged, dropped or filtered out, but that is not durable yet.
    case settling
    /// The record is waiting to be appended to the dead-letter stream.
    case undeliverable
    /// The record was appended to the dead-letter stream, but that is not journaled yet.
    case deadLettered
    /// The record is durably settled, or the replay excludes it.
    case done
  }

  /// The earliest time of the next delivery, in nanoseconds on the monotonic clock. Zero means immediately.
  var due: Int64 = 0
  /// The index of the record's lease while it is in flight, or of its batch while it is parked.
  var holder: UInt32 = 0
  /// The number of the record's key queue, or 0 if the record is unordered.
  var keyQueue: UInt32 = 0
  /// The next offset in the key queue. The value is undefined for the queue's last record.
  var next: UInt64 = 0
  /// The number of deliveries, including the current one.
  var deliveries: UInt16 = 0
  var failures: UInt16 = 0
  var state = State.waiting
  /// Whether the record is in its cursor's ready queue.
  var isQueued = false
  /// Whether the record must be delivered on its own, because it failed together with others and may be the cause.
  var isIsolated = false
  /// Whether the subscription's filter rejected the record when it was fetched, so that it is never leased.
  var isRejected = false

  func isHeld(as state: State, by holder: UInt32) -> Bool {
    self.state == state && self.holder == holder
  }

  /// Returns the record's retry state for the journal.
  func attempt(at offset: UInt64, _ now: Instants) -> CursorState.Attempt {
    CursorState.Attempt(
      offset: Offset(offset), deliveries: Int(deliveries), failures: Int(failures),
      notBefore: now.notBefore(due), isIsolated: isIsolated)
  }

  /// The `holder` of an undeliverable record that still blocks its key, because its state is not durable yet.
  static let undeliverableHolds = UInt32.max
}

extension Int64 {
  /// Adds `delay` and saturates at `Int64.max`.
  func later(by delay: Int64) -> Int64 {
    let (sum, overflow) = addingReportingOverflow(delay)
    return overflow ? .max : sum
  }
}
