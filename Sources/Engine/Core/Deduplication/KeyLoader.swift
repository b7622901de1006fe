// Builds a shard's tables of idempotency keys while the shard is open, and holds back the calls that need them.
import Wire

/// A shard's tables of recovered keys. A table is nil if it would be empty.
struct RecoveredKeyTables {
  var requests: IdempotencyTable?
  var deliveries: IdempotencyTable?

  /// Takes time in proportion to the number of keys.
  /// - Parameter listed: Stamps whose keys follow `keys`.
  init(_ keys: ShardKeys, listed: [StampedRange], _ limits: ShardLimits, _ resources: KeyResources)
  {
    var keys = keys
    for stamp in listed { keys.append(keyOf: stamp) }
    if keys.requests.count > 0 {
      requests = IdempotencyTable(keys.requests, ofDeliveries: false, limits, resources)
    }
    if keys.deliveries.count > 0 {
      deliveries = IdempotencyTable(keys.deliveries, ofDeliveries: true, limits, resources)
    }
  }
}

/// Serves one `ShardCore`. Confined to the shard's executor.
///
/// Invariant: calls wait only while `isRunning`.
final class KeyLoader {
  /// Receives nil if the call should be repeated.
  typealias Waiter = (AppendError?) -> Void

  private static let waitersMax = 10_000

  private let shard: Shard
  private let services: OwnerServices
  /// Nil once the core has its keys.
  private var pending: (core: ShardCore, recovery: ShardRecovery)?
  private(set) var isRunning = false
  private var waiters: [Waiter] = []
  /// The producers that have a batch among the waiters.
  private var waitingProducers: Set<String> = []

  /// Starts loading the keys of `recovery` into `core`.
  init(_ recovery: ShardRecovery, into core: ShardCore, of shard: Shard, _ services: OwnerServices)
  {
    (self.shard, self.services) = (shard, services)
    pending = (core, recovery)
    start()
  }

  var isLoaded: Bool { pending == nil }

  /// Returns whether the batch needs the keys, or must stay behind a waiting batch of its producer.
  func holdsBack(_ draft: borrowing FrameDraft) -> Bool {
    guard !isLoaded else { return false }
    if draft.flags.contains(.idempotency) { return true }
    guard !waitingProducers.isEmpty, let producer = draft.extras.producer else { return false }
    return waitingProducers.contains(producer.id)
  }

  /// Calls `then` when the load has ended, in the order of the calls. A load that has failed starts again.
  func wait(producer: String? = nil, then: @escaping Waiter) {
    guard waiters.count < Self.waitersMax else { return then(.busy) }
    waiters.append(then)
    if let producer { waitingProducers.insert(producer) }
    start()
  }

  func resumeWaiters(_ error: AppendError?) {
    waitingProducers = []
    for resume in exchange(&waiters, with: []) { resume(error) }
  }

  private func start() {
    guard !isRunning, let recovery = pending?.recovery else { return }
    isRunning = true
    let loader = Confined(self, to: shard.executor)
    let (limits, resources, listed) = (services.limits, services.keys, recovery.listedStamps)
    let build: @Sendable (Result<ShardKeys, LogError>) -> Void = { keys in
      resources.background {
        let tables = Confined(
          keys.map { RecoveredKeyTables($0, listed: listed, limits, resources) },
          to: loader.executor)
        loader.executor.execute { loader.value.finish(tables.value) }
      }
    }
    guard let load = recovery.loadKeys else { return build(.success(recovery.keys)) }
    load(build)
  }

  private func finish(_ result: Result<RecoveredKeyTables, LogError>) {
    isRunning = false
    switch result {
    case .success(let tables):
      pending?.core.install(tables)
      pending = nil
      resumeWaiters(nil)
    case .failure(let error):
      services.suspect(shard, after: error)
      resumeWaiters(AppendError(error, applied: .no))
    }
  }
}
