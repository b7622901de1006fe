// The value types that the dispatcher exchanges with its callers.
import Wire

/// Identifies a delivery cursor. IDs below the shard count belong to the shard with that index, and higher IDs belong
/// to replays. A subscription never reuses an ID. The public API calls a delivery cursor a track.
struct CursorID: Hashable, Comparable, Sendable, CustomStringConvertible {
  let rawValue: UInt32
  init(_ rawValue: UInt32) { self.rawValue = rawValue }
  static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
  var description: String { String(rawValue) }
}

/// The subscription settings that the dispatcher enforces.
struct DispatchPolicy: Sendable, Equatable {
  enum Ordering: Sendable { case key, shard, none }
  var ordering = Ordering.key
  /// How long a consumer may hold a record. Leases never expire if this is nil.
  var ackDeadline: Duration? = .seconds(30)
  var maxInFlight = 1000
  /// The number of failures after which a record is undeliverable. If this is nil, the consumer decides.
  var maxDeliveries: Int? = 16
  /// The delay after the first, second and later failures. The last value repeats, and an empty list means no delay.
  var backoff: [Duration] = []
  /// Whether undeliverable records go to a dead-letter stream. Otherwise they are dropped and counted.
  var hasDeadLetterStream = false
  /// A cursor stops fetching while this many of its fetched records are unsettled.
  var windowMax = 1_000_000
  /// Delivery pauses while this many records are waiting to be appended to the dead-letter stream.
  var undeliverableMax = 3000
}

/// Identifies a consumer from `Dispatcher.join` until `Dispatcher.leave`.
struct ConsumerID: Hashable, Sendable {
  let index: UInt32
  let generation: UInt32
}

/// Records that are delivered to one consumer together and share one deadline.
struct DispatchLease: Sendable, Equatable {
  struct Pick: Sendable, Equatable {
    var offset: Offset
    /// The delivery count that the consumer sees, starting at 1.
    var delivery: Int
    /// The number of earlier deliveries that failed.
    var failures: Int
  }
  struct Piece: Sendable, Equatable {
    var cursor: CursorID
    var shardIndex: Int
    /// The records, sorted by offset.
    var picks: [Pick]
  }

  var serial: UInt64
  /// The acknowledgement deadline on the monotonic clock.
  var deadline: Duration?
  /// The leased records, with one piece for each cursor.
  var pieces: [Piece]
  var count: Int
  /// The ID of the batch that is retried as a whole, or nil if the records are retried individually.
  var batch: UInt64?
  /// Whether the batch must be withheld from the consumer until the next change set makes its membership durable.
  var isNewBatch = false
  /// Whether this lease formed the batch. Records can be removed from such a batch until the changes are drained.
  var mayShrink = false
}

/// A leased record, as listed by the status API.
struct InFlightRecord: Sendable, Equatable {
  var cursor: CursorID
  var shardIndex: Int
  var offset: Offset
  var delivery: Int
  var ackID: AckID
  var consumer: ConsumerID
  /// The acknowledgement deadline on the monotonic clock.
  var deadline: Duration?
}

struct DispatchSummary: Sendable, Equatable {
  /// The cursors of the shards, followed by those of the replays.
  var cursors: [CursorSummary]
  var inFlight: Int
  /// The number of redeliveries since this dispatcher was created.
  var redeliveries: Int
  /// The number of records that are waiting to be appended to the dead-letter stream.
  var deadLettersWaiting: Int
  /// Whether any cursor has reached `DispatchPolicy.windowMax`.
  var isWindowFull: Bool
}

struct CursorSummary: Sendable, Equatable {
  var cursor: CursorID
  var shardIndex: Int
  var end: Offset?
  /// Whether this is a replay of only some of the records in its range.
  var isPartial: Bool
  var floor: Offset
  /// The number of settled records above the floor.
  var settled: Int
  var inFlight: Int
  /// The offset of the next record to fetch.
  var nextFetch: Offset
  /// No record at or above this offset has been fetched, settled or marked undeliverable.
  var untouchedFrom: Offset
}
