// Loads the `KeyRegistry` of a coordinator shard on first use, and serves claims from it on that shard's executor.
import Wire

package final class IdempotencyClaims {
  private enum State {
    case closed
    /// The operations that wait until every shard has reported its keys.
    case loading([Pending])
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
  private enum Pending {
    case claim(Claim)
    case settlement(Settlement)
  }

  /// The keys that one shard reports to this coordinator.
  package typealias Remembered = Result<[IdempotencyTable.Entry], AppendError>

  /// The most claims that may wait for the registry to load.
  private static let loadingQueueMax = 10_000

  private let services: OwnerServices
  private var state = State.closed
  private var registry: KeyRegistry
  /// The number of shards that have not responded yet.
  private var missing = 0
  /// True while the shards are being queried, because some may respond before the rest are queried.
  private var isQuerying = false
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
    case .loading(var queue):
      guard queue.count < Self.loadingQueueMax else { return reply(.busy) }
      state = .closed
      queue.append(.claim(claim))
      state = .loading(queue)
    case .closed:
      state = .loading([.claim(claim)])
      failure = nil
      missing = 0
      isQuerying = true
      let asked = fill()
      isQuerying = false
      missing += asked
      if missing == 0 { open() }
    }
  }

  /// The time at which a full registry has capacity again.
  var nextCapacityAt: Timestamp? {
    if case .open(let registry) = state { registry.nextCapacityAt } else { nil }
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
    if missing == 0, !isQuerying { open() }
  }

  private func open() {
    guard case .loading(let queue) = state else { return }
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
    guard case .loading(var queue) = state else { return settle(settlement) }
    // The matching claim may be queued too, or its records may have arrived after their shard reported its keys.
    state = .closed
    queue.append(.settlement(settlement))
    state = .loading(queue)
  }

  private func settle(_ it: Settlement) {
    guard case .open(var registry) = state else { return }
    state = .closed
    registry.settle(it.key, it.digest, it.outcome, by: it.claimant, now: services.time.now)
    state = .open(registry)
  }
}
