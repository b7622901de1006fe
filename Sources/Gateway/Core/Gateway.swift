// The gateway state that all event loops share, and the checks that run before a request body is read.
import Logging
import NIOCore
import Synchronization
import Wire

/// The code of higher modules that the gateway calls. `Gateway.init` in the module Gateway supplies it.
package struct GatewayHandlers: Sendable {
  package typealias StreamFinder =
    @Sendable (
      _ name: String, StreamFields, any Executor,
      _ reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
    ) -> Void
  package typealias InboxCheck =
    @Sendable (RequestHead, _ name: String, _ contentLength: Int?, () -> RequestOrigin, Gateway)
    throws(Problem) -> Void

  let routes: [Route]
  /// Applies an inbox's checks to a request whose body has not been read yet.
  let admitToInbox: InboxCheck
  /// Replies with a stream, and creates it if it does not exist.
  package let findOrCreateStream: StreamFinder

  package init(
    routes: [Route], admitToInbox: @escaping InboxCheck, findOrCreateStream: @escaping StreamFinder
  ) {
    self.routes = routes
    self.admitToInbox = admitToInbox
    self.findOrCreateStream = findOrCreateStream
  }
}

/// The entry point for HTTP requests. Creates one `GatewayLoop` for each event loop.
package final class Gateway: Sendable {
  package let engine: Engine
  package let configuration: GatewayConfiguration
  package let clock: any TimeSource
  package let logger: Logger
  package let router: Router
  let browserRules: BrowserRules
  /// The counters of all event loops, which `/metrics` sums.
  package let metrics: GatewayMetrics
  package let tickets = UnusedTickets()
  package let quotaRejections = QuotaRejections()
  package let rejections = Rejections()
  let usedTokens = UsedTokens()
  package let audit: AuditTrail
  package let compressionPool: CompressionPool
  private let server = Mutex<HTTPServer?>(nil)
  private let signed = Mutex<SignedTokens?>(nil)
  private let peers = Mutex<PeerServices?>(nil)
  private let loops = Mutex<[Confined<GatewayLoop>]>([])
  private let isDraining = Atomic<Bool>(false)
  private let isStarting = Atomic<Bool>(false)
  private let isLeaving = Atomic<Bool>(false)
  /// Counts the responses that `admit` sends, which belong to no `GatewayLoop`.
  private let earlyMetrics: LoopMetrics
  /// Supplies additional samples for `/metrics`, such as process metrics.
  package let otherMetrics: @Sendable () -> [MetricSample]
  let loopWatch: StallMonitor
  package let handlers: GatewayHandlers
  /// The state that higher modules keep for this gateway.
  package let attachments = TypeMap()

  package init(
    _ handlers: GatewayHandlers, engine: Engine, configuration: GatewayConfiguration,
    clock: any TimeSource, logger: Logger, loopWatch: StallMonitor,
    otherMetrics: @escaping @Sendable () -> [MetricSample]
  ) {
    self.handlers = handlers
    self.loopWatch = loopWatch
    self.engine = engine
    self.configuration = configuration
    self.clock = clock
    self.logger = logger
    self.otherMetrics = otherMetrics
    let routes = handlers.routes
    router = Router(configuration.metricsAreOpen ? routes.map(\.withOpenMetrics) : routes)
    browserRules = BrowserRules(configuration)
    metrics = GatewayMetrics(routes: routes)
    audit = AuditTrail(
      engine, isAlwaysOn: configuration.alwaysAudits || configuration.alwaysRequiresAuthentication,
      clock: clock, logger: logger, findStream: handlers.findOrCreateStream)
    compressionPool = CompressionPool(threadCount: configuration.compressionThreads)
    earlyMetrics = metrics.makeLoop()
  }

  /// Attaches the HTTP server, whose counters appear in `/metrics`.
  package func attach(_ server: HTTPServer) {
    self.server.withLock { $0 = server }
    attachedPeers?.clients.directory.certificates = server.certificates
  }
  package var attachedServer: HTTPServer? { server.withLock { $0 } }

  /// Attaches the JWT verifier. Call this before serving requests. Without it, every JWT is rejected.
  package func attach(_ signed: SignedTokens) { self.signed.withLock { $0 = signed } }
  package var signedTokens: SignedTokens? { signed.withLock { $0 } }

  package func attach(_ services: PeerServices) {
    services.clients.directory.certificates = attachedServer?.certificates
    peers.withLock { $0 = services }
  }
  var attachedPeers: PeerServices? { peers.withLock { $0 } }

  /// Returns the request handler for one event loop. Call this once per loop, and use the result only on that loop.
  package func handler(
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
  package var startupReason: String? {
    isStarting.load(ordering: .acquiring) ? "the server is starting" : nil
  }

  /// Makes `/readyz` fail, so that load balancers stop sending traffic. All other requests are still served.
  package func leave() { isLeaving.store(true, ordering: .releasing) }
  /// The reason that `/readyz` reports after `leave()`, or nil.
  package var shutdownReason: String? {
    isLeaving.load(ordering: .acquiring) ? "the server is about to shut down" : nil
  }

  /// Begins shutdown: tells live readers when to reconnect, completes long polls and rejects new requests. Returns
  /// after every event loop has done so.
  package func drain() async {
    isDraining.store(true, ordering: .releasing)
    for loop in loops.withLock({ $0 }) {
      await withCheckedContinuation { continuation in
        loop.executor.execute {
          loop.value.drain()
          continuation.resume()
        }
      }
    }
  }

  /// Checks a request before its body is read, so that the client need not upload a body that would be rejected.
  /// - Returns: The error response, or nil to continue. The checks run again when the request is handled.
  package func admit(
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
          try handlers.admitToInbox(head, name, contentLength, origin, self)
        }
        let access = try authenticateEarly(head, at: route)
        if route.resource == .stream, route.needs == .appendToStreams, let name = headInfo.name {
          do throws(Problem) {
            try checkAppendLimits(head, to: name, access)
          } catch {
            postponeClose(of: name, after: error, for: access)
            throw error
          }
        }
      }
      return nil
    } catch {
      earlyMetrics.count(route: nil, status: error.status)
      let origin = origin()
      noteRejection(error, of: head, headInfo, .none, from: origin)
      AuditedCall.begin(head, origin, headInfo.route, of: self)?
        .end(.none, error.status, code: error.errorCode.rawValue)
      var response = error.answer(requestID: origin.requestID)
      response.headers = browserRules.withCORS(response.headers, for: head)
      return response
    }
  }

  /// Lets a stream or an inbox record that the transport rejected a request's body.
  package func noteRejectedBody(
    of head: RequestHead, _ problem: TransportProblem, from origin: RequestOrigin
  ) {
    let headInfo = headInfo(of: head)
    noteRejection(Problem(problem), of: head, headInfo, .none, from: origin)
    guard case .bodyTooLarge = problem, let route = headInfo.route,
      route.traits.contains(.verifiesSender),
      route.method == "POST",
      let name = headInfo.name
    else { return }
    try? handlers.admitToInbox(head, name, configuration.limits.bodyBytesMax + 1, { origin }, self)
  }

  /// A writer whose append was rejected for now is not silent, so `close_after` must not cut it off.
  func postponeClose(of name: String, after problem: Problem, for access: Access) {
    guard problem.status == 429 || problem.status >= 500, let stream = engine.stream(named: name),
      stream.spec.lifecycle.closeAfter != nil, access.scopes.allow(.appendToStreams, on: name)
    else { return }
    let retryAt = engine.services.time.monotonic + (problem.retryAfter ?? .seconds(5))
    stream.shards[0].use.silenceStart.max(retryAt.milliseconds, ordering: .relaxed)
  }

  private static let smallBodyBytes = 64 << 10

  /// Keeps the stream of an authorized append from expiring or closing while the request's body arrives. The handler
  /// cannot do that, because it runs only when the body is complete. Clients of the Durable Streams protocol pipe a
  /// model's output into one request, so their bodies may be slow.
  package func pendingBody(of head: RequestHead) -> PendingBody {
    let headInfo = headInfo(of: head)
    guard let route = headInfo.route, route.resource == .stream, let name = headInfo.name,
      route.needs == .appendToStreams || headInfo.isDurableStreams && route.method == "PUT"
    else { return PendingBody() }
    let stream = engine.stream(named: name)
    let mayBeSlow = headInfo.isDurableStreams && (stream != nil || route.method == "PUT")
    let lifecycle = stream?.spec.lifecycle
    guard mayBeSlow || lifecycle?.idleTTL != nil || lifecycle?.closeAfter != nil,
      let access = try? authenticateEarly(head, at: route),
      access.scopes.allow(.appendToStreams, on: name)
    else { return PendingBody() }
    return PendingBody(
      retaining: stream.map { StreamHold($0, isWriter: true) }, mayBeSlow: mayBeSlow)
  }

  /// Whether the request's handler consumes the body while it is still arriving.
  package func takesOpenBody(_ head: RequestHead) -> Bool {
    let headInfo = headInfo(of: head)
    return !headInfo.isSimpleJSONAppend && headInfo.route?.traits.contains(.acceptsOpenBody) == true
      && (head.method == "PUT"
        || (head.method == "POST" && AppendField.requestsStreaming(head.query)))
  }

  /// Whether the response counts towards the memory limit for unread responses. Administrative responses do not.
  package func isBulk(_ head: RequestHead) -> Bool {
    !head.isHEAD && headInfo(of: head).route?.traits.contains(.isBulk) == true
  }
}
