// The Engine: streams, appends, reads and live following, over whichever stores stand behind the two seams.
// Whoever imports the Engine knows what it is given: stores, executors, clocks.
@_exported import Storage
import Synchronization
import Wire

public struct EngineSettings: Sendable {
  public var shardLimits = ShardLimits()
  public var catalogLimits = CatalogLimits()
  /// How often records past their stream's retention are looked for.
  public var retentionInterval = Duration.seconds(10)
  /// Shards looked at in one go, so that a sweep over many holds no lane for long.
  public var retentionSlice = 500
  public var subscriptions = SubscriptionTuning()
  /// Hears what belongs in the server's log and is no answer to anybody: a sentence each, on any thread.
  public var notice: @Sendable (String) -> Void = { _ in }
  /// Runs a long computation where it holds up no executor; unless told otherwise at once.
  public var background: @Sendable (@escaping @Sendable () -> Void) -> Void = { $0() }
  /// Mixed into ack IDs. Set it to a random number in each process: a restored store repeats its epochs, so that ack
  /// IDs from after the backup would otherwise be issued again.
  public var ackNonce: UInt32 = 0
  public init() {}
}

public final class Engine: Sendable {
  let catalog: Catalog
  let meta: any MetaStore
  let services: OwnerServices
  let clock: ClockMonitor
  let lanes: [any Executor]
  let settings: EngineSettings
  let subscriptionChanges: SubscriptionChanges
  let connectorChanges: ConnectorChanges
  private let isStopping = Atomic<Bool>(false)
  let shelfBudget = CacheBudget()

  /// This node's term as the owner of its shards.
  public var epoch: Epoch { services.epoch }

  /// Claims a new epoch in `meta`, so that an owner from before can no longer write, and starts the Engine.
  /// - Parameters:
  ///   - contents: what `CatalogContents.load` found in the same `meta`.
  ///   - log: opened with `contents.liveShards`.
  ///   - lanes: every executor that `log` names as a shard's.
  ///   - cluster: if this node is one of several that share `meta` and `log`.
  public static func open(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, cluster: ClusterConfiguration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (Result<Engine, CatalogError>) -> Void
  ) {
    let clock = ClockMonitor(time, meta: meta, isCluster: cluster != nil, notice: settings.notice)
    CatalogContents.claimEpoch(meta, on: executor) { result in
      guard case .success(let epoch) = result else { return reply(.failure(result.failure!)) }
      clock.load(on: executor) { error in
        if let error { return reply(.failure(.unreadable(error))) }
        let engine = Engine(
          contents, meta: meta, log: log, time: time, lanes: lanes, settings: settings,
          epoch: epoch, cluster: cluster, clock: clock)
        engine.services.sharedSequences.attach(engine)
        clock.start(every: settings.retentionInterval, on: lanes[0])
        engine.startRetention()
        if let cluster = engine.services.cluster {
          engine.followCatalog()
          engine.beginBalancing(in: cluster)
          engine.beginPresence(in: cluster)
          engine.watchStalls()
          for lane in lanes { lane.execute { IdleShardOpener(engine, on: lane).schedule() } }
        }
        reply(.success(engine))
      }
    }
  }

  @available(*, deprecated, renamed: "open(_:meta:log:time:lanes:settings:cluster:on:reply:)")
  public static func open(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, seat: ClusterConfiguration?,
    on executor: any Executor, reply: @escaping @Sendable (Result<Engine, CatalogError>) -> Void
  ) {
    open(
      contents, meta: meta, log: log, time: time, lanes: lanes, settings: settings, cluster: seat,
      on: executor, reply: reply)
  }

  private init(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, epoch: Epoch,
    cluster configuration: ClusterConfiguration?, clock: ClockMonitor
  ) {
    self.clock = clock
    self.meta = meta
    self.lanes = lanes
    self.settings = settings
    let cluster = configuration.map { Cluster($0, terms: NodeTerms(epoch, meta: meta)) }
    let services = OwnerServices(
      log: log, time: time, epoch: epoch, limits: settings.shardLimits,
      mailboxes: Mailboxes(lanes), meters: Meters(), cluster: cluster, notice: settings.notice,
      clock: clock, ackNonce: settings.ackNonce)
    self.services = services
    let subscriptionChanges = SubscriptionChanges(services)
    self.subscriptionChanges = subscriptionChanges
    let connectorChanges = ConnectorChanges(services)
    self.connectorChanges = connectorChanges
    catalog = Catalog(
      contents, meta: meta, maker: ShardMaker(log: log), index: cluster?.shards, time: time,
      limits: settings.catalogLimits,
      streamRemoved: { stream in
        services.meters.streamsDeleted.wrappingAdd(1, ordering: .relaxed)
        for shard in stream.shards { services.remove(shard) }
      },
      subscriptionChanged: { before, now in
        if let change = SubscriptionChange(before, now) { subscriptionChanges.announce(change) }
      },
      connectorChanged: { connectorChanges.announce($0, $1) })
  }

  /// The shard's owner, made now if there is none. On the shard's executor.
  func owner(of shard: Shard) -> ShardOwner {
    let local = shard.local.value
    if let owner = local.owner { return owner }
    let owner = ShardOwner(shard, services)
    if shard.isRemoved {
      // Not kept: the two would hold one another for good.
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

  /// The stream of this name, as of now. Cheap; from any thread.
  public func stream(named name: String) -> Stream? { catalog.streams.entry(named: name) }

  /// Up to `limit` streams in name order that start with `prefix` and come after the name `after`.
  public func streams(prefix: String, after: String?, limit: Int) -> [Stream] {
    catalog.streams.entries(prefix: prefix, after: after, limit: limit)
  }

  public enum EnsureOutcome: Sendable {
    case created(Stream)
    case exists(Stream)

    init(_ ensured: Directory<Stream>.Ensured) {
      switch ensured {
      case .created(let stream): self = .created(stream)
      case .exists(let stream): self = .exists(stream)
      }
    }
  }

  /// Creates the stream, or finds that it is as `fields` say (only those present are compared).
  /// - Parameter createOnly: refuse with `.alreadyExists` instead of comparing.
  public func ensureStream(
    _ name: String, _ fields: StreamFields, createOnly: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<EnsureOutcome, CatalogError>) -> Void
  ) {
    catalog.ensureStream(name, fields, createOnly: createOnly, on: executor) { [self] result in
      let outcome = result.map(EnsureOutcome.init)
      guard case .success(.created) = result else {
        return services.mailboxes.post(to: executor) { reply(outcome) }
      }
      services.meters.streamsCreated.wrappingAdd(1, ordering: .relaxed)
      answer(outcome, to: CatalogNews(.stream, name), on: executor, reply: reply)
    }
  }

  /// Changes the stream as a merge patch would; `ifRevision` refuses a lost race.
  public func changeStream(
    _ name: String, _ fields: StreamFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
  ) {
    catalog.changeStream(name, fields, ifRevision: ifRevision, on: executor) { [self] result in
      answer(result, to: CatalogNews(.stream, name), on: executor, reply: reply)
    }
  }

  /// Deletes the stream; its followers hear that it is gone, and its space follows.
  /// - Parameter force: also while it is used, which is `.inUse` otherwise. Subscriptions that read from it never
  ///   deliver again, whatever has its name later.
  public func deleteStream(
    _ name: String, ifRevision: Revision?, force: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    catalog.deleteStream(name, ifRevision: ifRevision, force: force, on: executor) {
      [self] result in
      if force, case .success = result { tellReaders(of: name) }
      answer(result, to: CatalogNews(.stream, name), on: executor, reply: reply)
    }
  }

  // MARK: Records

  /// Gives `draft` its place in `shard` and replies on `executor` once it is durable, or with why not.
  public func append(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    if let cluster = services.cluster {
      return append(draft, to: shard, if: condition, in: cluster, on: executor, reply: reply)
    }
    if shard.executor.isCurrent {
      return owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
    }
    let draft = draft
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
    }
  }

  /// The same for who must not outlive the shard's stay on this node: `.fenced` once it lives elsewhere, where the next
  /// one has read the log by then and would not see what came behind. On the shard's executor.
  func appendHere(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    guard home(of: shard) == .here else {
      return executor.execute { reply(.failure(.fenced)) }
    }
    owner(of: shard).append(draft, if: condition, on: executor, reply: reply)
  }

  /// Raises the epoch of the producer `id` in `shard`: batches of lower epochs are `.staleProducer` from then on, when
  /// nothing of the new one is written yet. Replies on `executor` with its last batch, once that is durable and no
  /// later one can come up after a crash; nil if the shard remembers none. The same epoch may be claimed again; a lower
  /// one is `.staleProducer`.
  ///
  /// The claim is kept in memory: whoever could still write under an older epoch is gone once this process is. Where
  /// another node may become the shard's owner, that one has to learn of it.
  public func claimProducer(
    _ id: String, epoch: UInt64, in shard: Shard, on executor: any Executor,
    reply: @escaping ClaimReply
  ) {
    if let cluster = services.cluster {
      return claimProducer(id, epoch: epoch, in: shard, in: cluster, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).claim(id, epoch: epoch, on: executor, reply: reply)
    }
  }

  /// Durable records from `from` on: at least one whole frame (which may begin before `from`), about `bytesMax`.
  public func read(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    if let cluster = services.cluster {
      return read(shard, from: from, bytesMax: bytesMax, in: cluster, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      // The log has forgotten it, and would call it a shard without records.
      guard !shard.isRemoved else { return executor.execute { reply(.failed(.gone)) } }
      services.log.read(shard.id, from: from, bytesMax: bytesMax, on: executor, reply: reply)
    }
  }

  /// Where records of `shard` with a key may be, from `from` on: whoever wants only those passes over the rest.
  public func seek(
    _ key: KeyDigest, in shard: Shard, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    guard services.cluster == nil, !shard.isRemoved else {
      return reply(KeyRun(offsets: from..<Offset(.max)))
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      services.log.seek(key, in: shard.id, from: from, on: executor, reply: reply)
    }
  }

  /// The first record at or after `time`, or the tail.
  public func find(
    _ time: Timestamp, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    if let cluster = services.cluster {
      return find(time, in: shard, in: cluster, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [services] in
      guard !shard.isRemoved else { return executor.execute { reply(.failure(.gone)) } }
      services.log.find(time, in: shard.id, on: executor, reply: reply)
    }
  }

  /// The same in each of `shards`, of which there is at least one.
  func find(
    _ time: Timestamp, in shards: [Shard], on executor: any Executor,
    reply: @escaping @Sendable ([Result<Offset, LogError>]) -> Void
  ) {
    let all = JoinAll<Result<Offset, LogError>>(shards.count, then: reply)
    for (place, shard) in shards.enumerated() {
      find(time, in: shard, on: executor) { all.finish(place, $0) }
    }
  }

  /// Drops the records below `before` (at most the tail); replies with the earliest offset that holds from now on.
  /// - Parameter deadline: monotonic; another node's owner is looked for no longer.
  public func trim(
    _ shard: Shard, before: Offset, until deadline: Duration? = nil, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    if let cluster = services.cluster {
      return trim(
        shard, before: before, until: deadline, in: cluster, on: executor, reply: reply)
    }
    services.mailboxes.post(to: shard.executor) { [self] in
      owner(of: shard).trim(before: before, on: executor, reply: reply)
    }
  }

  // MARK: Following

  public enum FollowOutcome: Sendable {
    /// From now on every committed chunk comes to `deliver`, the first one beginning at `start`.
    case following(Following)
    /// The shard's tail is elsewhere: read up to it first.
    case behind(tail: Offset)
    /// The shard was removed, or the engine stops.
    case gone
  }
  public enum FollowEvent: Sendable {
    case records(FrameChunk)
    /// The stream was deleted (`gone`), or the engine stops: nothing follows.
    case ended(gone: Bool)
  }
  /// Joins the live tail at `from` if that is exactly where it stands: the hand-over from history to live without a
  /// hole. nil joins wherever it stands by then, which a busy loop that asks for a place may always be too late for.
  /// `deliver` runs on `executor`, in order, once for each commit, and never before `reply`.
  public func follow(
    _ shard: Shard, from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (FollowEvent) -> Void,
    reply: @escaping @Sendable (FollowOutcome) -> Void
  ) {
    services.mailboxes.post(to: shard.executor) { [self] in
      if let cluster = services.cluster {
        return tail(of: shard, in: cluster)
          .follow(from: from, on: executor, deliver: deliver, reply: reply)
      }
      owner(of: shard).follow(from: from, on: executor, deliver: deliver, reply: reply)
    }
  }

  // MARK: Retention

  private func startRetention() {
    for lane in lanes { scheduleSweep(on: lane) }
  }

  private func scheduleSweep(on lane: any Executor) {
    lane.schedule(after: settings.retentionInterval) { [weak self, lane] in
      self?.sweep(lane, after: nil)
    }
  }

  /// Looks at the streams after the name `after`, a slice at a time, and trims what their retention lets go.
  private func sweep(_ lane: any Executor, after: String?) {
    guard !isStopping.load(ordering: .acquiring) else { return }
    lane.note("looking for streams with expired records")
    let slice = streams(prefix: "", after: after, limit: settings.retentionSlice)
    for stream in slice { trimExpired(stream, on: lane) }
    guard slice.count == settings.retentionSlice, let last = slice.last else {
      return sweepLogs(lane, after: nil)
    }
    lane.execute { [weak self, lane] in self?.sweep(lane, after: last.name) }
  }

  /// The same with the logs of connectors.
  private func sweepLogs(_ lane: any Executor, after: String?) {
    guard !isStopping.load(ordering: .acquiring) else { return }
    let slice = connectors(prefix: "", after: after, limit: settings.retentionSlice)
    for connector in slice { trimExpired(connector.log, on: lane) }
    guard slice.count == settings.retentionSlice, let last = slice.last else {
      return scheduleSweep(on: lane)
    }
    lane.execute { [weak self, lane] in self?.sweepLogs(lane, after: last.name) }
  }

  private func trimExpired(_ stream: Stream, on lane: any Executor) {
    guard stream.spec.retention != Retention(age: nil, bytes: nil) else { return }
    for shard in stream.shards
    where shard.executor === lane && !shard.isRemoved && home(of: shard) == .here {
      let policy = stream.spec.retention.share(of: stream.shards.count)
      let now = clock.retentionTime(forAge: policy.age)
      guard let before = services.log.expired(shard.id, policy: policy, now: now),
        before > shard.earliest
      else { continue }
      owner(of: shard).trim(before: before, on: lane) { [self] result in
        guard case .success(let earliest) = result else { return }
        tellTrim(of: shard, earliest: earliest, on: lane) {}
      }
    }
  }

  // MARK: Operation

  var hasStopped: Bool { isStopping.load(ordering: .acquiring) }

  /// Whether an append can be taken now: nil, or the reason why not.
  public var unready: String? {
    isStopping.load(ordering: .acquiring)
      ? "the server is shutting down" : services.cluster?.refusal ?? services.log.unready
  }

  /// What is kept cannot be written, whichever node this one is.
  public var isStoreAway: Bool { services.log.unready != nil }

  /// What somebody should see to although appends are taken.
  public var warnings: [String] { services.log.warnings + clock.warnings }

  /// What is worth knowing and not wrong.
  public var remarks: [String] { services.log.remarks }

  /// Describes the limit behind a `diskFull` error and how to make room. Nil if that limit is the local disk.
  public var storageLimit: String? { services.log.storageLimit }

  /// The largest frame that the store accepts.
  public var frameBytesMax: Int { services.log.frameBytesMax }

  /// The servers that keep the logs; nil: this machine does.
  public var logServers: LogServers? { services.log.servers }

  public var metrics: [MetricSample] {
    let meters = services.meters
    return [
      MetricSample(
        "millrace_streams", .gauge, "Number of streams.", value: Double(catalog.streams.count)),
      MetricSample(
        "millrace_shards", .gauge, "Number of shards in all streams.",
        value: Double(catalog.ledger.shardCount)),
      MetricSample(
        "millrace_subscriptions", .gauge, "Number of subscriptions.",
        value: Double(catalog.subscriptions.count)),
      MetricSample(
        "millrace_streams_created_total", .counter, "Streams created since the server started.",
        value: Double(meters.streamsCreated.load(ordering: .relaxed))),
      MetricSample(
        "millrace_streams_deleted_total", .counter, "Streams deleted since the server started.",
        value: Double(meters.streamsDeleted.load(ordering: .relaxed))),
      MetricSample(
        "millrace_records_appended_total", .counter,
        "Records acknowledged since the server started, excluding duplicates.",
        value: Double(meters.records.load(ordering: .relaxed))),
      MetricSample(
        "millrace_appends_misdescribed_total", .counter,
        "Batches that the server encoded incorrectly and rejected. Should always be 0.",
        value: Double(meters.misdescribed.load(ordering: .relaxed))),
    ] + subscriptionSamples + balancingSamples + clock.samples + services.log.metrics
  }

  /// Refuses new appends and deliveries, finishes those in flight, ends followers, and closes the stores. Replies on
  /// `executor`.
  public func stop(on executor: any Executor, reply: @escaping @Sendable () -> Void) {
    isStopping.store(true, ordering: .releasing)
    catalog.stop()
    clock.stop()
    // What serves a subscription appends to shards until it is settled: those go last.
    stopLanes(lanes[...], owners: { $0.subscriptionOwners(on: $1) }) { [self] in
      stopLanes(lanes[...], owners: { $0.shardOwners(on: $1) }) { [services, meta] in
        services.log.close {
          meta.close { executor.execute(reply) }
        }
      }
    }
  }

  /// Stops the owners lane after lane; each once the answers it owes are given.
  private func stopLanes(
    _ rest: ArraySlice<any Executor>,
    owners find: @escaping @Sendable (Engine, any Executor) -> [any StoppableOwner],
    then: @escaping @Sendable () -> Void
  ) {
    guard let lane = rest.first else { return then() }
    lane.execute { [self] in
      let owners = find(self, lane)
      for owner in owners { owner.refuse() }
      awaitSettled(Confined(owners, to: lane)) { [self] in
        stopLanes(rest.dropFirst(), owners: find, then: then)
      }
    }
  }

  private func awaitSettled(
    _ owners: Confined<[any StoppableOwner]>, then: @escaping @Sendable () -> Void
  ) {
    guard owners.value.allSatisfy(\.isSettled) else {
      owners.executor.schedule(after: .milliseconds(2)) { [self] in
        awaitSettled(owners, then: then)
      }
      return
    }
    for owner in owners.value { owner.stop() }
    then()
  }

  private func shardOwners(on lane: any Executor) -> [any StoppableOwner] {
    let shards =
      streams(prefix: "", after: nil, limit: .max).flatMap(\.shards)
      + subscriptions(prefix: "", after: nil, limit: .max).map(\.journal)
      + connectors(prefix: "", after: nil, limit: .max).flatMap(\.shards)
    let locals = shards.filter { $0.executor === lane }.map(\.local.value)
    for local in locals { local.tail?.finish(gone: false) }
    return locals.compactMap(\.owner)
  }

  private func subscriptionOwners(on lane: any Executor) -> [any StoppableOwner] {
    subscriptions(prefix: "", after: nil, limit: .max)
      .filter { $0.journal.executor === lane }.compactMap(\.local.owner)
  }
}

/// What has to be brought to rest before the stores are closed. On its executor.
protocol StoppableOwner: AnyObject {
  /// Takes nothing new; what is under way is still finished.
  func refuse()
  /// True when no answer is owed.
  var isSettled: Bool { get }
  /// Tells whoever waits that the Engine stops; nothing is taken from now on.
  func stop()
}

extension OwnerServices {
  /// Tells the shard's owner and the log that it is no more; from any thread.
  func remove(_ shard: Shard) {
    shard.publishRemoved()
    mailboxes.post(to: shard.executor) { end(shard) }
  }

  /// The same on the shard's executor, once it is published as removed.
  func end(_ shard: Shard) {
    let local = shard.local.value
    local.owner?.end(.gone)
    local.tail?.finish(gone: true)
    // They hold the shard, which holds them.
    (local.owner, local.tail, local.keys, local.sequences) = (nil, nil, nil, nil)
    log.remove(shard.id)
  }
}

extension Retention {
  /// One shard's part of a stream's retention: bytes are shared out, age is not.
  func share(of shardCount: Int) -> Retention {
    Retention(age: age, bytes: bytes.map { $0 / shardCount })
  }
}

/// A place in the live tail; let go of by `cancel`.
public struct Following: Sendable {
  /// The first record that comes.
  public let start: Offset
  private let cancelFollowing: @Sendable () -> Void

  public init(start: Offset, cancel: @escaping @Sendable () -> Void) {
    self.start = start
    cancelFollowing = cancel
  }

  /// Asks that no more events come; those already on their way may still.
  public func cancel() { cancelFollowing() }
}
