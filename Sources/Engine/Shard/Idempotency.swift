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

// MARK: - Idempotency claims

final class IdempotencyClaims {
  private enum State {
    case closed
    /// The operations that wait until every shard has reported its keys.
    case filling([Turn])
    case open(KeyRegistry)
  }
  private struct Claim {
    var key: String
    var digest: BodyDigest
    var claimant: KeyClaimant
    var reply: (AppendError?) -> Void
  }
  private struct Settlement {
    var key: String
    var digest: BodyDigest
    var outcome: KeyOutcome
    var claimant: KeyClaimant
  }
  private enum Turn {
    case claim(Claim)
    case settlement(Settlement)
  }

  /// The keys that one shard reports to this coordinator.
  typealias Remembered = Result<[IdempotencyTable.Entry], AppendError>

  /// The most claims that may wait for the registry to load.
  private static let fillingQueueMax = 10_000

  private let services: OwnerServices
  private var state = State.closed
  private var registry: KeyRegistry
  /// The number of shards that have not responded yet.
  private var missing = 0
  /// True while the shards are being queried, because some may respond before the rest are queried.
  private var isAsking = false
  private var failure: AppendError?

  init(_ services: OwnerServices) {
    self.services = services
    registry = Self.makeRegistry(services)
  }

  private static func makeRegistry(_ services: OwnerServices) -> KeyRegistry {
    KeyRegistry(
      keysMax: services.limits.idempotencyKeysMax, kept: services.limits.idempotencyKept)
  }

  /// Claims `key`, and replies with nil or the reason for the rejection.
  /// - Parameter fill: Queries all shards and returns their number. Each response must be passed to `filled`.
  func claim(
    _ key: String, _ digest: BodyDigest, by claimant: KeyClaimant, fill: () -> Int,
    reply: @escaping (AppendError?) -> Void
  ) {
    let claim = Claim(key: key, digest: digest, claimant: claimant, reply: reply)
    switch state {
    case .open: decide(claim)
    case .filling(var queue):
      guard queue.count < Self.fillingQueueMax else { return reply(.busy) }
      state = .closed
      queue.append(.claim(claim))
      state = .filling(queue)
    case .closed:
      state = .filling([.claim(claim)])
      failure = nil
      missing = 0
      isAsking = true
      let asked = fill()
      isAsking = false
      missing += asked
      if missing == 0 { open() }
    }
  }

  /// The time at which a full registry has capacity again.
  var nextRoom: Timestamp? {
    if case .open(let registry) = state { registry.nextRoom } else { nil }
  }

  private func decide(_ claim: Claim) {
    guard case .open(var registry) = state else { return claim.reply(.busy) }
    // Moving the registry out of `state` avoids a copy-on-write copy of its tables.
    state = .closed
    var refusal: AppendError?
    do throws(AppendError) {
      try registry.claim(claim.key, claim.digest, by: claim.claimant, now: services.time.now)
    } catch {
      refusal = error
    }
    state = .open(registry)
    claim.reply(refusal)
  }

  /// Receives one shard's response to `fill`.
  func filled(_ remembered: Remembered) {
    switch remembered {
    case .success(let entries):
      for entry in entries {
        registry.remember(entry.key, entry.digest, timestamp: entry.timestamp)
      }
    case .failure(let error): failure = error
    }
    missing -= 1
    if missing == 0, !isAsking { open() }
  }

  private func open() {
    guard case .filling(let queue) = state else { return }
    var filled = registry
    registry = Self.makeRegistry(services)
    if let failure {
      // The next claim loads the registry again.
      state = .closed
      for case .claim(let claim) in queue { claim.reply(failure) }
      return
    }
    filled.filled()
    state = .open(filled)
    for turn in queue {
      switch turn {
      case .claim(let claim): decide(claim)
      case .settlement(let settlement): settle(settlement)
      }
    }
  }

  func settle(
    _ key: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant
  ) {
    let settlement = Settlement(key: key, digest: digest, outcome: outcome, claimant: claimant)
    guard case .filling(var queue) = state else { return settle(settlement) }
    // The matching claim may be queued too, or its records may have arrived after their shard reported its keys.
    state = .closed
    queue.append(.settlement(settlement))
    state = .filling(queue)
  }

  private func settle(_ it: Settlement) {
    guard case .open(var registry) = state else { return }
    state = .closed
    registry.settle(it.key, it.digest, it.outcome, by: it.claimant, now: services.time.now)
    state = .open(registry)
  }
}

// MARK: - Key registry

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

  private var entries: [String: Entry] = [:]
  /// Keys in order of expiry. A renewed key appears again, and its earlier element is ignored.
  private var order: [(key: String, timestamp: Timestamp)] = []
  private var oldest = 0
  private let keysMax: Int
  private let kept: Duration

  init(keysMax: Int, kept: Duration) {
    self.keysMax = keysMax
    self.kept = kept
  }

  /// Adds a key that a shard reported.
  mutating func remember(_ key: String, _ digest: BodyDigest, timestamp: Timestamp) {
    if let known = entries[key], known.timestamp >= timestamp { return }
    entries[key] = Entry(
      digest: digest, timestamp: timestamp, claimedAt: timestamp, isUsed: true)
  }

  /// Sorts the keys after all shards have reported.
  mutating func filled() { sortOrder() }

  private mutating func sortOrder() {
    // Ties are broken by key, because expiry can stop between them and must be deterministic.
    order = entries.map { ($0.key, $0.value.timestamp) }.sorted {
      ($0.timestamp, $0.key) < ($1.timestamp, $1.key)
    }
    oldest = 0
  }

  /// Grants the key to a request, which must settle it later. The same claimant may claim it again.
  /// - Throws: `.idempotencyMismatch`, `.idempotencyFull`, or `.idempotencyInProgress` while another request holds the
  ///   key.
  mutating func claim(
    _ key: String, _ digest: BodyDigest, by claimant: KeyClaimant, now: Timestamp
  ) throws(AppendError) {
    expire(now: now)
    guard var entry = entries[key] else {
      guard entries.count < keysMax else { throw .idempotencyFull }
      entries[key] = Entry(
        digest: digest, timestamp: now, claimant: claimant, claimedAt: now, isUsed: false)
      order.append((key, now))
      // Rejected requests release their keys but leave elements in `order`, so compact it occasionally.
      if placeCount > 2 * entries.count + 1024 { sortOrder() }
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
    _ key: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    now: Timestamp
  ) {
    limitTimestamps(to: now)
    guard var entry = entries[key], entry.claimant == claimant else {
      // A previous owner granted the claim, and this one has not seen its records.
      if outcome == .appended, entries[key] == nil {
        remember(key, digest, timestamp: now)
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
    while oldest < order.count, order[oldest].timestamp.milliseconds < horizon {
      let (key, timestamp) = order[oldest]
      oldest += 1
      guard let entry = entries[key], entry.timestamp == timestamp else { continue }
      if let claimant = entry.claimant, !claimant.mayBeLost || !isLost(entry, now) {
        // The claimant is still waiting for its write, and settles the key later.
        order.append((key, timestamp))
        break
      }
      entries[key] = nil
    }
    if oldest > 1024, oldest * 2 > order.count {
      order.removeFirst(oldest)
      oldest = 0
    }
  }

  /// The time at which the oldest key expires.
  var nextRoom: Timestamp? {
    oldest < order.count ? order[oldest].timestamp + kept : nil
  }

  var count: Int { entries.count }
  /// The number of elements in `order`, including those of released and renewed keys.
  var placeCount: Int { order.count - oldest }
}

/// The request that holds a key.
struct KeyClaimant: Sendable, Equatable {
  /// Unique across all nodes.
  var number: UInt64
  /// Whether the request is on another node, which may crash without settling the claim.
  var mayBeLost = false

  static func == (left: Self, right: Self) -> Bool { left.number == right.number }
}

/// The outcome of a request that claimed a key.
public enum KeyOutcome: UInt8, Sendable, Equatable {
  /// Records were appended, or may have been.
  case appended
  /// Every stored record was a duplicate of an earlier append.
  case known
  case nothing
}
