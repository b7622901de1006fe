// A request about something that another node owns: passed on whole, and its answer given back as it is.
import Engine
import NIOCore
import Wire

/// Lives on the event loop of the client's connection, until the client has its answer or is gone.
final class ForwardedRequest: SlotListMember {
  var listSlot = 0
  private let request: Request
  private let route: Route
  private let services: PeerServices
  private let left: (ForwardedRequest) -> Void
  private var attempt: ForwardAttempt?
  private var isOver = false
  private var isStreaming = false
  /// The client will say no more.
  private var hasInputEnded = false
  private var isEvents = false
  /// The last bytes passed on end an event: another may follow.
  private var endsEvent = false
  private var isWatching = false
  /// Of the streamed answer, and not yet asked for again.
  private var heldBytes = 0
  private var pause = Duration.milliseconds(25)
  /// Until when an owner is looked for, monotonic; nil while nothing has failed and the client has not said how long it
  /// waits.
  private var end: Duration?

  /// Views of two nodes differ for a moment; owners change within seconds.
  private static let maxWait = Duration.seconds(6)
  private static let pauseMax = Duration.milliseconds(400)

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

  /// Looks for the owner, and asks it.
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

  /// Nothing was applied: tries once more after a while, or gives the answer there is.
  private func goAgain(or answer: Answer) {
    attempt = nil
    let now = request.loop.gateway.clock.monotonic
    let end = end ?? now + Self.maxWait
    self.end = end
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
    pause = min(pause * 2, Self.pauseMax)
  }

  // MARK: The answer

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
    // A heartbeat between two events is a comment line.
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

  /// Asks for as much as the client has taken. Slow clients hold back the other node, whose handler knows what to do.
  private func takeMore() {
    guard heldBytes > 0, let attempt else { return }
    if exchange.unsentBytes <= request.loop.configuration.unsentBytesMax {
      attempt.session?.consume(attempt, heldBytes)
      heldBytes = 0
    } else if !isWatching {
      // The transport says when it has drained; this is for what it never held.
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

  // MARK: The client

  /// Says so where it is listened to: a pull then leases nothing to somebody who may be gone.
  fileprivate func forwardInputEnd() {
    guard hasInputEnded, let attempt, let session = attempt.session, !session.isRetiring
    else { return }
    var stream = ByteBuffer()
    stream.writeInteger(attempt.stream)
    session.send(PeerCall(PeerPath.inputEnd, stream, deadline: attempt.deadline) { _ in })
  }

  /// The server stops: live answers end, those that wait are told that there is nothing.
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

/// One attempt to have another node serve a request.
private final class ForwardAttempt: PeerTransfer {
  private unowned let passed: ForwardedRequest

  init(_ request: Request, _ route: Route, to passed: ForwardedRequest) {
    self.passed = passed
    let head = request.head
    // The length of a HEAD's answer is that of GET's, whose body the client's connection leaves out; but a live answer
    // has none, and would begin for nobody.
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

  /// What each connection says for itself (RFC 9110 §7.6.1), or the transport does.
  private static let ownFields: Set = [
    "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade", "te", "host",
    "http2-settings", "expect", "content-length", "date", RequestID.name,
    "prefer", ClientDeadline.forwardedHeader,
    // Who asks is judged once, and secrets go no further.
    "authorization", "cookie", Access.header,
  ]

  override var keepsHeaders: Bool { true }
  /// An answer of known length is taken whole, as the other node held it; others as fast as the client takes them.
  override var isEager: Bool { answerBytesExpected != nil }

  override func taken() { passed.forwardInputEnd() }

  override func answerBegan(isWhole: Bool) {
    headers.fields.removeAll { Self.ownFields.contains($0.name) }
    if !isWhole, !isEager { passed.began(self) }
  }

  override func answerGrew() { if !isEager { passed.grew(self) } }
  override func ended(_ error: PeerError?) { passed.ended(self, error) }

  /// The other node has another view, or stops, and has done nothing.
  var saysToLookAgain: Bool {
    guard status == 503, let problem = try? JSONValue.parse(answer),
      let code = problem["code"]?.asString.flatMap(ProblemCode.init)
    else { return false }
    return (code == .ownerMoved || code == .stopping)
      && problem["applied"]?.asString == Applied.no.rawValue
  }
}
