// Enforces the limits on streams, queries and stored bytes against the contents of the catalog.
import Synchronization
import Wire

extension Quota {
  /// A reservation of bytes, of a stream name or of a query for one request. Releasing the object ends the reservation.
  package final class Hold: Sendable {
    private let use: Use
    private let bytes: Int
    private let stream: String?
    private let queries: Int
    private let stepBytes: Int

    fileprivate init(
      _ use: Use, bytes: Int = 0, stream: String? = nil, queries: Int = 0, stepBytes: Int = 0
    ) {
      self.stepBytes = stepBytes
      self.queries = queries
      self.use = use
      self.bytes = bytes
      self.stream = stream
    }

    deinit {
      use.state.withLock { state in
        state.heldBytes -= bytes
        state.newQueries -= queries
        state.stepBytes.finished += stepBytes
        if let stream { state.newStreams.remove(stream) }
      }
    }
  }

  /// Keeps the counted `bytes` of a query's step from being forgotten by a measurement that precedes their write.
  func holdStep(_ bytes: Int) -> Hold {
    use.state.withLock { $0.stepBytes.begun += bytes }
    return Hold(use, stepBytes: bytes)
  }

  /// Reverts `Engine.countStored` for bytes that will not be appended.
  func refundStored(_ bytes: Int) {
    use.state.withLock { state in state.storedBytes = state.storedBytes.map { max(0, $0 - bytes) } }
  }
}

extension Scopes {
  /// Returns the prefixes and exact names for which one of `rights` is granted. No two results overlap.
  package func names(_ rights: Rights) -> (prefixes: [String], exactNames: [String]) {
    if allowAlways(rights) { return ([""], []) }
    let patterns = Set(all.filter { rights.contains($0.right) }.compactMap(\.pattern)).ordered()
    var prefixes: [String] = []
    // In sorted order, a prefix comes before the longer patterns that it covers.
    for pattern in patterns where pattern.hasSuffix("*") {
      let prefix = String(pattern.dropLast())
      if !prefixes.contains(where: prefix.hasPrefix) { prefixes.append(prefix) }
    }
    let exactNames = patterns.filter { name in
      !name.hasSuffix("*") && !prefixes.contains(where: name.hasPrefix)
    }
    return (prefixes, exactNames)
  }
}

extension Engine {
  /// Reserves one of the token's `streams` quota for creating `name`. Returns nil if no reservation is needed. The
  /// quota counts every stream that `scopes` can manage, and every other one that the token created.
  package func holdStream(
    _ name: String, _ quota: Quota, _ scopes: Scopes
  ) throws(Quota.Refusal) -> Quota.Hold? {
    try StorageLimit(.streams, of: quota, self)?.holdStream(name, scopes)
  }

  /// Reserves one of the token's `queries` quota, or returns nil if it is used up. The quota counts the queries and
  /// views that the token created, and those without a known creator that `scopes` can manage.
  package func holdQuery(_ quota: Quota, of token: String, _ scopes: Scopes) -> Quota.Hold? {
    quota.use.state.withLock { state in
      let count = allQueries.count { query in
        query.kind != .table
          && query.createdBy.map { $0 == token } ?? scopes.allow(.manageQueries, on: query.name)
      }
      guard count + state.newQueries < quota.limits[.queries] ?? .max else { return nil }
      state.newQueries += 1
      return Quota.Hold(quota.use, queries: 1)
    }
  }

  /// Reserves `bytes` of the stream's `stored_bytes` limit for an append. Returns nil if the stream has no such limit.
  /// The limit is exact on a single server. In a cluster, the sizes of remote shards may be a second old.
  package func holdRoom(
    for bytes: Int, in stream: Stream, on executor: any Executor
  ) throws(Quota.Refusal) -> Quota.Hold? {
    try StorageLimit(.storedBytes, of: stream.quota, self)?.hold(bytes, in: stream, on: executor)
  }

  /// Reserves `bytes` of the token's `stored_bytes` limit for state that the catalog does not know.
  package func holdTemporaryState(
    _ bytes: Int, _ quota: Quota, _ scopes: Scopes, on executor: any Executor
  ) throws(Quota.Refusal) -> Quota.Hold {
    try countStored(bytes, quota, scopes, on: executor)
    quota.refundStored(bytes)
    quota.use.state.withLock { $0.heldBytes += bytes }
    return Quota.Hold(quota.use, bytes: bytes)
  }

  /// Whether the token has a `stored_bytes` limit whose usage this node of a cluster has not measured yet.
  package func lacksMeasurement(of quota: Quota) -> Bool {
    StorageLimit(.storedBytes, of: quota, self)?.isUnmeasured == true
  }

  /// Calls `then` on `executor` once the usage of the token's `stored_bytes` limit is known.
  package func measure(
    _ quota: Quota, _ scopes: Scopes, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    guard let limit = StorageLimit(.storedBytes, of: quota, self) else {
      return executor.execute(then)
    }
    limit.whenMeasured(scopes, on: executor) { executor.execute(then) }
  }

  /// Rejects an append before its body arrives if `stream` is full. In a cluster, only `holdRoom` checks the limit.
  package func checkRoom(in stream: Stream) throws(Quota.Refusal) {
    try StorageLimit(.storedBytes, of: stream.quota, self)?.checkNotFull(stream)
  }

  /// Counts `bytes` against the token's `stored_bytes` limit, which covers all streams that `scopes` can append to, the
  /// token's forks, and the output and state of its queries and views. Their size is measured once a second, or every
  /// 10 seconds in a cluster, where that requires calls to other nodes.
  package func countStored(
    _ bytes: Int, _ quota: Quota, _ scopes: Scopes, on executor: any Executor
  ) throws(Quota.Refusal) {
    try StorageLimit(.storedBytes, of: quota, self)?.count(bytes, scopes, on: executor)
  }
}

/// Enforces one `streams` or `stored_bytes` limit against the contents of the catalog.
struct StorageLimit: Sendable {
  private let engine: Engine
  private let use: Quota.Use
  private let kind: LimitKind
  private let max: Int
  /// Nil for the limit of a stream.
  private let token: String?

  /// Returns nil if the quota has no limit of this kind.
  init?(_ kind: LimitKind, of quota: Quota?, _ engine: Engine) {
    guard let quota, let max = quota.limits[kind] else { return nil }
    (self.engine, use, self.kind, self.max) = (engine, quota.use, kind, max)
    token = if case .token(let name) = quota.subject { name } else { nil }
  }

  /// The suggested wait is 10 seconds, because without a trim no space is freed before the next retention sweep.
  private var rejection: Quota.Refusal { Quota.Refusal(limit: kind, max: max, wait: .seconds(10)) }

  func holdStream(_ name: String, _ scopes: Scopes) throws(Quota.Refusal) -> Quota.Hold? {
    guard engine.stream(named: name) == nil else { return nil }
    return try use.state.withLock { state throws(Quota.Refusal) in
      // A concurrent request has reserved this name, and only one of the two can create the stream.
      if state.newStreams.contains(name) { return nil }
      var names = state.newStreams.union(created(.stream, limit: max))
      forEachStream(scopes, [.manageStreams, .createStreams]) { stream in
        names.insert(stream.name)
        return names.count < max
      }
      guard names.count < max else { throw rejection }
      state.newStreams.insert(name)
      return Quota.Hold(use, stream: name)
    }
  }

  func hold(_ bytes: Int, in stream: Stream, on executor: any Executor) throws(Quota.Refusal)
    -> Quota.Hold
  {
    if engine.isClustered, isMeasurementDue(after: .seconds(1)) {
      engine.refresh(stream.shards, within: .seconds(5), on: executor) { _ in }
    }
    return try use.state.withLock { state throws(Quota.Refusal) in
      let stored = stream.shards.reduce(state.heldBytes) { $0 + $1.bytes }
      guard stored + bytes <= max else { throw rejection }
      state.heldBytes += bytes
      return Quota.Hold(use, bytes: bytes)
    }
  }

  func checkNotFull(_ stream: Stream) throws(Quota.Refusal) {
    if !engine.isClustered, stream.shards.reduce(0, { $0 + $1.bytes }) >= max { throw rejection }
  }

  func count(_ bytes: Int, _ scopes: Scopes, on executor: any Executor) throws(Quota.Refusal) {
    if isMeasurementDue(after: .seconds(engine.isClustered && !isShareUsed ? 10 : 1)) {
      measure(scopes, on: executor)
    }
    try use.state.withLock { state throws(Quota.Refusal) in
      let stored = state.storedBytes ?? 0
      guard stored + state.heldBytes + bytes <= max else { throw rejection }
      state.storedBytes = stored + bytes
    }
  }

  /// How much this node may add before it measures again. The shares of all nodes are an eighth of the free space.
  var shareBytes: Int {
    let nodes = Swift.max(1, engine.services.cluster?.lastView?.nodes.count ?? 1)
    return (max - use.state.withLock { $0.measuredBytes }) / (8 * nodes)
  }

  private var isShareUsed: Bool {
    use.state.withLock { ($0.storedBytes ?? 0) - $0.measuredBytes } > Swift.max(0, shareBytes)
  }

  /// Calls `then` on any thread once the cluster's measurement is recent and this node's share is not used up.
  func whenMeasured(
    _ scopes: Scopes, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    if isMeasurementDue(after: isShareUsed ? .zero : .seconds(1)) { measure(scopes, on: executor) }
    let isWaiting = use.state.withLock { $0.awaitingMeasurement?.append(then) != nil }
    if !isWaiting { then() }
  }

  /// Returns true, and restarts the interval, if the stored size is due to be measured again.
  private func isMeasurementDue(after interval: Duration) -> Bool {
    let now = engine.services.time.monotonic
    return use.state.withLock { state in
      if let last = state.measuredAt, now - last < interval { return false }
      state.measuredAt = now
      return true
    }
  }

  private func created(_ kind: ResourceKind, limit: Int = .max) -> [String] {
    token.map { engine.catalog.ledger.created(by: $0, kind, limit: limit) } ?? []
  }

  /// Everything that counts against a token's `stored_bytes` limit.
  private struct Holdings {
    var shards: [Shard] = []
    var queries: [ContinuousQuery] = []

    var bytes: Int {
      shards.reduce(0) { $0 + $1.bytes } + queries.reduce(0) { $0 + $1.stateSize.bytes }
    }
  }

  private func holdings(_ scopes: Scopes) -> Holdings {
    var holdings = Holdings()
    forEachStream(scopes, .appendToStreams) { stream in
      holdings.shards += stream.shards
      return true
    }
    holdings.queries = engine.allQueries.filter {
      $0.createdBy != nil && $0.createdBy == token
        || IndirectWriter.query($0.name).isCharged(to: scopes, appendingTo: $0.outputName)
    }
    if scopes.allowAlways(.appendToStreams) { return holdings }
    var references = holdings.queries.flatMap(\.streamReferences)
    for name in created(.subscription) {
      references += engine.catalog.subscriptions.entry(named: name)?.streamReferences ?? []
    }
    for name in created(.connector) {
      references += engine.catalog.connectors.entry(named: name)?.streamReferences ?? []
    }
    for name in created(.inbox) { references += engine.inbox(named: name)?.streamReferences ?? [] }
    let outputs = Set(references.filter { $0.access == .write }.map(\.name))
      .union(holdings.queries.map(\.outputName))
    for name in outputs.union(created(.stream)) where !scopes.allow(.appendToStreams, on: name) {
      guard let stream = engine.stream(named: name),
        outputs.contains(name) || stream.spec.lifecycle.fork != nil
      else { continue }
      holdings.shards += stream.shards
    }
    return holdings
  }

  private func measure(_ scopes: Scopes, on executor: any Executor) {
    let store: @Sendable (Holdings) -> Void = { holdings in
      let stored = holdings.bytes
      use.state.withLock { $0.storedBytes = stored }
    }
    if engine.isClustered {
      measureCluster(scopes, on: executor)
    } else if engine.catalog.streams.count > engine.settings.retentionSlice,
      use.state.withLock({ $0.storedBytes != nil })
    {
      engine.settings.background { store(holdings(scopes)) }
    } else {
      store(holdings(scopes))
    }
  }

  /// Whether this node of a cluster does not know yet how much is stored.
  var isUnmeasured: Bool { engine.isClustered && !use.state.withLock { $0.isMeasured } }

  /// Does nothing while another measurement is in progress.
  private func measureCluster(_ scopes: Scopes, on executor: any Executor) {
    let finished: Int? = use.state.withLock { state in
      guard state.awaitingMeasurement == nil else { return nil }
      state.awaitingMeasurement = []
      return state.stepBytes.finished
    }
    guard let finished else { return }
    refreshSizes(scopes, finishedStepBytes: finished, retries: isUnmeasured ? 3 : 0, on: executor)
  }

  /// - Parameter retries: After a start, a shard without an owner would count as empty. The number is limited, so that
  ///   an unreadable shard cannot block the token.
  private func refreshSizes(
    _ scopes: Scopes, finishedStepBytes finished: Int, retries: Int, on executor: any Executor
  ) {
    let holdings = holdings(scopes)
    let all = JoinAll<Bool>(2) { succeeded in
      if retries > 0, succeeded.contains(false), !engine.hasStopped {
        executor.schedule(after: .milliseconds(250)) {
          refreshSizes(scopes, finishedStepBytes: finished, retries: retries - 1, on: executor)
        }
        return
      }
      let stored = holdings.bytes
      let waiting = use.state.withLock { state in
        (state.measuredBytes, state.isMeasured) = (stored, true)
        state.storedBytes = stored + state.stepBytes.begun - finished
        return state.awaitingMeasurement.take() ?? []
      }
      for then in waiting { then() }
    }
    engine.refresh(holdings.shards, within: .seconds(5), on: executor) { all.finish(0, $0 == nil) }
    engine.refreshStateSizes(of: holdings.queries, on: executor) { all.finish(1, true) }
  }

  /// Calls `body` with each stream on which `scopes` grant one of `rights`, until it returns false.
  private func forEachStream(_ scopes: Scopes, _ rights: Rights, _ body: (Stream) -> Bool) {
    let (prefixes, exactNames) = scopes.names(rights)
    for name in exactNames {
      if let stream = engine.stream(named: name), !body(stream) { return }
    }
    for prefix in prefixes {
      var after: String?
      while true {
        let page = engine.streams(
          prefix: prefix, after: after, limit: engine.settings.retentionSlice)
        // A wildcard does not cover the system streams.
        for stream in page where !ResourceName.isSystemStream(stream.name) && !body(stream) {
          return
        }
        guard page.count == engine.settings.retentionSlice, let last = page.last else { break }
        after = last.name
      }
    }
  }
}
