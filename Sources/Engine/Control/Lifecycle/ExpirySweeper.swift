// Deletes the streams that have expired, and stores the last use of those with an idle TTL.
import Synchronization
import Wire

/// In a cluster, every node stores the uses that it sees. The owner of a stream's first shard deletes the stream, after
/// every other node has confirmed that it is idle there too.
struct ExpirySweeper: Sendable {
  private static let tick = Duration.milliseconds(100)
  /// The most streams to check per tick, which allows 20,000 per second on a single server.
  private static let sliceMax = (single: 2000, cluster: 100)

  private let engine: Engine
  private var schedule: ExpirySchedule { engine.catalog.expiries }
  private var expiry: ExpiryCheck { ExpiryCheck(engine) }
  private var lane: any Executor { engine.lanes[0] }
  private var time: any TimeSource { engine.services.time }

  init(_ engine: Engine) { self.engine = engine }

  /// Does not keep the Engine alive.
  private struct Timer: Sendable {
    weak let engine: Engine?

    func start() {
      guard let lane = engine?.lanes[0] else { return }
      lane.execute {
        lane.schedule(after: ExpirySweeper.tick) { engine.map(ExpirySweeper.init)?.sweep() }
      }
    }
  }

  static func start(in engine: Engine) {
    PendingWorkCall(engine).serve(Subscription.self) { $0.pendingWork(of: $1, reply: $3) }
    engine.catalog.expiries.start { [timer = Timer(engine: engine)] in timer.start() }
  }

  private func sweep() {
    guard !engine.hasStopped else { return }
    lane.note("deleting expired streams")
    _ = expiry.forgottenAt
    let limit = engine.isClustered ? Self.sliceMax.cluster : Self.sliceMax.single
    for shard in schedule.takeDue(limit: limit) {
      guard let name = shard.streamName,
        let stream = engine.catalog.stream(named: name, incarnation: shard.id.rawValue)
      else { continue }
      check(stream)
    }
  }

  private func check(_ stream: Stream) {
    let untilClose = SilentStreamCloser(engine).check(stream)
    let checkAgain: @Sendable (_ delay: Duration?) -> Void = { [schedule] delay in
      if let delay = delay ?? untilClose {
        schedule.check(stream, after: min(delay, untilClose ?? delay))
      }
    }
    guard let left = expiry.timeLeft(of: stream) else { return checkAgain(nil) }
    guard left <= .zero else { return checkAgain(min(left, renewIfUsed(stream) ?? left)) }
    guard engine.home(of: stream.shards[0]) == .here, !engine.keepsExpiredData(of: stream) else {
      _ = renewIfUsed(stream)
      return checkAgain(ExpiryCheck.retryDelay)
    }
    schedule.countDeletions(1)
    deleteIfUnused(stream) { [schedule] delay in
      schedule.countDeletions(-1)
      checkAgain(delay)
    }
  }

  private func deleteIfUnused(
    _ stream: Stream, then finish: @escaping @Sendable (_ delay: Duration) -> Void
  ) {
    // The survey can take a while, so the uses are checked after it.
    ExpirySurvey.run(stream, in: engine, on: lane) { survey in
      if stream.spec.lifecycle.idleTTL != nil, survey.isWorkInProgress {
        stream.markUsed()
        return finish(ExpiryCheck.retryDelay)
      }
      expiry.askOtherNodes(about: stream) { elsewhere in
        let left = max(elsewhere, expiry.timeLeft(of: stream) ?? .zero)
        guard left <= .zero else { return finish(left) }
        delete(stream, after: survey, on: lane) { _ in finish(ExpiryCheck.retryDelay) }
      }
    }
  }

  /// Deletes this revision of a stream that has expired. Replies with nil if it no longer exists.
  func delete(
    _ stream: Stream, on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    ExpirySurvey.run(stream, in: engine, on: executor) { survey in
      delete(stream, after: survey, on: executor, then: then)
    }
  }

  private func delete(
    _ stream: Stream, after survey: ExpirySurvey, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let shard = stream.shards[0]
    // If the stream was deleted meanwhile, the survey has found only unavailable readers.
    guard engine.stream(named: stream.name) === stream else { return then(nil) }
    shard.use.isExpiring.store(true, ordering: .releasing)
    let fail: @Sendable (CatalogError) -> Void = { error in
      shard.use.isExpiring.store(false, ordering: .releasing)
      switch error {
      case .notFound, .revisionMismatch: then(nil)
      default: then(error)
      }
    }
    survey.store(on: executor) { error in
      if let error { return fail(error) }
      engine.deleteStream(stream.name, ifRevision: stream.revision, force: true, on: executor) {
        result in
        if let error = result.failure { return fail(error) }
        engine.services.meters.streamsExpired.wrappingAdd(1, ordering: .relaxed)
        survey.report(of: stream.name, on: executor)
        then(nil)
      }
    }
  }

  // MARK: Storing the last use

  /// Rewrites `used_at` if the stream was used long after it. Returns the time until this must be checked again
  /// although no request arrives, which is necessary while a reader stays connected.
  private func renewIfUsed(_ stream: Stream) -> Duration? {
    guard let interval = stream.spec.lifecycle.idleTTL.flatMap(IdleDeadline.renewalInterval) else {
      return nil
    }
    let (shard, now, wall) = (stream.shards[0], time.monotonic, time.now)
    // Renewing early leaves time for the write. A stored time in the future means that the clock was set back.
    let due =
      stream.usedAt.isFarAhead(of: wall) ? now : now - (wall - stream.usedAt) + interval * 3 / 4
    shard.use.renewalDue.store(due.milliseconds, ordering: .sequentiallyConsistent)
    let isHeld = shard.use.holders.load(ordering: .sequentiallyConsistent) > 0
    guard let used = isHeld ? now : expiry.lastUse(of: stream), used >= due else {
      return due > now ? due - now : nil
    }
    shard.use.renewalDue.store(.max, ordering: .relaxed)
    engine.storeUse(of: stream, at: wall, on: lane)
    // A successful write changes the entry, which schedules a check anyway.
    return ExpiryCheck.retryDelay
  }
}
