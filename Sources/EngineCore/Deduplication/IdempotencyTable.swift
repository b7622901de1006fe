// The idempotency keys of one shard. A retry with the same key and body gets the original offsets for ten minutes.
import DequeModule
import Wire

/// Invariant: the entries are in order of offset.
package struct IdempotencyTable {
  package struct Entry: Equatable {
    var key: String
    var digest: BodyDigest
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  /// The position of each key in `order`, counted from the first entry that was ever added.
  private var indexes: [HashedKey: Int] = [:]
  /// Entries in order of insertion, which is also their order of expiry.
  private var order: Deque<Entry> = []
  /// The number of entries that were removed from the front of `order`.
  private var dropped = 0
  private let keysMax: Int
  private let kept: Duration

  init(keysMax: Int, kept: Duration) {
    self.keysMax = keysMax
    self.kept = kept
  }

  enum Decision: Equatable {
    case new
    case duplicate(Range<Offset>)
  }

  /// Expires old keys, and then returns whether the request is new or a duplicate.
  /// - Throws: `.idempotencyInProgress` while the original request is not durable yet.
  mutating func classify(
    _ key: String, _ digest: BodyDigest, durable: Offset, now: Timestamp
  ) throws(AppendError) -> Decision {
    expire(now: now)
    if let known = indexes[HashedKey(key)].map({ order[$0 - dropped] }) {
      guard known.digest == digest else { throw .idempotencyMismatch }
      guard known.offsets.upperBound <= durable else { throw .idempotencyInProgress }
      return .duplicate(known.offsets)
    }
    guard indexes.count < keysMax else { throw .idempotencyFull }
    return .new
  }

  mutating func remember(
    _ key: String, _ digest: BodyDigest, at offsets: Range<Offset>, timestamp: Timestamp
  ) {
    limitTimestamps(to: timestamp)
    indexes[HashedKey(key)] = dropped + order.count
    order.append(Entry(key: key, digest: digest, offsets: offsets, timestamp: timestamp))
  }

  /// Removes the entries of batches at or after `offset` that never became durable.
  mutating func forget(from offset: Offset) {
    while let last = order.last, last.offsets.upperBound > offset {
      order.removeLast()
      indexes[HashedKey(last.key)] = nil
    }
  }

  /// After the clock was set back, keys from the future start their lifetime again at `now`.
  private mutating func limitTimestamps(to now: Timestamp) {
    guard order.last?.timestamp.isFarAhead(of: now) == true else { return }
    for index in order.indices { order[index].timestamp = min(order[index].timestamp, now) }
  }

  private mutating func expire(now: Timestamp) {
    limitTimestamps(to: now)
    let horizon = now.milliseconds - kept.milliseconds
    while let oldest = order.first, oldest.timestamp.milliseconds < horizon {
      // The log can contain a key twice if it was reused after it expired.
      if isCurrent(0) { indexes[HashedKey(oldest.key)] = nil }
      order.removeFirst()
      dropped += 1
    }
  }

  /// Whether the entry at `index` is the latest one for its key.
  private func isCurrent(_ index: Int) -> Bool {
    indexes[HashedKey(order[index].key)] == dropped + index
  }

  var count: Int { indexes.count }
  /// The offset after the latest batch.
  var end: Offset? { order.last?.offsets.upperBound }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { order.first.map { $0.timestamp + kept } }

  /// The entries that have not expired, in order of insertion.
  var remembered: [Entry] { order.indices.filter(isCurrent).map { order[$0] } }
}
