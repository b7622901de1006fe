// Manages the webhook runners: creates one for each webhook subscription, updates it, and drains it at shutdown.
import Engine
import HTTPTransport
import Logging
import NIOCore
import Synchronization
import Wire

package final class Webhooks: Sendable {
  private let services: WebhookServices
  private let slots = Mutex<[UInt64: WebhookSlot]>([:])
  private let random: Mutex<Random>
  private let isStopping = Atomic<Bool>(false)

  /// - Parameter seed: seeds the retry jitter, and should differ between processes.
  package init(
    engine: Engine, client: OutboundClient, clock: any TimeSource, logger: Logger, seed: UInt64
  ) {
    services = WebhookServices(
      engine: engine, client: client, clock: clock, logger: logger, totals: WebhookTotals())
    random = Mutex(Random(seed: seed))
  }

  /// Starts the runners of all existing webhooks in batches, and then follows subscription changes.
  package func start(on executor: any Executor) {
    services.engine.watchSubscriptions { [weak self] in self?.receive($0) }
    // Each node delivers only for the subscriptions that it owns.
    services.engine.watchPlacement { [weak self, executor] in
      guard let self else { return }
      executor.execute { self.start(on: executor, after: nil) }
    }
    executor.execute { [weak self, executor] in self?.start(on: executor, after: nil) }
  }

  private func start(on executor: any Executor, after: String?) {
    let slice = services.engine.subscriptions(prefix: "", after: after, limit: Self.startSlice)
    for subscription in slice { update(subscription) }
    guard slice.count == Self.startSlice, let last = slice.last else { return }
    executor.execute { [weak self, executor] in self?.start(on: executor, after: last.name) }
  }

  /// The subscriptions processed per task, so that starting many does not block an event loop.
  private static let startSlice = 100

  private func receive(_ change: SubscriptionChange) {
    switch change {
    case .created(let subscription), .changed(let subscription): update(subscription)
    case .deleted(let subscription):
      guard let slot = slots.withLock({ $0.removeValue(forKey: subscription.incarnation) }) else {
        return
      }
      slot.executor.execute {
        slot.holder.value.runner?.end()
        slot.holder.value.runner = nil
      }
    }
  }

  private func update(_ subscription: Subscription) {
    guard let slot = slot(for: subscription) else { return }
    let services = services
    slot.executor.execute { [isStopping = isStopping.load(ordering: .acquiring)] in
      let holder = slot.holder.value
      if isStopping { return }
      guard services.engine.home(of: subscription.journal) == .here else {
        holder.runner?.end()
        holder.runner = nil
        return
      }
      if let runner = holder.runner {
        // The initial scan may report a subscription after a newer change to it.
        guard runner.subscription.revision <= subscription.revision else { return }
        return runner.update(to: subscription)
      }
      let runner = WebhookRunner(
        subscription, services, metrics: slot.metrics, random: slot.random)
      holder.runner = runner
      runner.update(to: subscription)
    }
  }

  /// Returns a webhook's slot, creating it if necessary. Returns nil for a subscription that has never been a webhook.
  private func slot(for subscription: Subscription) -> WebhookSlot? {
    let seed = random.withLock { $0.next() }
    return slots.withLock { slots in
      if let slot = slots[subscription.incarnation] { return slot }
      guard subscription.spec.webhook != nil else { return nil }
      let slot = WebhookSlot(subscription, random: Random(seed: seed))
      slots[subscription.incarnation] = slot
      return slot
    }
  }

  /// Calls `body` on the subscription's executor with its runner, or with nil if it has none.
  package func withRunner(
    of subscription: Subscription, _ body: @escaping @Sendable (WebhookRunner?) -> Void
  ) {
    let executor = subscription.journal.executor
    if slots.withLock({ $0[subscription.incarnation] }) == nil {
      // A subscription is visible shortly before its creation is announced. If it has been deleted meanwhile, that
      // notification has already passed, so remove the slot here.
      update(subscription)
      let known = services.engine.subscription(named: subscription.name)
      if known?.incarnation != subscription.incarnation { receive(.deleted(subscription)) }
    }
    guard let slot = slots.withLock({ $0[subscription.incarnation] }) else {
      return executor.run { body(nil) }
    }
    // Always enqueue, because the task that creates the runner may be queued on this same thread.
    executor.execute {
      guard let runner = slot.holder.value.runner else { return body(nil) }
      runner.afterFirstLoad { body(runner) }
    }
  }

  package var metrics: [MetricSample] {
    let webhooks = slots.withLock { Array($0.values) }.sorted { $0.name < $1.name }
    return services.totals.samples(webhooks.map { ($0.name, $0.metrics) })
  }

  /// Starts no more requests, and returns once those in flight are settled or `grace` has passed. Requests that are
  /// still in flight are then aborted, and their records are redelivered after the next start.
  package func drain(within grace: Duration, on executor: any Executor) async {
    isStopping.store(true, ordering: .releasing)
    let slots = slots.withLock { Array($0.values) }
    let latch = Latch(count: slots.count)
    await withCheckedContinuation { continuation in
      latch.whenOpen { continuation.resume() }
      for slot in slots {
        slot.executor.execute {
          guard let runner = slot.holder.value.runner else { return latch.countDown() }
          runner.drain { latch.countDown() }
        }
      }
      executor.schedule(after: grace) { latch.open() }
    }
    services.client.stop()
  }
}

/// Holds a webhook's runner and metrics for the lifetime of its subscription.
private final class WebhookSlot: Sendable {
  final class Holder {
    var runner: WebhookRunner?
  }
  let name: String
  let metrics = WebhookMetrics()
  let holder: Confined<Holder>
  let random: Random
  var executor: any Executor { holder.executor }

  init(_ subscription: Subscription, random: Random) {
    name = subscription.name
    self.random = random
    holder = Confined(Holder(), to: subscription.journal.executor)
  }
}

/// Opens once, when its count reaches zero or `open` is called.
private final class Latch: Sendable {
  private struct State {
    var count: Int
    var isOpen = false
    var action: (@Sendable () -> Void)?
  }
  private let state: Mutex<State>

  init(count: Int) { state = Mutex(State(count: count)) }

  func whenOpen(_ action: @escaping @Sendable () -> Void) {
    state.withLock { $0.action = action }
    change { _ in }
  }

  func countDown() { change { $0.count -= 1 } }
  func open() { change { $0.count = 0 } }

  private func change(_ change: (inout State) -> Void) {
    let action: (@Sendable () -> Void)? = state.withLock { state in
      change(&state)
      guard state.count <= 0, !state.isOpen else { return nil }
      state.isOpen = true
      return state.action
    }
    action?()
  }
}
