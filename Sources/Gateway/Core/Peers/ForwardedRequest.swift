// Proxies a request to the node that owns its resource, and relays the response unchanged.
import NIOCore
import Wire

/// Confined to the event loop of the client's connection. It lives until the response ends or the client disconnects.
final class ForwardedRequest: SlotListMember {
  var listSlot = 0
  private let request: Request
  private let route: Route
  private let services: PeerServices
  private let onEnd: (ForwardedRequest) -> Void
  private var attempt: ForwardAttempt?
  private var isOver = false
  private var isStreaming = false
  /// Whether the client has finished sending.
  private var hasInputEnded = false
  private var isEvents = false
  /// Whether the relayed bytes end at an event boundary, so that another event may follow.
  private var endsEvent = false
  private var isWatching = false
  /// Relayed bytes that have not been returned to the peer's flow-control window yet.
  private var heldBytes = 0
  private var failures = 0
  /// The monotonic deadline for finding the owner. Nil until the first failure, unless the client set a deadline.
  private var end: Duration?

  /// Long enough for the nodes' views to converge and for a failover to finish.
  private static let maxWait = Duration.seconds(6)
  private static let backoff = Backoff(from: .milliseconds(25), upTo: .milliseconds(400))

  init(
    _ request: Request, _ route: Route, _ services: PeerServices,
    onEnd: @escaping (ForwardedRequest) -> Void
  ) {
    self.request = request
    self.route = route
    self.services = services
    self.onEnd = onEnd
    end = request.deadline
  }

  private var exchange: any Exchange { request.exchange }

  func start() {
    exchange.onClose = { [self] in close() }
    exchange.onInputEnd = { [self] in
      hasInputEnded = true
      forwardInputEnd()
    }
    request.staysOpen()?.isBetweenEvents = { [weak self] in self?.endsEvent ?? true }
    forward()
  }

  /// Looks up the owner and sends it the request.
  private func forward() {
    if isOver { return }
    do throws(Problem) { try request.checkNotAbandoned() } catch {
      close()
      return request.fail(error)
    }
    guard let journal = request.journal(of: route) else { return serveLocally() }
    switch services.home(journal) {
    case .here: serveLocally()
    case .node(let node):
      let attempt = ForwardAttempt(request, route, to: self)
      self.attempt = attempt
      services.clients.loop(of: request.executor).value.send(attempt, to: node)
    case .nowhere(let reason):
      retry(
        or: .fail(Problem(.ownerUnavailable, "No node currently owns this resource: \(reason).")))
    }
  }

  private func serveLocally() {
    close()
    do throws(Problem) { try route.handler(request) } catch { request.fail(error) }
  }

  private enum Fallback {
    case fail(Problem)
    case pass(ForwardAttempt)
  }

  /// Retries after a delay, or responds with `fallback` if time is up. The failed attempt must be safe to repeat.
  private func retry(or fallback: Fallback) {
    attempt = nil
    let now = request.loop.gateway.clock.monotonic
    let end = end ?? now + Self.maxWait
    self.end = end
    failures += 1
    let pause = Self.backoff.delay(afterFailures: failures)
    guard now + pause < end, !request.loop.isDraining else {
      close()
      switch fallback {
      case .fail(let problem): request.fail(problem)
      case .pass(let attempt): respond(attempt)
      }
      return
    }
    let forwarded = Confined(self, to: request.executor)
    request.executor.schedule(after: pause) { forwarded.value.forward() }
  }

  // MARK: Response

  fileprivate func began(_ attempt: ForwardAttempt) {
    isStreaming = true
    isEvents = attempt.headers["content-type"]?.hasPrefix("text/event-stream") ?? false
    exchange.onInputEnd = nil
    exchange.onDrain = { [self] in reopenWindow() }
    request.start(attempt.status, attempt.headers)
  }

  fileprivate func grew(_ attempt: ForwardAttempt) {
    let bytes = attempt.response
    attempt.response = ByteBuffer()
    if bytes.readableBytes == 0 { return }
    // Heartbeats are comment lines, which leave the stream at an event boundary.
    endsEvent =
      bytes.getInteger(at: bytes.writerIndex - 2, as: UInt16.self) == 0x0A0A
      || endsEvent && Self.isComments(bytes.readableBytesView)
    exchange.write(
      request.head.isHTTP2
        ? BodyChunk(unframed: bytes)
        : BodyChunk(bytesHint: bytes.readableBytes) { $0.writeImmutableBuffer(bytes) })
    heldBytes += bytes.readableBytes
    reopenWindow()
  }

  private static func isComments(_ bytes: ByteBufferView) -> Bool {
    let newline = UInt8(ascii: "\n")
    return bytes.last == newline
      && bytes.split(separator: newline).allSatisfy { $0.first == UInt8(ascii: ":") }
  }

  /// Reopens the flow-control window as the client reads, so that a slow client applies backpressure to the owner.
  private func reopenWindow() {
    guard heldBytes > 0, let attempt else { return }
    if exchange.unsentBytes <= request.loop.configuration.unsentBytesMax {
      attempt.session?.consume(attempt, heldBytes)
      heldBytes = 0
    } else if !isWatching {
      // Poll as well, because `onDrain` is called only for output that the transport itself was holding.
      isWatching = true
      let forwarded = Confined(self, to: request.executor)
      request.executor.schedule(after: .milliseconds(100)) {
        forwarded.value.isWatching = false
        forwarded.value.reopenWindow()
      }
    }
  }

  fileprivate func ended(_ attempt: ForwardAttempt, _ error: PeerError?) {
    if isOver { return }
    if isStreaming {
      close()
      if error == nil { exchange.finish() } else { exchange.abort() }
      return
    }
    switch error {
    case nil:
      if attempt.isRetryableRejection { return retry(or: .pass(attempt)) }
      close()
      respond(attempt)
    case let error?:
      let reason = "The owner node did not respond: \(error.reason)."
      if error.allowsAnother(ofRepeatable: request.isSafe) {
        return retry(or: .fail(Problem(.ownerUnavailable, reason)))
      }
      close()
      request.fail(Problem(.ownerUnavailable, reason, applied: .maybe))
    }
  }

  private func respond(_ attempt: ForwardAttempt) {
    if attempt.head.method == "HEAD" {
      return request.respondHead(attempt.status, attempt.headers)
    }
    request.respond(attempt.status, attempt.headers, attempt.response)
  }

  // MARK: Client events

  /// Tells the owner that the client has finished sending, so that a pull leases no records to a disconnected client.
  fileprivate func forwardInputEnd() {
    guard hasInputEnded, let attempt, let session = attempt.session, !session.isRetiring
    else { return }
    var stream = ByteBuffer()
    stream.writeInteger(attempt.stream)
    session.send(UnaryTransfer(PeerPath.inputEnd, stream, deadline: attempt.deadline) { _ in })
  }

  /// Handles server shutdown: a streamed response ends, and a long poll returns an empty result.
  func drain() {
    if isOver { return }
    if isStreaming {
      close()
      guard isEvents, endsEvent else { return exchange.abort() }
      exchange.finish(.stopping, retry: request.loop.tailSettings.errorRetryDelay)
    } else if attempt == nil {
      close()
      request.fail(.stopping)
    } else {
      hasInputEnded = true
      forwardInputEnd()
    }
  }

  private func close() {
    if isOver { return }
    isOver = true
    attempt?.cancel()
    attempt = nil
    exchange.removeCallbacks()
    onEnd(self)
  }
}

/// One attempt to forward a request.
private final class ForwardAttempt: PeerTransfer {
  private unowned let forwarded: ForwardedRequest

  init(_ request: Request, _ route: Route, to forwarded: ForwardedRequest) {
    self.forwarded = forwarded
    let head = request.head
    // Forward HEAD as GET to learn the body's length; the client's connection omits the body. A live response has no
    // length and would run without a reader, so it keeps its method.
    let method = request.isHead && route.staysOpen == nil ? "GET" : head.method
    var fields = head.sharedHeaders.fields.filter { !Self.ownFields.contains($0.name) }
    fields.append((RequestID.name, request.exchange.requestID))
    fields.append((Access.header, request.access.forwardedHeader))
    if let timeLeft = request.timeLeft {
      fields.append((ClientDeadline.forwardedHeader, String(max(1, timeLeft.milliseconds))))
    }
    super.init(
      PeerRequestHead(
        method: method, target: head.query.map { "\(head.path)?\($0)" } ?? head.path,
        authority: head.authority.isEmpty ? nil : head.authority, headers: Headers(fields)),
      request.exchange.body, deadline: .distantFuture)
  }

  /// Headers that are not forwarded: hop-by-hop headers (RFC 9110 §7.6.1) and those that the transport sets.
  private static let ownFields: Set = [
    "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade", "te", "host",
    "http2-settings", "expect", "content-length", "date", RequestID.name,
    "prefer", ClientDeadline.forwardedHeader,
    // Only the receiving node authenticates the client, so credentials are not forwarded.
    "authorization", "cookie", Access.header,
  ]

  override var keepsHeaders: Bool { true }
  /// A response of known length is buffered completely, as it was on the owner. Others are read at the client's pace.
  override var isEager: Bool { responseBytesExpected != nil }

  override func taken() { forwarded.forwardInputEnd() }

  override func responseStarted(isWhole: Bool) {
    headers.fields.removeAll { Self.ownFields.contains($0.name) }
    if !isWhole, !isEager { forwarded.began(self) }
  }

  override func responseDataArrived() { if !isEager { forwarded.grew(self) } }
  override func ended(_ error: PeerError?) { forwarded.ended(self, error) }

  /// Whether the peer did not apply the request, because it is not the owner in its own view or is stopping.
  var isRetryableRejection: Bool {
    guard status == 503, let problem = try? JSONValue.parse(response),
      let code = problem["code"]?.asString.flatMap(ErrorCode.init)
    else { return false }
    return (code == .ownerMoved || code == .stopping)
      && problem["applied"]?.asString == Applied.no.rawValue
  }
}
