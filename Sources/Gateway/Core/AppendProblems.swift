// The error responses to appends.
import Wire

extension Problem {
  package init(_ error: AppendError) {
    switch error {
    case .tailMoved(let tail):
      self.init(
        .tailMoved, "If-Match does not match the tail of the shard, which is \(tail).",
        facts: [("tail", .long(tail.rawValue))])
    case .sequenceReused: self = Self.sequenceReused
    case .sequenceTooOld(let oldest):
      self.init(
        .sequenceTooOld,
        "The server has already accepted a higher sequence number from this producer, and cannot "
          + "check whether this request is a duplicate. If the records are not in the stream, "
          + "send them with a new Producer-Seq.",
        facts: [("oldest_seq", .long(oldest))])
    case .sequenceGap(let expected):
      self.init(
        .sequenceGap,
        "The server has not received the request with sequence number \(expected). "
          + "Send that request first, then retry this one.",
        facts: [("expected_seq", .long(expected))])
    case .staleProducer(let current):
      self.init(
        .staleProducer,
        "The current epoch of this producer is \(current). Requests with a lower Producer-Epoch "
          + "are rejected, because a newer instance of the producer has taken over.",
        facts: [("current_epoch", .long(current))])
    case .producersFull: self = Self.producersFull
    case .idempotencyMismatch: self = Self.idempotencyMismatch
    case .idempotencyInProgress: self = Self.idempotencyInProgress
    case .idempotencyFull: self = Self.idempotencyFull
    case .tooLarge(let bytes, let bytesMax):
      self.init(
        .batchTooLarge,
        "The records for one shard need \(bytes) bytes of storage, but the limit per request is "
          + "\(bytesMax) bytes. Send smaller batches.",
        facts: Self.limit("frame_bytes_max", bytesMax))
    case .fenced:
      self.init(
        .ownerMoved, "The shard has moved to another node. Nothing was appended; retry the request."
      )
    case .busy:
      self.init(.overloaded, "The disk write queue is full. Nothing was appended; retry later.")
    case .diskFull:
      self.init(
        .diskFull,
        "No space is left in the data directory. Nothing was appended. "
          + "Free some disk space, then retry.")
    case .device(let reason, let applied):
      self.init(.storageFailed, "A storage operation failed: \(reason)", applied: applied)
    case .bucket(let reason): self.init(LogError.bucket(reason))
    case .unavailable(let reason, let applied):
      self.init(
        .ownerMoved, "The node that owns the shard is unavailable: \(reason).", applied: applied)
    case .gone:
      self.init(.streamNotFound, "The stream was deleted. Nothing was appended.")
    case .stopping:
      self.init(.stopping, "The server is shutting down. Nothing was appended; retry the request.")
    case .closed(let tail):
      self.init(
        .streamClosed,
        "The stream is closed at offset \(tail) and accepts no more records. Append to another "
          + "stream.", facts: [("tail", .long(tail.rawValue))])
    case .streamSequenceStale: self = Self.streamSequenceStale
    case .epochStartsAboveZero:
      self = Problem.invalidHeader(
        "producer-seq", "The first request of a new Producer-Epoch must have the value 0.")
    case .storeReplaced:
      self.init(
        .notReady,
        "Another store has taken over from this one. Nothing was appended; send the request to "
          + "the new server.")
    }
  }

  private static let sequenceReused = Problem(
    .sequenceReused,
    "This producer already sent a different request with the same epoch and sequence number. "
      + "Use a new Producer-Seq for each new request.")

  private static let producersFull = Problem(
    .producersFull,
    "The shard has reached its limit on producer IDs. An ID expires one day after "
      + "its last request. Retry later, reuse an existing ID, or raise --producers-max."
  )

  private static let idempotencyMismatch = Problem(
    .idempotencyMismatch,
    "This Idempotency-Key was already used for a different request. "
      + "Use a new key for each new request.")

  private static let idempotencyInProgress = Problem(
    .idempotencyInProgress,
    "An earlier request with this Idempotency-Key has not finished. Retry to get its result.")

  private static let idempotencyFull = Problem(
    .idempotencyFull,
    "The shard has reached its limit on idempotency keys. A key makes room ten minutes "
      + "after its request. Retry later, or raise --idempotency-keys-max."
  )

  private static let streamSequenceStale = Problem(
    .staleStreamSeq,
    "Stream-Seq must be greater than that of the previous append. Values are compared byte by "
      + "byte, so pad numbers with zeros.")
}
