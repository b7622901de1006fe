// Proxies a request to the node that owns its resource, and relays the response unchanged.
import Engine
import NIOCore
import Wire

/// Confined to the event loop of the client's connection. It lives until the response ends or the client disconnects.
final class ForwardedRequest: SlotListMember {
  var listSlot = 0
  private let request: Request
  private let route: Route
  private let services: PeerServices
  private let left: (ForwardedRequest) -> Void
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
    left: @escaping (ForwardedRequest) -> Void
  ) {
    self.request = request
    self.route = route
    self.services = services
    self.left = left
    end = request.deadline
  }

  private var exchange: any Exchange { request.exchange }

  func start() {
    exchange.onClose = { [self] in leave() }
    exchange.onInputEnd = { [self] in
      hasInputEnded = true
      forwardInputEnd()
    }
    request.staysOpen()?.isBetweenEvents = { [weak self] in self?.endsEvent ?? true }
    go()
  }

  /// Looks up the owner and sends it the request.
  private func go() {
    if isOver { return }
    guard let journal = request.journal(of: route) else { return serveHere() }
    switch services.home(journal) {
    case .here: serveHere()
    case .node(let node):
      let attempt = ForwardAttempt(request, route, to: self)
      self.attempt = attempt
      services.clients.loop(of: request.executor).value.send(attempt, to: node)
    case .nowhere(let reason):
      goAgain(
        or: .fail(Problem(.ownerUnavailable, "No node currently owns this resource: \(reason).")))
    }
  }

  private func serveHere() {
    leave()
    do throws(Problem) { try route.handler(request) } catch { request.fail(error) }
  }

  private enum Answer {
    case fail(Problem)
    case pass(ForwardAttempt)
  }

  /// Retries after a delay, or responds with `answer` if time is up. The failed attempt must be safe to repeat.
  private func goAgain(or answer: Answer) {
    attempt = nil
    let now = request.loop.gateway.clock.monotonic
    let end = end ?? now + Self.maxWait
    self.end = end
    failures += 1
    let pause = Self.backoff.delay(afterFailures: failures)
    guard now + pause < end, !request.loop.tails.isDraining else {
      leave()
      switch answer {
      case .fail(let problem): request.fail(problem)
      case .pass(let attempt): respond(attempt)
      }
      return
    }
    let passed = Confined(self, to: request.executor)
    request.executor.schedule(after: pause) { passed.value.go() }
  }

  // MARK: Response

  fileprivate func began(_ attempt: ForwardAttempt) {
    isStreaming = true
    isEvents = attempt.headers["content-type"]?.hasPrefix("text/event-stream") ?? false
    exchange.onInputEnd = nil
    exchange.onDrain = { [self] in takeMore() }
    request.start(attempt.status, attempt.headers)
  }

  fileprivate func grew(_ attempt: ForwardAttempt) {
    let bytes = attempt.answer
    attempt.answer = ByteBuffer()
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
    takeMore()
  }

  private static func isComments(_ bytes: ByteBufferView) -> Bool {
    let newline = UInt8(ascii: "\n")
    return bytes.last == newline
      && bytes.split(separator: newline).allSatisfy { $0.first == UInt8(ascii: ":") }
  }

  /// Reopens the flow-control window as the client reads, so that a slow client applies backpressure to the owner.
  private func takeMore() {
    guard heldBytes > 0, let attempt else { return }
    if exchange.unsentBytes <= request.loop.configuration.unsentBytesMax {
      attempt.session?.consume(attempt, heldBytes)
      heldBytes = 0
    } else if !isWatching {
      // Poll as well, because `onDrain` is called only for output that the transport itself was holding.
      isWatching = true
      let passed = Confined(self, to: request.executor)
      request.executor.schedule(after: .milliseconds(100)) {
        passed.value.isWatching = false
        passed.value.takeMore()
      }
    }
  }

  fileprivate func ended(_ attempt: ForwardAttempt, _ error: PeerError?) {
    if isOver { return }
    if isStreaming {
      leave()
      if error == nil { exchange.finish() } else { exchange.abort() }
      return
    }
    switch error {
    case nil:
      if attempt.saysToLookAgain { return goAgain(or: .pass(attempt)) }
      leave()
      respond(attempt)
    case let error?:
      let reason = "The owner node did not respond: \(error.reason)."
      if error.allowsAnother(ofRepeatable: request.isSafe) {
        return goAgain(or: .fail(Problem(.ownerUnavailable, reason)))
      }
      leave()
      request.fail(Problem(.ownerUnavailable, reason, applied: .maybe))
    }
  }

  private func respond(_ attempt: ForwardAttempt) {
    if attempt.head.method == "HEAD" {
      return request.respondHead(attempt.status, attempt.headers)
    }
    request.respond(attempt.status, attempt.headers, attempt.answer)
  }

  // MARK: Client events

  /// Tells the owner that the client has finished sending, so that a pull leases no records to a disconnected client.
  fileprivate func forwardInputEnd() {
    guard hasInputEnded, let attempt, let session = attempt.session, !session.isRetiring
    else { return }
    var stream = ByteBuffer()
    stream.writeInteger(attempt.stream)
    session.send(PeerCall(PeerPath.inputEnd, stream, deadline: attempt.deadline) { _ in })
  }

  /// Handles server shutdown: a streamed response ends, and a long poll returns an empty result.
  func drain() {
    if isOver { return }
    if isStreaming {
      leave()
      guard isEvents, endsEvent else { return exchange.abort() }
      exchange.finish(.stopping, retry: request.loop.tails.settings.errorRetryDelay)
    } else if attempt == nil {
      leave()
      request.fail(.stopping)
    } else {
      hasInputEnded = true
      forwardInputEnd()
    }
  }

  private func leave() {
    if isOver { return }
    isOver = true
    attempt?.cancel()
    attempt = nil
    exchange.onClose = nil
    exchange.onInputEnd = nil
    exchange.onDrain = nil
    left(self)
  }
}

/// One attempt to forward a request.
private final class ForwardAttempt: PeerTransfer {
  private unowned let passed: ForwardedRequest

  init(_ request: Request, _ route: Route, to passed: ForwardedRequest) {
    self.passed = passed
    let head = request.head
    // Forward HEAD as GET to learn the body's length; the client's connection omits the body. A live response has no
    // length and would run without a reader, so it keeps its method.
    let method = request.isHead && route.staysOpen == nil ? "GET" : head.method
    var fields = head.sharedHeaders.fields.filter { !Self.ownFields.contains($0.name) }
    fields.append((RequestID.name, request.exchange.requestID))
    fields.append((Access.header, request.access.passedOn))
    if let left = request.timeLeft {
      fields.append((ClientDeadline.forwardedHeader, String(max(1, left.milliseconds))))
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
  override var isEager: Bool { answerBytesExpected != nil }

  override func taken() { passed.forwardInputEnd() }

  override func answerBegan(isWhole: Bool) {
    headers.fields.removeAll { Self.ownFields.contains($0.name) }
    if !isWhole, !isEager { passed.began(self) }
  }

  override func answerGrew() { if !isEager { passed.grew(self) } }
  override func ended(_ error: PeerError?) { passed.ended(self, error) }

  /// Whether the peer did not apply the request, because it is not the owner in its own view or is stopping.
  var saysToLookAgain: Bool {
    guard status == 503, let problem = try? JSONValue.parse(answer),
      let code = problem["code"]?.asString.flatMap(ProblemCode.init)
    else { return false }
    return (code == .ownerMoved || code == .stopping)
      && problem["applied"]?.asString == Applied.no.rawValue
  }
}
