// The Engine's facade for streams, appends, reads and live following, on top of a log store and a catalog store.
import Synchronization
import Wire

package struct EngineSettings: Sendable {
  package var shardLimits = ShardLimits()
  package var catalogLimits = CatalogLimits()
  /// How often the Engine checks for records that have exceeded their retention.
  package var retentionInterval = Duration.seconds(10)
  /// The number of streams that one retention job checks, so that a sweep never blocks a lane for long.
  package var retentionSlice = 500
  package var subscriptions = SubscriptionTuning()
  /// Receives messages for the server's log, on any thread.
  package var notice: @Sendable (String) -> Void = { _ in }
  /// Runs a long computation without blocking an executor. The default runs it synchronously.
  package var background: @Sendable (@escaping @Sendable () -> Void) -> Void = { $0() }
  /// Replaces `background` for rebuilding tables of idempotency keys, which can take seconds.
  package var keyLoading: (@Sendable (@escaping @Sendable () -> Void) -> Void)?
  /// The most keys whose table is built on an event loop. This many take well under a millisecond.
  package var inlineKeysMax = 512
  /// Mixed into ack IDs. Set it to a random number in each process: a restored store repeats its epochs, so that ack
  /// IDs from after the backup would otherwise be issued again.
  package var ackNonce: UInt32 = 0
  /// Evaluates the filters of subscriptions and sinks. If it is nil, those with a filter deliver nothing.
  package var filters: (any FilterEvaluator)?
  /// How long an erasure waits for others to join its batch before its records are removed from storage.
  package var eraseInterval = Duration.seconds(3600)
  /// The longest time for which an erasure keeps a delete record that a reader has not received.
  package var eraseReaderTimeout = Duration.seconds(86_400)
  /// Copies the erasure list's entry with this key to the bucket. Replies with the reason for a failure, or nil.
  package var uploadErasure: (@Sendable (String, @escaping @Sendable (String?) -> Void) -> Void)?
  /// Turns off retention and expiry, which would empty an old backup before it could be read.
  package var keepsExpiredData = false
  /// Suspends retention and expiry for tiered streams only, for as long as it returns true.
  package var keepsExpiredTiers: @Sendable () -> Bool = { false }
  package init() {}
}

/// The one entry point that the other modules use. It is large because that interface is. A typical method
/// looks up a resource and calls the type that does the work. New logic belongs in those types.
package final class Engine: Sendable {
  package let catalog: Catalog
  package let meta: any MetaStore
  package let services: OwnerServices
  package let clock: ClockMonitor
  package let lanes: [any Executor]
  package let settings: EngineSettings
  let subscriptionChanges: SubscriptionChanges
  let connectorChanges: ConnectorChanges
  let queryChanges: QueryChanges
  let queryCalls = WatcherBox<QueryCallHandler>()
  let stateSizeSource = WatcherBox<StateSizeSource>()
  let tablePositionSource = WatcherBox<TablePositionSource>()
  let runEpochs = RunEpochs()
  private let isStopping = Atomic<Bool>(false)
  package let chunkCacheBudget = CacheBudget()
  /// The state that higher modules keep for this Engine.
  package let attachments = TypeMap()

  /// Nil on a single server.
  package var router: ShardRouter? {
    services.cluster.map { ShardRouter(engine: self, cluster: $0) }
  }
  package var producers: ProducerCoordinator { ProducerCoordinator(engine: self) }
  package var idempotency: IdempotencyCoordinator { IdempotencyCoordinator(engine: self) }

  /// The epoch that this node claimed at startup.
  package var epoch: Epoch { services.epoch }

  package init(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, epoch: Epoch,
    cluster configuration: ClusterConfiguration?, clock: ClockMonitor
  ) {
    self.clock = clock
    self.meta = meta
    self.lanes = lanes
    self.settings = settings
    let cluster = configuration.map { Cluster($0, epochs: NodeEpochs(epoch, meta: meta)) }
    let services = OwnerServices(
      log: log, time: time, epoch: epoch, limits: settings.shardLimits,
      mailboxes: Mailboxes(lanes), meters: Meters(), cluster: cluster, notice: settings.notice,
      clock: clock, ackNonce: settings.ackNonce,
      keys: KeyResources(settings, isCluster: cluster != nil))
    self.services = services
    let subscriptionChanges = SubscriptionChanges(services)
    self.subscriptionChanges = subscriptionChanges
    let connectorChanges = ConnectorChanges(services)
    self.connectorChanges = connectorChanges
    let queryChanges = QueryChanges(services)
    self.queryChanges = queryChanges
    catalog = Catalog(
      contents, meta: meta, maker: ShardFactory(log: log), index: cluster?.shards, time: time,
      limits: settings.catalogLimits,
      streamRemoved: { stream in
        services.meters.streamsDeleted.wrappingAdd(1, ordering: .relaxed)
        for shard in stream.shards { services.remove(shard) }
      },
      subscriptionChanged: { before, now in
        if let change = SubscriptionChange(before, now) { subscriptionChanges.announce(change) }
      },
      connectorChanged: { connectorChanges.announce($0, $1) },
      queryChanged: { queryChanges.announce($0, $1) })
    (log.base as? any KeyLoadingStore)?.deferKeyLoading()
  }

  /// Returns the shard's owner, and creates it if needed. Call it on the shard's executor.
  package func owner(of shard: Shard) -> ShardOwner {
    let local = shard.local.value
    if let owner = local.owner { return owner }
    let owner = ShardOwner(shard, services) { [weak self] in
      shard.streamName.flatMap { self?.stream(named: $0) }?.spec.retention
        .share(of: shard.shardCount)
    }
    if shard.isRemoved {
      // Storing this owner would create a permanent reference cycle.
      owner.end(.gone)
      return owner
    }
    if isStopping.load(ordering: .acquiring) {
      owner.end(.stopping)
    }
    local.owner = owner
    return owner
  }

  // MARK: Streams

  /// Returns the current stream with this name. It is cheap, and any thread may call it.
  package func stream(named name: String) -> Stream? { catalog.streams.entry(named: name) }

  /// Whether another node has changed the stream, and this one could not load the change. The stream may have been
  /// recreated, in which case an append to its old log would be acknowledged and then lost.
  package func mayBeOutdated(stream name: String) -> Bool {
    services.cluster != nil && catalog.streams.isDistrusted(name)
  }

  /// Returns up to `limit` streams that start with `prefix` and sort after `after`, in order of name.
  package func streams(prefix: String, after: String?, limit: Int) -> [Stream] {
    catalog.streams.entries(prefix: prefix, after: after, limit: limit)
  }

  // MARK: Records

  /// Appends `draft` to `shard`, and replies on `executor` once it is durable or has failed.
  package func append(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    if let router {
      return router.append(draft, to: shard, if: condition, on: executor, reply: reply)
    }
    if shard.executor.isCurrent {
      return owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
    }
    let draft = draft
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
    }
  }

  /// Appends only while this node owns the shard, and otherwise fails with `.fenced`. Use it for a journal, whose next
  /// owner would not see a write that arrives after it has read the log. Call it on the shard's executor.
  package func appendHere(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    guard home(of: shard) == .here else {
      return executor.execute { reply(.failure(.fenced)) }
    }
    owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
  }

  /// Raises the epoch of the producer `id` in `shard`, so that batches with a lower epoch fail with `.staleProducer`.
  /// Replies on `executor` with the producer's latest batch, once that is durable and no later one can reappear after a
  /// crash. Claiming the same epoch again is allowed.
  ///
  /// The claim is kept only in memory, because writers with an older epoch do not outlive this process. If the shard
  /// moves, the claim must be repeated with the new owner.
  package func claimProducer(
    _ id: String, epoch: UInt64, in shard: Shard, on executor: any Executor,
    reply: @escaping ClaimReply
  ) {
    if let router {
      return router.claimProducer(id, epoch: epoch, in: shard, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).claim(id, epoch: epoch, on: executor, reply: reply)
    }
  }

  /// Reads about `bytesMax` bytes of durable records. The result has at least one frame, which may start before `from`.
  /// Erased records keep their offsets, and `FrameChunk.forEachRecord` skips them.
  package func read(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    guard shard.streamName != nil else {
      return readStored(shard, from: from, bytesMax: bytesMax, on: executor, reply: reply)
    }
    MaskedRead(
      engine: self, shard: shard, from: from, bytesMax: bytesMax, executor: executor, reply: reply
    ).start()
  }

  /// Like `read`, but includes the erased records that are still stored.
  func readStored(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    if let router {
      return router.read(shard, from: from, bytesMax: bytesMax, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      // The log has dropped a removed shard, and would report it as empty.
      guard !shard.isRemoved else { return executor.execute { reply(.failed(.gone)) } }
      services.log.read(shard.id, from: from, bytesMax: bytesMax, on: executor, reply: reply)
    }
  }

  /// Replies with the next range of offsets that may contain `key`, so that a filtered read can skip the others.
  package func seek(
    _ key: KeyDigest, in shard: Shard, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    // In a cluster only the tier has key filters, and only the owner has its index.
    let hasFilters = services.cluster == nil || isTiered(shard) && home(of: shard) == .here
    guard hasFilters, !shard.isRemoved else {
      return reply(KeyRun(offsets: from..<Offset(.max)))
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      services.log.seek(key, in: shard.id, from: from, on: executor, reply: reply)
    }
  }

  /// Whether some of the shard's records may be in object storage.
  func isTiered(_ shard: Shard) -> Bool {
    shard.streamName.flatMap(stream(named:))?.spec.tier != nil
  }

  /// Replies with the offset of the first record at or after `time`, or with the tail.
  package func find(
    _ time: Timestamp, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    if let router {
      return router.find(time, in: shard, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      guard !shard.isRemoved else { return executor.execute { reply(.failure(.gone)) } }
      services.log.find(time, in: shard.id, on: executor, reply: reply)
    }
  }

  /// Searches each of `shards`, which must not be empty.
  package func find(
    _ time: Timestamp, in shards: [Shard], on executor: any Executor,
    reply: @escaping @Sendable ([Result<Offset, LogError>]) -> Void
  ) {
    let all = JoinAll<Result<Offset, LogError>>(shards.count, then: reply)
    for (index, shard) in shards.enumerated() {
      find(time, in: shard, on: executor) { all.finish(index, $0) }
    }
  }

  /// Replies with the time and epoch of the frame that contains `offset`, or with nil if it cannot be read.
  package func origin(
    of offset: Offset, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable ((time: Timestamp, epoch: Epoch)?) -> Void
  ) {
    read(shard, from: offset, bytesMax: 1, on: executor) { outcome in
      guard case .frames(let chunk) = outcome else { return reply(nil) }
      var found: (time: Timestamp, epoch: Epoch)?
      chunk.forEachFrame { header, _ in
        if header.baseOffset <= offset { found = (header.timestamp, header.epoch) }
      }
      reply(found)
    }
  }

  /// Deletes the records before `before`, which is capped at the tail, and replies with the new earliest offset.
  /// - Parameter deadline: The monotonic time until which an owner on another node is searched for.
  package func trim(
    _ shard: Shard, before: Offset, until deadline: Duration? = nil, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    if let router {
      return router.trim(shard, before: before, until: deadline, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).trim(before: before, on: executor, reply: reply)
    }
  }

  /// The epoch of the shard's owner, as of the last `refresh`.
  package func epoch(of shard: Shard) -> Epoch { services.cluster == nil ? epoch : shard.epoch }

  /// Brings the tail, earliest offset and size of `shards` up to date with their owners. Calls `then` on `executor` or
  /// immediately, with an error if an owner was unreachable. On a single server, the values are always current.
  package func refresh(
    _ shards: [Shard], on executor: any Executor, then: @escaping @Sendable (AppendError?) -> Void
  ) {
    refresh(shards, within: nil, on: executor, then: then)
  }

  /// - Parameter maxWait: How long to search for an owner, or nil for the cluster's default.
  package func refresh(
    _ shards: [Shard], within maxWait: Duration?, on executor: any Executor,
    then: @escaping @Sendable (AppendError?) -> Void
  ) {
    guard let router, !shards.isEmpty else { return then(nil) }
    router.refresh(shards, within: maxWait, on: executor, then: then)
  }

  // MARK: Following

  package enum FollowOutcome: Sendable {
    /// `deliver` receives every committed chunk, starting at `Following.start`.
    case following(Following)
    /// The requested offset is not the tail. The caller must read up to `tail` first.
    case behind(tail: Offset)
    /// The shard was deleted, or the Engine is stopping.
    case gone
  }
  package enum FollowEvent: Sendable {
    case records(FrameChunk)
    /// The last event. `gone` is true if the stream was deleted.
    case ended(gone: Bool)
  }
  /// Joins the live tail if it is exactly at `from`, so that a reader switches from storage without a gap. If `from` is
  /// nil, it joins at the current tail, which a reader of a busy shard might otherwise never reach. `deliver` runs on
  /// `executor` once per commit, in order, and never before `reply`.
  package func follow(
    _ shard: Shard, from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (FollowEvent) -> Void,
    reply: @escaping @Sendable (FollowOutcome) -> Void
  ) {
    services.mailboxes.post(to: shard.executor) { [self] in
      let follower = MaskedFollower(shard, deliver: deliver)
      let joined: @Sendable (FollowOutcome) -> Void = { reply(follower.joined($0)) }
      if let cluster = services.cluster {
        return ShardTail.of(shard, self, cluster)
          .follow(from: from, on: executor, deliver: follower.receive, reply: joined)
      }
      owner(of: shard).follow(from: from, on: executor, deliver: follower.receive, reply: joined)
    }
  }

  // MARK: Operation

  package var hasStopped: Bool { isStopping.load(ordering: .acquiring) }

  /// Makes new owners reject their work.
  package func beginStopping() { isStopping.store(true, ordering: .releasing) }

  /// The reason that appends are not accepted, or nil if they are.
  package var unready: String? {
    isStopping.load(ordering: .acquiring)
      ? "the server is shutting down" : services.cluster?.refusal ?? services.log.unready
  }

  /// Whether the store itself rejects writes, regardless of this node's state.
  package var isStoreUnavailable: Bool { services.log.unready != nil }

  /// Problems that need an operator's attention, although appends are accepted.
  package var warnings: [String] { services.log.warnings + clock.warnings }

  /// Informational notices.
  package var remarks: [String] { services.log.remarks }

  /// Describes the limit behind a `diskFull` error and how to make room. Nil if that limit is the local disk.
  package var storageLimit: String? { services.log.storageLimit }

  /// The largest frame that the store accepts.
  package var frameBytesMax: Int { services.log.frameBytesMax }

  /// The servers that store the logs, or nil for the embedded store.
  package var logServers: LogServers? { services.log.servers }
}

/// A subscription to a shard's live tail.
package struct Following: Sendable {
  /// The offset of the first record that is delivered.
  package let start: Offset
  private let cancelFollowing: @Sendable () -> Void

  package init(start: Offset, cancel: @escaping @Sendable () -> Void) {
    self.start = start
    cancelFollowing = cancel
  }

  /// Stops the events. Those that are in flight may still arrive.
  package func cancel() { cancelFollowing() }
}
