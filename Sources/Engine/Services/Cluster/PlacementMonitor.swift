// Applies changes of membership and pinned shards, and releases the shards that have moved to other nodes.
import EngineCore
import Wire

extension Engine {
  /// Applies a new view. Shards that moved away finish their in-flight work and are released. Shards that moved here
  /// are opened on demand.
  package func apply(_ view: ClusterView) { placement?.apply(view, isNew: true) }

  /// Applies the latest view again, because a reason not to serve may have ended.
  package func reapplyView() {
    if let view = services.cluster?.lastView { placement?.apply(view, isNew: false) }
  }

  /// Calls `then` once this node has released every shard that another node owns.
  package func whenLetGo(on executor: any Executor, _ then: @escaping @Sendable () -> Void) {
    guard let placement else { return executor.execute(then) }
    placement.whenReleased(then)
  }

  private var placement: PlacementMonitor? {
    services.cluster.map { PlacementMonitor(engine: self, cluster: $0) }
  }
}

/// Timers and watchers refer to the Engine weakly, so that they do not keep it alive.
package struct PlacementMonitor: Sendable {
  package let engine: Engine
  package let cluster: Cluster

  package init(engine: Engine, cluster: Cluster) {
    self.engine = engine
    self.cluster = cluster
  }

  private var services: OwnerServices { engine.services }

  /// Shorter than the time after which other nodes declare this one dead.
  private static let stallMax = Duration.seconds(2)

  /// Starts watching the pinned shards, the other nodes' heartbeats and stalls, and starts balancing.
  package func start() {
    engine.meta.watch(PinnedShards.bucket) { [weak engine, cluster] change in
      guard let engine else { return }
      Self(engine: engine, cluster: cluster)
        .apply(PinnedShards(decoding: change.value, revision: change.revision))
    }
    // The store serves this list from memory. No watcher needs to be notified at startup.
    if let record = (try? engine.meta.list(PinnedShards.bucket))?.first {
      _ = cluster.apply(PinnedShards(decoding: record.value, revision: record.revision))
    }
    Balancer(engine, cluster).start()
    if let presence = cluster.presence {
      presence.start(meta: engine.meta, time: services.time)
      scheduleHeartbeat(presence)
    }
    watchStalls()
  }

  /// Runs `body` on the first lane after `delay`, unless the Engine has stopped.
  private func schedule(after delay: Duration, _ body: @escaping @Sendable (Self) -> Void) {
    engine.lanes[0].schedule(after: delay) { [weak engine, cluster] in
      if let engine, !engine.hasStopped { body(Self(engine: engine, cluster: cluster)) }
    }
  }

  private func scheduleHeartbeat(_ presence: NodePresence) {
    schedule(after: .seconds(1)) { monitor in
      // Reevaluate the view: a conflicting node may have stopped, or one that started concurrently may have appeared.
      monitor.engine.reapplyView()
      if monitor.cluster.refusal == nil { presence.tick(in: monitor.engine) }
      monitor.scheduleHeartbeat(presence)
    }
  }

  /// Detects a stall of this process, during which other nodes may have taken over its shards and returned them. No
  /// view reports that, so every shard is released and later reopened.
  private func watchStalls() {
    schedule(after: StallDetector.step) { monitor in
      let gap = monitor.cluster.stalls.tick(at: monitor.services.time.monotonic)
      if gap > Self.stallMax { monitor.releaseShards(evenIfHere: true) }
      if monitor.cluster.refusal == nil { monitor.cluster.freshness.tick(in: monitor.engine) }
      monitor.watchStalls()
    }
  }

  func apply(_ view: ClusterView, isNew: Bool) {
    services.log.setNodeCount(view.nodes.count)
    let layout = engine.catalog.layout
    let conflict =
      layout.refusal ?? cluster.presence?.conflict(to: view, at: services.time.monotonic)
      ?? cluster.hold()
    let (format, needsBucket) = (layout.version ?? 0, engine.catalog.ledger.hasTieredStreams)
    let watchers = cluster.apply(view, conflict: conflict, isNew: isNew) { node in
      node.format >= format && (node.hasBucket || !needsBucket)
    }
    guard let watchers else { return }
    if let conflict { services.notice("this node is not serving requests yet: \(conflict)") }
    releaseShards()
    for watcher in watchers { watcher() }
  }

  /// Applies a change of the pinned shards.
  func apply(_ pins: PinnedShards) {
    let before = cluster.pins.pins
    guard let watchers = cluster.apply(pins) else { return }
    releaseShards()
    for watcher in watchers { watcher() }
    for pin in pins.pins where !before.contains(pin) {
      guard let entry = cluster.shards[pin.shard], let stream = entry.stream else { continue }
      cluster.moved(MovedShard(stream: stream, index: entry.shard.index, node: pin.node))
    }
  }

  private func awaitRelease(
    on lane: any Executor, _ done: @escaping @Sendable () -> Void
  ) {
    lane.execute { [self] in
      let isOpen = cluster.shards.filter {
        $0.executor === lane && $0.local.value.owner?.isOpen == true
      }
      .contains { cluster.home(of: $0.shard) != .here }
      guard isOpen else { return done() }
      lane.schedule(after: .milliseconds(10)) { [self] in
        awaitRelease(on: lane, done)
      }
    }
  }

  private func releaseShards(evenIfHere: Bool = false) {
    // Subscriptions stop first, so that their in-flight writes still reach their journals.
    for subscription in engine.subscriptions(prefix: "", after: nil, limit: .max)
    where evenIfHere || cluster.home(of: subscription.journal) != .here {
      services.mailboxes.queue(to: subscription.journal.executor) {
        subscription.local.owner?.moveAway()
      }
    }
    for lane in engine.lanes {
      services.mailboxes.queue(to: lane) { releaseShards(on: lane, evenIfHere: evenIfHere) }
    }
  }

  private func releaseShards(on lane: any Executor, evenIfHere: Bool) {
    let used = cluster.shards.filter { shard in
      guard shard.executor === lane else { return false }
      let local = shard.local.value
      // Any shard of a multi-shard stream may coordinate idempotency keys.
      return local.owner != nil || local.tail != nil || shard.shardCount > 1
        || local.sequences != nil
    }
    for shard in used.map(\.shard).sorted(by: { $0.id < $1.id }) {
      let local = shard.local.value
      if evenIfHere || cluster.home(of: shard) != .here {
        local.owner?.release()
        shard.keyClaims.reset()
        local.sequences?.close()
        local.sequences = nil
      }
      local.tail?.placementChanged()
    }
  }

  func whenReleased(_ then: @escaping @Sendable () -> Void) {
    let all = JoinAll<Void>(engine.lanes.count) { _ in then() }
    for (index, lane) in engine.lanes.enumerated() {
      awaitRelease(on: lane) { all.finish(index) }
    }
  }
}
