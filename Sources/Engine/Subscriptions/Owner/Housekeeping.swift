// An active owner's periodic work: publishes statistics, and releases idle consumers, live tails and finally all state.

final class Housekeeping {
  private static let publishInterval = Duration.milliseconds(250)

  /// The time at which `run` next has work.
  private(set) var due: Duration?

  private unowned let owner: SubscriptionOwner
  /// The time since which the subscription has had no consumers.
  private var unusedSince: Duration?
  private var lastSweep = Duration.zero

  init(_ owner: SubscriptionOwner) { self.owner = owner }

  private var sweepInterval: Duration { owner.tuning.idleMax / 12 }

  func reset() { (due, unusedSince) = (nil, nil) }

  /// Does the work that is due, and updates `due`. The owner calls this at the end of each pass.
  func run(at time: Duration) {
    if let due, due <= time {
      self.due = nil
      doDueWork(at: time)
    }
    guard let active = owner.active else { return }
    if owner.stats.hasChanges { due.lower(to: time + Self.publishInterval) }
    due.lower(to: active.fetcher.idleSince.map { $0 + owner.tuning.followingIdleMax })
    if owner.consumers.registry.hasPullers { due.lower(to: time + sweepInterval) }
    unusedSince = owner.consumers.isEmpty ? unusedSince ?? time : nil
    due.lower(to: unusedSince.map { $0 + owner.tuning.idleMax })
  }

  private func doDueWork(at time: Duration) {
    if owner.stats.hasChanges { owner.stats.publish() }
    if let active = owner.active, let since = active.fetcher.idleSince,
      since + owner.tuning.followingIdleMax <= time
    {
      active.fetcher.stopFollowing()
      active.session.cache.clear()
    }
    if time - lastSweep >= sweepInterval {
      lastSweep = time
      owner.consumers.removeIdleConsumers(lastSeenBy: time - owner.tuning.idleMax)
    }
    if let unusedSince, unusedSince + owner.tuning.idleMax <= time { owner.unloadIfUnused() }
  }
}
