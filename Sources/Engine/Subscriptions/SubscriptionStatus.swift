// The types of the status, listing, seek and replay APIs of a subscription.
import EngineCore
import Wire

public struct SubscriptionStatus: Sendable {
  /// The subscription's progress in one shard.
  public struct ShardPlace: Sendable, Equatable {
    public var shard: Int
    /// All records below this offset are settled.
    public var floor: Offset
    public var tail: Offset
    /// The number of settled records above the floor.
    public var settledAbove: Int
  }
  public struct Gap: Sendable, Equatable {
    public var shard: Int
    public var offsets: Range<Offset>
    /// The reason why the records were not delivered.
    public var reason: String { "trimmed" }
  }
  /// The progress of a replay in one shard. A replay request starts one for each shard that has matching records.
  public struct Replay: Sendable, Equatable {
    public var id: UInt32
    public var shard: Int
    public var only: ReplayRequest.Only
    /// All replayed records below this offset are settled.
    public var place: Offset
    public var end: Offset
    /// The number of records that are not settled yet.
    public var left: Int
  }
  /// The reason why delivery is not making progress.
  public enum Block: Sendable, Equatable {
    /// The number of records between the floor and the newest fetched record has reached this limit.
    case window(Int)
    /// A dead letter cannot be appended.
    case deadLetter(String)
    /// The journal cannot be read or written.
    case journal(String)
    /// The stream's log cannot be read.
    case log(String)
  }
  public var backlog: Backlog
  public var shards: [ShardPlace]
  public var inFlight: Int
  /// The number of consumers that are attached, are waiting, or have pulled within the last minute.
  public var consumers: Int
  public var counts: SubscriptionCounts
  /// The most recent ranges that were trimmed before they were settled.
  public var gaps: [Gap]
  public var blockedBy: Block?
  public var replays: [Replay]
  /// The reason why the filter cannot be evaluated at the moment.
  package var filterFailure: String?
  /// Likely mistakes in the filter, judged by the records that it has evaluated on this node.
  package var filterWarnings: [String] = []
  /// Whether the stream is closed and all of its records are settled.
  package var isFinished = false
}

public struct ConsumerInfo: Sendable, Equatable {
  public var name: String
  public var kind: ConsumerOptions.Kind
  public var inFlight: Int
  /// Whether the consumer is currently waiting for records.
  public var isWaiting: Bool
  public var share: Int?
  public var since: Timestamp
  public var lastSeen: Timestamp
}

public struct MessageInFlight: Sendable {
  public var ackID: AckID
  public var shard: Int
  public var offset: Offset
  public var delivery: Int
  public var consumer: String
  public var deadline: Timestamp?
}

public struct DeadLetter: Sendable, Equatable {
  /// The position among all dead letters and dropped records of the subscription, starting at 0.
  public var number: Int
  public var shard: Int
  public var offset: Offset
  public var deliveries: Int
  public var reason: String
  public var at: Timestamp
  /// Whether the record was dropped because there is no dead-letter stream.
  public var isDropped: Bool
  @available(*, deprecated, message: "use isDropped")
  public var isBuried: Bool { !isDropped }
  /// The location in the dead-letter stream, if it is known.
  public var place: Place?
  public struct Place: Sendable, Equatable {
    public var shard: Int
    public var offset: Offset
  }
}

/// One page of a list. `next` is the token for the next page, or nil on the last page.
public struct ListPage<Item: Sendable, Place: Sendable>: Sendable {
  public var items: [Item]
  public var next: Place?
}

/// A position in a stream, used by seeks and replays.
public enum SeekTarget: Sendable, Equatable {
  case earliest
  case tail
  case time(Timestamp)
  /// Offsets by shard index. A seek leaves the other shards unchanged.
  case offsets([Int: Offset])
}

/// A range of records to redeliver in addition to normal delivery.
public struct ReplayRequest: Sendable, Equatable {
  public enum Only: String, Sendable { case all, failed }
  public var from: SeekTarget
  /// The exclusive end of the range.
  public var to: SeekTarget
  public var only: Only
  public init(from: SeekTarget, to: SeekTarget, only: Only) {
    self.from = from
    self.to = to
    self.only = only
  }
}
