// Tests which requests an idempotency key admits, and how long the key is remembered.
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore

private let one = BodyDigest(high: 1, low: 1)
private let other = BodyDigest(high: 2, low: 2)

private func at(_ seconds: Int64) -> Timestamp { Timestamp(milliseconds: seconds * 1000) }

private func fingerprint(_ key: String) -> KeyFingerprint {
  key.withKeyBytes { KeyFingerprint($0) }
}

/// Returns a shard's log of keys that were used with the digest `one`.
private func log(_ uses: (key: String, seconds: Int64)...) -> KeyLog {
  var log = KeyLog()
  for (key, seconds) in uses {
    let offset = Offset(UInt64(log.count))
    let use = KeyUse(digest: one, offsets: offset..<(offset + 1), timestamp: at(seconds))
    key.withKeyBytes { log.append($0, use) }
  }
  return log
}

private func registry(keysMax: Int = 10) -> Requests { Requests(keysMax: keysMax) }

/// Wraps a registry so that each claim has a new claimant, and each settlement applies to the key's latest claim.
private struct Requests {
  var registry: KeyRegistry
  private var claimed: UInt64 = 0
  private var claims: [String: (digest: BodyDigest, claimant: KeyClaimant)] = [:]

  init(_ logs: [KeyLog] = [], keysMax: Int) {
    registry = KeyRegistry(logs, keysMax: keysMax, kept: .seconds(600))
  }

  mutating func claim(
    _ key: String, _ digest: BodyDigest, mayBeLost: Bool = false, now: Timestamp
  ) throws(AppendError) {
    claimed += 1
    let claimant = KeyClaimant(number: claimed, mayBeLost: mayBeLost)
    try registry.claim(fingerprint(key), digest, by: claimant, now: now)
    claims[key] = (digest, claimant)
  }

  /// Retries the key's latest successful claim.
  mutating func repeatClaim(_ key: String, now: Timestamp) throws(AppendError) {
    let (digest, claimant) = claims[key]!
    try registry.claim(fingerprint(key), digest, by: claimant, now: now)
  }

  mutating func settle(_ key: String, _ outcome: KeyOutcome, now: Timestamp) {
    let (digest, claimant) = claims[key]!
    registry.settle(fingerprint(key), digest, outcome, by: claimant, now: now)
  }

  var count: Int { registry.count }
}

struct KeyRegistryTests {
  @Test func `a different body is a mismatch only once the key is certain to be used`() throws {
    var registry = registry()
    try registry.claim("k", one, now: at(0))
    #expect(throws: AppendError.idempotencyInProgress) {
      try registry.claim("k", other, now: at(1))
    }
    #expect(throws: AppendError.idempotencyInProgress) { try registry.claim("k", one, now: at(1)) }
    registry.settle("k", .appended, now: at(2))
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("k", other, now: at(3))
    }
    try registry.claim("k", one, now: at(3))
    #expect(throws: AppendError.idempotencyMismatch) { try registry.claim("k", other, now: at(3)) }
    registry.settle("k", .known, now: at(3))
    try registry.claim("k", one, now: at(4))
  }

  @Test func `a request that appended nothing releases its key`() throws {
    var registry = registry()
    try registry.claim("k", one, now: at(0))
    registry.settle("k", .nothing, now: at(1))
    #expect(registry.count == 0)
    try registry.claim("k", other, now: at(2))
  }

  @Test func `a rejected retry does not release a key that was used`() throws {
    var registry = registry()
    try registry.claim("k", one, now: at(0))
    registry.settle("k", .appended, now: at(0))
    try registry.claim("k", one, now: at(1))
    registry.settle("k", .nothing, now: at(1))
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("k", other, now: at(2))
    }
  }

  @Test func `a key is kept for ten minutes after its last append, and no longer`() throws {
    var registry = registry()
    try registry.claim("k", one, now: at(0))
    registry.settle("k", .appended, now: at(5))
    try registry.claim("k", one, now: at(604))
    registry.settle("k", .known, now: at(604))
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("k", other, now: at(605))
    }
    try registry.claim("k", other, now: at(606))
  }

  @Test func `a key that is in progress does not expire`() throws {
    var registry = registry()
    try registry.claim("slow", one, now: at(0))
    try registry.claim("next", one, now: at(700))
    #expect(throws: AppendError.idempotencyInProgress) {
      try registry.claim("slow", one, now: at(701))
    }
    registry.settle("slow", .appended, now: at(702))
    try registry.claim("slow", one, now: at(703))
  }

  @Test func `rejected requests do not accumulate in the registry`() throws {
    var registry = registry()
    try registry.claim("kept", one, now: at(0))
    registry.settle("kept", .appended, now: at(0))
    for number in 0..<10_000 {
      try registry.claim("k\(number)", one, now: at(1))
      registry.settle("k\(number)", .nothing, now: at(1))
    }
    #expect(registry.count == 1)
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("kept", other, now: at(599))
    }
    try registry.claim("kept", other, now: at(601))
  }

  @Test func `a full registry rejects new keys until an old one expires`() throws {
    var registry = registry(keysMax: 2)
    for key in ["a", "b"] {
      try registry.claim(key, one, now: at(0))
      registry.settle(key, .appended, now: at(0))
    }
    #expect(throws: AppendError.idempotencyFull) { try registry.claim("c", one, now: at(1)) }
    try registry.claim("a", one, now: at(1))
    registry.settle("a", .known, now: at(1))
    try registry.claim("c", one, now: at(601))
    #expect(registry.count == 1)
  }

  @Test func `keys recovered from shards behave like keys claimed locally`() throws {
    var registry = Requests([log(("old", 10), ("k", 100)), log(), log(("k", 90))], keysMax: 10)
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("k", other, now: at(200))
    }
    try registry.claim("old", other, now: at(611))
    #expect(throws: AppendError.idempotencyMismatch) {
      try registry.claim("k", other, now: at(700))
    }
    try registry.claim("k", other, now: at(701))
  }

  @Test func `recovered keys count towards the limit until they expire`() throws {
    var registry = Requests([log(("a", 0)), log(("b", 50))], keysMax: 2)
    #expect(throws: AppendError.idempotencyFull) { try registry.claim("c", one, now: at(60)) }
    #expect(registry.registry.nextCapacityAt == at(600))
    try registry.claim("c", one, now: at(601))
    registry.registry.sweep(now: at(651))
    #expect(registry.count == 1)
  }

  @Test func `recovered keys from the future expire ten minutes after the clock was set back`()
    throws
  {
    var registry = Requests([log(("k", 1_000_000))], keysMax: 10)
    #expect(throws: AppendError.idempotencyMismatch) { try registry.claim("k", other, now: at(0)) }
    try registry.claim("k", other, now: at(601))
  }

  @Test(arguments: seeds(4))
  func `a log keeps its recent keys, and its allowance for a day longer`(seed: UInt64) {
    var random = Random(seed: seed)
    var (log, times, now) = (KeyLog(), [Int64](), Int64(0))
    for number in 0..<UInt64(5000) {
      now += Int64(random.below(random.oneIn(500) ? 60_000 : 3))
      let use = KeyUse(
        digest: one, offsets: Offset(number)..<Offset(number + 1), timestamp: at(now))
      "k\(number)".withKeyBytes { log.append($0, use) }
      times.append(now)
      guard random.oneIn(200) else { continue }
      let allowance = random.below(1000)
      log.expire(before: at(now - 600), allowance: allowance)
      times = times.enumerated().filter { index, time in
        time >= now - 600 || index >= times.count - allowance && time >= now - 600 - 86_400
      }.map(\.element)
      #expect(log.numbers.map { log[$0].timestamp } == times.map(at))
    }
  }

  @Test(arguments: seeds(4))
  func `the latest use of each recovered key is found in any shard`(seed: UInt64) {
    var random = Random(seed: seed)
    var logs = [KeyLog](repeating: KeyLog(), count: 1 + random.below(5))
    var model: [String: KeyUse] = [:]
    for number in 0..<UInt64(2000) {
      let key = "k\(random.below(1500))"
      let use = KeyUse(
        digest: BodyDigest(high: number, low: 0), offsets: Offset(number)..<Offset(number + 1),
        timestamp: at(Int64(number)))
      for shard in 0...random.below(logs.count) { key.withKeyBytes { logs[shard].append($0, use) } }
      model[key] = use
    }
    var horizon = at(Int64(random.below(500)))
    for shard in logs.indices { logs[shard].expire(before: horizon) }
    var recovered = RecoveredKeys(logs)
    for next in [at(500 + Int64(random.below(1000))), at(2000), at(2000)] {
      let wrong = (0..<1600).map { "k\($0)" }.filter { key in
        let expected = model[key].flatMap { $0.timestamp >= horizon ? $0 : nil }
        return recovered.latestUse(of: fingerprint(key), now: at(2000)) != expected
      }
      #expect(wrong.isEmpty)
      horizon = next
      recovered.expire(before: horizon)
    }
  }

  @Test func `a claimant whose response was lost can repeat its claim`() throws {
    var registry = registry()
    try registry.claim("k", one, mayBeLost: true, now: at(0))
    try registry.repeatClaim("k", now: at(1))
    #expect(throws: AppendError.idempotencyInProgress) { try registry.claim("k", one, now: at(2)) }
  }

  @Test func `a claim from a failed node blocks its key for twenty seconds`() throws {
    var registry = registry()
    try registry.claim("k", one, mayBeLost: true, now: at(0))
    #expect(throws: AppendError.idempotencyInProgress) { try registry.claim("k", one, now: at(20)) }
    // The lost request may have appended records, so the key stays bound to its body.
    #expect(throws: AppendError.idempotencyMismatch) { try registry.claim("k", other, now: at(21)) }
    try registry.claim("k", one, now: at(21))
    registry.settle("k", .nothing, now: at(62))
    #expect(throws: AppendError.idempotencyMismatch) { try registry.claim("k", other, now: at(63)) }
  }

  @Test func `a new registry learns an earlier claim from its settlement`() throws {
    var before = registry()
    try before.claim("k", one, now: at(0))
    var after = before
    after.registry = KeyRegistry(keysMax: 10, kept: .seconds(600))
    after.settle("k", .appended, now: at(1))
    #expect(throws: AppendError.idempotencyMismatch) { try after.claim("k", other, now: at(2)) }
    try after.claim("k", other, now: at(602))
  }
}
