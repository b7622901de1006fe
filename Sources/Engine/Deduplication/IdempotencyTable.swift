// The idempotency keys of one shard. A retry with the same key and body gets the original offsets for ten minutes.
import Storage
import Wire

struct IdempotencyTable {
  struct Entry: Equatable {
    var key: String
    var digest: BodyDigest
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  /// The position of each key in `order`, counted from the first entry that was ever added.
  private var places: [String: Int] = [:]
  /// Entries in order of insertion, which is also their order of expiry. Those before `oldest` have expired.
  private var order: [Entry] = []
  private var oldest = 0
  /// The number of entries that were removed from the front of `order`.
  private var dropped = 0
  private let keysMax: Int
  private let kept: Duration

  init(keysMax: Int, kept: Duration) {
    self.keysMax = keysMax
    self.kept = kept
  }

  enum Verdict: Equatable {
    case new
    case duplicate(Range<Offset>)
  }

  /// Expires old keys, and then returns whether the request is new or a duplicate.
  /// - Throws: `.idempotencyInProgress` while the original request is not durable yet.
  mutating func judge(
    _ key: String, _ digest: BodyDigest, durable: Offset, now: Timestamp
  ) throws(AppendError) -> Verdict {
    expire(now: now)
    if let known = places[key].map({ order[$0 - dropped] }) {
      guard known.digest == digest else { throw .idempotencyMismatch }
      guard known.offsets.upperBound <= durable else { throw .idempotencyInProgress }
      return .duplicate(known.offsets)
    }
    guard places.count < keysMax else { throw .idempotencyFull }
    return .new
  }

  mutating func remember(
    _ key: String, _ digest: BodyDigest, at offsets: Range<Offset>, timestamp: Timestamp
  ) {
    limitTimestamps(to: timestamp)
    places[key] = dropped + order.count
    order.append(Entry(key: key, digest: digest, offsets: offsets, timestamp: timestamp))
  }

  /// Removes the entries of batches at or after `offset` that never became durable.
  mutating func forget(from offset: Offset) {
    while order.count > oldest, let last = order.last, last.offsets.upperBound > offset {
      order.removeLast()
      places[last.key] = nil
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
    while oldest < order.count, order[oldest].timestamp.milliseconds < horizon {
      // The log can contain a key twice if it was reused after it expired.
      if isCurrent(oldest) { places[order[oldest].key] = nil }
      oldest += 1
    }
    if oldest > 1024, oldest * 2 > order.count {
      order.removeFirst(oldest)
      dropped += oldest
      oldest = 0
    }
  }

  /// Whether the entry at `index` is the latest one for its key.
  private func isCurrent(_ index: Int) -> Bool { places[order[index].key] == dropped + index }

  var count: Int { places.count }

  /// The time at which the oldest key expires.
  var nextRoom: Timestamp? {
    oldest < order.count ? order[oldest].timestamp + kept : nil
  }

  /// The entries that have not expired, in order of insertion.
  var remembered: [Entry] { order.indices[oldest...].filter(isCurrent).map { order[$0] } }
}
