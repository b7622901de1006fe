// Serves claims from the `KeyRegistry` of a coordinator shard, and queues them while the registry is loaded.
import Synchronization
import Wire

/// Thread-safe, so that a request claims and settles its key on its own event loop.
package struct IdempotencyClaims: ~Copyable, Sendable {
  struct Request: Sendable {
    var key: KeyFingerprint
    var digest: BodyDigest
    var claimant: KeyClaimant
  }
  typealias Reply = @Sendable (AppendError?) -> Void

  fileprivate enum Pending {
    case claim(Request, Reply)
    case settlement(Request, KeyOutcome)
  }

  /// One load of the registry and its result. A load that `reset` interrupts still replies to its claims.
  final class Generation: Sendable {
    fileprivate let state = Mutex(State())

    /// Keeps the registry for `loaded`. If a closure carried it there, the first claims would copy its tables.
    func prepare(_ registry: KeyRegistry) { state.withLock { $0.prepared = registry } }
  }

  fileprivate struct State {
    /// Nil while it is being loaded.
    var registry: KeyRegistry?
    var queue: [Pending] = []
    var prepared: KeyRegistry?
    /// Why the load has failed.
    var failure: AppendError?

    mutating func decide(_ request: Request, now: Timestamp) -> Result<Void, AppendError> {
      Result { () throws(AppendError) in
        try registry!.claim(request.key, request.digest, by: request.claimant, now: now)
      }
    }

    mutating func settle(_ request: Request, _ outcome: KeyOutcome, now: Timestamp) {
      registry!.settle(request.key, request.digest, outcome, by: request.claimant, now: now)
    }
  }

  /// The most claims that may wait for the registry to load.
  private static let loadingQueueMax = 10_000

  private let current = Mutex<Generation?>(nil)
  private var generation: Generation? { current.withLock { $0 } }

  /// Returns nil, without any effect, if the registry is not loaded.
  func claimIfLoaded(_ request: Request, _ time: any TimeSource) -> Result<Void, AppendError>? {
    generation?.state.withLock { state in
      state.registry == nil ? nil : state.decide(request, now: time.now)
    }
  }

  /// Replies on any thread with nil or the reason for the rejection.
  /// - Returns: A generation if the caller must prepare its registry and then call `loaded`.
  func claim(_ request: Request, _ time: any TimeSource, reply: @escaping Reply) -> Generation? {
    let (generation, isNew) = current.withLock { current -> (Generation, Bool) in
      let (generation, isNew) = (current ?? Generation(), current == nil)
      current = generation
      return (generation, isNew)
    }
    let decision = generation.state.withLock { state -> Result<Void, AppendError>? in
      if state.registry != nil { return state.decide(request, now: time.now) }
      if let failure = state.failure { return .failure(failure) }
      guard state.queue.count < Self.loadingQueueMax else { return .failure(.busy) }
      state.queue.append(.claim(request, reply))
      return nil
    }
    if let decision { reply(decision.failure) }
    return isNew ? generation : nil
  }

  /// Decides the waiting claims. After a failure, the next claim loads the registry again.
  func loaded(
    _ generation: Generation, failure: AppendError?, _ time: any TimeSource
  ) {
    if failure != nil { current.withLock { if $0 === generation { $0 = nil } } }
    let replies = generation.state.withLock { state -> [(Reply, AppendError?)] in
      defer { state.queue = [] }
      state.registry = state.prepared.take()
      state.failure = failure
      return state.queue.compactMap { pending in
        switch pending {
        case .claim(let request, let reply):
          return (reply, failure ?? state.decide(request, now: time.now).failure)
        case .settlement(let request, let outcome):
          if failure == nil { state.settle(request, outcome, now: time.now) }
          return nil
        }
      }
    }
    for (reply, rejection) in replies { reply(rejection) }
  }

  func settle(_ request: Request, _ outcome: KeyOutcome, _ time: any TimeSource) {
    generation?.state.withLock { state in
      if state.registry != nil { return state.settle(request, outcome, now: time.now) }
      // The matching claim may be queued too, or its records may have arrived after their shard reported its keys.
      state.queue.append(.settlement(request, outcome))
    }
  }

  /// The time at which a full registry has capacity again.
  var nextCapacityAt: Timestamp? { generation?.state.withLock { $0.registry?.nextCapacityAt } }

  func sweep(now: Timestamp) { generation?.state.withLock { $0.registry?.sweep(now: now) } }

  /// Discards the registry, because the shard was deleted or has moved to another node.
  package func reset() { _ = current.withLock { $0.take() } }
}
