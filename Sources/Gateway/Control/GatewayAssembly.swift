// Creates a gateway with all routes, and attaches the services that the administrative routes use.

import Engine
import IO
import Logging
import Synchronization
import Wire

/// The state of the administrative routes.
private final class ControlState: Sendable {
  let metricsPage = MetricsPage()
  let monitor = Monitor()
  let previews = TemporaryQuerySlots(countMax: 4)
  let liveStatements = TemporaryQuerySlots(countMax: 16)
  let webhooks = Mutex<Webhooks?>(nil)
  let connectors = Mutex<Connectors?>(nil)
  let backups = Mutex<BackupService?>(nil)
  let clusterSource: Mutex<any ClusterSource>

  init(_ gateway: Gateway) {
    clusterSource = Mutex(SingleNode(gateway.configuration, startedAt: gateway.clock.now))
  }
}

extension Gateway {
  /// - Parameter loopWatch: The same instance that the event loops' executors use.
  package convenience init(
    engine: Engine, configuration: GatewayConfiguration, clock: any TimeSource, logger: Logger,
    loopWatch: StallMonitor = StallMonitor(), otherMetrics: @escaping @Sendable () -> [MetricSample]
  ) {
    let handlers = GatewayHandlers(
      routes: Routes.all, admitToInbox: InboxReceiver.admit,
      findOrCreateStream: { engine.findOrCreateStream($0, $1, on: $2, reply: $3) })
    self.init(
      handlers, engine: engine, configuration: configuration, clock: clock, logger: logger,
      loopWatch: loopWatch, otherMetrics: otherMetrics)
    // A single node reports this moment as its start.
    _ = control
  }

  private var control: ControlState { attachments.value { ControlState(self) } }
  var metricsPage: MetricsPage { control.metricsPage }
  var monitor: Monitor { control.monitor }
  var previews: TemporaryQuerySlots { control.previews }
  var liveStatements: TemporaryQuerySlots { control.liveStatements }

  /// Attaches the webhook runners that the webhook routes use.
  package func attach(_ webhooks: Webhooks) { control.webhooks.withLock { $0 = webhooks } }
  var attachedWebhooks: Webhooks? { control.webhooks.withLock { $0 } }

  /// Attaches the connector runtime that the connector routes use.
  package func attach(_ connectors: Connectors) { control.connectors.withLock { $0 = connectors } }
  var attachedConnectors: Connectors? { control.connectors.withLock { $0 } }

  /// Attaches the backup service. Without it, backup requests are rejected.
  package func attach(_ backups: Backups) { attach(backupsFrom: backups) }
  package func attach(backupsFrom source: any BackupSource) {
    let service = BackupService(source, engine.meta)
    control.backups.withLock { $0 = service }
  }
  var attachedBackups: BackupService? { control.backups.withLock { $0 } }
  var serviceMetrics: [MetricSample] {
    otherMetrics() + (attachedBackups?.metrics ?? []) + CascadeStatus.samples(engine)
  }

  /// Attaches the cluster membership. Call this before serving requests. The default is a single node.
  package func attach(_ cluster: any ClusterSource) {
    control.clusterSource.withLock { $0 = cluster }
  }
  var cluster: any ClusterSource { control.clusterSource.withLock { $0 } }

  /// Enables cluster mode. The gateway then serves calls from other nodes and forwards requests for resources that they
  /// own.
  /// - Parameters:
  ///   - host: Handles calls from other nodes.
  ///   - home: Returns the node that owns a journal, like `Engine.home(of:)`.
  package func attach(
    peers: PeerClients, host: any PeerHost, home: @escaping @Sendable (Shard) -> Engine.Home
  ) {
    attach(PeerServices(clients: peers, host: MonitoringPeerHost(self, next: host), home: home))
  }

  /// Calls `body` on the subscription's executor with its runner, or with nil if it has none.
  func withRunner(
    of subscription: Subscription, _ body: @escaping @Sendable (WebhookRunner?) -> Void
  ) {
    guard let webhooks = attachedWebhooks else {
      return subscription.journal.executor.run { body(nil) }
    }
    webhooks.withRunner(of: subscription, body)
  }
}

private final class LoopControlState: LoopService {
  let clusterReaders: LiveReaders<ClusterEventReader>
  let liveStatements: LiveReaders<LiveStatement>
  let forks: PageLimiter

  init(on loop: GatewayLoop) {
    let (executor, metrics, settings) = (loop.executor, loop.metrics, loop.tailSettings)
    clusterReaders = LiveReaders(.cluster, on: executor, metrics: metrics, settings: settings)
    liveStatements = LiveReaders(.sql, on: executor, metrics: metrics, settings: settings)
    forks = PageLimiter(on: executor)
  }

  func drain() {
    clusterReaders.drain()
    liveStatements.drain()
  }
}

extension GatewayLoop {
  var clusterReaders: LiveReaders<ClusterEventReader> {
    service(LoopControlState.self).clusterReaders
  }
  var liveStatements: LiveReaders<LiveStatement> { service(LoopControlState.self).liveStatements }
  /// Limits the memory of the forks that are being copied.
  var forks: PageLimiter { service(LoopControlState.self).forks }
}
