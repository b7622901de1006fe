// The gateway state that all event loops share, and the checks that run before a request body is read.
import Engine
import IO
import Logging
import NIOCore
import Synchronization
import Wire

/// The entry point for HTTP requests. Creates one `GatewayLoop` for each event loop.
public final class Gateway: Sendable {
  public let engine: Engine
  public let configuration: GatewayConfiguration
  public let clock: any TimeSource
  public let logger: Logger
  let router: Router
  let browserRules: BrowserRules
  /// The counters of all event loops, which `/metrics` sums.
  let metrics: GatewayMetrics
  let metricsPage = MetricsPage()
  let monitor = Monitor()
  let liveFilters = LiveFilterRegistry()
  let previews = TemporaryQuerySlots(countMax: 4)
  let liveStatements = TemporaryQuerySlots(countMax: 16)
  let tickets = UnusedTickets()
  let inboxCounts = Mutex(InboxCounts())
  let audit: AuditTrail
  let compressionPool: CompressionPool
  private let server = Mutex<HTTPServer?>(nil)
  private let webhooks = Mutex<Webhooks?>(nil)
  private let connectors = Mutex<Connectors?>(nil)
  private let queries = Mutex<Queries?>(nil)
  private let backups = Mutex<Backups?>(nil)
  private let signed = Mutex<SignedTokens?>(nil)
  private let clusterSource: Mutex<any ClusterSource>
  private let peers = Mutex<PeerServices?>(nil)
  private let loops = Mutex<[Confined<GatewayLoop>]>([])
  private let isDraining = Atomic<Bool>(false)
  private let isStarting = Atomic<Bool>(false)
  private let isLeaving = Atomic<Bool>(false)
  /// Counts the responses that `admit` sends, which belong to no `GatewayLoop`.
  private let earlyMetrics: LoopMetrics
  /// Supplies additional samples for `/metrics`, such as process metrics.
  let otherMetrics: @Sendable () -> [MetricSample]
  let loopWatch: StallMonitor

  /// - Parameter loopWatch: The same instance that the event loops' executors use.
  public init(
    engine: Engine, configuration: GatewayConfiguration, clock: any TimeSource, logger: Logger,
    loopWatch: StallMonitor = StallMonitor(), otherMetrics: @escaping @Sendable () -> [MetricSample]
  ) {
    self.loopWatch = loopWatch
    self.engine = engine
    self.configuration = configuration
    self.clock = clock
    self.logger = logger
    self.otherMetrics = otherMetrics
    clusterSource = Mutex(SingleNode(configuration, startedAt: clock.now))
    router = Router(configuration.metricsAreOpen ? Routes.all.map(\.withOpenMetrics) : Routes.all)
    browserRules = BrowserRules(configuration)
    metrics = GatewayMetrics(routes: Routes.all)
    audit = AuditTrail(
      engine, isAlwaysOn: configuration.alwaysAudits || configuration.alwaysRequiresAuthentication,
      clock: clock, logger: logger)
    compressionPool = CompressionPool(threadCount: configuration.compressionThreads)
    earlyMetrics = metrics.makeLoop()
  }

  /// Attaches the HTTP server, whose counters appear in `/metrics`.
  public func attach(_ server: HTTPServer) {
    self.server.withLock { $0 = server }
    attachedPeers?.clients.directory.certificates = server.certificates
  }
  var attachedServer: HTTPServer? { server.withLock { $0 } }

  /// Attaches the webhook runners that the webhook routes use.
  public func attach(_ webhooks: Webhooks) { self.webhooks.withLock { $0 = webhooks } }
  var attachedWebhooks: Webhooks? { webhooks.withLock { $0 } }

  /// Attaches the connector runtime that the connector routes use.
  public func attach(_ connectors: Connectors) { self.connectors.withLock { $0 = connectors } }
  var attachedConnectors: Connectors? { connectors.withLock { $0 } }

  /// Attaches the runtime of continuous queries and views.
  package func attach(_ queries: Queries) { self.queries.withLock { $0 = queries } }
  var attachedQueries: Queries? { queries.withLock { $0 } }

  /// Attaches the backup service. Without it, backup requests are rejected.
  public func attach(_ backups: Backups) { self.backups.withLock { $0 = backups } }
  var attachedBackups: Backups? { backups.withLock { $0 } }

  /// Attaches the JWT verifier. Call this before serving requests. Without it, every JWT is rejected.
  public func attach(_ signed: SignedTokens) { self.signed.withLock { $0 = signed } }
  var signedTokens: SignedTokens? { signed.withLock { $0 } }

  /// Attaches the cluster membership. Call this before serving requests. The default is a single node.
  public func attach(_ cluster: any ClusterSource) { clusterSource.withLock { $0 = cluster } }
  var cluster: any ClusterSource { clusterSource.withLock { $0 } }

  /// Enables cluster mode. The gateway then serves calls from other nodes and forwards requests for resources that they
  /// own.
  /// - Parameters:
  ///   - host: Handles calls from other nodes.
  ///   - home: Returns the node that owns a journal, like `Engine.home(of:)`.
  public func attach(
    peers: PeerClients, host: any PeerHost, home: @escaping @Sendable (Shard) -> Engine.Home
  ) {
    peers.directory.certificates = attachedServer?.certificates
    let host = MonitoringPeerHost(self, next: host)
    self.peers.withLock { $0 = PeerServices(clients: peers, host: host, home: home) }
  }
  var attachedPeers: PeerServices? { peers.withLock { $0 } }

  /// Returns the request handler for one event loop. Call this once per loop, and use the result only on that loop.
  public func handler(
    on eventLoop: any EventLoop, executor: any Executor
  ) -> (any Exchange) -> Void {
    let loop = GatewayLoop(gateway: self, eventLoop: eventLoop, executor: executor)
    audit.start(on: executor)
    loops.withLock { $0.append(Confined(loop, to: executor)) }
    return { exchange in loop.handle(exchange) }
  }

  /// While true, `/readyz` fails. A server listens before it starts its webhooks, connectors and queries.
  package func setStarting(_ value: Bool) { isStarting.store(value, ordering: .releasing) }
  /// The reason that `/readyz` reports while the server is starting, or nil.
  var startupReason: String? {
    isStarting.load(ordering: .acquiring) ? "the server is starting" : nil
  }

  /// Makes `/readyz` fail, so that load balancers stop sending traffic. All other requests are still served.
  public func leave() { isLeaving.store(true, ordering: .releasing) }
  /// The reason that `/readyz` reports after `leave()`, or nil.
  var shutdownReason: String? {
    isLeaving.load(ordering: .acquiring) ? "the server is about to shut down" : nil
  }

  /// Begins shutdown: tells live readers when to reconnect, completes long polls and rejects new requests. Returns
  /// after every event loop has done so.
  public func drain() async {
    isDraining.store(true, ordering: .releasing)
    for loop in loops.withLock({ $0 }) {
      await withCheckedContinuation { continuation in
        loop.executor.execute {
          loop.value.tails.drain()
          loop.value.messages.drain()
          loop.value.clusterReaders.drain()
          loop.value.liveStatements.drain()
          loop.value.multiReaders.drain()
          loop.value.peerServer?.drain()
          loop.value.uploads.drain()
          continuation.resume()
        }
      }
    }
  }

  /// Checks a request before its body is read, so that the client need not upload a body that would be rejected.
  /// - Returns: The error response, or nil to continue. The checks run again when the request is handled.
  public func admit(
    _ head: RequestHead, contentLength: Int?, origin: () -> RequestOrigin
  ) -> BufferedResponse? {
    // Rejecting early saves nothing if there is no body.
    if contentLength == 0 { return nil }
    let headInfo = headInfo(of: head)
    if head.isHTTP2, headInfo.isForPeers, attachedPeers != nil,
      PeerServer.admits(head, contentLength: contentLength)
    {
      return nil
    }
    do throws(Problem) {
      try checkBrowserRules(head, headInfo)
      if isDraining.load(ordering: .relaxed), !engine.isClustered { throw Problem.stopping }
      // Reading a small body is cheaper than authenticating twice.
      if let contentLength, contentLength <= Self.smallBodyBytes, !headInfo.hasExpectation {
        return nil
      }
      if let route = try route(of: head, headInfo) {
        if route.traits.contains(.verifiesSender), route.method == "POST", let name = headInfo.name
        {
          try InboxReceiver.admit(
            head, to: name, contentLength: contentLength, origin: origin, self)
        }
        let access = try authenticateEarly(head, at: route)
        if route.resource == .stream, route.needs == .appendToStreams, let name = headInfo.name {
          try checkAppendLimits(head, to: name, access)
        }
      }
      return nil
    } catch {
      earlyMetrics.count(route: nil, status: error.status)
      let origin = origin()
      AuditedCall.begin(head, origin, headInfo.route, of: self)?
        .end(.none, error.status, code: error.errorCode.rawValue)
      var response = error.answer(requestID: origin.requestID)
      response.headers = browserRules.withCORS(response.headers, for: head)
      return response
    }
  }

  private static let smallBodyBytes = 64 << 10

  /// Keeps the stream of an authorized append from expiring while the request's body arrives. The handler cannot do
  /// that, because it runs only when the body is complete.
  package func holdStream(awaitingBodyOf head: RequestHead) -> StreamHold? {
    let headInfo = headInfo(of: head)
    guard let route = headInfo.route, route.resource == .stream, route.needs == .appendToStreams,
      let stream = headInfo.name.flatMap(engine.stream(named:)),
      stream.spec.lifecycle.idleTTL != nil, let access = try? authenticateEarly(head, at: route),
      access.scopes.allow(.appendToStreams, on: stream.name)
    else { return nil }
    return StreamHold(stream)
  }

  /// Whether the request's handler consumes the body while it is still arriving.
  public func takesOpenBody(_ head: RequestHead) -> Bool {
    let headInfo = headInfo(of: head)
    return !headInfo.isSimpleJSONAppend && headInfo.route?.traits.contains(.acceptsOpenBody) == true
      && (head.method == "PUT"
        || (head.method == "POST" && StreamingUpload.isRequested(by: head.query)))
  }

  /// Whether the response counts towards the memory limit for unread responses. Administrative responses do not.
  public func isBulk(_ head: RequestHead) -> Bool {
    !head.isHEAD && headInfo(of: head).route?.traits.contains(.isBulk) == true
  }
}
