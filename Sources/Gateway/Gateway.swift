// The gateway: what stands behind every connection, and the handlers of each event loop.
import Engine
import IO
import Logging
import NIOCore
import Synchronization
import Wire

/// Shared by all event loops. Makes a `GatewayLoop` for each.
public final class Gateway: Sendable {
  public let engine: Engine
  public let configuration: GatewayConfiguration
  public let clock: any TimeSource
  public let logger: Logger
  let router: Router
  let browserRules: BrowserRules
  /// Counters of each event loop, summed by `/metrics`.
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
  /// Answers given before a body was read: no loop's.
  private let earlyMetrics: LoopMetrics
  /// Lines for `/metrics` from outside: the process's.
  let otherMetrics: @Sendable () -> [MetricSample]
  let loopWatch: LoopWatch

  /// - Parameter loopWatch: the one of the executors that its loops have.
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

  /// Takes the server that this gateway stands behind, for its counters.
  public func attach(_ server: HTTPServer) {
    self.server.withLock { $0 = server }
    attachedPeers?.clients.book.certificates = server.certificates
  }
  var attachedServer: HTTPServer? { server.withLock { $0 } }

  /// Takes the webhooks that are delivered beside it, for the routes about them.
  public func attach(_ webhooks: Webhooks) { self.webhooks.withLock { $0 = webhooks } }
  var attachedWebhooks: Webhooks? { webhooks.withLock { $0 } }

  /// Takes the connectors that run beside it, for the routes about them.
  public func attach(_ connectors: Connectors) { self.connectors.withLock { $0 = connectors } }
  var attachedConnectors: Connectors? { connectors.withLock { $0 } }

  /// Takes what makes backups of the store; without it there is nothing here to back up.
  public func attach(_ backups: Backups) { self.backups.withLock { $0 = backups } }
  var attachedBackups: Backups? { backups.withLock { $0 } }

  /// Takes what judges tokens that others sign, before anything is served; without it none is taken.
  public func attach(_ signed: SignedTokens) { self.signed.withLock { $0 = signed } }
  var signedTokens: SignedTokens? { signed.withLock { $0 } }

  /// Takes what knows the other nodes, before anything is served; without it this one is alone.
  public func attach(_ cluster: any ClusterSource) { clusterSource.withLock { $0 = cluster } }
  var cluster: any ClusterSource { clusterSource.withLock { $0 } }

  /// Makes it one node of several: other nodes are answered from now on, and requests about what another one owns are
  /// passed on to it.
  /// - Parameters:
  ///   - host: answers the messages of other nodes.
  ///   - home: where the owner of a journal is: `Engine.home(of:)`.
  public func attach(
    peers: PeerClients, host: any PeerHost, home: @escaping @Sendable (Shard) -> Engine.Home
  ) {
    peers.book.certificates = attachedServer?.certificates
    self.peers.withLock { $0 = PeerServices(clients: peers, host: host, home: home) }
  }
  var attachedPeers: PeerServices? { peers.withLock { $0 } }

  /// What answers the exchanges of one event loop; to be called there only. Made once for each loop.
  public func handler(
    on eventLoop: any EventLoop, executor: any Executor
  ) -> (any Exchange) -> Void {
    let loop = GatewayLoop(gateway: self, eventLoop: eventLoop, executor: executor)
    audit.start(on: executor)
    loops.withLock { $0.append(Confined(loop, to: executor)) }
    return { exchange in loop.handle(exchange) }
  }

  /// From now on /readyz says that the server stops, so that balancers send nobody here any more. All else goes on.
  public func leave() { isLeaving.store(true, ordering: .releasing) }
  /// Why nothing should be sent here, or nil.
  var shutdownReason: String? {
    isLeaving.load(ordering: .acquiring) ? "the server is about to shut down" : nil
  }

  /// Sends live readers away with a problem that says when to come back, answers long polls, and refuses what comes
  /// from now on: the server stops. Returns once every event loop has turned.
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

  /// Refuses a request whose head alone shows that nothing will come of it, before its body is read: a body that was
  /// announced is then never asked for. nil lets it go on to its handler, which judges again.
  public func admit(
    _ head: RequestHead, contentLength: Int?, origin: () -> RequestOrigin
  ) -> Answer? {
    // Without a body nothing is saved.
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
      // A small body is sooner read than its sender is judged twice.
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

  /// Whether its handler takes the body while it arrives.
  public func takesOpenBody(_ head: RequestHead) -> Bool {
    let headInfo = headInfo(of: head)
    return !headInfo.isPlainJSON && headInfo.route?.traits.contains(.acceptsOpenBody) == true
      && (head.method == "PUT"
        || (head.method == "POST" && StreamingUpload.isRequested(by: head.query)))
  }

  /// Whether its answer counts towards what untaken answers may hold together: what operators look at does not.
  public func isBulk(_ head: RequestHead) -> Bool {
    !head.isHEAD && headInfo(of: head).route?.traits.contains(.isBulk) == true
  }
}

/// The handlers' state on one event loop. Touched there only.
public final class GatewayLoop {
  let gateway: Gateway
  // The gateway's, which every request asks for.
  let engine: Engine
  let limits: RequestLimits
  let eventLoop: any EventLoop
  let executor: any Executor
  let metrics: LoopMetrics
  let allocator = ByteBufferAllocator()
  /// Live readers and long polls.
  let tails: TailHub
  /// Consumers of subscriptions.
  let messages: MessageHub
  /// Who may come in.
  let access: AccessControl
  /// Readers of the cluster's events.
  let clusterReaders: LiveReaders<ClusterEventReader>
  let uploads = UploadRegistry()
  let frames = FramePool()
  /// Turns records without keys round the shards.
  var shardRotation = 0
  /// The last answer to an append. The next is written over it, unless a connection still holds it.
  var appendResponse = ByteBuffer()
  /// For other nodes; nil while this is the only one.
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

  /// Answers `exchange`, now or later.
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

  /// Serves `request` if its sender may come in.
  private func authorize(_ request: Request, _ route: Route) throws(Problem) {
    try access.admit(request, to: route)
    guard let ticket = request.access.ticket else { return try begin(request, route) }
    // Whoever is told to come back later does so with the same ticket.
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

  /// Serves what was let in.
  private func begin(_ request: Request, _ route: Route) throws(Problem) {
    // One node of several goes on to answer on the connections that there are: others own what is asked for by now.
    // What has a body was admitted before the server began to stop: an upload is not refused after its last byte.
    if tails.isDraining, !engine.isOneOfSeveral, request.exchange.body.readableBytes == 0,
      !route.traits.contains(.servesWhileStopping)
    {
      throw Problem.stopping
    }
    let start = LoopWatch.now
    defer { gateway.loopWatch.ended(route.operation, since: start) }
    try serve(request, by: route)
  }

  /// Has the handler answer, here or on the node whose business it is.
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
        // Another node may have made it a moment ago.
        return refreshCatalog(kind, named: name, for: request, route)
      }
      // Who cannot ask does not know that it is missing; what is there may be shown all the same.
      throw request.catalogError.map { Problem($0, of: kind) } ?? error
    }
  }

  /// Serves `request` again once the catalog was asked for what it names.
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

  /// For how long the catalog is asked what other nodes have changed.
  private static let maxWait = Duration.seconds(5)

  /// Returns what serves `request` again once the catalog was asked, with why it did not answer if so.
  private func pause(
    _ request: Request, _ route: Route
  ) -> @Sendable (CatalogError?) -> Void {
    var hasInputEnded = false
    var isClosed = false
    request.exchange.onInputEnd = { hasInputEnded = true }
    request.exchange.onClose = { isClosed = true }
    let resume = Confined(
      { [self] (catalogError: CatalogError?) in
        // Its body is gone with its client.
        if request.hasRefreshedCatalog || isClosed { return }
        request.hasRefreshedCatalog = true
        request.catalogError = catalogError
        request.exchange.onInputEnd = nil
        request.exchange.onClose = nil
        do throws(Problem) {
          // What was known may be old, and other nodes have answered with something newer.
          if let catalogError, route.traits.contains(.refreshesCatalog) {
            throw Problem(catalogError, of: .stream)
          }
          try serve(request, by: route)
        } catch {
          request.fail(error)
        }
        // Said while nobody listened.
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
