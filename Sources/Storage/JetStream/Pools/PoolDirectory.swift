// One node's knowledge of the pools, from which it assigns new shards and decides on moves.
import StorageCore
import Synchronization
import Wire

/// Thread-safe. Nodes do not coordinate, so sizes are estimates, and no decision here affects safety.
///
/// Invariants: a pool is available only after a measurement, and the number of pending purges is not negative.
final class PoolDirectory: Sendable {
  private struct Pool {
    var shards = 0
    var bytes = 0
    /// The shards that this node has assigned since the last measurement.
    var assigned = 0
    /// False until the pool is measured, and after a failed request.
    var isAvailable = false
    /// Orders the measurements, or is 0 if there was no attempt.
    var measuredAt = 0
  }
  private struct State {
    var policy = PoolPolicy(isEnabled: { false }, isEligible: { _ in false })
    /// The pools that exist, are registered and are not retired.
    var pools: [PoolID: Pool] = [:]
    var retired: Set<PoolID> = []
    var measurements = 0
    var status = PoolStatus()
    /// The takeovers that wait for a survey, because no pool is available. At most one per shard.
    var waiting: [(executor: any Executor, reply: LogCompletion<PoolID>)] = []
    var requestSurvey: @Sendable () -> Void = {}

    func checkInvariants() {
      precondition(status.pendingPurges >= 0, "a purge has finished twice")
      for (id, pool) in pools where pool.isAvailable {
        precondition(pool.measuredAt > 0, "the pool \(id) is available, but was never measured")
      }
    }
  }

  private let options: PoolOptions
  private let state = Mutex(State())
  let removedShards = RemovedShards()

  init(_ options: PoolOptions) { self.options = options }

  var policy: PoolPolicy { state.withLock { $0.policy } }
  var all: [PoolID] { state.withLock { $0.retired.union($0.pools.keys).ordered() } }

  func hasPool(after pool: PoolID) -> Bool {
    state.withLock { $0.pools.keys.contains { $0 > pool } }
  }

  func start(_ policy: PoolPolicy, requestSurvey: @escaping @Sendable () -> Void) {
    state.withLock { ($0.policy, $0.requestSurvey) = (policy, requestSurvey) }
  }

  func update(_ change: (inout PoolStatus) -> Void) {
    state.withLock { state in
      change(&state.status)
      if Invariants.isEnabled { state.checkInvariants() }
    }
  }

  var status: PoolStatus {
    var (status, pools) = state.withLock { ($0.status, $0.pools.values) }
    status.isEnabled = policy.isEnabled()
    (status.pools, status.poolsMax) = (pools.count, options.poolsMax)
    status.shardsMax = options.poolsMax * options.shardsPerPool
    status.dedicatedLogsMax = options.dedicatedLogsMax
    for pool in pools {
      status.shards += pool.shards
      status.bytes += pool.bytes
      status.largestBytes = max(status.largestBytes, pool.bytes)
    }
    if let log = status.strayLog, status.failure == nil {
      status.failure =
        "the log \(log) is newer than its shard's pool, so the shard cannot move; restore a later "
        + "backup of the pool, or delete \(log) and its records"
    }
    return status
  }

  /// Whether no more pools may be created and each has reached `bytesPerPool`.
  var isOutOfSpace: Bool {
    state.withLock { state in
      state.pools.count >= options.poolsMax
        && state.pools.values.allSatisfy { $0.bytes >= options.bytesPerPool }
    }
  }

  /// A full pool has a load of 1 or more.
  private func load(of pool: Pool) -> Double {
    max(
      Double(pool.shards) / Double(options.shardsPerPool),
      Double(pool.bytes) / Double(options.bytesPerPool))
  }

  // MARK: Decisions

  /// Replies on `executor` with the emptiest available pool. Waits for a survey only if there is none.
  func choose(on executor: any Executor, reply: @escaping LogCompletion<PoolID>) {
    let (pool, requestSurvey) = state.withLock { state -> (PoolID?, (@Sendable () -> Void)?) in
      guard let pool = assign(&state) else {
        state.waiting.append((executor, reply))
        return (nil, state.requestSurvey)
      }
      return (
        pool, state.pools[pool]!.assigned > options.shardsPerPool / 16 ? state.requestSurvey : nil
      )
    }
    if let pool { executor.execute { reply(.success(pool)) } }
    requestSurvey?()
  }

  private func assign(_ state: inout State) -> PoolID? {
    let available = state.pools.lazy.filter { $0.value.isAvailable }
    guard let (_, pool) = available.map({ (self.load(of: $0.value), $0.key) }).min(by: <) else {
      return nil
    }
    state.pools[pool]!.shards += 1
    state.pools[pool]!.assigned += 1
    return pool
  }

  /// Assigns nothing to `pool` until it responds to a survey.
  func avoid(_ pool: PoolID, after error: ReplicatedLogError) {
    if case .full = error { return }
    state.withLock { $0.pools[pool]?.isAvailable = false }
  }

  /// Whether another pool is available, or the limit of one pool prevents that.
  func canSpare(_ pool: PoolID) -> Bool {
    options.poolsMax == 1
      || state.withLock { state in state.pools.contains { $0.key != pool && $0.value.isAvailable } }
  }

  /// Assigns nothing to `pools` any more, and has them replaced.
  func retire(_ pools: [PoolID]) {
    let (wereInUse, requestSurvey) = state.withLock { state -> (Bool, @Sendable () -> Void) in
      let count = state.pools.count
      state.retired.formUnion(pools)
      for pool in pools { state.pools[pool] = nil }
      return (state.pools.count < count, state.requestSurvey)
    }
    if wereInUse { requestSurvey() }
  }

  func shouldMove(_ retainedBytes: Int, outOf pool: PoolID) -> Bool {
    guard retainedBytes >= options.moveBytes / 4 else { return false }
    return state.withLock { state in
      state.status.dedicatedLogs < options.dedicatedLogsMax
        && (retainedBytes >= options.moveBytes
          || state.pools[pool]?.bytes ?? 0 > options.bytesPerPool)
    }
  }

  // MARK: Surveys

  /// A pool counts as spare until it is three quarters full, which leaves time to create the next one.
  var needsAnotherPool: Bool {
    state.withLock { state in
      state.pools.count < options.poolsMax
        && state.pools.values.count { load(of: $0) < 0.75 } < PoolOptions.sparePools
    }
  }

  /// Replaces the list of pools. Returns those that need a measurement, and the `extra` least recently measured.
  func listed(_ pools: [PoolID], extra: Int) -> [PoolID] {
    state.withLock { state in
      state.retired.formIntersection(pools)
      let known = pools.filter { !state.retired.contains($0) }
        .map { ($0, state.pools[$0] ?? Pool()) }
      state.pools = Dictionary(known) { first, _ in first }
      return known.ordered { $0.1.measuredAt < $1.1.measuredAt }.enumerated().compactMap {
        index, pool in
        index < extra || !pool.1.isAvailable || pool.1.assigned > 0 ? pool.0 : nil
      }
    }
  }

  /// - Parameter usage: nil if the pool did not respond.
  func measured(_ pool: PoolID, _ usage: LogUsage?) {
    state.withLock { state in
      state.measurements += 1
      guard !state.retired.contains(pool) else { return }
      if let usage { state.pools[pool] = Pool(shards: usage.subjectCount, bytes: usage.bytes) }
      state.pools[pool]?.isAvailable = usage != nil
      state.pools[pool]?.measuredAt = state.measurements
      if Invariants.isEnabled { state.checkInvariants() }
    }
    if usage != nil, state.withLock({ $0.pools[pool] != nil }) { resumeWaiting(nil) }
  }

  /// Assigns pools to the waiting takeovers, or fails them with `error` if none is available.
  func resumeWaiting(_ error: ReplicatedLogError?) {
    let waiting = state.withLock { state in
      let waiting = state.waiting
      state.waiting = []
      return waiting.map { ($0.executor, $0.reply, assign(&state)) }
    }
    for (executor, reply, pool) in waiting {
      executor.execute {
        reply(pool.map { .success($0) } ?? .failure(error ?? .undecided("no pool has a leader")))
      }
    }
  }
}
