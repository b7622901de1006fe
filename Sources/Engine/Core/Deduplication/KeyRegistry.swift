// The idempotency keys that one shard coordinates for a multi-shard stream. Performs no I/O.
import HeapModule
import Wire

/// A shard's own table deduplicates retries, but cannot detect that a key was used for records in another shard. In a
/// multi-shard stream, each key is therefore hashed to a coordinator shard, where a request claims it before appending.
/// The registry is not stored: the frames carry the key and digest, and it is rebuilt from all shards after a restart.
/// - SeeAlso: docs/decisions/007-idempotency-keys.md
struct KeyRegistry: Sendable {
  private struct Claim {
    var digest: BodyDigest
    var claimant: KeyClaimant
    var claimedAt: Timestamp
    /// Whether `used` had the key when it was claimed.
    var isKnown: Bool
    /// Whether the claim replaced a lost one, which may have appended records.
    var followsLost = false
  }

  /// The keys that requests currently hold.
  private var claims: [KeyFingerprint: Claim] = [:]
  /// The fingerprints of the keys with which records may have been appended. A renewed key appears again.
  private var used: KeyTable
  private let keysMax: Int

  /// Merges the keys of the shards by time, which takes time in proportion to their number.
  init(_ logs: [KeyLog] = [], keysMax: Int, kept: Duration) {
    struct Cursor: Comparable {
      var timestamp: Timestamp
      var log: Int
      var number: Int
      static func < (left: Self, right: Self) -> Bool { left.timestamp < right.timestamp }
    }
    self.keysMax = keysMax
    used = KeyTable(kept: kept)
    var cursors = Heap<Cursor>()
    func visit(_ number: Int, of log: Int) {
      guard number < logs[log].numbers.upperBound else { return }
      cursors.insert(Cursor(timestamp: logs[log][number].timestamp, log: log, number: number))
    }
    for log in logs.indices { visit(logs[log].numbers.lowerBound, of: log) }
    while let cursor = cursors.popMin() {
      logs[cursor.log].withEntry(cursor.number) { key, use in
        remember(KeyFingerprint(key), use.digest, timestamp: use.timestamp)
      }
      visit(cursor.number + 1, of: cursor.log)
    }
  }

  /// Adds a key that a shard reported. Keys must be added in order of time.
  mutating func remember(_ key: KeyFingerprint, _ digest: BodyDigest, timestamp: Timestamp) {
    // A request can have records in several shards.
    let known = withUnsafeBytes(of: key) { used.latestUse(of: $0) }
    if let known, known.timestamp >= timestamp { return }
    append(key, digest, timestamp)
  }

  private mutating func find(_ key: KeyFingerprint, now: Timestamp) -> KeyUse? {
    withUnsafeBytes(of: key) { used.find($0, now: now) }
  }

  private mutating func append(_ key: KeyFingerprint, _ digest: BodyDigest, _ time: Timestamp) {
    let use = KeyUse(digest: digest, offsets: Offset.zero..<Offset.zero, timestamp: time)
    withUnsafeBytes(of: key) { used.append($0, use) }
  }

  /// Grants the key to a request, which must settle it later. The same claimant may claim it again.
  /// - Throws: `.idempotencyMismatch`, `.idempotencyFull`, or `.idempotencyInProgress` while another request holds the
  ///   key.
  mutating func claim(
    _ key: KeyFingerprint, _ digest: BodyDigest, by claimant: KeyClaimant, now: Timestamp
  ) throws(AppendError) {
    if var held = claims[key], !hasExpired(held, now) {
      // The clock was set back.
      if held.claimedAt.isFarAhead(of: now) { claims[key]!.claimedAt = now }
      guard held.digest == digest else { throw .idempotencyMismatch }
      if held.claimant != claimant {
        guard isLost(held, now) else { throw .idempotencyInProgress }
        held.followsLost = true
      }
      (held.claimant, held.claimedAt) = (claimant, now)
      claims[key] = held
      return
    }
    let known = find(key, now: now)
    if let known, known.digest != digest { throw .idempotencyMismatch }
    guard known != nil || count < keysMax else { throw .idempotencyFull }
    claims[key] = Claim(digest: digest, claimant: claimant, claimedAt: now, isKnown: known != nil)
  }

  /// Whether a claim from another node is older than any call can last. Granting the key again is safe, because the
  /// shards deduplicate the records themselves.
  private func isLost(_ claim: Claim, _ now: Timestamp) -> Bool {
    claim.claimant.mayBeLost && now.milliseconds - claim.claimedAt.milliseconds > 20_000
  }

  private func hasExpired(_ claim: Claim, _ now: Timestamp) -> Bool {
    isLost(claim, now) && claim.claimedAt < used.horizon(at: now)
  }

  /// Ends a claim. The key is released if no request can have appended records with it.
  mutating func settle(
    _ key: KeyFingerprint, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    now: Timestamp
  ) {
    guard let index = claims.index(forKey: key) else {
      // A previous owner granted the claim, and this one has not seen its records.
      if outcome == .appended, find(key, now: now) == nil { append(key, digest, now) }
      return
    }
    guard claims.values[index].claimant == claimant else { return }
    let claim = claims.remove(at: index).value
    if outcome == .appended || !claim.isKnown && (outcome == .known || claim.followsLost) {
      append(key, claim.digest, now)
    }
  }

  /// Frees the memory of expired keys and of claims that will never be settled.
  mutating func sweep(now: Timestamp) {
    used.sweep(now: now)
    claims = claims.filter { !hasExpired($0.value, now) }
  }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { used.nextCapacityAt }

  var count: Int { used.log.count + claims.count }
}

/// 128 bits that stand for a key within this process. A collision could only reject a request, because the shards
/// decide what is a duplicate.
struct KeyFingerprint: Hashable, Sendable {
  private let seeded: Int
  private let fixed: UInt64

  init(_ key: UnsafeRawBufferPointer) { (seeded, fixed) = (KeyTable.hash(key), KeyHash.xxh64(key)) }

  func hash(into hasher: inout Hasher) { hasher.combine(seeded) }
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
