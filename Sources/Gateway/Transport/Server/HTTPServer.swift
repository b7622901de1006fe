// The HTTP server: listens on one socket, spreads connections over the event loops, and shuts down gracefully.
import Glibc
import Logging
import NIOCore
import NIOPosix
import Synchronization

package final class HTTPServer: Sendable {
  /// Creates the request handler for an event loop, and is called on that loop. The handler receives each exchange once
  /// its body is complete.
  package typealias HandlerFactory = @Sendable (any EventLoop) -> (any Exchange) -> Void

  package struct Configuration: Sendable {
    /// An IP address or host name. An IPv6 address has no brackets.
    package var host: String
    /// Port 0 selects any free port.
    package var port: Int
    package var limits = TransportLimits()
    /// Nil serves plain HTTP.
    package var tls: TLSConfiguration?
    package var logger: Logger
    /// Called when a head is complete. `contentLength` is nil if the length is unknown. A returned response is sent
    /// without reading the body, and without sending `100 Continue`.
    package var admit:
      @Sendable (RequestHead, _ contentLength: Int?, _ origin: () -> RequestOrigin) ->
        BufferedResponse? = {
          _, _, _ in nil
        }
    /// Decides whether a response may be large. Such requests are rejected while unread responses use too much memory.
    package var isBulk: @Sendable (RequestHead) -> Bool = { $0.method == "GET" }
    /// Decides whether the handler gets the exchange as soon as the head is complete, and reads the body while it
    /// arrives.
    package var takesOpenBody: @Sendable (RequestHead) -> Bool = { _ in false }
    /// Called once for an admitted request whose body is incomplete after the read that brought its head. The result is
    /// retained until the body is freed.
    package var awaitsBody: @Sendable (RequestHead) -> PendingBody = { _ in PendingBody() }
    /// Called for a request that no handler sees, because its body is too large, too slow or does not fit in memory.
    package var rejectedBody: @Sendable (RequestHead, TransportProblem, RequestOrigin) -> Void = {
      _, _, _ in
    }
    /// Builds the response for a request that the transport rejects.
    package var render: @Sendable (TransportProblem, _ requestID: String) -> BufferedResponse
    /// Called after each response. Nil disables the access log.
    package var accessLog: (@Sendable (AccessRecord) -> Void)?

    package init(
      host: String, port: Int, logger: Logger,
      render: @escaping @Sendable (TransportProblem, _ requestID: String) -> BufferedResponse
    ) {
      self.render = render
      self.host = host
      self.port = port
      self.logger = logger
    }
  }

  private let listener: any Channel
  private let loops: [NIOLoopBound<LoopState>]
  package let certificates: TLSCertificates?
  private let logger: Logger
  /// The bound address, with the actual port.
  package let address: SocketAddress

  private init(
    listener: any Channel, loops: [NIOLoopBound<LoopState>],
    certificates: TLSCertificates?, logger: Logger
  ) {
    guard let address = listener.localAddress else {
      preconditionFailure("the listener has no address")
    }
    self.listener = listener
    self.loops = loops
    self.certificates = certificates
    self.logger = logger
    self.address = address
  }

  package var port: Int { address.port ?? 0 }

  /// Starts listening, and serves connections on every event loop of `group`.
  /// - Throws: `TLSError`, or the system's error if the host cannot be resolved or bound.
  package static func start(
    _ configuration: Configuration, on group: any EventLoopGroup,
    handlers: @escaping HandlerFactory
  ) async throws -> HTTPServer {
    let certificates = try configuration.tls.map { try TLSCertificates($0) }
    let hooks = TransportHooks(
      admit: configuration.admit, isBulk: configuration.isBulk,
      takesOpenBody: configuration.takesOpenBody, awaitsBody: configuration.awaitsBody,
      rejectedBody: configuration.rejectedBody, render: configuration.render,
      accessLog: configuration.accessLog)
    let eventLoops = Array(group.makeIterator())
    let totals = TransportTotals()
    let limits = fittedToOpenFiles(configuration.limits, configuration.logger)
    var states: [NIOLoopBound<LoopState>] = []
    for eventLoop in eventLoops {
      let state = try await eventLoop.submit {
        let state = LoopState(
          eventLoop: eventLoop, totals: totals, limits: limits, hooks: hooks,
          certificates: certificates, logger: configuration.logger,
          heldBodyBytesMax: max(limits.heldBodyBytesMax / eventLoops.count, limits.bodyBytesMax),
          heldAnswerBytesMax: limits.heldAnswerBytesMax / eventLoops.count,
          requestIDSeed: randomSeed(), handle: handlers(eventLoop))
        state.startTicking()
        return NIOLoopBound(state, eventLoop: eventLoop)
      }.get()
      states.append(state)
    }
    let byLoop = Dictionary(
      uniqueKeysWithValues: zip(eventLoops.map { ObjectIdentifier($0) }, states))
    let server = HTTPServer(
      listener: try await bind(configuration, group, byLoop), loops: states,
      certificates: certificates, logger: configuration.logger)
    if certificates != nil { server.watchCertificates() }
    return server
  }

  /// Lowers the connection limit to fit the open-file limit, leaving descriptors for files and outbound connections.
  private static func fittedToOpenFiles(_ limits: TransportLimits, _ logger: Logger)
    -> TransportLimits
  {
    var limits = limits
    var files = rlimit()
    guard getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &files) == 0 else { return limits }
    let spare = min(1024, Int(clamping: files.rlim_cur) / 4)
    let most = Int(clamping: files.rlim_cur) - spare
    if limits.connectionsMax > most {
      logger.notice(
        "reduced the connection limit to fit the open-file limit",
        metadata: ["connections_max": "\(most)", "open_files": "\(files.rlim_cur)"])
      limits.connectionsMax = most
    }
    return limits
  }

  private static func bind(
    _ configuration: Configuration, _ group: any EventLoopGroup,
    _ states: [ObjectIdentifier: NIOLoopBound<LoopState>]
  ) async throws -> any Channel {
    let unsentBytes = configuration.limits.unsentBytesMax / 4
    let limits = configuration.limits
    let batchMax = max(1, min(64, limits.rejectedConnectionsMax / 4))
    return try await ServerBootstrap(group: group)
      .serverChannelOption(.backlog, value: 4096)
      .serverChannelOption(.socketOption(.so_reuseaddr), value: 1)
      .serverChannelOption(.maxMessagesPerRead, value: UInt(batchMax))
      .serverChannelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          // When descriptors run out, retry after a delay instead of spinning on a socket that stays readable.
          try channel.pipeline.syncOperations.addHandler(
            AcceptBackoffHandler(
              shouldForwardIOErrorCaught: false, backoffProvider: { _ in .milliseconds(50) }))
          try channel.pipeline.syncOperations.addHandler(
            AcceptLimiter(
              socketsMax: limits.connectionsMax + limits.rejectedConnectionsMax, batchMax: batchMax)
          )
        }
      }
      .childChannelOption(.tcpOption(.tcp_nodelay), value: 1)
      .childChannelOption(.allowRemoteHalfClosure, value: true)
      .childChannelOption(.maxMessagesPerRead, value: 1)
      .childChannelOption(
        .recvAllocator,
        value: AdaptiveRecvByteBufferAllocator(minimum: 2048, initial: 2048, maximum: 65536)
      )
      .childChannelOption(
        .writeBufferWaterMark, value: .init(low: unsentBytes, high: unsentBytes + 1)
      )
      .childChannelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          guard let state = states[ObjectIdentifier(channel.eventLoop)] else {
            preconditionFailure("a connection is on an unknown event loop")
          }
          try channel.pipeline.syncOperations.addHandler(Connection(loop: state.value))
        }
      }
      .bind(host: configuration.host, port: configuration.port).get()
  }

  private static func randomSeed() -> UInt64 {
    var seed: UInt64 = 0
    let count = getentropy(&seed, MemoryLayout<UInt64>.size)
    precondition(count == 0, "getentropy failed")
    return seed
  }

  // MARK: Certificates

  /// Reloads the certificate, key and CA files, for example on SIGHUP. On failure, logs the error and keeps the old
  /// ones.
  package func reloadCertificates() { reloadCertificates(isForced: true) }

  private func reloadCertificates(isForced: Bool) {
    guard let certificates else { return }
    do {
      if try certificates.reload(isForced: isForced) {
        logger.notice("reloaded the TLS certificates")
      }
    } catch {
      logger.error(
        "could not reload the TLS certificates; the previous ones remain in use",
        metadata: ["reason": "\(error)"])
    }
  }

  /// Checks the files for changes every ten seconds, on a thread that may block.
  private func watchCertificates() {
    let eventLoop = loops[0].eventLoop
    eventLoop.scheduleRepeatedAsyncTask(
      initialDelay: .seconds(10), delay: .seconds(10)
    ) { [weak self] task in
      guard let self else {
        task.cancel()
        return eventLoop.makeSucceededVoidFuture()
      }
      return NIOThreadPool.singleton.runIfActive(eventLoop: eventLoop) {
        self.reloadCertificates(isForced: false)
      }
    }
  }

  // MARK: Counters

  /// Returns the current counters, summed over all event loops.
  package func counters() async throws -> TransportCounters {
    var sum = TransportCounters()
    for loop in loops { sum += try await loop.eventLoop.submit { loop.value.counters }.get() }
    return sum
  }

  /// The callback form of `counters()`. `reply` may be called on any event loop.
  package func counters(reply: @escaping @Sendable (TransportCounters) -> Void) {
    count(loops[...], TransportCounters(), reply)
  }

  private func count(
    _ remaining: ArraySlice<NIOLoopBound<LoopState>>, _ sum: TransportCounters,
    _ reply: @escaping @Sendable (TransportCounters) -> Void
  ) {
    guard let loop = remaining.first else { return reply(sum) }
    loop.eventLoop.execute { [self] in
      var sum = sum
      sum += loop.value.counters
      count(remaining.dropFirst(), sum, reply)
    }
  }

  /// Stops accepting connections, gives requests in flight until `deadline` to finish, and closes every connection.
  package func drain(within deadline: Duration) async throws {
    try? await listener.close()
    let waits = loops.map { loop in
      let done = loop.eventLoop.makePromise(of: Void.self)
      loop.eventLoop.execute { loop.value.drain { done.succeed() } }
      let timer = loop.eventLoop.scheduleTask(in: .nanoseconds(deadline.nanoseconds)) {
        loop.value.closeAll()
      }
      return done.futureResult.always { _ in timer.cancel() }
    }
    for wait in waits { try await wait.get() }
    for loop in loops { try await loop.eventLoop.submit { loop.value.stopTicking() }.get() }
  }

  /// Raises the soft open-file limit to the hard limit, and returns the resulting limit.
  @discardableResult
  package static func raiseOpenFilesLimit() -> Int {
    var limit = rlimit()
    guard getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit) == 0 else { return 0 }
    limit.rlim_cur = limit.rlim_max
    _ = setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
    _ = getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
    return Int(clamping: limit.rlim_cur)
  }
}
