// Decides when this node removes erased records from the shards that it owns, and stores the progress.
import NIOCore
import Wire

/// Confined to the first lane. Each stream with unfinished erasures has one task. A node without such streams has no
/// timer.
///
/// Invariants: each task in `known` is either sleeping, ready or running. At most `streamsAtOnce` are running.
final class ErasureDriver {
  private struct StreamTask: Sendable {
    let name: String
    let incarnation: UInt64
    /// The latest erasure of the current batch. Later ones wait for the next batch, so that files are rewritten rarely.
    var target: UInt64 = 0
    /// The number of rounds for `target`.
    var rounds = 0
    /// The tails at startup on a single server, until the erasures have been limited to them.
    var recoveredTails: [Offset]?
    /// Whether this round has already asked the readers for which delete records are kept.
    var hasAskedReaders = false
  }

  private static let streamsAtOnce = 8
  private static let shardsAtOnce = 8
  private static let backoff = Backoff(from: .milliseconds(250), upTo: .seconds(30))

  private weak var engine: Engine?
  private let executor: any Executor
  /// The incarnations of the streams that have a task.
  private var known: Set<UInt64> = []
  private var sleeping: [UInt64: (task: StreamTask, timer: ScheduledJob)] = [:]
  private var ready = CircularBuffer<StreamTask>()
  private var running = 0

  private init(_ engine: Engine) {
    self.engine = engine
    executor = engine.lanes[0]
  }

  private var confined: Confined<ErasureDriver> { Confined(self, to: executor) }

  /// Call this before the Engine accepts appends.
  static func start(in engine: Engine) {
    let driver = ErasureDriver(engine).confined
    engine.catalog.erasures.added.watcher = { stream in
      driver.executor.execute { driver.value.add(stream, recoveredTails: nil) }
    }
    for stream in engine.streamsWithPendingErasures {
      let tails = engine.isClustered ? nil : stream.shards.map(\.tail)
      driver.executor.execute { driver.value.add(stream, recoveredTails: tails) }
    }
  }

  private func add(_ stream: Stream, recoveredTails: [Offset]?) {
    guard known.insert(stream.incarnation).inserted else { return wake(stream.incarnation) }
    ready.append(
      StreamTask(name: stream.name, incarnation: stream.incarnation, recoveredTails: recoveredTails)
    )
    startReady()
  }

  private func wake(_ incarnation: UInt64) {
    guard let (task, timer) = sleeping.removeValue(forKey: incarnation) else { return }
    timer.cancel()
    ready.append(task)
    startReady()
  }

  private func startReady() {
    while let engine, !engine.hasStopped, running < Self.streamsAtOnce, let task = ready.popFirst()
    {
      guard let stream = engine.catalog.stream(named: task.name, incarnation: task.incarnation),
        let erasures = stream.erasures, !erasures.isFinished
      else {
        known.remove(task.incarnation)
        continue
      }
      running += 1
      run(task, stream, erasures, engine)
    }
    if Invariants.isEnabled { checkInvariants() }
  }

  private func checkInvariants() {
    precondition((0...Self.streamsAtOnce).contains(running), "\(running) erasure tasks are running")
    precondition(
      known.count == sleeping.count + ready.count + running,
      "an erasure task was lost or duplicated")
  }

  private func run(
    _ start: StreamTask, _ stream: Stream, _ erasures: StreamErasures, _ engine: Engine
  ) {
    let (driver, executor, time) = (confined, executor, engine.catalog.time)
    if let tails = start.recoveredTails {
      let stored: CatalogReply<Stream> = { result in
        var task = start
        if case .success = result { task.recoveredTails = nil } else { task.rounds += 1 }
        executor.execute { [task] in driver.value.pause(task) }
      }
      return engine.changeErasures(of: stream, on: executor, reply: stored) { $0.clamp(to: tails) }
    }
    if !start.hasAskedReaders, erasures.removableThrough < erasures.generation,
      engine.home(of: stream.shards[0]) == .here
    {
      return engine.releaseDeletes(of: stream, on: executor) {
        executor.execute { driver.value.resume(start) }
      }
    }
    var next = start
    next.hasAskedReaders = false
    if timeUntilBatch(of: start) == .zero { (next.target, next.rounds) = (erasures.generation, 0) }
    next.rounds += 1
    let task = next
    let finish: @Sendable () -> Void = { executor.execute { driver.value.pause(task) } }
    let target = min(task.target, erasures.removableThrough)
    let shards = stream.shards.filter {
      max(erasures.scrubbed[$0.index], erasures.completedThrough) < target
        && engine.home(of: $0) == .here
    }
    guard !shards.isEmpty else { return finish() }
    let scrubs = shards.map {
      ShardScrub(engine: engine, shard: $0, erasures: erasures, target: target)
    }
    let store = executor.confine { (results: [ShardScrub.Progress]) in
      engine.erasureList.secure(stream, on: executor) { unlisted in
        // Progress that cannot be stored is found again in the next round.
        engine.changeErasures(of: stream, on: executor, reply: { _ in finish() }) { erasures in
          for (shard, result) in zip(shards, results) {
            erasures.record(
              shard: shard.index, scrubbedThrough: unlisted == nil ? result.through : 0,
              waitingFor: result.failure?.description ?? unlisted, now: time.now)
          }
        }
      }
    }
    gatherInBatches(
      scrubs, of: Self.shardsAtOnce, on: { _ in executor }, each: { $0.start(reply: $1) },
      then: store)
  }

  /// Continues a round with the stream's new revision.
  private func resume(_ task: StreamTask) {
    var next = task
    next.hasAskedReaders = true
    running -= 1
    ready.append(next)
    startReady()
  }

  /// Returns the time until the first erasure after the current batch is due, or nil if there is none.
  private func timeUntilBatch(of task: StreamTask) -> Duration? {
    guard let engine,
      let stream = engine.catalog.stream(named: task.name, incarnation: task.incarnation),
      let oldest = stream.erasures?.pending.first(where: { $0.summary.id > task.target })?.summary
    else { return nil }
    let now = engine.catalog.time.now
    // A clock that has stepped back must not delay the removal.
    if oldest.requestedAt.isFarAhead(of: now) { return .zero }
    // The erasures in a view finish only after those in its stream.
    if stream.view?.spec.erasures.isCrowded == true,
      task.target <= stream.erasures?.completedThrough ?? 0
    {
      return .zero
    }
    return max(.zero, engine.settings.eraseInterval - (now - oldest.requestedAt))
  }

  /// A task continues while other nodes have work left, because their shards may move here.
  private func pause(_ task: StreamTask) {
    running -= 1
    var delay = Self.backoff.delay(afterFailures: task.rounds)
    if task.recoveredTails == nil, let due = timeUntilBatch(of: task) { delay = min(delay, due) }
    let driver = confined
    let timer = executor.schedule(after: delay) { driver.value.wake(task.incarnation) }
    sleeping[task.incarnation] = (task, timer)
    startReady()
  }
}
