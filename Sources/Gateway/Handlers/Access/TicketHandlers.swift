// The routes that authenticate browsers: `POST /v1/tickets` for EventSource, and `/console/session` for the console.
import NIOCore
import Wire

enum TicketHandlers {
  private static let ttl = Duration.seconds(1)...Duration.seconds(600)
  private static let paths: Set = [
    "readStream", "readShard", "listRows", "getRow", "readDurableStream",
  ]

  /// `POST /v1/tickets {"path":"/v1/streams/orders/records","ttl":"60s","where":"user = 'ada'"}`.
  static func make(_ request: Request) throws(Problem) {
    _ = try request.query([])
    guard let body = try request.jsonBody() else {
      throw Problem(
        .missingField, "The field \"path\" is required.", facts: [("pointer", .text("/path"))])
    }
    let object = try JSONFields(body, known: ["path", "ttl", "where"])
    guard let path = try object.text("path") else {
      throw Problem(
        .missingField, "The field \"path\" is required.", facts: [("pointer", .text("/path"))])
    }
    let ttl = try object.duration("ttl", in: Self.ttl) ?? .seconds(60)
    if path.hasPrefix(StreamSelection.path + "?") {
      return try issue(request, forStreamsIn: path, ttl: ttl, condition: try object.text("where"))
    }
    let router = request.loop.gateway.router
    guard let (route, name) = router.find("GET", path), paths.contains(route.operation),
      !path.contains(where: { $0 == "?" || $0 == "#" })
    else {
      throw JSONFields.badValue(
        "/path",
        "the path must be /v1/streams/NAME/records, /v1/stream/PATH, /v1/views/NAME/rows or "
          + "/v1/views/NAME/rows/KEY without a query string, or /v1/records?streams=NAME,NAME or "
          + "/v1/records?prefix=TEXT.")
    }
    try request.require(.readStreams, on: name)
    request.audited?.target = path
    guard let condition = try object.text("where"),
      let spec = FilterSpec(pinned: condition, condition: nil, projection: nil)
    else {
      return try issue(request, path, of: name, ttl: ttl, condition: nil)
    }
    guard route.resource == .stream else {
      throw JSONFields.badValue(
        "/where",
        "a ticket for a view cannot have a condition. To restrict it to one row, use the path "
          + "/v1/views/\(name)/rows/KEY.")
    }
    guard !route.traits.contains(.isDurableStreams) else {
      throw JSONFields.badValue(
        "/where",
        "the Durable Streams protocol cannot filter records. Request the ticket for "
          + "/v1/streams/\(name)/records.")
    }
    try checkPinned(condition, request)
    SQLFilter(spec, try request.filters()).check(on: request.executor) { problem in
      do throws(Problem) {
        if var problem {
          problem.facts.append(("pointer", .text("/where")))
          throw problem
        }
        try issue(request, path, of: name, ttl: ttl, condition: condition)
      } catch {
        request.fail(error)
      }
    }
  }

  /// Issues a ticket for a multi-stream read. It is valid only for the list or prefix in `path`.
  private static func issue(
    _ request: Request, forStreamsIn path: String, ttl: Duration, condition: String?
  ) throws(Problem) {
    guard condition == nil else {
      throw JSONFields.badValue("/where", "a multi-stream read cannot have a SQL condition.")
    }
    let query = String(path.dropFirst(StreamSelection.path.count + 1))
    let selection = try StreamSelection(try Query(query, known: ["streams", "prefix"]))
    try selection.authorize(request)
    request.audited?.target = selection.target
    try issue(request, selection.target, of: nil, ttl: ttl, condition: nil)
  }

  private static func checkPinned(_ condition: String, _ request: Request) throws(Problem) {
    guard request.access.basis != nil else {
      throw JSONFields.badValue(
        "/where",
        "a ticket cannot restrict a client while authentication is off. Create a token first, or "
          + "add the `where` parameter to the URL.")
    }
    guard (1...AccessSeal.conditionBytesMax).contains(condition.utf8.count) else {
      throw JSONFields.badValue(
        "/where",
        "the condition has \(condition.utf8.count) bytes, but must have 1 to "
          + "\(AccessSeal.conditionBytesMax), because it is part of the ticket's URL.")
    }
  }

  private static func issue(
    _ request: Request, _ path: String, of name: String?, ttl: Duration, condition: String?
  ) throws(Problem) {
    let now = request.loop.gateway.clock.now
    let end = now + ttl
    let ticket = try request.loop.gateway.makeTicket(
      request.access, path, of: name, condition: condition, until: end, now: now)
    request.respondJSON(201, headers: [("cache-control", "no-store")]) {
      JSONValue.object([
        "ticket": .string(ticket),
        "url": .string("\(path)\(name == nil ? "&" : "?")ticket=\(ticket)"),
        "expires_at": .string(RFC3339.text(end)),
      ]).write(into: &$0)
    }
  }

  // MARK: The console

  private static let sessionTime = Duration.seconds(12 * 3600)
  private static let attributes = "; Path=/; HttpOnly; Secure; SameSite=Strict; Max-Age="

  /// `PUT /console/session` exchanges a token for a session cookie, which is valid only on the console's own pages.
  static func signIn(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let now = request.loop.gateway.clock.now
    let end = now + sessionTime
    let session = try request.loop.gateway.makeSession(request.access, until: end)
    setCookie(request, "\(session)\(attributes)\(sessionTime.components.seconds)")
  }

  static func signOut(_ request: Request) throws(Problem) {
    _ = try request.query([])
    setCookie(request, "\(attributes)0")
  }

  private static func setCookie(_ request: Request, _ value: String) {
    request.respond(
      204,
      Headers([("set-cookie", "\(Access.sessionCookie)=\(value)"), ("cache-control", "no-store")]),
      nil)
  }
}

extension Router {
  /// Returns the route that matches `path`, and the stream name in its first parameter.
  fileprivate func find(_ method: String, _ path: String) -> (route: Route, name: String)? {
    let match = match(method: method, path: path)
    guard case .route(let index) = match.outcome, let range = match.first else { return nil }
    let (route, text) = (routes[index], String(decoding: Array(path.utf8)[range], as: UTF8.self))
    guard
      let name = route.traits.contains(.isDurableStreams) ? try? DurablePath.name(of: text) : text,
      ResourceName.isReadableStream(name)
    else { return nil }
    return (route, name)
  }
}

// MARK: - Issuing and verifying

extension Gateway {
  /// - Parameter stream: Nil if `path` selects several streams.
  /// - Throws: `overloaded`
  func makeTicket(
    _ access: Access, _ path: String, of stream: String?, condition: String?, until end: Timestamp,
    now: Timestamp
  ) throws(Problem) -> String {
    // While authentication is off, tickets are never checked.
    guard let basis = access.basis else { return "none-needed" }
    let scopes =
      stream.map { Scopes([Scope("streams:read:\($0)")].compactMap { $0 }) }
      ?? access.scopes.onlyReading
    let (token, key) = try sealed(basis.token, basis.key, scopes)
    var seal = AccessSeal(.ticket, until: end, node: ownName, token: token)
    seal.condition = condition
    guard tickets.add(seal, at: now) else {
      throw Problem(.overloaded, "Too many unused tickets are outstanding. Retry later.")
    }
    return seal.text(key.sealing, for: path)
  }

  func makeSession(_ access: Access, until end: Timestamp) throws(Problem) -> String {
    guard let basis = access.basis else { return "" }
    let (token, key) = try sealed(basis.token, basis.key, access.scopes)
    return AccessSeal(.session, until: end, node: "", token: token).text(key.sealing)
  }
}
