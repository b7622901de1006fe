// The types of the status, listing, seek and replay APIs of a subscription.
import EngineCore
import Wire

package struct SubscriptionStatus: Sendable {
  /// The subscription's progress in one shard.
  package struct ShardPlace: Sendable, Equatable {
    package var shard: Int
    /// All records below this offset are settled.
    package var floor: Offset
    package var tail: Offset
    /// The number of settled records above the floor.
    package var settledAbove: Int
  }
  package struct Gap: Sendable, Equatable {
    package var shard: Int
    package var offsets: Range<Offset>
    /// The reason why the records were not delivered.
    package var reason: String { "trimmed" }
  }
  /// The progress of a replay in one shard. A replay request starts one for each shard that has matching records.
  package struct Replay: Sendable, Equatable {
    package var id: UInt32
    package var shard: Int
    package var only: ReplayRequest.Only
    /// All replayed records below this offset are settled.
    package var place: Offset
    package var end: Offset
    /// The number of records that are not settled yet.
    package var left: Int
  }
  /// The reason why delivery is not making progress.
  package enum Block: Sendable, Equatable {
    /// The number of records between the floor and the newest fetched record has reached this limit.
    case window(Int)
    /// A dead letter cannot be appended.
    case deadLetter(String)
    /// The journal cannot be read or written.
    case journal(String)
    /// The stream's log cannot be read.
    case log(String)
  }
  package var backlog: Backlog
  package var shards: [ShardPlace]
  package var inFlight: Int
  /// The number of consumers that are attached, are waiting, or have pulled within the last minute.
  package var consumers: Int
  package var counts: SubscriptionCounts
  /// The most recent ranges that were trimmed before they were settled.
  package var gaps: [Gap]
  package var blockedBy: Block?
  package var replays: [Replay]
  /// The reason why the filter cannot be evaluated at the moment.
  package var filterFailure: String?
  /// Likely mistakes in the filter, judged by the records that it has evaluated on this node.
  package var filterWarnings: [String] = []
  /// Whether the stream is closed and all of its records are settled.
  package var isFinished = false
}

package struct ConsumerInfo: Sendable, Equatable {
  package var name: String
  package var kind: ConsumerOptions.Kind
  package var inFlight: Int
  /// Whether the consumer is currently waiting for records.
  package var isWaiting: Bool
  package var share: Int?
  package var since: Timestamp
  package var lastSeen: Timestamp
}

package struct MessageInFlight: Sendable {
  package var ackID: AckID
  package var shard: Int
  package var offset: Offset
  package var delivery: Int
  package var consumer: String
  package var deadline: Timestamp?
}

package struct DeadLetter: Sendable, Equatable {
  /// The position among all dead letters and dropped records of the subscription, starting at 0.
  package var number: Int
  package var shard: Int
  package var offset: Offset
  package var deliveries: Int
  package var reason: String
  package var at: Timestamp
  /// Whether the record was dropped because there is no dead-letter stream.
  package var isDropped: Bool
  /// The location in the dead-letter stream, if it is known.
  package var place: Place?
  package struct Place: Sendable, Equatable {
    package var shard: Int
    package var offset: Offset
  }
}

/// One page of a list. `next` is the token for the next page, or nil on the last page.
package struct ListPage<Item: Sendable, Place: Sendable>: Sendable {
  package var items: [Item]
  package var next: Place?
}

/// A position in a stream, used by seeks and replays.
package enum SeekTarget: Sendable, Equatable {
  case earliest
  case tail
  case time(Timestamp)
  /// Offsets by shard index. A seek leaves the other shards unchanged.
  case offsets([Int: Offset])
}

/// A range of records to redeliver in addition to normal delivery.
package struct ReplayRequest: Sendable, Equatable {
  package enum Only: String, Sendable { case all, failed }
  package var from: SeekTarget
  /// The exclusive end of the range.
  package var to: SeekTarget
  package var only: Only
  package init(from: SeekTarget, to: SeekTarget, only: Only) {
    self.from = from
    self.to = to
    self.only = only
  }
}
