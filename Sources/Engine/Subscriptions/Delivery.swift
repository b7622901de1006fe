// The deliveries that consumers receive, and the errors of subscription requests.
import Storage
import Wire

/// Records for one consumer, in order and still in their stored frames. Encode them on the consumer's executor.
public struct Delivery: Sendable {
  public struct Pick: Sendable {
    public var offset: Offset
    /// The delivery count, starting at 1.
    public var delivery: UInt32
    public init(offset: Offset, delivery: UInt32) {
      self.offset = offset
      self.delivery = delivery
    }
  }
  /// The delivered records of one chunk.
  public struct Piece: Sendable {
    /// The ID of the delivery cursor: the shard index, or a higher number for a replay.
    public var track: UInt32
    public var shardIndex: Int
    public var chunk: FrameChunk
    /// The records, sorted by offset. The array is never empty, and `chunk` contains all of them.
    public var picks: [Pick]
    public init(track: UInt32, shardIndex: Int, chunk: FrameChunk, picks: [Pick]) {
      self.track = track
      self.shardIndex = shardIndex
      self.chunk = chunk
      self.picks = picks
    }

    /// Calls `body` for each pick with its record, in order, until it returns false.
    @inlinable
    public func forEachRecord(_ body: (RecordView, Pick) -> Bool) {
      var next = 0
      chunk.forEachRecord(from: picks[0].offset) { record in
        guard record.offset == picks[next].offset else { return true }
        guard body(record, picks[next]) else { return false }
        next += 1
        return next < picks.count
      }
    }
  }

  /// Identifies the whole delivery in `Engine.giveBack` and `Attachment.settle`.
  public var lease: LeaseID
  /// The records, in delivery order.
  public var pieces: [Piece]
  public var recordCount: Int
  /// The time at which the lease on all unsettled records expires. Webhooks have none, because they use a timeout.
  public var deadline: Timestamp?
  /// Whether this is a webhook batch, which must be settled as a whole.
  public var isUnit: Bool
  public init(
    lease: LeaseID, pieces: [Piece], recordCount: Int, deadline: Timestamp?, isUnit: Bool
  ) {
    self.lease = lease
    self.pieces = pieces
    self.recordCount = recordCount
    self.deadline = deadline
    self.isUnit = isUnit
  }

  /// Returns the ID that acknowledges one record of this delivery.
  @inlinable
  public func ackID(_ pick: Pick, in piece: Piece) -> AckID {
    AckID(track: piece.track, offset: pick.offset, lease: lease.serial, epoch: lease.epoch)
  }
}

/// Identifies one delivery to one consumer. IDs are not reused, even after a restart.
public struct LeaseID: Hashable, Sendable {
  public var serial: UInt64
  /// Identifies the dispatcher that granted the lease. The value changes with every restart.
  public var epoch: UInt32
  public init(serial: UInt64, epoch: UInt32) {
    self.serial = serial
    self.epoch = epoch
  }
}

/// The unsettled records up to the last known tail.
public struct Backlog: Sendable, Equatable {
  public var records: Int
  /// The age of the oldest unsettled record, or nil if there is none or its timestamp is not known yet.
  public var oldestAge: Duration?
  public init(records: Int, oldestAge: Duration?) {
    self.records = records
    self.oldestAge = oldestAge
  }
}

/// The response to a pull request.
public struct Pulled: Sendable {
  /// The records, or nil if none became available within the wait time.
  public var delivery: Delivery?
  public var backlog: Backlog
  public var state: SubscriptionSpec.State
  public init(delivery: Delivery?, backlog: Backlog, state: SubscriptionSpec.State) {
    self.delivery = delivery
    self.backlog = backlog
    self.state = state
  }
}

public enum SubscriptionError: Error, Sendable, Equatable {
  /// The subscription was deleted.
  case notFound
  /// The subscription's stream was deleted. A new stream with the same name may exist.
  case streamReplaced
  /// The Engine is stopping. The request had no effect.
  case stopping
  /// Too many requests are waiting. Retry after a short delay.
  case busy(String)
  /// The subscription has reached its limit of consumers.
  case tooManyConsumers(max: Int)
  /// The consumer's kind does not match the delivery type, for example a pull request on a webhook subscription.
  case wrongDelivery
  /// Another node owns the subscription. The request had no effect.
  case fenced
  /// The disk is full. The request had no effect.
  case diskFull
  /// The journal or the stream's log cannot be read or written.
  case storage(String, applied: Applied)
  /// The offset is beyond the shard's tail. If `tail` is nil, the stream has no such shard.
  case badPlace(shard: Int, tail: Offset?)
}

// MARK: - Push consumers
//
// The interface between a subscription and the consumers that it pushes records to.

/// The settings of a push consumer.
public struct ConsumerOptions: Sendable {
  public enum Kind: String, Sendable { case pull, sse, webhook }
  /// Webhook batching. A batch (unit) is settled as a whole, and its membership is journaled before it is delivered.
  public struct Units: Sendable, Equatable {
    public var recordsMax: Int
    /// How long an incomplete batch waits for more records.
    public var linger: Duration
    public init(recordsMax: Int, linger: Duration) {
      self.recordsMax = recordsMax
      self.linger = linger
    }
  }
  /// The name in the list of consumers. It does not need to be unique.
  public var name: String
  public var kind: Kind
  /// The maximum number of records in flight. If it is nil, only the consumer's fair share applies.
  public var share: Int?
  /// The maximum number of records in one delivery.
  public var recordsMax = 100
  /// The approximate maximum size of one delivery. A delivery always contains at least one record.
  public var bytesMax = 1 << 20
  public var units: Units?
  /// The number of deliveries that the consumer accepts before it grants more credit.
  public var credit: Int
  public init(name: String, kind: Kind, share: Int? = nil, credit: Int) {
    self.credit = credit
    self.name = name
    self.kind = kind
    self.share = share
  }
}

public enum ConsumerEvent: Sendable {
  case delivery(Delivery)
  /// The last event. The consumer's unsettled records are redelivered to other consumers.
  case ended(ConsumerEnd)
}

public enum ConsumerEnd: Sendable, Equatable {
  /// The subscription was deleted.
  case deleted
  /// The subscription's stream was deleted.
  case streamReplaced
  /// The Engine is stopping.
  case stopping
  /// The subscription's delivery type changed and no longer matches the consumer.
  case wrongDelivery
  /// The subscription cannot continue on this node, for the given reason.
  case failed(String)
}

/// A push consumer's handle to its subscription. The methods can be called from any thread.
public struct Attachment: Sendable {
  enum Command: Sendable {
    case credit(Int, newFirst: Bool)
    case more(Int)
    case settle(
      LeaseID, UnitVerdict, reply: @Sendable (Result<SettleStatus, SubscriptionError>) -> Void)
    case close
  }
  let send: @Sendable (Command) -> Void

  /// Sets the number of deliveries that the consumer accepts from now on.
  /// - Parameter newFirst: Whether records that were never delivered take priority over redeliveries.
  public func credit(_ deliveries: Int, newFirst: Bool = false) {
    send(.credit(deliveries, newFirst: newFirst))
  }

  /// Increases the credit. A consumer that calls this once for each finished delivery never has more outstanding
  /// deliveries than its initial credit.
  public func more(_ deliveries: Int) { send(.more(deliveries)) }

  /// Settles a whole delivery. Replies on the consumer's executor after the commit, or with `.stale` if the consumer no
  /// longer holds the lease.
  public func settle(
    _ lease: LeaseID, _ verdict: UnitVerdict,
    reply: @escaping @Sendable (Result<SettleStatus, SubscriptionError>) -> Void = { _ in }
  ) {
    send(.settle(lease, verdict, reply: reply))
  }

  /// Detaches the consumer and releases its unsettled records. A delivery that was already sent may still arrive.
  public func close() { send(.close) }
}

/// A handle to cancel a pull request from any thread.
public struct PullTicket: Sendable {
  let abandon: @Sendable () -> Void
  /// Suppresses the reply and releases any records that were leased for the request. After the reply this has no
  /// effect, so use `Engine.giveBack` instead.
  public func cancel() { abandon() }
}

extension ConsumerEnd {
  init(_ error: SubscriptionError) {
    switch error {
    case .notFound: self = .deleted
    case .streamReplaced: self = .streamReplaced
    case .stopping: self = .stopping
    case .wrongDelivery: self = .wrongDelivery
    default: self = .failed("\(error)")
    }
  }
}
