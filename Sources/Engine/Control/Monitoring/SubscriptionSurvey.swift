// Summarizes the lag and health of many subscriptions at once, on the node that owns them.
import Wire

extension Engine {
  /// Replies on any thread with one element per subscription. An element is nil if this node does not own the
  /// subscription, its stream was deleted, or its state could not be loaded in time.
  package func summaries(
    of subscriptions: [Subscription], on executor: any Executor,
    reply: @escaping @Sendable ([SubscriptionSummary?]) -> Void
  ) {
    settings.background { [self] in
      var streams: [UInt64: Stream] = [:]
      let owned = subscriptions.indices.filter { index in
        guard home(of: subscriptions[index].journal) == .here,
          let stream = source(of: subscriptions[index])
        else { return false }
        streams[stream.incarnation] = stream
        return true
      }
      views(of: Array(streams.values), on: executor) { [self] views in
        SubscriptionSurvey(engine: self, subscriptions: subscriptions, views: views).run(
          owned.filter { views[subscriptions[$0].spec.streamIncarnation] != nil },
          known: Array(repeating: nil, count: subscriptions.count), reply: reply)
      }
    }
  }

  /// Replies with the current offsets of each stream by incarnation, omitting streams with an unreported shard.
  private func views(
    of streams: [Stream], on executor: any Executor,
    reply: @escaping @Sendable ([UInt64: [ShardView]]) -> Void
  ) {
    ShardSurvey(engine: self).run(streams.flatMap(\.shards), on: executor) { facts, _ in
      var views: [UInt64: [ShardView]] = [:]
      var facts = facts[...]
      for stream in streams {
        let view = zip(stream.shards, facts).compactMap { shard, facts in
          facts.contents.map {
            ShardView(
              earliest: $0.summary.earliest, tail: $0.summary.tail, knownTime: shard.view.knownTime)
          }
        }
        facts = facts.dropFirst(stream.shards.count)
        if view.count == stream.shards.count { views[stream.incarnation] = view }
      }
      reply(views)
    }
  }
}

/// Reads the state that the subscriptions already have. A pass starts to load whatever is missing, and a later pass
/// collects it.
private struct SubscriptionSurvey: Sendable {
  private typealias Found = [(index: Int, summary: SubscriptionSummary?)]

  private static let passesMax = 6
  private static let passInterval = Duration.milliseconds(100)
  /// The number of subscriptions that one job summarizes, so that a lane is never blocked for long.
  private static let sliceMax = 100

  let engine: Engine
  let subscriptions: [Subscription]
  let views: [UInt64: [ShardView]]

  func run(
    _ pending: [Int], known: [SubscriptionSummary?], pass: Int = 1,
    reply: @escaping @Sendable ([SubscriptionSummary?]) -> Void
  ) {
    guard !pending.isEmpty else { return reply(known) }
    let all = JoinAll<Found>(engine.lanes.count) { found in
      var known = known
      for (index, summary) in found.joined() { known[index] = summary }
      let unresolved = pending.filter { known[$0]?.lacksAge ?? true }
      guard !unresolved.isEmpty, pass < Self.passesMax, !engine.hasStopped else {
        return reply(known)
      }
      engine.lanes[0].schedule(after: Self.passInterval) { [known] in
        // A node with more idle subscriptions than these passes can load reports the others in a later survey.
        run(Array(unresolved.prefix(2000)), known: known, pass: pass + 1, reply: reply)
      }
    }
    for (number, lane) in engine.lanes.enumerated() {
      let indexes = pending.filter { subscriptions[$0].journal.executor === lane }
      let work = Confined(LaneWork(indexes[...]), to: lane)
      lane.execute { summarizeSlice(work) { all.finish(number, $0) } }
    }
  }

  /// The progress of one pass on one lane.
  private final class LaneWork {
    var remaining: ArraySlice<Int>
    var found: Found = []
    /// The number of subscriptions that may still be loaded, and of timestamps that may still be looked up.
    var wakesLeft = 256
    var readsLeft = Engine.statsReadsMax

    init(_ indexes: ArraySlice<Int>) { remaining = indexes }
  }

  private func summarizeSlice(
    _ confined: Confined<LaneWork>, then: @escaping @Sendable (Found) -> Void
  ) {
    let work = confined.value
    confined.executor.note("summarizing subscriptions")
    for index in work.remaining.prefix(Self.sliceMax) {
      work.found.append((index, summary(of: subscriptions[index], work)))
    }
    work.remaining = work.remaining.dropFirst(Self.sliceMax)
    guard !work.remaining.isEmpty else { return then(work.found) }
    // SwiftNIO runs all due tasks before it polls its sockets, so only a delayed task lets it poll.
    confined.executor.schedule(after: .microseconds(10)) { summarizeSlice(confined, then: then) }
  }

  private func summary(of subscription: Subscription, _ work: LaneWork) -> SubscriptionSummary? {
    guard let stream = engine.source(of: subscription), let view = views[stream.incarnation],
      engine.home(of: subscription.journal) == .here
    else { return nil }
    let owner = subscription.local.owner as? SubscriptionOwner
    owner?.stats.refresh()
    let stats = subscription.local.stats
    // Only a single server knows the tail of a journal without opening it.
    if !engine.isClustered, subscription.journal.tail == .zero {
      stats.begin(subscription.spec.startPlaces)
    }
    let blockedBy = owner.flatMap { SubscriptionInspector(owner: $0).blocker }
    let filterFailure = owner?.active?.filter.failure
    guard let snapshot = stats.snapshot,
      blockedBy != nil || filterFailure != nil || isCurrent(snapshot, owner, view),
      let backlog = engine.backlog(of: subscription, in: stream, view, readsLeft: &work.readsLeft)
    else {
      if work.wakesLeft > 0 { engine.wake(subscription) }
      work.wakesLeft -= 1
      return nil
    }
    var summary = SubscriptionSummary(
      backlog: backlog, inFlight: snapshot.inFlight, counts: snapshot.counts,
      consumers: owner?.consumers.registry.count ?? 0, blockedBy: blockedBy,
      filterFailure: filterFailure, failures: owner?.stats.failures)
    let trend = owner?.stats.trend ?? SubscriptionTrend()
    summary.stalledSince = stats.oldestTimes(view).map { shard, time in
      max(
        time + (subscription.spec.delay ?? .zero),
        trend.unchangedSince(shard) ?? subscription.createdAt)
    }.min()
    summary.isLagGrowing = trend.isGrowing(backlog: backlog.records)
    summary.missedAt = trend.missedAt
    summary.filterMistake = owner?.stats.filterDiagnostics.reasonForNoMatches
    return summary
  }

  /// Whether `snapshot` can be used without loading the subscription.
  private func isCurrent(
    _ snapshot: SubscriptionStats.Snapshot, _ owner: SubscriptionOwner?, _ view: [ShardView]
  ) -> Bool {
    if owner?.active != nil { return true }
    // Another node may have owned the subscription since the snapshot, or a trim may have passed a floor.
    return owner?.stats.placement == engine.services.cluster?.placement && owner?.backoff == nil
      && !zip(snapshot.floors, view).contains { $0 < $1.earliest }
  }
}
