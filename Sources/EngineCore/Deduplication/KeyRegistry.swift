// The idempotency keys that one shard coordinates for a multi-shard stream. Performs no I/O.
import DequeModule
import Wire

/// A shard's own table deduplicates retries, but cannot detect that a key was used for records in another shard. In a
/// multi-shard stream, each key is therefore hashed to a coordinator shard, where a request claims it before appending.
/// The registry is not stored: the frames carry the key and digest, and it is rebuilt from all shards after a restart.
/// - SeeAlso: docs/decisions/007-idempotency-keys.md
struct KeyRegistry {
  private struct Entry {
    var digest: BodyDigest
    var timestamp: Timestamp
    /// The request that currently holds the key.
    var claimant: KeyClaimant?
    var claimedAt: Timestamp
    /// Whether records may have been appended with the key.
    var isUsed: Bool
  }

  private var entries: [HashedKey: Entry] = [:]
  /// Keys in order of expiry. A renewed key appears again, and its earlier element is ignored.
  private var order: Deque<(key: HashedKey, timestamp: Timestamp)> = []
  private let keysMax: Int
  private let kept: Duration

  init(keysMax: Int, kept: Duration) {
    self.keysMax = keysMax
    self.kept = kept
  }

  /// Adds a key that a shard reported.
  mutating func remember(_ text: String, _ digest: BodyDigest, timestamp: Timestamp) {
    let key = HashedKey(text)
    if let known = entries[key], known.timestamp >= timestamp { return }
    entries[key] = Entry(
      digest: digest, timestamp: timestamp, claimedAt: timestamp, isUsed: true)
  }

  /// Sorts the keys after all shards have reported.
  mutating func filled() { sortOrder() }

  private mutating func sortOrder() {
    // Ties are broken by key, because expiry can stop between them and must be deterministic.
    order = Deque(
      entries.map { (key: $0.key, timestamp: $0.value.timestamp) }.sorted {
        ($0.timestamp, $0.key.text) < ($1.timestamp, $1.key.text)
      })
  }

  /// Grants the key to a request, which must settle it later. The same claimant may claim it again.
  /// - Throws: `.idempotencyMismatch`, `.idempotencyFull`, or `.idempotencyInProgress` while another request holds the
  ///   key.
  mutating func claim(
    _ text: String, _ digest: BodyDigest, by claimant: KeyClaimant, now: Timestamp
  ) throws(AppendError) {
    expire(now: now)
    let key = HashedKey(text)
    guard var entry = entries[key] else {
      guard entries.count < keysMax else { throw .idempotencyFull }
      entries[key] = Entry(
        digest: digest, timestamp: now, claimant: claimant, claimedAt: now, isUsed: false)
      order.append((key, now))
      // Rejected requests release their keys but leave elements in `order`, so compact it occasionally.
      if queueLength > 2 * entries.count + 1024 { sortOrder() }
      return
    }
    guard entry.digest == digest else { throw .idempotencyMismatch }
    if let other = entry.claimant, other != claimant {
      guard other.mayBeLost, isLost(entry, now) else { throw .idempotencyInProgress }
      entry.isUsed = true
    }
    entry.claimant = claimant
    entry.claimedAt = now
    entries[key] = entry
  }

  /// Whether a claim from another node is older than any call can last. Granting the key again is safe, because the
  /// shards deduplicate the records themselves.
  private func isLost(_ entry: Entry, _ now: Timestamp) -> Bool {
    now.milliseconds - entry.claimedAt.milliseconds > 20_000
  }

  /// Ends a claim. The key is released if no request can have appended records with it.
  mutating func settle(
    _ text: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    now: Timestamp
  ) {
    limitTimestamps(to: now)
    let key = HashedKey(text)
    guard var entry = entries[key], entry.claimant == claimant else {
      // A previous owner granted the claim, and this one has not seen its records.
      if outcome == .appended, entries[key] == nil {
        remember(text, digest, timestamp: now)
        order.append((key, now))
      }
      return
    }
    if outcome == .nothing, !entry.isUsed {
      entries[key] = nil
      return
    }
    entry.claimant = nil
    entry.isUsed = true
    if outcome == .appended {
      entry.timestamp = max(now, entry.timestamp)
      order.append((key, entry.timestamp))
    }
    entries[key] = entry
  }

  /// After the clock was set back, keys from the future start their lifetime again at `now`.
  private mutating func limitTimestamps(to now: Timestamp) {
    guard order.last?.timestamp.isFarAhead(of: now) == true else { return }
    entries = entries.mapValues { entry in
      var entry = entry
      (entry.timestamp, entry.claimedAt) = (min(entry.timestamp, now), min(entry.claimedAt, now))
      return entry
    }
    sortOrder()
  }

  private mutating func expire(now: Timestamp) {
    limitTimestamps(to: now)
    let horizon = now.milliseconds - kept.milliseconds
    while let (key, timestamp) = order.first, timestamp.milliseconds < horizon {
      order.removeFirst()
      guard let entry = entries[key], entry.timestamp == timestamp else { continue }
      if let claimant = entry.claimant, !claimant.mayBeLost || !isLost(entry, now) {
        // The claimant is still waiting for its write, and settles the key later.
        order.append((key, timestamp))
        break
      }
      entries[key] = nil
    }
  }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { order.first.map { $0.timestamp + kept } }

  var count: Int { entries.count }
  /// The number of elements in `order`, including those of released and renewed keys.
  var queueLength: Int { order.count }
}

/// The request that holds a key.
package struct KeyClaimant: Sendable, Equatable {
  /// Unique across all nodes.
  package var number: UInt64
  /// Whether the request is on another node, which may crash without settling the claim.
  package var mayBeLost = false

  package init(number: UInt64, mayBeLost: Bool = false) {
    self.number = number
    self.mayBeLost = mayBeLost
  }

  package static func == (left: Self, right: Self) -> Bool { left.number == right.number }
}

/// The outcome of a request that claimed a key.
public enum KeyOutcome: UInt8, Sendable, Equatable {
  /// Records were appended, or may have been.
  case appended
  /// Every stored record was a duplicate of an earlier append.
  case known
  case nothing
}
