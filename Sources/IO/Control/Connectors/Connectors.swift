// Owns the runners of all connectors, and keeps them in sync with the catalog.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

/// The operator's configuration for running connectors.
package struct ConnectorSetup: Sendable {
  package var types: ConnectorTypes
  package var vault: ConfigurationVault
  package var processes: ProcessHost
  package var specifications: SpecificationCache
  package init(
    types: ConnectorTypes, vault: ConfigurationVault, processes: ProcessHost,
    specifications: SpecificationCache
  ) {
    self.types = types
    self.vault = vault
    self.processes = processes
    self.specifications = specifications
  }
}

package final class Connectors: Sendable {
  /// Holds a connector's runner while the connector runs on this node.
  private final class Slot: Sendable {
    final class Holder {
      var runner: ConnectorRunner?
    }
    let holder: Confined<Holder>
    init(_ connector: Connector) { holder = Confined(Holder(), to: connector.journal.executor) }
  }

  let services: ConnectorServices
  private let slots = Mutex<[UInt64: Slot]>([:])
  private let random: Mutex<Random>
  private let isStopping = Atomic<Bool>(false)
  /// The number of check and discover commands that are running for clients.
  let commandsRunning = Atomic<Int>(0)

  package var types: ConnectorTypes { services.programs.types }

  /// - Parameters:
  ///   - eventLoop: Returns the event loop of one of the Engine's executors.
  ///   - seed: Seeds the backoff jitter, and should differ between processes.
  package init(
    _ setup: ConnectorSetup, engine: Engine, clock: any TimeSource, logger: Logger, seed: UInt64,
    eventLoop: @escaping @Sendable (any Executor) -> any EventLoop
  ) {
    services = ConnectorServices(
      engine: engine,
      programs: ConnectorPrograms(
        registry: TypeRegistry(setup.types, clock: clock, logger: logger), host: setup.processes,
        cache: setup.specifications, clock: clock),
      vault: setup.vault,
      clock: clock, logger: logger, totals: ConnectorTotals(), eventLoop: eventLoop)
    random = Mutex(Random(seed: seed))
  }

  /// Call it before `start`.
  package func readViews(through queries: Queries) {
    services.views.queries = queries
    queries.provideSourceProgress { [weak self] connector, streams, reply in
      guard let self else { return reply(nil) }
      withRunner(of: connector) { $0?.findProgress(in: streams, reply: reply) ?? reply(nil) }
    }
  }

  /// Starts all existing connectors and watches for changes.
  package func start() {
    for file in types.unread {
      services.logger.warning(
        "ignoring a file in the connector types directory because it is not named NAME.json",
        metadata: ["file": "\(file)"])
    }
    services.engine.watchConnectors { [weak self] before, now in
      if let now { self?.update(now) } else if let before { self?.remove(before) }
    }
    services.engine.watchPlacement { [weak self] in self?.updateAll() }
    updateAll()
  }

  private func updateAll() {
    for connector in services.engine.connectors(prefix: "", after: nil, limit: .max) {
      update(connector)
    }
  }

  private func update(_ connector: Connector) {
    guard let settings = ConnectorSettings(connector.spec.settings) else {
      return services.logger.error(
        "could not read a connector's settings; the connector will not run",
        metadata: ["connector": "\(connector.name)"])
    }
    let slot = slots.withLock { slots in
      let slot = slots[connector.incarnation] ?? Slot(connector)
      slots[connector.incarnation] = slot
      return slot
    }
    let seed = random.withLock { $0.next() }
    slot.holder.executor.execute { [services, isStopping = isStopping.load(ordering: .acquiring)] in
      let holder = slot.holder.value
      if isStopping { return }
      guard services.engine.home(of: connector.journal) == .here else {
        // The connector belongs to another node.
        let runner = holder.runner
        holder.runner = nil
        runner?.finish { withExtendedLifetime(runner) {} }
        return
      }
      var settings = settings
      if services.engine.replacement.hasHappened { settings.isPaused = true }
      if let runner = holder.runner {
        // The initial listing can arrive after a newer change.
        guard runner.connector.revision <= connector.revision else { return }
        return runner.update(to: connector, settings)
      }
      let runner = ConnectorRunner(connector, settings, services, random: Random(seed: seed))
      holder.runner = runner
      runner.start()
    }
  }

  private func remove(_ connector: Connector) {
    guard let slot = slots.withLock({ $0.removeValue(forKey: connector.incarnation) }) else {
      return
    }
    slot.holder.executor.execute {
      let runner = slot.holder.value.runner
      slot.holder.value.runner = nil
      // Keep the runner alive until its program has exited.
      runner?.finish { withExtendedLifetime(runner) {} }
    }
  }

  /// Replies on any executor with the connector's status, or with nil if it was just deleted.
  package func view(
    of connector: Connector, reply: @escaping @Sendable (ConnectorView?) -> Void
  ) {
    withRunner(of: connector) { runner in
      guard let runner else { return reply(nil) }
      runner.whenKnown { reply(runner.view()) }
    }
  }

  /// Like `view(of:reply:)`, but does not wait for the connector's journal to be read.
  package func currentView(
    of connector: Connector, reply: @escaping @Sendable (ConnectorView?) -> Void
  ) {
    withRunner(of: connector) { reply($0?.view()) }
  }

  /// Calls `body` on the runner's executor, or with nil if the connector has no runner.
  func withRunner(
    of connector: Connector, _ body: @escaping @Sendable (ConnectorRunner?) -> Void
  ) {
    guard let slot = slots.withLock({ $0[connector.incarnation] }) else { return body(nil) }
    slot.holder.executor.run { body(slot.holder.value.runner) }
  }

  package var metrics: [MetricSample] {
    services.totals.samples(connectors: slots.withLock { $0.count })
  }

  /// Stops all runs and returns once they have ended. Sinks first finish the records that they have received.
  package func drain() async {
    isStopping.store(true, ordering: .releasing)
    let slots = slots.withLock { slots in slots.sorted { $0.key < $1.key }.map(\.value) }
    await withTaskGroup(of: Void.self) { group in
      for slot in slots {
        group.addTask {
          await withCheckedContinuation { continuation in
            slot.holder.executor.execute {
              guard let runner = slot.holder.value.runner else { return continuation.resume() }
              runner.finish { continuation.resume() }
            }
          }
        }
      }
    }
  }
}
