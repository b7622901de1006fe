// What a shard remembers of idempotency keys: the same key and body within ten minutes answers as the first did.
import Storage
import Wire

struct IdempotencyTable {
  struct Entry: Equatable {
    var key: String
    var digest: BodyDigest
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  /// Where each key stands in `order`, counted from the first entry there ever was.
  private var places: [String: Int] = [:]
  /// Entries in the order they came, which is the order they end; those before `oldest` are gone.
  private var order: [Entry] = []
  private var oldest = 0
  /// So many left `order` at its front.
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

  /// Says whether a request is new; first lets go of keys whose time is over.
  /// - Throws: `.idempotencyInProgress` while the first one is not durable.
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

  /// Forgets what was staged at or after `offset` and never became durable.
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
      // The log may hold a key twice: used again when its time was over.
      if isCurrent(oldest) { places[order[oldest].key] = nil }
      oldest += 1
    }
    if oldest > 1024, oldest * 2 > order.count {
      order.removeFirst(oldest)
      dropped += oldest
      oldest = 0
    }
  }

  /// Whether the entry there is the last one of its key.
  private func isCurrent(_ index: Int) -> Bool { places[order[index].key] == dropped + index }

  var count: Int { places.count }

  /// When the next key makes room for another.
  var nextRoom: Timestamp? {
    oldest < order.count ? order[oldest].timestamp + kept : nil
  }

  /// Those not yet let go of, in the order they came.
  var remembered: [Entry] { order.indices[oldest...].filter(isCurrent).map { order[$0] } }
}

// MARK: - Idempotency claims
//
// Where the idempotency keys of one home shard are claimed: a registry, filled from all shards at its first use.
//
// Lives on the home shard's executor.

final class IdempotencyClaims {
  private enum State {
    case closed
    /// What waits until every shard has said what it remembers.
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

  /// What one shard remembers of the keys of this home.
  typealias Remembered = Result<[IdempotencyTable.Entry], AppendError>

  /// Claims that may wait for the registry.
  private static let fillingQueueMax = 10_000

  private let services: OwnerServices
  private var state = State.closed
  private var registry: KeyRegistry
  /// Shards asked that have not answered.
  private var missing = 0
  /// Some may answer before all are asked.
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

  /// Claims `key`; `reply` gets nil, or why not.
  /// - Parameter fill: asks all shards; each answers by `filled`. Returns how many there are.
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

  /// When there is room for another key, if there is none.
  var nextRoom: Timestamp? {
    if case .open(let registry) = state { registry.nextRoom } else { nil }
  }

  private func decide(_ claim: Claim) {
    guard case .open(var registry) = state else { return claim.reply(.busy) }
    // Moved out while it changes, so that its tables are not copied.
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

  /// One shard's answer to `fill`.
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
      // The next claim asks again.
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
    // Its claim may wait here, too; or its records came after their shard had said what it remembers.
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
//
// What a stream's idempotency keys were used for, whichever of its shards took the records. No clocks or executors.

/// A shard's own table knows what lies in that shard: it answers repeats, but cannot see that a key was used for
/// records of another shard. So on a stream of several shards each key has a home, the shard that its hash chooses, and
/// a request claims its key there before anything is appended. Nothing is written for it: the records' own frames carry
/// key and digest, and after a start the registry is filled from what all shards remember of them.
/// - SeeAlso: docs/decisions/007-idempotency-keys.md
struct KeyRegistry {
  private struct Entry {
    var digest: BodyDigest
    var timestamp: Timestamp
    /// Whose request goes on under it.
    var claimant: KeyClaimant?
    var claimedAt: Timestamp
    /// Records may have been appended under it.
    var isUsed: Bool
  }

  private var entries: [String: Entry] = [:]
  /// Keys in the order in which their time ends; one that was used again stands here twice, first in vain.
  private var order: [(key: String, timestamp: Timestamp)] = []
  private var oldest = 0
  private let keysMax: Int
  private let kept: Duration

  init(keysMax: Int, kept: Duration) {
    self.keysMax = keysMax
    self.kept = kept
  }

  /// Takes in what a shard remembers.
  mutating func remember(_ key: String, _ digest: BodyDigest, timestamp: Timestamp) {
    if let known = entries[key], known.timestamp >= timestamp { return }
    entries[key] = Entry(
      digest: digest, timestamp: timestamp, claimedAt: timestamp, isUsed: true)
  }

  /// Brings in order what was remembered from several shards.
  mutating func filled() { sortOrder() }

  private mutating func sortOrder() {
    // Keys of one moment by name: expiry may stop between them, and is to stop at the same one in every process.
    order = entries.map { ($0.key, $0.value.timestamp) }.sorted {
      ($0.timestamp, $0.key) < ($1.timestamp, $1.key)
    }
    oldest = 0
  }

  /// Lets a request go on; every claim is to be settled. The same request may ask again.
  /// - Throws: `.idempotencyMismatch`, `.idempotencyInProgress` until the first one is settled, `.idempotencyFull`.
  mutating func claim(
    _ key: String, _ digest: BodyDigest, by claimant: KeyClaimant, now: Timestamp
  ) throws(AppendError) {
    expire(now: now)
    guard var entry = entries[key] else {
      guard entries.count < keysMax else { throw .idempotencyFull }
      entries[key] = Entry(
        digest: digest, timestamp: now, claimant: claimant, claimedAt: now, isUsed: false)
      order.append((key, now))
      // Refused requests free their keys and leave their places.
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

  /// Whether a request of another node would have been heard of by now: nobody looks for an owner for longer, and the
  /// same request once more is told by the shards' own frames.
  private func isLost(_ entry: Entry, _ now: Timestamp) -> Bool {
    now.milliseconds - entry.claimedAt.milliseconds > 20_000
  }

  /// A claimed request is over. If nothing of it can have been appended, now or before, its key is free again.
  mutating func settle(
    _ key: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    now: Timestamp
  ) {
    limitTimestamps(to: now)
    guard var entry = entries[key], entry.claimant == claimant else {
      // The claim was given by an owner from before, and this one has heard of no records under it.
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
        // Whoever still waits for the disk settles it later.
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

  /// When the next key makes room for another.
  var nextRoom: Timestamp? {
    oldest < order.count ? order[oldest].timestamp + kept : nil
  }

  var count: Int { entries.count }
  /// Keys in order, those that are free again and those that stand there twice included.
  var placeCount: Int { order.count - oldest }
}

/// The request that has claimed a key.
struct KeyClaimant: Sendable, Equatable {
  /// No other request has it, on any node.
  var number: UInt64
  /// It is another node's, which may die without a word.
  var mayBeLost = false

  static func == (left: Self, right: Self) -> Bool { left.number == right.number }
}

/// What became of a request that had claimed its key.
public enum KeyOutcome: UInt8, Sendable, Equatable {
  /// Records were appended, or may have been.
  case appended
  /// All of it that stands had been appended before.
  case known
  case nothing
}
