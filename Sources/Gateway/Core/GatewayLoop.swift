// Dispatches the requests of one event loop: routing, authorization, forwarding and catalog refreshes.
import NIOCore
import Wire

/// State that the handlers of a higher module keep for each event loop.
package protocol LoopService: AnyObject {
  init(on loop: GatewayLoop)
  /// Ends the service's responses at shutdown.
  func drain()
}

/// Holds the handlers' state for one event loop. Must be used only on that loop.
package final class GatewayLoop {
  package let gateway: Gateway
  // Copied from the gateway, because every request uses them.
  package let engine: Engine
  package let limits: RequestLimits
  package let eventLoop: any EventLoop
  package let executor: any Executor
  package let metrics: LoopMetrics
  package let allocator = ByteBufferAllocator()
  let access: AccessControl
  package let tailSettings: TailSettings
  /// Whether the server is shutting down. Handlers must then start no long-running response.
  package private(set) var isDraining = false
  private var services: [(key: ObjectIdentifier, service: any LoopService)] = []
  package let frames = FramePool()
  /// A counter that assigns records without a key to shards in round-robin order.
  package var shardRotation = 0
  /// The buffer of the last append response. The next response reuses it, unless a connection still references it.
  package var appendResponse = ByteBuffer()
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
    tailSettings = TailSettings(gateway.configuration)
    access = AccessControl(gateway, on: executor)
  }

  /// Returns this loop's instance of `type`, and creates it on first use.
  package func service<Service: LoopService>(_ type: Service.Type) -> Service {
    for (key, service) in services where key == ObjectIdentifier(type) {
      return unsafeDowncast(service, to: type)
    }
    let service = Service(on: self)
    services.append((ObjectIdentifier(type), service))
    if isDraining { service.drain() }
    return service
  }

  /// Ends the long-running responses, because the server is shutting down.
  func drain() {
    isDraining = true
    for (_, service) in services { service.drain() }
    peerServer?.drain()
  }

  package var configuration: GatewayConfiguration { gateway.configuration }

  /// Handles one request. The response may be sent after this method returns.
  func handle(_ exchange: any Exchange) {
    let head = exchange.request
    let headInfo = gateway.headInfo(of: head)
    if let append = headInfo.directAppend, exchange.caller?.node == nil,
      let access = access.admitDirectly(append, hasAllowedHost: headInfo.hasAllowedHost),
      append.handler(DirectRequest(exchange: exchange, head: append, access: access), self)
    {
      return
    }
    if headInfo.isForPeers, let peerServer, peerServer.handleIfPeerRequest(exchange) { return }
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
    guard let ticket = request.access.ticket, !request.probesExport else {
      return try begin(request, route)
    }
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
    if isDraining, !engine.isClustered, request.exchange.body.readableBytes == 0,
      !route.traits.contains(.servesWhileStopping)
    {
      throw Problem.stopping
    }
    let start = StallMonitor.now
    defer { gateway.loopWatch.ended(route.operation, since: start) }
    try serve(request, by: route)
  }

  /// Runs the route's handler, or forwards the request to the node that owns the resource.
  private func serve(_ request: Request, by route: Route) throws(Problem) {
    try request.checkNotAbandoned()
    do throws(Problem) {
      if route.resource.hasOwner, let peerServer, try peerServer.forwardIfRemote(request, route) {
        return
      }
      if engine.isClustered, !request.hasRefreshedCatalog, route.needs == .appendToStreams,
        let quota = request.access.basis?.token.quota, engine.lacksMeasurement(of: quota)
      {
        // After a start, the token's streams would otherwise count as empty.
        let proceed = pause(request, route)
        return engine.measure(quota, request.access.scopes, on: executor) { [engine, executor] in
          engine.refreshCatalog(on: executor, then: proceed)
        }
      }
      guard engine.isClustered, !request.hasRefreshedCatalog, needsCurrentCatalog(request, route)
      else {
        request.mayRetryAfterRefresh = engine.isClustered && !request.hasRefreshedCatalog
        return try route.handler(request)
      }
      let proceed = pause(request, route)
      engine.refreshCatalog(on: executor, then: proceed)
    } catch {
      guard engine.isClustered, !request.hasRefreshedCatalog, let kind = error.errorCode.missing,
        let name = try? request.name()
      else { throw error }
      // Another node may have created the resource a moment ago.
      refreshCatalog(kind, named: name, for: request, route)
    }
  }

  /// Whether the cached catalog is insufficient.
  private func needsCurrentCatalog(_ request: Request, _ route: Route) -> Bool {
    if route.traits.contains(.refreshesCatalog) { return true }
    // The refresh also lets the connection read an HTTP/2 reset that follows the request.
    if route.resource != .server, request.mayHaveWaitedThroughStall { return true }
    guard route.resource == .stream, let name = try? request.name() else { return false }
    return engine.mayBeOutdated(stream: name)
  }

  /// Refreshes the catalog entry that `request` names, and then serves the request again.
  func refreshCatalog(_ kind: ResourceKind, for request: Request, _ route: Route) {
    guard let name = try? request.name() else {
      return request.fail(Problem(kind.notFound, "No \(kind.rawValue) with this name exists."))
    }
    refreshCatalog(kind, named: name, for: request, route)
  }

  private func refreshCatalog(
    _ kind: ResourceKind, named name: String, for request: Request, _ route: Route
  ) {
    request.mayRetryAfterRefresh = false
    let proceed = pause(request, route)
    engine.refreshCatalog(kind, named: name, on: executor, then: proceed)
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
          if let catalogError, needsCurrentCatalog(request, route) {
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
