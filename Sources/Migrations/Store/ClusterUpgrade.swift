// Lets a node serve beside nodes of the previous release, and migrates the store when the last of them is upgraded.
import EngineCore
import EngineServices
import Synchronization
import Wire

/// Exists on a node that started on a store of an earlier format. Thread-safe.
///
/// The catalog keeps the last heartbeat of every node that has ever served, and the upgrade waits for all of them.
/// Stopping the last old node therefore does not end the possibility of a rollback.
package final class ClusterUpgrade: Sendable {
  package enum FinishError: Error {
    /// These nodes still run the previous release.
    case nodesRunning([NodeID])
    case failed(String)
  }

  private struct State {
    weak var engine: Engine?
    /// Whether this node may serve, because the other nodes are prepared for what it writes.
    var isAdmitted = false
    var isFinished = false
    var waitingFor: [NodeID] = []
    var failure: String?
  }

  private static let pollInterval = Duration.milliseconds(100)
  private static let retryInterval = Duration.seconds(1)
  /// Longer than the time for which the heartbeat of a stopped node still counts.
  private static let finishTimeout = Duration.seconds(20)

  private let state = Mutex(State())
  private let from: Int
  private let converting: ConvertingMeta
  private let migration: CatalogMigration
  private let report: @Sendable (String) -> Void

  /// - Parameter report: Receives messages about the progress.
  package init(
    _ migrations: Migrations, of meta: any MetaStore, on executor: any Executor,
    time: any TimeSource, report: @escaping @Sendable (String) -> Void
  ) {
    let converting = ConvertingMeta(meta, migrations)
    var migration = CatalogMigration(meta, on: executor, time: time, report: report)
    migration.written = converting.announce
    (self.converting, self.migration, self.report) = (converting, migration, report)
    from = migrations.from
  }

  /// The catalog in the latest format.
  package var meta: any MetaStore { converting }

  /// The store's version, which changes when the migration begins.
  package var version: Int { state.withLock { $0.engine }?.catalog.layout.version ?? from }

  /// Whether nodes of the previous release can still use the store. Work that they would misread must wait until then.
  package var allowsRollback: Bool { version < StoreFormat.latest }

  /// The nodes that have not been upgraded yet, sorted. They may be stopped.
  package var waitingFor: [NodeID] { allowsRollback ? state.withLock { $0.waitingFor } : [] }

  /// Makes the Engine wait for this node's admission, and translates its messages.
  package func adapt(_ configuration: inout ClusterConfiguration) {
    configuration.peers = TranslatingNetwork(configuration.peers)
    configuration.hold = { [self] in
      allowsRollback && !state.withLock(\.isAdmitted)
        ? "it is preparing the upgrade of the store" : nil
    }
  }

  package func translating(_ host: any PeerHost) -> any PeerHost {
    TranslatingHost(host) { [self] in allowsRollback }
  }

  /// - Parameter tooOld: Called if a running node is older than the previous release. This node must then stop, and has
  ///   changed nothing that the other nodes cannot read.
  package func start(in engine: Engine, tooOld: @escaping @Sendable (NodeID) -> Void) {
    state.withLock { $0.engine = engine }
    engine.attachments.value { Attachment() }.upgrade.withLock { $0 = self }
    Task {
      while !engine.hasStopped {
        if let node = nodeThatIsTooOld(engine) { return tooOld(node) }
        await migration.executor.pause(await step(engine))
      }
    }
  }

  /// Stops waiting for the old nodes that are not running, and returns once the store is migrated.
  package func finish() async throws(FinishError) {
    guard let engine = state.withLock({ $0.isFinished ? nil : $0.engine }) else { return }
    if let reason = engine.services.cluster?.refusal { throw .failed(reason) }
    let running = allowsRollback ? Self.oldNodes(in: engine.services.cluster?.lastView) : []
    guard running.isEmpty else { throw .nodesRunning(running.sorted()) }
    do {
      for node in try lastSeenAsOld() {
        try await migration.delete(node.text, in: NodePresence.bucket)
      }
    } catch {
      throw .failed("\(error)")
    }
    let deadline = engine.services.time.monotonic + Self.finishTimeout
    while !state.withLock(\.isFinished) {
      guard engine.services.time.monotonic < deadline else {
        throw .failed(state.withLock(\.failure) ?? "the store is not migrated yet")
      }
      await migration.executor.pause(Self.pollInterval)
    }
  }

  private static func oldNodes(in view: ClusterView?) -> Set<NodeID> {
    Set((view?.nodes ?? []).filter { $0.format < StoreFormat.latest }.map(\.id))
  }

  private func nodeThatIsTooOld(_ engine: Engine) -> NodeID? {
    guard allowsRollback, !state.withLock(\.isAdmitted) else { return nil }
    return engine.services.cluster?.lastView?.nodes.first { $0.format < PreviousRelease.format }?.id
  }

  /// Returns the time until the next step.
  private func step(_ engine: Engine) async -> Duration {
    do {
      guard state.withLock(\.isFinished) else {
        try await advance(engine)
        return Self.pollInterval
      }
      // An old node that was paused during the migration can still write for a moment after it resumes.
      if converting.takeHasSeenOldForm() {
        try await migration.convertEntries(converting.migrations)
      }
      return Self.retryInterval
    } catch {
      converting.noteOldForm()
      let isNew = state.withLock { exchange(&$0.failure, with: "\(error)") } != "\(error)"
      if isNew, !engine.hasStopped { report("the upgrade of the store will be retried: \(error)") }
      return Self.retryInterval
    }
  }

  private func advance(_ engine: Engine) async throws(CatalogLoadError) {
    guard let cluster = engine.services.cluster, let view = cluster.lastView else { return }
    if allowsRollback {
      let (now, isAdmitted) = (engine.services.time.monotonic, state.withLock(\.isAdmitted))
      // Until then, the view may lack nodes that are running.
      guard (isAdmitted ? cluster.refusal : cluster.presence?.conflict(to: view, at: now)) == nil,
        view.nodes.allSatisfy({ isAdmitted || $0.format >= PreviousRelease.format })
      else { return }
      let present = Set(view.nodes.map(\.id))
      let waiting = try lastSeenAsOld().subtracting(present).union(Self.oldNodes(in: view))
      note(waitingFor: waiting.sorted())
      // A node that serves outside the view may be about to write its next heartbeat as an old node.
      guard waiting.isEmpty,
        present.isSuperset(of: cluster.presence?.recentlyServing(at: now) ?? [])
      else { return isAdmitted ? () : try await admit(engine) }
    }
    try await migration.run()
    state.withLock { $0.isFinished = true }
    engine.reapplyView()
  }

  private func admit(_ engine: Engine) async throws(CatalogLoadError) {
    for entry in PreviousRelease.requiredEntries { try await migration.put(entry) }
    state.withLock { $0.isAdmitted = true }
    engine.reapplyView()
  }

  private func note(waitingFor nodes: [NodeID]) {
    guard state.withLock({ exchange(&$0.waitingFor, with: nodes) }) != nodes, !nodes.isEmpty else {
      return
    }
    let names = nodes.map(\.text).joined(separator: ", ")
    report("the store keeps format \(from) until these nodes are upgraded: \(names)")
  }

  /// The nodes whose last heartbeat does not have the latest format.
  private func lastSeenAsOld() throws(CatalogLoadError) -> Set<NodeID> {
    let old = try migration.list(NodePresence.bucket).filter { heartbeat in
      let document = try? heartbeat.value.withUnsafeBytes { try JSONValue.parse($0) }
      return document?["format"]?.asInteger ?? 0 < StoreFormat.latest
    }
    return Set(old.map { NodeID($0.key) })
  }
}

private final class Attachment: Sendable {
  let upgrade = Mutex<ClusterUpgrade?>(nil)
}

extension Engine {
  /// Nil unless this is a node that started on a store of an earlier format.
  package var upgrade: ClusterUpgrade? {
    attachments.value { Attachment() }.upgrade.withLock { $0 }
  }

  /// The running nodes that cannot serve, because the store was migrated while they were unreachable.
  package var outdatedNodes: [NodeID] {
    let format = storeFormat
    return (services.cluster?.lastView?.nodes ?? []).filter { $0.format < format }.map(\.id)
  }

  /// The version of the store's format.
  package var storeFormat: Int { catalog.layout.version ?? upgrade?.version ?? StoreFormat.latest }
}
