// The conditions, results and errors of an append.
import Wire

/// Conditions for an append, in addition to the frame's own deduplication metadata.
package struct AppendCondition: Sendable, Equatable {
  /// The append succeeds only if the shard's tail is this offset.
  package var expectedTail: Offset?
  /// Rejects a skipped sequence number. Appends to a shard's own URL set this.
  package var refusesGap: Bool
  /// The requests of the same producer that this one briefly waits for, or nil if it does not wait.
  package var order: ProducerOrder?
  /// The monotonic time at which the wait for `order` ends, or nil before it has started.
  var waitsUntil: Duration?
  /// The monotonic time after which the append must not start, because the client has stopped waiting.
  package var deadline: Duration?
  /// Whether the producer's sequence numbers must start at 0 in each epoch and have no gaps. Any number that was used
  /// is then a duplicate, whatever its body. Requires the order `.next`.
  package var isStrict = false
  package init(expectedTail: Offset? = nil, refusesGap: Bool = false, deadline: Duration? = nil) {
    self.expectedTail = expectedTail
    self.refusesGap = refusesGap
    self.deadline = deadline
  }
  package static let none = AppendCondition()
}

/// Identifies the request of the same producer that must precede this one in a shard.
package enum ProducerOrder: Sendable, Equatable {
  /// The request with the previous sequence number.
  case next
  /// Like `next`, but numbers may be skipped: a wide gap at once, and a narrow one after a timeout.
  case near
  /// The request with this sequence number. The requests in between went to other shards.
  case after(UInt64)
}

/// The offsets of a durable batch.
package struct Appended: Sendable, Equatable {
  package var offsets: Range<Offset>
  /// Whether the batch had already been appended at these offsets.
  package var isDuplicate: Bool
  /// The shard's tail, if it is closed.
  package var finalTail: Offset?
  /// For a strict producer's duplicate: its highest sequence number. `offsets` are those of that batch.
  package var highestSequence: UInt64?
  package init(offsets: Range<Offset>, isDuplicate: Bool) {
    self.offsets = offsets
    self.isDuplicate = isDuplicate
  }
}

/// The position of a producer's latest batch in a shard.
package struct ProducerPlace: Sendable, Equatable {
  package var epoch: UInt64
  package var sequence: UInt64
  package var offsets: Range<Offset>
  package init(epoch: UInt64, sequence: UInt64, offsets: Range<Offset>) {
    self.epoch = epoch
    self.sequence = sequence
    self.offsets = offsets
  }
}

/// Whether a failed append took effect.
package enum Applied: String, Sendable { case no, maybe, yes }

package enum AppendError: Error, Sendable, Equatable {
  case tailMoved(tail: Offset)
  case sequenceReused
  case sequenceTooOld(oldest: UInt64)
  case sequenceGap(expected: UInt64)
  case staleProducer(current: UInt64)
  /// The shard tracks its maximum number of producers, and none has been idle for long enough to be evicted.
  case producersFull
  case idempotencyMismatch
  case idempotencyInProgress
  case idempotencyFull
  /// The records for one shard exceed the log's maximum frame size.
  case tooLarge(bytes: Int, bytesMax: Int)
  /// Another node owns the shard. Nothing was appended.
  case fenced
  /// The shard is closed, and accepts no more records.
  case closed(tail: Offset)
  /// The `Stream-Seq` does not sort after the shard's latest one.
  case streamSequenceStale
  /// A strict producer began a new epoch with a sequence number other than 0.
  case epochStartsAboveZero
  /// Another store has taken over the bucket. Nothing was appended.
  case storeReplaced
  /// The write queue is full. The caller should retry shortly.
  case busy
  case diskFull
  case device(String, applied: Applied)
  /// The shard's owner was unreachable or did not respond.
  case unavailable(String, applied: Applied)
  /// A read or search needs the bucket, which failed.
  case bucket(String)
  /// The stream was deleted. Nothing was appended.
  case gone
  /// The Engine is stopping. Nothing was appended.
  case stopping
}

extension AppendError {
  /// Whether a deduplication table is full. `Shard.roomAt` gives the time at which it has capacity again.
  package var isForWantOfRoom: Bool { self == .producersFull || self == .idempotencyFull }
}

package typealias AppendReply = @Sendable (Result<Appended, AppendError>) -> Void
package typealias ClaimReply = @Sendable (Result<ProducerPlace?, AppendError>) -> Void

extension AppendError {
  package init(_ error: LogError, applied: Applied) {
    switch error {
    case .fenced: self = .fenced
    case .full: self = .diskFull
    case .device(let what): self = .device(what, applied: applied)
    case .damaged(let file, let position, let what):
      self = .device("\(file) is corrupt at byte \(position): \(what)", applied: applied)
    case .lost(let what): self = .unavailable(what, applied: applied)
    case .bucket(let reason):
      self = applied == .no ? .bucket(reason) : .unavailable(error.reason, applied: applied)
    case .gone: self = .gone
    }
  }
}
