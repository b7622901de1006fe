// The deliveries that consumers receive, and the errors of subscription requests.
import Wire

/// Records for one consumer, in order and still in their stored frames. Encode them on the consumer's executor.
package struct Delivery: Sendable {
  package struct Pick: Sendable {
    package var offset: Offset
    /// The delivery count, starting at 1.
    package var delivery: UInt32
    package init(offset: Offset, delivery: UInt32) {
      self.offset = offset
      self.delivery = delivery
    }
  }
  /// The delivered records of one chunk.
  package struct Piece: Sendable {
    /// The ID of the delivery cursor: the shard index, or a higher number for a replay.
    package var track: UInt32
    package var shardIndex: Int
    package var chunk: FrameChunk
    /// The records, sorted by offset. The array is never empty, and `chunk` contains all of them.
    package var picks: [Pick]
    package init(track: UInt32, shardIndex: Int, chunk: FrameChunk, picks: [Pick]) {
      self.track = track
      self.shardIndex = shardIndex
      self.chunk = chunk
      self.picks = picks
    }

    /// Calls `body` for each pick with its record, in order, until it returns false.
    @inlinable
    package func forEachRecord(_ body: (RecordView, Pick) -> Bool) {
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
  package var lease: LeaseID
  /// The records, in delivery order.
  package var pieces: [Piece]
  package var recordCount: Int
  /// The time at which the lease on all unsettled records expires. Webhooks have none, because they use a timeout.
  package var deadline: Timestamp?
  /// Whether this is a webhook batch, which must be settled as a whole.
  package var isUnit: Bool
  package init(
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
  package func ackID(_ pick: Pick, in piece: Piece) -> AckID {
    AckID(track: piece.track, offset: pick.offset, lease: lease.serial, epoch: lease.epoch)
  }
}

/// Identifies one delivery to one consumer. IDs are not reused, even after a restart.
package struct LeaseID: Hashable, Sendable {
  package var serial: UInt64
  /// Identifies the dispatcher that granted the lease. The value changes with every restart.
  package var epoch: UInt32
  package init(serial: UInt64, epoch: UInt32) {
    self.serial = serial
    self.epoch = epoch
  }
}

/// The response to a pull request.
package struct Pulled: Sendable {
  /// The records, or nil if none became available within the wait time.
  package var delivery: Delivery?
  package var backlog: Backlog
  package var state: SubscriptionSpec.State
  /// Whether the stream is closed and all of its records are settled.
  package var isFinished = false
  package init(delivery: Delivery?, backlog: Backlog, state: SubscriptionSpec.State) {
    self.delivery = delivery
    self.backlog = backlog
    self.state = state
  }
}

package enum SubscriptionError: Error, Sendable, Equatable {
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
  /// A search by time needs the bucket, which failed. The request had no effect.
  case bucket(String)
  /// The offset is beyond the shard's tail. If `tail` is nil, the stream has no such shard.
  case badPlace(shard: Int, tail: Offset?)
}
