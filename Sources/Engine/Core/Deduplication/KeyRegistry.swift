// The idempotency keys that one shard coordinates for a multi-shard stream. Performs no I/O.
import Wire

/// A shard's own table deduplicates retries, but cannot detect that a key was used for records in another shard. In a
/// multi-shard stream, each key is therefore hashed to a coordinator shard, where a request claims it before appending.
/// The registry is not stored: the frames carry the key and digest, and it is rebuilt from all shards after a restart.
/// - SeeAlso: docs/design/appends.md#idempotency-keys
struct KeyRegistry: Sendable {
  private struct Claim {
    var digest: BodyDigest
    var claimant: KeyClaimant
    var claimedAt: Timestamp
    /// Whether the key was in use when it was claimed.
    var isKnown: Bool
    /// Whether the claim replaced a lost one, which may have appended records.
    var followsLost = false
  }

  /// The keys that requests currently hold.
  private var claims: [KeyFingerprint: Claim] = [:]
  /// The fingerprints of the keys with which records may have been appended. A renewed key appears again.
  private var used: KeyTable
  /// The keys that the shards reported. An entry in `used` is newer and takes precedence.
  private var recovered: RecoveredKeys
  private let keysMax: Int

  /// Indexes the keys of the shards, which takes time in proportion to their number.
  init(_ logs: [KeyLog] = [], keysMax: Int, kept: Duration, allowanceMax: Int = 0) {
    self.keysMax = keysMax
    used = KeyTable(kept: kept, allowanceMax: allowanceMax)
    recovered = RecoveredKeys(logs)
  }

  private mutating func find(_ key: KeyFingerprint, now: Timestamp) -> KeyUse? {
    if let use = withUnsafeBytes(of: key, { used.find($0, now: now) }) { return use }
    guard let use = recovered.latestUse(of: key, now: now), used.isValid(use, at: now)
    else { return nil }
    return use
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
      guard held.digest == digest else {
        // The holder may yet release the key, or its release may be on the way from another node.
        let isUsed = held.isKnown || held.followsLost || isLost(held, now)
        throw isUsed ? .idempotencyMismatch : .idempotencyInProgress
      }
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
    if count >= keysMax {
      used.sweep(now: now, keepsAllowance: false)
      recovered.expire(before: used.horizon(at: now), allowance: 0)
    }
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
    // Each shard's log has the keys of all coordinators, and newer keys use up the allowance too.
    recovered.expire(
      before: used.horizon(at: now), allowance: max(0, used.allowance - used.log.count))
    claims = claims.filter { !hasExpired($0.value, now) }
  }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { recovered.oldest.map(used.expiry) ?? used.nextCapacityAt }

  var count: Int { recovered.count + used.log.count + claims.count }
}

/// 128 bits that stand for a key within this process. A collision could only reject a request, because the shards
/// decide what is a duplicate.
struct KeyFingerprint: Hashable, Sendable {
  /// The result of `KeyTable.hash`.
  let tableHash: Int
  private let fixed: UInt64

  init(_ key: UnsafeRawBufferPointer) {
    (tableHash, fixed) = (KeyTable.hash(key), KeyHash.xxh64(key))
  }

  func hash(into hasher: inout Hasher) { hasher.combine(tableHash) }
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
package enum KeyOutcome: UInt8, Sendable, Equatable {
  /// Records were appended, or may have been.
  case appended
  /// Every stored record was a duplicate of an earlier append.
  case known
  case nothing
}
