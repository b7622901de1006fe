// One request as handlers see it: its path, query, headers, authorization, deadline and response.
import NIOCore
import NIOPosix
import Wire

/// Must be used only on its event loop. Use `confined` to capture it in a `@Sendable` callback.
package final class Request {
  package private(set) var exchange: any Exchange
  package let head: RequestHead
  package let loop: GatewayLoop
  package let headInfo: HeadInfo
  /// The matched route, or nil.
  package var route: Route? { headInfo.route }
  /// Whether a catalog refresh has completed or failed since the request arrived.
  var hasRefreshedCatalog = false
  /// Whether a "not found" error triggers a catalog refresh and a retry. Another node may have recreated the resource.
  package var mayRetryAfterRefresh = false
  /// A handler can still fail after the client's deadline has ended the request.
  private var hasNotedRejection = false
  /// The error of the catalog refresh, if it failed.
  var catalogError: CatalogError?
  /// The monotonic time at which the request arrived.
  package let arrivalTime: Duration
  /// The client's timeout, if it sent one.
  let maxWait: ClientDeadline?
  private let timed: TimedExchange?
  /// Set if the response may be compressed. Only the node that faces the client compresses.
  package let compressing: CompressingExchange?
  /// The pending audit entry, if the request is audited.
  package let audited: AuditedCall?
  /// The authenticated client and its permissions.
  package var access = Access.none
  /// The quotas that the request counts against. The response reports them in its rate limit headers.
  package var quotas: [Quota] = []
  /// The quota that is reserved until the response is sent.
  package var quotaHold: Quota.Hold?

  package private(set) var metered: MeteredExchange?
  /// How long to delay the response after failed authentication.
  var authFailureDelay = Duration.zero
  private var openResponse: OpenResponse?

  init(_ exchange: any Exchange, _ head: RequestHead, _ headInfo: HeadInfo, on loop: GatewayLoop) {
    self.head = head
    self.headInfo = headInfo
    self.loop = loop
    isForwarded = exchange.caller?.node != nil
    arrivalTime = loop.gateway.clock.monotonic
    maxWait = isForwarded ? ClientDeadline(head.sharedHeaders, isForwarded: true) : headInfo.maxWait
    var inner = exchange
    if !isForwarded, let offer = headInfo.compressionOffer,
      let coding = loop.configuration.compression.coding(for: offer, from: exchange.remoteAddress)
    {
      let wrapper = CompressingExchange(
        exchange, coding, loop.gateway.compressionPool, on: loop.executor)
      (compressing, inner) = (wrapper, wrapper)
    } else {
      compressing = nil
    }
    timed = maxWait == nil ? nil : TimedExchange(inner)
    self.exchange = timed ?? inner
    audited =
      isForwarded
      ? nil : AuditedCall.begin(head, RequestOrigin(exchange), headInfo.route, of: loop.gateway)
    if let timed, let maxWait {
      timed.begin(maxWait.timeout, on: loop.executor) { [self] in deadlinePassed(maxWait) }
    }
  }

  /// Counts the response against `quota`.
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
    // Do not delay the response for the audit write, because the deadline has passed.
    audited?.end(access, problem.status, code: problem.errorCode.rawValue)
    fail(problem)
  }

  /// The monotonic time by which internal operations must finish, or nil if the client set no timeout.
  package var deadline: Duration? { maxWait.map { arrivalTime + $0.internalTimeout } }
  package var timeout: Duration? { maxWait?.internalTimeout }
  package var timeLeft: Duration? { deadline.map { max(.zero, $0 - loop.gateway.clock.monotonic) } }

  package var engine: Engine { loop.engine }
  package var executor: any Executor { loop.executor }
  package var limits: RequestLimits { loop.limits }
  package var isHead: Bool { head.isHEAD }
  /// Whether the request is the HEAD that a tool sends before it loads a statement's result or an export.
  package var probesExport: Bool {
    guard isHead, route?.traits.contains(.exports) == true else { return false }
    return head.path == StatementURL.path
      || head.query?.utf8.split(separator: UInt8(ascii: "&")).contains {
        $0.starts(with: "format=".utf8)
      } == true
  }
  /// Whether the method is read-only (RFC 9110 §9.2.1).
  var isSafe: Bool { head.method == "GET" || isHead }
  /// Whether another node forwarded the request. That node authenticated the client and adds the CORS and rate limit
  /// headers.
  let isForwarded: Bool
  /// Wraps the request for callbacks that run on its event loop.
  package var confined: Confined<Request> { Confined(self, to: loop.executor) }

  /// Returns the value of a header, or nil. `name` must be in lower case.
  /// - Throws: `bad_header` if the header is repeated.
  package func header(_ name: String) throws(Problem) -> String? {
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

  /// Runs slow `work` on the thread pool, so that it does not block the event loop. Calls `proceed` back on the loop.
  package func offload<Value: Sendable>(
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

  /// Parses the body with `read` and passes the result to `proceed`. A body larger than `bytes` is parsed on the thread
  /// pool.
  package func withBody<Value: Sendable>(
    longFrom bytes: Int, _ read: @escaping @Sendable () throws(Problem) -> Value,
    then proceed: @escaping (Request, Value) throws(Problem) -> Void
  ) throws(Problem) {
    guard exchange.hasBody(over: bytes) else { return try proceed(self, try read()) }
    offload(read) { request, value in
      do throws(Problem) { try proceed(request, try value.get()) } catch { request.fail(error) }
    }
  }

  // MARK: Path

  /// Returns the first path parameter as a resource name.
  /// - Throws: `bad_name` unless the decoded value matches `[A-Za-z0-9][A-Za-z0-9._~-]{0,254}`.
  package func name() throws(Problem) -> String {
    if let name = headInfo.name { return name }
    let raw = text(of: headInfo.match.first!)
    if headInfo.isDurableStreams { return try DurablePath.name(of: raw) }
    let name = PercentCoding.decoded(raw, plusIsSpace: false)
    if let name, try isSystemStream(name) { return name }
    guard let name, ResourceName.isValid(name) else {
      throw Problem(
        .badName, ResourceName.rule, facts: [("name", .text(raw))])
    }
    return name
  }

  /// Returns the first path parameter as the name of a token, or as `jwt:SUBJECT`.
  package func clientName() throws(Problem) -> String {
    let decoded = PercentCoding.decoded(text(of: headInfo.match.first!), plusIsSpace: false)
    guard let decoded, decoded.hasPrefix(SignedTokenRules.holderPrefix) else { return try name() }
    // The name can be given as `created_by` shows it, or with the subject as the JWT has it.
    if decoded.utf8.allSatisfy({ (33...126).contains($0) }) { return decoded }
    return SignedTokenRules.holder(
      ofSubject: String(decoded.dropFirst(SignedTokenRules.holderPrefix.count)))
  }

  /// Returns the stream named by the first path parameter.
  package func stream() throws(Problem) -> Stream {
    let name = try name()
    guard let stream = engine.stream(named: name), !engine.hasExpired(stream) else {
      throw Problem(missing: .stream, name)
    }
    return stream
  }

  /// Returns the shard of `stream` whose index is the second path parameter.
  package func shard(of stream: Stream) throws(Problem) -> Shard {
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

  /// The second path parameter, without percent-decoding.
  package var rawSecondParameter: String { text(of: headInfo.match.second!) }

  private func text(of range: Range<Int>) -> String {
    let bytes = head.path.utf8
    let start = bytes.index(bytes.startIndex, offsetBy: range.lowerBound)
    return String(head.path[start..<bytes.index(start, offsetBy: range.count)])
  }

  /// Returns the journal of the route's resource, or nil if there is none.
  func journal(of route: Route) -> Shard? {
    guard route.resource.hasOwner, !route.traits.contains(.servesOnAnyNode), let name = try? name()
    else { return nil }
    return switch route.resource {
    case .subscription: engine.subscription(named: name)?.journal
    case .connector: engine.connector(named: name)?.journal
    case .query: engine.query(.query, named: name)?.journal
    case .view: engine.query(.view, named: name)?.journal
    case .stream, .server, .checkedByHandler: nil
    }
  }

  // MARK: Query

  /// Parses the query string.
  /// - Throws: `unknown_field` for a name not in `known`, or `bad_parameter` for a repeated or malformed parameter.
  package func query(_ known: [String]) throws(Problem) -> Query {
    guard let raw = head.query, !raw.isEmpty else { return Query() }
    return try Query(raw, known: known)
  }

  // MARK: Responses

  /// Sends a complete response. An audited request first waits for its audit entry to be written or to time out.
  package func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) {
    guard let audited, !audited.isOver else { return _ = trySend(status, headers, body) }
    let confined = confined
    audited.end(access, status, code: status < 400 ? nil : body?.problemCode) {
      confined.executor.run { _ = confined.value.trySend(status, headers, body) }
    }
  }

  /// Sends a complete response immediately and releases the reserved quota.
  /// - Returns: False if the client will not receive it. The caller must then release anything leased for the response.
  ///   A compressed response is sent later, and reports its loss through `compressing`.
  package func trySend(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    count(status)
    quotaHold = nil
    return exchange.respond(status, finalHeaders(headers), body)
  }

  /// Like `respond`, for a body in several buffers. The request must not be audited.
  package func respond(_ status: Int, _ headers: Headers, parts: [ByteBuffer]) {
    guard parts.count > 1 else { return respond(status, headers, parts.first ?? ByteBuffer()) }
    count(status)
    exchange.respond(status, finalHeaders(headers), parts: parts)
  }

  /// Sends the JSON that `write` produces.
  package func respondJSON(
    _ status: Int = 200, headers: [(name: String, value: String)] = [], bytesHint: Int = 256,
    _ write: (inout ByteBuffer) -> Void
  ) {
    var buffer = loop.allocator.buffer(capacity: bytesHint)
    write(&buffer)
    // The newline keeps a shell prompt off the last line of output.
    buffer.writeStaticString("\n")
    var all = Self.json
    all.fields.append(contentsOf: headers)
    // Resource state can change at any time, so caches must revalidate it.
    if !headers.contains(where: { $0.name == "cache-control" }) {
      all.fields.append(("cache-control", "no-cache"))
    }
    respond(status, all, buffer)
  }

  package static let json = Headers([("content-type", "application/json")])

  /// Starts a streamed response.
  package func start(_ status: Int, _ headers: Headers) {
    audited?.end(access, status)
    count(status)
    let isEvents = headers["content-type"]?.hasPrefix(EventStream.mediaType) ?? false
    staysOpen()?.form = isEvents ? .events : .other
    exchange.start(status, finalHeaders(headers))
  }

  /// Registers a long-running response, so that it ends when the client loses authorization.
  @discardableResult
  package func staysOpen() -> OpenResponse? {
    if let openResponse { return openResponse }
    guard !isForwarded, let route, let needed = route.needs else { return nil }
    let response = OpenResponse(
      self, needed: needed, name: route.resource.hasScopedName ? try? name() : nil)
    openResponse = response
    loop.access.watch(response)
    return response
  }

  /// Responds to HEAD for a streamed response. The length is unknown, so Content-Length is omitted (RFC 9110 §8.6).
  package func respondHead(_ status: Int, _ headers: Headers) {
    start(status, headers)
    exchange.finish()
  }

  /// Sends a problem document. In a cluster, a "not found" problem may first cause a catalog refresh and a retry.
  package func fail(_ problem: Problem) {
    if problem.applied == .no, let kind = problem.errorCode.missing, mayRetryAfterRefresh, let route
    {
      mayRetryAfterRefresh = false
      return loop.refreshCatalog(kind, for: self, route)
    }
    if problem.applied == .no, let kind = problem.errorCode.missing, let error = catalogError.take()
    {
      // The resource may exist, because the catalog could not be refreshed.
      return fail(Problem(error, of: kind))
    }
    if headInfo.route?.needs == .appendToStreams, let name = headInfo.name {
      loop.gateway.postponeClose(of: name, after: problem, for: access)
    }
    var problem = problem.withClusterLimit(of: engine)
    noteRejection(problem)
    problem = problem.adaptedToShipper(of: head)
    respond(
      problem.status, problem.responseHeaders,
      problem.document(requestID: exchange.requestID))
  }

  package func noteRejection(_ problem: Problem) {
    if hasNotedRejection { return }
    hasNotedRejection = true
    loop.gateway.noteRejection(problem, of: head, headInfo, access, from: RequestOrigin(exchange))
  }

  private func finalHeaders(_ headers: Headers) -> Headers {
    if isForwarded { return headers }
    var headers = loop.gateway.browserRules.withCORS(headers, for: head)
    if headInfo.isDurableStreams { loop.gateway.browserRules.isolate(&headers, for: head) }
    if headInfo.isCompressible, loop.gateway.configuration.compression != .off {
      headers.varyByEncoding()
    }
    if !quotas.isEmpty {
      RateLimitFields.add(for: quotas, at: loop.gateway.clock.monotonic, to: &headers.fields)
    }
    return headers
  }

  private func count(_ status: Int) {
    if timed?.isExpired == true { return }
    loop.metrics.count(route: headInfo.routeIndex, status: status)
  }

  /// Records the latency of a committed append.
  package func countAppend() {
    loop.metrics.countAppend(elapsed: loop.gateway.clock.monotonic - arrivalTime)
  }

  /// Responds to OPTIONS with the allowed methods and any CORS preflight headers.
  func respondToOptions(allow: String) {
    var headers = Headers([("allow", allow)])
    loop.gateway.browserRules.addPreflightHeaders(head, allow: allow, into: &headers)
    respond(204, headers, nil)
  }
}

extension Int {
  /// Parses decimal digits without a sign or leading zeros. Returns nil for other text and on overflow.
  package init?(decimal text: String) {
    guard let value = UInt64(decimal: text), let narrow = Int(exactly: value) else { return nil }
    self = narrow
  }
}

extension UInt64 {
  /// Parses decimal digits without a sign or leading zeros. Returns nil for other text and on overflow.
  package init?(decimal text: some StringProtocol) {
    let digits = text.utf8
    guard !digits.isEmpty, digits.allSatisfy({ $0 &- 48 < 10 }),
      digits.first != 48 || digits.count == 1,
      let value = UInt64(text)
    else { return nil }
    self = value
  }
}
