// The words of an append: what a caller asks beside the records, and what comes back.
import Storage
import Wire

/// Conditions beside a frame's own stamps.
public struct AppendCondition: Sendable, Equatable {
  /// Append only when the shard's tail is this.
  public var expectedTail: Offset?
  /// Refuse a producer's skipped sequence: on a shard's own URL.
  public var refusesGap: Bool
  /// A producer's request waits a moment for those that belong before it; nil: not at all.
  public var order: ProducerOrder?
  /// Monotonic: how long it does that; nil before it has begun.
  var waitsUntil: Duration?
  /// Monotonic: begin nothing from then on, for whoever asks has stopped waiting. nil: as long as calls last at most.
  public var deadline: Duration?
  public init(expectedTail: Offset? = nil, refusesGap: Bool = false, deadline: Duration? = nil) {
    self.expectedTail = expectedTail
    self.refusesGap = refusesGap
    self.deadline = deadline
  }
  public static let none = AppendCondition()
}

/// Which requests of a producer belong before one, in the shard that takes it.
public enum ProducerOrder: Sendable, Equatable {
  /// The one with the number before.
  case next
  /// The same, but a producer may skip numbers: whole ranges at once, or single ones when nobody sends them in time.
  case near
  /// The one with this number: those between went to other shards.
  case after(UInt64)
}

/// Where a batch's records are, once durable.
public struct Appended: Sendable, Equatable {
  public var offsets: Range<Offset>
  /// The same batch had been appended before, here.
  public var isDuplicate: Bool
  public init(offsets: Range<Offset>, isDuplicate: Bool) {
    self.offsets = offsets
    self.isDuplicate = isDuplicate
  }
}

/// Where a producer's last batch lies in a shard.
public struct ProducerPlace: Sendable, Equatable {
  public var epoch: UInt64
  public var sequence: UInt64
  public var offsets: Range<Offset>
  public init(epoch: UInt64, sequence: UInt64, offsets: Range<Offset>) {
    self.epoch = epoch
    self.sequence = sequence
    self.offsets = offsets
  }
}

/// Whether a failed append took effect.
public enum Applied: String, Sendable { case no, maybe, yes }

public enum AppendError: Error, Sendable, Equatable {
  case tailMoved(tail: Offset)
  case sequenceReused
  case sequenceTooOld(oldest: UInt64)
  case sequenceGap(expected: UInt64)
  case staleProducer(current: UInt64)
  /// The shard remembers as many producers as it may; the oldest is not yet idle for long enough.
  case producersFull
  case idempotencyMismatch
  case idempotencyInProgress
  case idempotencyFull
  /// One shard's part of the batch is larger than any frame of its log may be.
  case tooLarge(bytes: Int, bytesMax: Int)
  /// Another owner has the shard; nothing was appended.
  case fenced
  /// The queue to disk is full; try again after a moment.
  case busy
  case diskFull
  case device(String, applied: Applied)
  /// The shard's owner could not be asked, or did not answer.
  case unavailable(String, applied: Applied)
  /// The stream was deleted; nothing was appended.
  case gone
  /// The engine is stopping; nothing was appended.
  case stopping
}

extension AppendError {
  /// The shard remembers as many stamps as it may; `Shard.roomAt` says when that is over.
  public var isForWantOfRoom: Bool { self == .producersFull || self == .idempotencyFull }
}

public typealias AppendReply = @Sendable (Result<Appended, AppendError>) -> Void
public typealias ClaimReply = @Sendable (Result<ProducerPlace?, AppendError>) -> Void

extension Result {
  var failure: Failure? { if case .failure(let error) = self { error } else { nil } }
}

extension AppendError {
  init(_ error: LogError, applied: Applied) {
    switch error {
    case .fenced: self = .fenced
    case .full: self = .diskFull
    case .device(let what): self = .device(what, applied: applied)
    case .damaged(let file, let position, let what):
      self = .device("\(file) is corrupt at byte \(position): \(what)", applied: applied)
    case .lost(let what): self = .unavailable(what, applied: applied)
    case .gone: self = .gone
    }
  }
}
