// A node's monitoring state, and the timer that samples it.
import Engine
import NIOPosix
import Synchronization
import Wire

final class Monitor: Sendable {
  let history = Mutex(NodeHistory())
  let storageTrend = Mutex(StorageTrend())
  let problems = NodeProblems()
  let inboxOnsets = Mutex(ProblemOnsets())
  private let homes = Mutex<(version: Int, ownership: Engine.Ownership, homes: ShardOwnership)?>(
    nil)

  /// The ownership counts. They are cached, because counting visits every shard and dashboards poll them.
  func shardOwnership(_ engine: Engine, here: NodeID) -> ShardOwnership {
    let (version, ownership) = (engine.catalogVersion, engine.ownership)
    // The reason why a node is not serving can change without a change of `ownership`.
    if let known = homes.withLock({ $0 }), known.version == version, known.ownership == ownership,
      ownership.isServing
    {
      return known.homes
    }
    let counted = ShardOwnership(engine, here: here)
    homes.withLock { $0 = (version, ownership, counted) }
    return counted
  }
}

extension Gateway {
  /// Starts to sample rates for statistics and to check failing shards. Blocks. Call it once, before serving requests.
  package func startMonitoring(on executor: any Executor) {
    scheduleSample(ActivitySampler(engine), on: executor, after: .zero)
    engine.shardHealth.start(in: engine)
    do { try engine.expiryLosses.load() } catch {
      logger.error("the stored losses cannot be read, and are not listed until a restart: \(error)")
    }
  }

  /// Samples are recorded at multiples of the interval on the wall clock, so that those of different nodes line up.
  /// - Parameter delay: The minimum delay, which prevents a second sample if a timer fires slightly early.
  private func scheduleSample(
    _ sampler: ActivitySampler, on executor: any Executor, after delay: Duration
  ) {
    let interval = RecentAppends.interval.milliseconds
    let remainder = interval - (clock.now + delay).milliseconds % interval
    executor.schedule(after: delay + .milliseconds(remainder)) { [weak self] in
      guard let self else { return }
      scheduleSample(sampler, on: executor, after: .seconds(1))
      NIOThreadPool.singleton.submit { _ in self.takeSample(sampler, on: executor) }
    }
  }

  private func takeSample(_ sampler: ActivitySampler, on executor: any Executor) {
    guard let activity = sampler.sample() else { return }
    let (served, delivered) = (metrics.served, engine.delivered)
    let freeBytes = engine.storeMetrics.freeBytes
    monitor.history.withLock {
      $0.add(
        activity, readRecords: served.records + delivered.records,
        readBytes: served.bytes + delivered.bytes, freeBytes: freeBytes, at: clock.monotonic)
    }
    if let freeBytes { sampleSizes(freeBytes: freeBytes, on: executor) }
    // Checking now gives a problem an accurate start time, even if no client asks until much later.
    _ = monitor.problems.ofServer(self)
    quotaRejections.expire(at: clock.now)
    for log in rejections.streams + [rejections.tokens] { log.expire(at: clock.now) }
  }

  private func sampleSizes(freeBytes: Int, on executor: any Executor) {
    let now = clock.monotonic
    guard monitor.storageTrend.withLock({ $0.isDue(at: now) }) else { return }
    var search = StreamSearch(scopes: .everything, limit: StorageTrend.streamsMax)
    (search.order, search.isDescending, search.includesStats) = (
      .column(.bytes, skipping: 0), true, true
    )
    search.run(in: engine, on: executor) { [monitor] page in
      let sizes = Dictionary(page.rows.map { ($0.stream.name, $0.stats?.bytes ?? 0) }) { $1 }
      monitor.storageTrend.withLock { $0.add(freeBytes: freeBytes, sizes: sizes, at: now) }
    }
  }
}

extension [MetricSample] {
  func values(of name: String) -> [Double] { filter { $0.name == name }.map(\.value) }

  /// The free disk space, or in a cluster the space below the closest NATS limit.
  var freeBytes: Int? {
    // Each lane measures the disk at its own checkpoints, so the lowest value is the safest.
    (values(of: "millrace_store_free_bytes") + values(of: "millrace_cluster_log_available_bytes"))
      .min().map { Int(Swift.min(Swift.max($0, 0), 9e18)) }
  }
}
