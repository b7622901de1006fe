// One request in the hands of a handler: its path, query, headers and body in the contract's terms, and its answer.
import Engine
import NIOCore
import NIOPosix
import Wire

/// Lives on its event loop. A handler that answers later carries it through `confined`.
final class Request {
  private(set) var exchange: any Exchange
  let head: RequestHead
  let loop: GatewayLoop
  let headInfo: HeadInfo
  /// nil if there is none for it.
  var route: Route? { headInfo.route }
  /// The catalog was asked what other nodes had changed before it came.
  var hasRefreshedCatalog = false
  /// By what the catalog says then: what was found missing on the way may have been made again.
  var mayRetryAfterRefresh = false
  /// Why that is not known all the same.
  var catalogError: CatalogError?
  /// When it came, monotonic.
  let arrivalTime: Duration
  /// How long its client waits, if it says so.
  let maxWait: ClientDeadline?
  private let timed: TimedExchange?
  /// What is written down of it, if that is anything.
  let audited: AuditedCall?
  /// Who sent it, and what that one may do.
  var access = Access.none
  /// Whose limits it counts against; told with the answer.
  var quotas: [Quota] = []
  /// What is kept for it until the answer.
  var quotaHold: Quota.Hold?
  /// Why an append has no room that may have been stored before.
  var fullness: Problem?
  private(set) var metered: MeteredExchange?
  /// How long the answer to a wrong token waits.
  var authFailureDelay = Duration.zero
  private var openResponse: OpenAnswer?

  init(_ exchange: any Exchange, _ head: RequestHead, _ headInfo: HeadInfo, on loop: GatewayLoop) {
    self.head = head
    self.headInfo = headInfo
    self.loop = loop
    isForwarded = exchange.caller?.node != nil
    arrivalTime = loop.gateway.clock.monotonic
    maxWait = isForwarded ? ClientDeadline(head.sharedHeaders, isForwarded: true) : headInfo.maxWait
    timed = maxWait.map { _ in TimedExchange(exchange) }
    self.exchange = timed ?? exchange
    audited =
      isForwarded
      ? nil : AuditedCall.begin(head, RequestOrigin(exchange), headInfo.route, of: loop.gateway)
    if let timed, let maxWait {
      timed.begin(maxWait.timeout, on: loop.executor) { [self] in deadlinePassed(maxWait) }
    }
  }

  /// From now on its answer counts, too.
  func meter(by quota: Quota) {
    quotas = [quota]
    let metered = MeteredExchange(exchange, quota, loop.gateway.clock, on: loop.executor)
    self.metered = metered
    exchange = metered
  }

  deinit { audited?.end(access) }

  private func deadlinePassed(_ maxWait: ClientDeadline) {
    let problem = Problem(
      .deadlineExceeded,
      "The request did not complete within the client's deadline of "
        + "\(DurationText.format(maxWait.timeout)).",
      applied: isSafe ? .no : .maybe)
    // Its client waits no longer.
    audited?.end(access, problem.status, code: problem.code.rawValue)
    fail(problem)
  }

  /// What is done for it is to be over by then, monotonic; nil: its client has not said how long it waits.
  var deadline: Duration? { maxWait.map { arrivalTime + $0.internalTimeout } }
  var timeLeft: Duration? { deadline.map { max(.zero, $0 - loop.gateway.clock.monotonic) } }

  var engine: Engine { loop.engine }
  var executor: any Executor { loop.executor }
  var limits: RequestLimits { loop.limits }
  var isHead: Bool { head.isHEAD }
  /// It only reads (RFC 9110 §9.2.1).
  var isSafe: Bool { head.method == "GET" || isHead }
  /// Another node passed it on: that one has judged its client, and dresses the answer.
  let isForwarded: Bool
  /// For closures that come back to this event loop.
  var confined: Confined<Request> { Confined(self, to: loop.executor) }

  /// The value of a header, whose name must be in lower case, or nil.
  /// - Throws: `bad_header` when it comes more than once.
  func header(_ name: String) throws(Problem) -> String? {
    var found: String?
    for field in head.sharedHeaders.fields where field.name == name {
      if let found {
        throw Problem(
          .badHeader,
          "The header \(name) appears more than once, as \(found) and as \(field.value). Send it "
            + "once.",
          facts: [("header", .text(name))])
      }
      found = field.value
    }
    return found
  }

  /// Does what takes long on another thread, since others on this event loop would wait for it, and comes back here
  /// with what became of it.
  func offload<Value: Sendable>(
    _ work: @escaping @Sendable () throws(Problem) -> Value,
    then proceed: @escaping (Request, Result<Value, Problem>) -> Void
  ) {
    let confined = Confined((self, proceed), to: executor)
    NIOThreadPool.singleton.submit { _ in
      let result = Result { () throws(Problem) in try work() }
      confined.executor.execute {
        let (request, proceed) = confined.value
        proceed(request, result)
      }
    }
  }

  /// Goes on with what `read` makes of the body: here if that is short, else as `aside` does.
  func withBody<Value: Sendable>(
    longFrom bytes: Int, _ read: @escaping @Sendable () throws(Problem) -> Value,
    then proceed: @escaping (Request, Value) throws(Problem) -> Void
  ) throws(Problem) {
    guard exchange.hasBody(over: bytes) else { return try proceed(self, try read()) }
    offload(read) { request, value in
      do throws(Problem) { try proceed(request, try value.get()) } catch { request.fail(error) }
    }
  }

  // MARK: Path

  /// The first path parameter as a name.
  /// - Throws: `bad_name` unless it is `[A-Za-z0-9][A-Za-z0-9._~-]{0,254}` once decoded.
  func name() throws(Problem) -> String {
    if let name = headInfo.name { return name }
    let raw = text(of: headInfo.match.first!)
    let name = PercentCoding.decoded(raw, plusIsSpace: false)
    if let name, try isAuditStream(name) { return name }
    guard let name, ResourceName.isValid(name) else {
      throw Problem(
        .badName, ResourceName.rule, facts: [("name", .text(raw))])
    }
    return name
  }

  /// The stream that the first path parameter names.
  func stream() throws(Problem) -> Stream {
    let name = try name()
    guard let stream = engine.stream(named: name) else {
      throw Problem(missing: .stream, name)
    }
    return stream
  }

  /// The shard of `stream` that the second path parameter numbers.
  func shard(of stream: Stream) throws(Problem) -> Shard {
    let raw = text(of: headInfo.match.second!)
    guard let index = Int(decimal: raw), stream.shards.indices.contains(index) else {
      throw Problem(
        .shardNotFound,
        "The shard does not exist. The stream \"\(stream.name)\" has "
          + (stream.shards.count == 1
            ? "only shard 0." : "shards 0 to \(stream.shards.count - 1)."),
        facts: [("shard", .text(raw))])
    }
    return stream.shards[index]
  }

  /// The second path parameter as it came, not decoded.
  var rawSecondParameter: String { text(of: headInfo.match.second!) }

  private func text(of range: Range<Int>) -> String {
    let bytes = head.path.utf8
    let start = bytes.index(bytes.startIndex, offsetBy: range.lowerBound)
    return String(head.path[start..<bytes.index(start, offsetBy: range.count)])
  }

  /// The journal of what `route` is about; nil if there is no such thing, or no owner in question.
  func journal(of route: Route) -> Shard? {
    guard route.resource.hasOwner, let name = try? name() else { return nil }
    return switch route.resource {
    case .subscription: engine.subscription(named: name)?.journal
    case .connector: engine.connector(named: name)?.journal
    case .stream, .server, .checkedByHandler: nil
    }
  }

  // MARK: Query

  /// The query's parameters.
  /// - Throws: `unknown_field` for a name not in `known`, `bad_parameter` for one that comes twice or is not UTF-8.
  func query(_ known: [String]) throws(Problem) -> Query {
    guard let raw = head.query, !raw.isEmpty else { return Query() }
    return try Query(raw, known: known)
  }

  // MARK: Answers

  /// Answers whole and counts it; an administrative call once it is written down, or cannot be for now.
  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) {
    guard let audited, !audited.isOver else { return _ = trySend(status, headers, body) }
    let confined = confined
    audited.end(access, status, code: status < 400 ? nil : body?.problemCode) {
      confined.executor.run { _ = confined.value.trySend(status, headers, body) }
    }
  }

  /// Answers whole and counts it.
  /// - Returns: false if the client does not get it: what was taken for it alone is to be put back.
  func trySend(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    count(status)
    quotaHold = nil
    return exchange.respond(status, finalHeaders(headers), body)
  }

  /// Answers with JSON that `write` writes.
  func respondJSON(
    _ status: Int = 200, headers: [(name: String, value: String)] = [], bytesHint: Int = 256,
    _ write: (inout ByteBuffer) -> Void
  ) {
    var buffer = loop.allocator.buffer(capacity: bytesHint)
    write(&buffer)
    // So that a prompt does not stick to it.
    buffer.writeStaticString("\n")
    var all = Self.json
    all.fields.append(contentsOf: headers)
    // What is said of now is old a moment later.
    if !headers.contains(where: { $0.name == "cache-control" }) {
      all.fields.append(("cache-control", "no-cache"))
    }
    respond(status, all, buffer)
  }

  static let json = Headers([("content-type", "application/json")])

  /// Begins a streamed answer and counts it.
  func start(_ status: Int, _ headers: Headers) {
    audited?.end(access, status)
    count(status)
    let isEvents = headers["content-type"]?.hasPrefix(ReadFormat.eventStream) ?? false
    staysOpen()?.form = isEvents ? .events : .other
    exchange.start(status, finalHeaders(headers))
  }

  /// Its answer may be long in coming, or never end: it does as soon as its sender may not have it any more.
  @discardableResult
  func staysOpen() -> OpenAnswer? {
    if let openResponse { return openResponse }
    guard !isForwarded, let route, let needed = route.needs else { return nil }
    let response = OpenAnswer(
      self, needed: needed, name: route.resource.hasScopedName ? try? name() : nil)
    openResponse = response
    loop.access.watch(response)
    return response
  }

  /// HEAD of an answer that would be streamed: its length is not known, so none is said (RFC 9110 §8.6).
  func respondHead(_ status: Int, _ headers: Headers) {
    start(status, headers)
    exchange.finish()
  }

  /// Answers with a problem document.
  func fail(_ problem: Problem) {
    if problem.applied == .no, let kind = problem.code.missing, mayRetryAfterRefresh, let route {
      mayRetryAfterRefresh = false
      return loop.refreshCatalog(kind, for: self, route)
    }
    let problem = problem.withClusterLimit(of: engine)
    respond(
      problem.status, problem.responseHeaders,
      problem.document(requestID: exchange.requestID))
  }

  private func finalHeaders(_ headers: Headers) -> Headers {
    if isForwarded { return headers }
    var headers = loop.gateway.browserRules.withCORS(headers, for: head)
    if !quotas.isEmpty {
      RateLimitFields.add(for: quotas, at: loop.gateway.clock.monotonic, to: &headers.fields)
    }
    return headers
  }

  private func count(_ status: Int) {
    if timed?.isExpired == true { return }
    loop.metrics.count(route: headInfo.routeIndex, status: status)
  }

  /// Counts an append that is durable.
  func countAppend() {
    loop.metrics.countAppend(elapsed: loop.gateway.clock.monotonic - arrivalTime)
  }

  /// OPTIONS: what the path takes, and a browser's preflight.
  func respondToOptions(allow: String) {
    var headers = Headers([("allow", allow)])
    loop.gateway.browserRules.addPreflightHeaders(head, allow: allow, into: &headers)
    respond(204, headers, nil)
  }
}

extension Int {
  /// A number of digits alone, without sign or leading zeros; nil for anything else or above `Int.max`.
  init?(decimal text: String) {
    guard let value = UInt64(decimal: text), let narrow = Int(exactly: value) else { return nil }
    self = narrow
  }
}

extension UInt64 {
  /// A number of digits alone, without sign or leading zeros.
  init?(decimal text: some StringProtocol) {
    let digits = text.utf8
    guard !digits.isEmpty, digits.allSatisfy({ $0 &- 48 < 10 }),
      digits.first != 48 || digits.count == 1,
      let value = UInt64(text)
    else { return nil }
    self = value
  }
}
