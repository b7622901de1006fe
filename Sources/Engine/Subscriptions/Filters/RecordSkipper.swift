// Moves one subscription past the records that the filter indexes rule out.
import EngineCore
import Wire

/// `leave` must be called before the session ends, and whenever the filter changes.
final class RecordSkipper {
  enum Step {
    /// The fetcher must read and evaluate every record.
    case unindexed
    /// A pass is scheduled when there is more to do.
    case wait
    /// These records may match. The chunk has the first of them, unless they must be read from the log.
    case evaluate(Range<Offset>, FrameChunk?)
  }

  /// The progress of asking a SQL worker for a filter's equalities.
  private enum Analysis {
    case pending(isRetry: Bool)
    /// Every record is evaluated until a retry succeeds, so that the evaluations report a lasting failure.
    case failed(retryAt: Duration)
    /// The keys are nil if the filter cannot be indexed.
    case finished(FilterKeys?)
  }

  private static let retryDelay = Duration.seconds(1)

  private let session: DispatchSession
  private let owner: SubscriptionOwner
  /// One member for each shard, or none if the filter cannot be indexed. Nil until a step has its keys.
  private var members: [FilterIndex.Member]?
  /// Outlasts `leave`, so that a subscription rejoins its indexes without a worker.
  private var analysis: (filter: FilterSpec, state: Analysis)?

  init(_ session: DispatchSession) { (self.session, owner) = (session, session.owner) }

  var isMember: Bool { members?.isEmpty == false }

  /// For each shard, the offset from which no record matches so far, if the subscription is waiting for one.
  var waitingOffsets: [Offset?] {
    (members ?? []).enumerated().map { shard, member in
      member.isWaiting ? session.dispatcher.fetchWindow(CursorID(UInt32(shard)))?.offset : nil
    }
  }

  /// Sets `members` if the filter's keys are known, and otherwise requests them.
  /// - Returns: False while the subscription should wait for them. Thousands of subscriptions that start together
  ///   would otherwise each read and evaluate their backlog.
  private func join(now: Duration) -> Bool {
    let spec = owner.subscription.spec
    // A changed filter applies to all records that are not due yet, so a delay rules out skipping ahead.
    guard spec.delay == nil, let filter = spec.filter, filter.condition != nil else {
      members = []
      return true
    }
    guard let analysis, analysis.filter == filter else {
      analyze(filter, isRetry: false)
      return false
    }
    switch analysis.state {
    case .pending(let isRetry): return isRetry
    case .failed(let retryAt): if retryAt <= now { analyze(filter, isRetry: true) }
    case .finished(nil): members = []
    case .finished(let keys?):
      members = session.stream.shards.map { FilterIndex.join($0, keys, for: self, session) }
    }
    return true
  }

  private func analyze(_ filter: FilterSpec, isRetry: Bool) {
    analysis = (filter, .pending(isRetry: isRetry))
    let runner = FilterRunner(session.engine, on: owner.executor, reading: session.stream)
    runner.findEqualities(in: filter) { [self] outcome in
      guard session.isOpen, analysis?.filter == filter else { return }
      switch outcome {
      case .success(let equalities):
        analysis = (filter, .finished(FilterKeys(equalities.inBothTypes)))
      case .failure:
        analysis = (filter, .failed(retryAt: owner.services.time.monotonic + Self.retryDelay))
      }
      owner.schedulePass()
    }
  }

  /// Skips as many of the shard's records as possible.
  func step(in shard: Shard, _ now: Instants) -> Step {
    if members == nil, !join(now: now.monotonic) { return .wait }
    guard isMember, let member = members?[shard.index] else { return .unindexed }
    let (cursor, wasWaiting) = (CursorID(UInt32(shard.index)), member.isWaiting)
    defer { if member.isWaiting != wasWaiting { owner.stats.markFloorsMoved() } }
    while let start = session.dispatcher.fetchWindow(cursor)?.offset {
      guard var run = member.index.candidates(for: member, from: start) else { return .unindexed }
      skip(shard.index, to: run.lowerBound)
      guard let next = session.dispatcher.fetchWindow(cursor)?.offset, next <= run.lowerBound else {
        continue
      }
      if next < run.lowerBound {
        // This record has a retry state from an earlier filter, which only an evaluation settles.
        member.stopWaiting()
        run = next..<(next + 1)
      }
      guard run.isEmpty else { return .evaluate(run, member.index.records(run)) }
      // The end of a closed stream and an empty response both wait for the records that are still in flight.
      let isAwaited =
        session.stream.isClosed
        || owner.consumers.queue.nextExpiry.map { $0 <= now.monotonic } == true
      if isAwaited, next < shard.tail { member.index.awaitTail(member) }
      break
    }
    return .wait
  }

  private func skip(_ shard: Int, to end: Offset) {
    if session.dispatcher.skipUnmatched(inShard: shard, to: end) { owner.stats.markFloorsMoved() }
  }

  /// Skips the records that arrived while the subscription was waiting. This writes nothing, unless they were trimmed.
  func catchUp() {
    guard let members, session.isOpen, !session.isSeeking else { return }
    for (shard, member) in zip(session.stream.shards, members) {
      skip(shard.index, to: member.skippableEnd)
      if let first = session.dispatcher.scheduler.cursors[shard.index].skipped.ranges.first,
        first.lowerBound < shard.earliest || shard.finalTail != nil,
        session.dispatcher.saveSkipped()
      {
        owner.schedulePass()
      }
    }
  }

  /// Journals the current position.
  func save() {
    catchUp()
    if session.dispatcher.saveSkipped() { owner.schedulePass() }
  }

  func wake() {
    owner.stats.markFloorsMoved()
    owner.schedulePass()
  }

  /// Leaves later records unsettled, because no consumer is waiting for them and the filter may still change.
  func stopWaiting() {
    for member in members ?? [] where member.isWaiting {
      member.stopWaiting()
      wake()
    }
  }

  func leave() {
    stopWaiting()
    save()
    for member in members.take() ?? [] { member.index.remove(member) }
  }
}
