// Owns the runners of all connectors, and keeps them in sync with the catalog.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

/// The operator's configuration for running connectors.
public struct ConnectorSetup: Sendable {
  public var types: ConnectorTypes
  public var vault: ConfigurationVault
  public var processes: ProcessHost
  public var specifications: SpecificationCache
  public init(
    types: ConnectorTypes, vault: ConfigurationVault, processes: ProcessHost,
    specifications: SpecificationCache
  ) {
    self.types = types
    self.vault = vault
    self.processes = processes
    self.specifications = specifications
  }
}

public final class Connectors: Sendable {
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
  let questions = Atomic<Int>(0)

  public var types: ConnectorTypes { services.programs.types }

  /// - Parameters:
  ///   - eventLoop: Returns the event loop of one of the Engine's executors.
  ///   - seed: Seeds the backoff jitter, and should differ between processes.
  public init(
    _ setup: ConnectorSetup, engine: Engine, clock: any TimeSource, logger: Logger, seed: UInt64,
    eventLoop: @escaping @Sendable (any Executor) -> any EventLoop
  ) {
    services = ConnectorServices(
      engine: engine,
      programs: ConnectorPrograms(
        types: setup.types, host: setup.processes, cache: setup.specifications, clock: clock),
      vault: setup.vault,
      clock: clock, logger: logger, totals: ConnectorTotals(), eventLoop: eventLoop)
    random = Mutex(Random(seed: seed))
  }

  /// Starts all existing connectors and watches for changes.
  public func start() {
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
  public func view(
    of connector: Connector, reply: @escaping @Sendable (ConnectorView?) -> Void
  ) {
    withRunner(of: connector) { runner in
      guard let runner else { return reply(nil) }
      runner.whenKnown { reply(runner.view) }
    }
  }

  /// Calls `body` on the runner's executor, or with nil if the connector has no runner.
  func withRunner(
    of connector: Connector, _ body: @escaping @Sendable (ConnectorRunner?) -> Void
  ) {
    guard let slot = slots.withLock({ $0[connector.incarnation] }) else { return body(nil) }
    slot.holder.executor.run { body(slot.holder.value.runner) }
  }

  public var metrics: [MetricSample] {
    services.totals.samples(connectors: slots.withLock { $0.count })
  }

  /// Stops all runs and returns once they have ended. Sinks first finish the records that they have received.
  public func drain() async {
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

// MARK: - Shared services
//
// Holds the dependencies of all runners, and updates connector settings in the catalog.

struct ConnectorServices: Sendable {
  let engine: Engine
  let programs: ConnectorPrograms
  let vault: ConfigurationVault
  let renewals = Renewals()
  let clock: any TimeSource
  let logger: Logger
  let totals: ConnectorTotals
  let eventLoop: @Sendable (any Executor) -> any EventLoop

  /// Applies `rule` to the settings of this incarnation of the connector.
  func edit(
    _ connector: Connector, ifRevision: Revision?, at place: RunPlace,
    _ rule: @escaping @Sendable (inout ConnectorSettings) throws(CatalogError) -> Void,
    reply: @escaping @Sendable (Result<Connector, CatalogError>) -> Void
  ) {
    engine.changeConnector(
      connector.name, incarnation: connector.incarnation, ifRevision: ifRevision,
      edit: { now throws(CatalogError) in
        guard var settings = ConnectorSettings(now.spec.settings) else { throw .unreadableSettings }
        try rule(&settings)
        return ConnectorDraft(streams: settings.streamsUsed, settings: settings.document)
      }, on: place.executor, reply: reply)
  }

  /// Stores an encrypted configuration that the connector itself updated, without restarting it.
  /// - Parameter former: The versions that it replaces. A different version, which a client has set since, is kept.
  func keep(
    _ sealedConfig: String, inPlaceOf former: [String], for connector: Connector, at place: RunPlace
  ) {
    edit(connector, ifRevision: nil, at: place) { settings throws(CatalogError) in
      guard former.contains(settings.sealedConfig) else { return }
      settings.sealedConfig = sealedConfig
    } reply: { [logger] result in
      guard case .failure(let error) = result else { return }
      logger.error(
        "could not save a connector's updated configuration",
        metadata: ["connector": "\(connector.name)", "error": "\(error)"])
    }
  }
}

extension ConfigurationVault {
  /// Returns the connector's decrypted configuration.
  func config(
    of connector: Connector, _ settings: ConnectorSettings
  ) throws(CatalogError) -> JSONValue {
    do throws(VaultFault) {
      return try open(settings.sealedConfig, for: connector.name)
    } catch {
      throw .failed("the connector's configuration cannot be decrypted: \(error)", applied: .no)
    }
  }
}

extension CatalogError {
  static let unreadableSettings = failed(
    "the connector's settings cannot be read: they are corrupt or were written by a newer version",
    applied: .no)
}

/// Remembers configurations that programs renewed during a check or discover command, keyed by the client's original
/// configuration. The client will use the original to create a connector, but a single-use token in it has been spent.
/// Entries are kept only in memory.
final class Renewals: Sendable {
  private struct Entry {
    var type: String
    var given: JSONValue
    var now: JSONValue
    var bytes: Int
  }
  private static let bytesMax = 4 << 20
  private let entries = Mutex<[Entry]>([])

  /// Returns the renewed version of `config`, or `config` itself if there is none.
  func newest(of config: JSONValue, type: String) -> JSONValue {
    entries.withLock { $0.first { $0.type == type && $0.given == config }?.now } ?? config
  }

  func keep(_ now: JSONValue, for given: JSONValue, type: String) {
    let bytes = now.text().utf8.count + given.text().utf8.count
    entries.withLock { entries in
      entries.removeAll { $0.type == type && $0.given == given }
      entries.append(Entry(type: type, given: given, now: now, bytes: bytes))
      while entries.reduce(0, { $0 + $1.bytes }) > Self.bytesMax { entries.removeFirst() }
    }
  }
}

// MARK: - Status and metrics
//
// Defines the status of a connector and the metrics of all connectors.

/// The counters of one connector since the server started.
public struct ConnectorFigures: Sendable, Equatable {
  public var records = 0
  public var bytes = 0
  /// Lines that were not protocol messages.
  public var badLines = 0
  /// Records from a source that were malformed or belonged to a stream that was not requested.
  public var ignoredRecords = 0
  /// Records from a source that were invalid JSON and were repaired.
  public var repairedRecords = 0
  /// When the connector's position last became durable.
  public var checkpointAt: Timestamp?
  public init() {}
}

/// The current status of a connector.
public struct ConnectorView: Sendable {
  /// One of created, checking, running, backoff, paused, completed or failed.
  public var state: String
  public var nextRunAt: Timestamp?
  /// The number of runs that were started after a failure.
  public var restarts: Int
  public var lastFault: (fault: ConnectorFault, at: Timestamp)?
  public var figures: ConnectorFigures
  /// The number of records that a sink's destination has not confirmed yet.
  public var lag: Int?
  /// Whether a crash can duplicate records.
  public var isAtLeastOnce: Bool
  /// The delay between the runs of a continuous source, once its sync modes are known.
  public var pause: Duration?
}

/// The totals of all connectors, for `/metrics`.
final class ConnectorTotals: Sendable {
  private let recordsIn = Atomic<Int>(0)
  private let bytesIn = Atomic<Int>(0)
  private let recordsOut = Atomic<Int>(0)
  private let bytesOut = Atomic<Int>(0)
  private let failures = Atomic<Int>(0)
  let ignoredRecords = Atomic<Int>(0)
  let repairedRecords = Atomic<Int>(0)

  func add(records: Int, bytes: Int, _ work: ConnectorSettings.Work) {
    switch work {
    case .source:
      recordsIn.wrappingAdd(records, ordering: .relaxed)
      bytesIn.wrappingAdd(bytes, ordering: .relaxed)
    case .sink:
      recordsOut.wrappingAdd(records, ordering: .relaxed)
      bytesOut.wrappingAdd(bytes, ordering: .relaxed)
    }
  }

  func countFailure() { failures.wrappingAdd(1, ordering: .relaxed) }

  func samples(connectors: Int) -> [MetricSample] {
    func value(_ counter: borrowing Atomic<Int>) -> Double {
      Double(counter.load(ordering: .relaxed))
    }
    return [
      MetricSample(
        "millrace_connectors", .gauge, "Number of connectors.", value: Double(connectors)),
      MetricSample(
        "millrace_connector_records_total", .counter, "Records transferred by connectors.",
        labels: [("direction", "in")], value: value(recordsIn)),
      MetricSample(
        "millrace_connector_records_total", .counter, "Records transferred by connectors.",
        labels: [("direction", "out")], value: value(recordsOut)),
      MetricSample(
        "millrace_connector_bytes_total", .counter, "Bytes of records transferred by connectors.",
        labels: [("direction", "in")], value: value(bytesIn)),
      MetricSample(
        "millrace_connector_bytes_total", .counter, "Bytes of records transferred by connectors.",
        labels: [("direction", "out")], value: value(bytesOut)),
      MetricSample(
        "millrace_connector_failures_total", .counter, "Failed connector runs.",
        value: value(failures)),
      MetricSample(
        "millrace_connector_ignored_records_total", .counter,
        "Records from sources that were malformed or belonged to a stream that was not requested.",
        value: value(ignoredRecords)),
      MetricSample(
        "millrace_connector_repaired_records_total", .counter,
        "Records from sources that were invalid JSON and were repaired.",
        value: value(repairedRecords)),
    ]
  }
}
