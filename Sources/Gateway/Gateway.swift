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
  let tickets = UnusedTickets()
  let audit: AuditTrail
  private let server = Mutex<HTTPServer?>(nil)
  private let webhooks = Mutex<Webhooks?>(nil)
  private let connectors = Mutex<Connectors?>(nil)
  private let backups = Mutex<Backups?>(nil)
  private let signed = Mutex<SignedTokens?>(nil)
  private let clusterSource: Mutex<any ClusterSource>
  private let peers = Mutex<PeerServices?>(nil)
  private let loops = Mutex<[Confined<GatewayLoop>]>([])
  private let isDraining = Atomic<Bool>(false)
  private let isLeaving = Atomic<Bool>(false)
  /// Counts the responses that `admit` sends, which belong to no `GatewayLoop`.
  private let earlyMetrics: LoopMetrics
  /// Supplies additional samples for `/metrics`, such as process metrics.
  let otherMetrics: @Sendable () -> [MetricSample]
  let loopWatch: LoopWatch

  /// - Parameter loopWatch: The same instance that the event loops' executors use.
  public init(
    engine: Engine, configuration: GatewayConfiguration, clock: any TimeSource, logger: Logger,
    loopWatch: LoopWatch = LoopWatch(), otherMetrics: @escaping @Sendable () -> [MetricSample]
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
      engine, isAlwaysOn: configuration.alwaysAudits || configuration.alwaysAsksWhoCalls,
      clock: clock, logger: logger)
    earlyMetrics = metrics.makeLoop()
  }

  /// Attaches the HTTP server, whose counters appear in `/metrics`.
  public func attach(_ server: HTTPServer) {
    self.server.withLock { $0 = server }
    attachedPeers?.clients.book.certificates = server.certificates
  }
  var attachedServer: HTTPServer? { server.withLock { $0 } }

  /// Attaches the webhook runners that the webhook routes use.
  public func attach(_ webhooks: Webhooks) { self.webhooks.withLock { $0 = webhooks } }
  var attachedWebhooks: Webhooks? { webhooks.withLock { $0 } }

  /// Attaches the connector runtime that the connector routes use.
  public func attach(_ connectors: Connectors) { self.connectors.withLock { $0 = connectors } }
  var attachedConnectors: Connectors? { connectors.withLock { $0 } }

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
    peers.book.certificates = attachedServer?.certificates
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
  ) -> Answer? {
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
      if isDraining.load(ordering: .relaxed), !engine.isOneOfSeveral { throw Problem.stopping }
      // Reading a small body is cheaper than authenticating twice.
      if let contentLength, contentLength <= Self.smallBodyBytes, !headInfo.hasExpectation {
        return nil
      }
      if let route = try route(of: head, headInfo) {
        let access = try refuseStrangers(head, at: route)
        if route.resource == .stream, route.needs == .appendToStreams, let name = headInfo.name {
          try refuseAppend(head, to: name, access)
        }
      }
      return nil
    } catch {
      earlyMetrics.count(route: nil, status: error.status)
      let origin = origin()
      AuditedCall.begin(head, origin, headInfo.route, of: self)?
        .end(.none, error.status, code: error.code.rawValue)
      var response = error.answer(requestID: origin.requestID)
      response.headers = browserRules.withCORS(response.headers, for: head)
      return response
    }
  }

  private static let smallBodyBytes = 64 << 10

  /// Whether the request's handler consumes the body while it is still arriving.
  public func takesOpenBody(_ head: RequestHead) -> Bool {
    let headInfo = headInfo(of: head)
    return !headInfo.isPlainJSON && headInfo.route?.traits.contains(.acceptsOpenBody) == true
      && (head.method == "PUT"
        || (head.method == "POST" && StreamingUpload.isRequested(by: head.query)))
  }

  /// Whether the response counts towards the memory limit for unread responses. Administrative responses do not.
  public func isBulk(_ head: RequestHead) -> Bool {
    !head.isHEAD && headInfo(of: head).route?.traits.contains(.isBulk) == true
  }
}

/// Holds the handlers' state for one event loop. Must be used only on that loop.
public final class GatewayLoop {
  let gateway: Gateway
  // Copied from the gateway, because every request uses them.
  let engine: Engine
  let limits: RequestLimits
  let eventLoop: any EventLoop
  let executor: any Executor
  let metrics: LoopMetrics
  let allocator = ByteBufferAllocator()
  /// Serves live reads and long polls.
  let tails: TailHub
  /// Serves the consumers of subscriptions.
  let messages: MessageHub
  let access: AccessControl
  let clusterReaders: LiveReaders<ClusterEventReader>
  let uploads = UploadRegistry()
  let frames = FramePool()
  /// A counter that assigns records without a key to shards in round-robin order.
  var shardRotation = 0
  /// The buffer of the last append response. The next response reuses it, unless a connection still references it.
  var appendResponse = ByteBuffer()
  /// Serves calls from other nodes. This is nil on a single server.
  var peerServer: PeerServer? {
    if cachedPeerServer == nil {
      cachedPeerServer = gateway.attachedPeers.map { PeerServer($0, on: self) }
    }
    return cachedPeerServer
  }
  private var cachedPeerServer: PeerServer?

  init(gateway: Gateway, eventLoop: any EventLoop, executor: any Executor) {
    self.gateway = gateway
    engine = gateway.engine
    limits = gateway.configuration.limits
    self.eventLoop = eventLoop
    self.executor = executor
    metrics = gateway.metrics.makeLoop()
    tails = TailHub(
      source: gateway.engine, executor: executor, clock: gateway.clock, metrics: metrics,
      settings: TailSettings(gateway.configuration))
    access = AccessControl(gateway, on: executor)
    messages = MessageHub(on: executor, metrics: metrics, settings: tails.settings)
    clusterReaders = LiveReaders(
      .cluster, on: executor, metrics: metrics, settings: tails.settings)
  }

  var configuration: GatewayConfiguration { gateway.configuration }

  /// Handles one request. The response may be sent after this method returns.
  func handle(_ exchange: any Exchange) {
    let head = exchange.request
    let headInfo = gateway.headInfo(of: head)
    if headInfo.isForPeers, let peerServer, peerServer.answers(exchange) { return }
    let request = Request(exchange, head, headInfo, on: self)
    do throws(Problem) {
      if !request.isForwarded { try gateway.checkBrowserRules(head, headInfo) }
      guard let route = try gateway.route(of: head, headInfo) else {
        if case .preflight(let allow) = headInfo.match.outcome {
          request.respondToOptions(allow: allow)
        }
        return
      }
      do throws(Problem) {
        try authorize(request, route)
      } catch {
        let isWaiting = waitsForKeys(request, error) { [self] in
          request.authFailureDelay = .zero
          do throws(Problem) { try authorize(request, route) } catch { reject(request, error) }
        }
        if !isWaiting { throw error }
      }
    } catch {
      reject(request, error)
    }
  }

  /// Authorizes `request` and then serves it.
  private func authorize(_ request: Request, _ route: Route) throws(Problem) {
    try access.admit(request, to: route)
    guard let ticket = request.access.ticket else { return try begin(request, route) }
    // Check the connection quota first, so that a rejected client can retry with the same single-use ticket.
    try request.countLive()
    access.use(ticket, for: request) { [self] in
      do throws(Problem) { try begin(request, route) } catch { request.fail(error) }
    }
  }

  private func reject(_ request: Request, _ problem: Problem) {
    guard request.authFailureDelay > .zero else { return request.refuse(problem) }
    let delayed = Confined((request, problem), to: executor)
    executor.schedule(after: request.authFailureDelay) { delayed.value.0.fail(delayed.value.1) }
  }

  /// Serves an authorized request, unless the server is shutting down.
  private func begin(_ request: Request, _ route: Route) throws(Problem) {
    // A cluster node keeps serving its open connections, because other nodes have taken over its resources. A request
    // with a body was admitted before shutdown began, and is not rejected after its upload.
    if tails.isDraining, !engine.isOneOfSeveral, request.exchange.body.readableBytes == 0,
      !route.traits.contains(.servesWhileStopping)
    {
      throw Problem.stopping
    }
    let start = LoopWatch.now
    defer { gateway.loopWatch.ended(route.operation, since: start) }
    try serve(request, by: route)
  }

  /// Runs the route's handler, or forwards the request to the node that owns the resource.
  private func serve(_ request: Request, by route: Route) throws(Problem) {
    do throws(Problem) {
      if route.resource.hasOwner, let peerServer, try peerServer.passesOn(request, route) { return }
      guard route.traits.contains(.refreshesCatalog), engine.isOneOfSeveral,
        !request.hasRefreshedCatalog
      else {
        request.mayRetryAfterRefresh = engine.isOneOfSeveral && !request.hasRefreshedCatalog
        return try route.handler(request)
      }
      let proceed = pause(request, route)
      engine.learnAll(on: executor, then: proceed)
    } catch {
      guard engine.isOneOfSeveral, let kind = error.code.missing, let name = try? request.name()
      else { throw error }
      guard request.hasRefreshedCatalog else {
        // Another node may have created the resource a moment ago.
        return refreshCatalog(kind, named: name, for: request, route)
      }
      // If the catalog refresh failed, the resource may exist, so report that failure instead of 404.
      throw request.catalogError.map { Problem($0, of: kind) } ?? error
    }
  }

  /// Refreshes the catalog entry that `request` names, and then serves the request again.
  func refreshCatalog(_ kind: Engine.CatalogKind, for request: Request, _ route: Route) {
    guard let name = try? request.name() else {
      return request.fail(Problem(kind.notFound, "No \(kind.rawValue) with this name exists."))
    }
    refreshCatalog(kind, named: name, for: request, route)
  }

  private func refreshCatalog(
    _ kind: Engine.CatalogKind, named name: String, for request: Request, _ route: Route
  ) {
    request.mayRetryAfterRefresh = false
    let proceed = pause(request, route)
    engine.learn(kind, named: name, on: executor, then: proceed)
  }

  /// The timeout for a catalog refresh.
  private static let maxWait = Duration.seconds(5)

  /// Suspends `request` during a catalog refresh. The returned function resumes it, and takes the refresh error, if
  /// any.
  private func pause(
    _ request: Request, _ route: Route
  ) -> @Sendable (CatalogError?) -> Void {
    var hasInputEnded = false
    var isClosed = false
    request.exchange.onInputEnd = { hasInputEnded = true }
    request.exchange.onClose = { isClosed = true }
    let resume = Confined(
      { [self] (catalogError: CatalogError?) in
        // A disconnect releases the request body, so the request cannot be served.
        if request.hasRefreshedCatalog || isClosed { return }
        request.hasRefreshedCatalog = true
        request.catalogError = catalogError
        request.exchange.onInputEnd = nil
        request.exchange.onClose = nil
        do throws(Problem) {
          // The cached entry may be older than what other nodes have already returned.
          if let catalogError, route.traits.contains(.refreshesCatalog) {
            throw Problem(catalogError, of: .stream)
          }
          try serve(request, by: route)
        } catch {
          request.fail(error)
        }
        // Replay the half-close that arrived before the handler was listening.
        if hasInputEnded { request.exchange.onInputEnd?() }
      }, to: executor)
    let timer = executor.schedule(after: min(Self.maxWait, request.timeLeft ?? Self.maxWait)) {
      resume.value(.failed("the cluster store is not responding", applied: .no))
    }
    return { catalogError in
      timer.cancel()
      resume.value(catalogError)
    }
  }
}
