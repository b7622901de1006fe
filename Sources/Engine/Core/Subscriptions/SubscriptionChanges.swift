// Notifies a subscription's owner, its journal and one watcher when the subscription is created, changed or deleted.

package enum SubscriptionChange: Sendable {
  case created(Subscription)
  case changed(Subscription)
  case deleted(Subscription)

  init?(_ before: Subscription?, _ now: Subscription?) {
    switch (before, now) {
    case (nil, let now?): self = .created(now)
    case (_?, let now?): self = .changed(now)
    case (let before?, nil): self = .deleted(before)
    case (nil, nil): return nil
    }
  }
}

final class SubscriptionChanges: Sendable {
  typealias Watcher = @Sendable (SubscriptionChange) -> Void
  private let services: OwnerServices
  private let box = WatcherBox<Watcher>()

  init(_ services: OwnerServices) { self.services = services }

  func watch(_ watcher: @escaping Watcher) { box.watcher = watcher }

  /// Call this from any thread after the change is durable, and in order for each subscription.
  func announce(_ change: SubscriptionChange) {
    switch change {
    case .created: break
    case .changed(let subscription):
      // Changes from different threads may arrive out of order, so the owner compares their revisions.
      services.mailboxes.queue(to: subscription.journal.executor) {
        subscription.local.owner?.changed(to: subscription)
      }
    case .deleted(let subscription):
      let journal = subscription.journal
      journal.publishRemoved()
      services.mailboxes.queue(to: journal.executor) { [services] in
        subscription.local.owner?.delete()
        subscription.local.owner = nil
        services.end(journal)
      }
    }
    box.watcher?(change)
  }
}

extension Engine {
  /// Calls `watcher`, from any thread, after each subscription is created, changed or deleted. Changes to one name
  /// arrive in order. A later call replaces the watcher.
  package func watchSubscriptions(_ watcher: @escaping @Sendable (SubscriptionChange) -> Void) {
    subscriptionChanges.watch(watcher)
  }
}
