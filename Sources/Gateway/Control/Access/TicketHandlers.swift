// The routes that authenticate browsers: `POST /v1/tickets` for EventSource and other clients that cannot send
// headers, and `/console/session` for the console.
import NIOCore
import Wire

enum TicketHandlers {
  private static let ttl = Duration.seconds(1)...Duration.seconds(600)
  private static let readingSessionTTL = Duration.seconds(1)...Duration.seconds(86_400)
  private static let paths: Set = [
    "readStream", "readShard", "listRows", "getRow", "readDurableStream",
  ]

  /// With a ticket, a URL of this size stays near the 8 KiB that proxies commonly allow for a request line.
  private static let statementTargetBytesMax = 7 << 10

  /// How long and how often a ticket can be used.
  private struct Validity {
    var ttl: Duration
    var isReusable: Bool

    /// A session consists of a catch-up read and any number of live reads, which can begin before the stream exists.
    init(_ object: JSONFields) throws(Problem) {
      let isSession = try object.flag("session") ?? false
      ttl =
        try object.duration("ttl", in: isSession ? readingSessionTTL : TicketHandlers.ttl)
        ?? .seconds(isSession ? 600 : 60)
      isReusable = try object.flag("reusable") ?? isSession
      guard isReusable || !isSession else {
        throw JSONFields.badValue(
          "/reusable", "a session ticket is always reusable. Omit this field.")
      }
    }
  }

  /// `POST /v1/tickets {"path":"/v1/streams/orders/records","ttl":"60s","where":"user = 'ada'"}`.
  static func make(_ request: Request) throws(Problem) {
    _ = try request.query([])
    guard let body = try request.jsonBody() else {
      throw Problem(
        .missingField, "The field \"path\" is required.", facts: [("pointer", .text("/path"))])
    }
    let object = try JSONFields(
      body, known: ["path", "ttl", "where", "sql", "params", "reusable", "session"])
    guard let path = try object.text("path") else {
      throw Problem(
        .missingField, "The field \"path\" is required.", facts: [("pointer", .text("/path"))])
    }
    let validity = try Validity(object)
    if path == StatementURL.path || path.hasPrefix(StatementURL.path + "?") {
      return try issue(request, forStatementIn: object, path: path, validity)
    }
    guard object["sql"] == nil else {
      throw JSONFields.badValue("/sql", "this field requires the path \(StatementURL.path).")
    }
    let hasCondition = try object.text("where") != nil
    guard object["params"] == nil || hasCondition else {
      throw JSONFields.badValue(
        "/params", "this field requires `where` or the path \(StatementURL.path).")
    }
    if path.hasPrefix(StreamSelection.path + "?") {
      return try issue(request, forStreamsIn: path, validity, condition: try object.text("where"))
    }
    let router = request.loop.gateway.router
    guard let (route, name) = router.find("GET", path), paths.contains(route.operation),
      !path.contains(where: { $0 == "?" || $0 == "#" })
    else {
      throw JSONFields.badValue(
        "/path",
        "the path must be /v1/streams/NAME/records, /v1/stream/PATH, /v1/views/NAME/rows or "
          + "/v1/views/NAME/rows/KEY without a query string, or /v1/records?streams=NAME,NAME or "
          + "/v1/records?prefix=TEXT, or /v1/sql with a statement in the field `sql`.")
    }
    try request.require(.readStreams, on: name)
    request.audited?.target = path
    let pinsRows = route.resource == .view
    guard let condition = try Self.condition(in: object, pinsRows: pinsRows, request),
      let spec = FilterSpec(
        pinned: condition, condition: nil, projection: nil,
        table: request.engine.stream(named: name)?.filterTable)
    else {
      return try issue(request, DurablePath.canonical(path), scopes: reading([name]), validity)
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
        try issue(
          request, path, scopes: reading([name]), validity, condition: condition, pinsRows: pinsRows
        )
      } catch {
        request.fail(error)
      }
    }
  }

  /// Returns the field `where` with the values of its parameters, which the ticket thereby fixes.
  private static func condition(in object: JSONFields, pinsRows: Bool, _ request: Request)
    throws(Problem) -> String?
  {
    guard let text = try object.text("where") else { return nil }
    if pinsRows, let reason = RowFilter.unavailableColumn(in: text) {
      throw JSONFields.badValue("/where", reason)
    }
    let json = try parameterText(in: request)
    guard pinsRows || json != nil else { return text }
    do throws(FilterParameters.Fault) {
      return try FilterText(text).inserting(try FilterParameters(json: json))
    } catch {
      throw JSONFields.badValue("/params", error.message)
    }
  }

  /// Issues a ticket for a multi-stream read. It is valid only for the list or prefix in `path`.
  private static func issue(
    _ request: Request, forStreamsIn path: String, _ validity: Validity, condition: String?
  ) throws(Problem) {
    guard condition == nil else {
      throw JSONFields.badValue("/where", "a multi-stream read cannot have a SQL condition.")
    }
    let query = String(path.dropFirst(StreamSelection.path.count + 1))
    let selection = try StreamSelection(try Query(query, known: ["streams", "prefix"]))
    try selection.authorize(request)
    request.audited?.target = selection.target
    try issue(request, selection.target, scopes: request.access.scopes.onlyReading, validity)
  }

  /// Issues a ticket for one statement with its parameters, after a worker has compiled it and found its streams.
  private static func issue(
    _ request: Request, forStatementIn object: JSONFields, path: String, _ validity: Validity
  ) throws(Problem) {
    // The audit log must not contain the statement or its parameters.
    request.audited?.target = StatementURL.path
    try request.require(.runSQL, on: nil)
    guard object["where"] == nil else {
      throw JSONFields.badValue(
        "/where", "a ticket for a statement cannot have a condition. Add it to the statement.")
    }
    let query = try statementQuery(in: object, path: path, request)
    let parsed = try StatementRequest(query)
    guard request.access.basis != nil else {
      throw JSONFields.badValue(
        "/path",
        "a ticket cannot restrict a client while authentication is off. Create a token first, or "
          + "use GET /v1/sql without a ticket.")
    }
    let target = StatementURL(query).target
    guard target.utf8.count <= statementTargetBytesMax else {
      throw JSONFields.badValue(
        "/sql",
        "the statement and its parameters need \(target.utf8.count) bytes in the ticket's URL, "
          + "but the limit is \(statementTargetBytesMax). Shorten the statement, or move part of "
          + "it into a view.")
    }
    let options = statementOptions.compactMap { name in query[name].map { "&\(name)=\($0)" } }
    StatementExecution(request, parsed).check(on: try request.statements()) { names in
      do throws(Problem) {
        let scopes = Scopes(reading(names).all + [Scope("sql:run")].compactMap { $0 })
        try issue(request, target, options: options.joined(), scopes: scopes, validity)
      } catch {
        request.fail(error)
      }
    }
  }

  /// The parameters of `GET /v1/sql` that the holder of a ticket may change.
  private static let statementOptions = ["format", "escape_formulas", "fresh"]

  /// Returns the query string of `path`, to which the fields `sql` and `params` are added.
  private static func statementQuery(in object: JSONFields, path: String, _ request: Request)
    throws(Problem) -> Query
  {
    var text = String(path.dropFirst(StatementURL.path.count + 1))
    if let sql = try object.text("sql") {
      let target = StatementURL(sql: sql, parameters: try parameterText(in: request)).target
      text += "&" + target.dropFirst(StatementURL.path.count + 1)
    } else if text.isEmpty || object["params"] != nil {
      throw Problem(
        .missingField, "The field \"sql\" is required.", facts: [("pointer", .text("/sql"))])
    }
    return try Query(text, known: ["sql", "params"] + statementOptions)
  }

  /// Returns the field `params` as it was sent, so that its numbers stay exact.
  private static func parameterText(in request: Request) throws(Problem) -> String? {
    guard let body = try RequestJSON(of: request).bytes() else { return nil }
    let text = body.withUnsafeReadableBytes { bytes -> String? in
      guard let object = try? JSONBody(bytes).value else { return nil }
      var found: String?
      JSONScanner.forEachMember(in: object) { name, range in
        if name == "params" { found = String(decoding: object[range], as: UTF8.self) }
        return true
      }
      return found
    }
    guard text?.utf8.first.map("{[".utf8.contains) ?? true else {
      throw JSONFields.wrongType("/params", "an object or an array")
    }
    return text
  }

  private static func reading(_ streams: [String]) -> Scopes {
    Scopes(streams.compactMap { Scope("streams:read:\($0)") })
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

  /// - Parameter options: Query parameters for the URL that the ticket does not restrict, each after an ampersand.
  private static func issue(
    _ request: Request, _ path: String, options: String = "", scopes: Scopes, _ validity: Validity,
    condition: String? = nil, pinsRows: Bool = false
  ) throws(Problem) {
    let now = request.loop.gateway.clock.now
    let end = now + validity.ttl
    let ticket = try request.loop.gateway.makeTicket(
      request.access, path, scopes: scopes, condition: condition, pinsRows: pinsRows,
      isReusable: validity.isReusable,
      until: end, now: now)
    request.respondJSON(201, headers: [("cache-control", "no-store")]) {
      JSONValue.object([
        "ticket": .string(ticket),
        "url": .string("\(path)\(options)\(path.contains("?") ? "&" : "?")ticket=\(ticket)"),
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
  /// - Parameter scopes: The scopes that `path` needs. A ticket contains them if its token is a JWT.
  /// - Throws: `overloaded`
  func makeTicket(
    _ access: Access, _ path: String, scopes: Scopes, condition: String?, pinsRows: Bool,
    isReusable: Bool,
    until end: Timestamp,
    now: Timestamp
  ) throws(Problem) -> String {
    // While authentication is off, tickets are never checked.
    guard let basis = access.basis else { return "none-needed" }
    let (token, key) = try sealed(basis.token, basis.key, scopes)
    var seal = AccessSeal(.ticket, until: end, node: ownName, token: token)
    seal.condition = condition
    seal.pinsRows = pinsRows
    seal.isReusable = isReusable
    guard isReusable || tickets.add(seal, at: now) else {
      throw Problem(.overloaded, "Too many unused tickets are outstanding. Retry later.")
    }
    return seal.text(key.sealing, for: path)
  }

  func makeSession(_ access: Access, until end: Timestamp) throws(Problem) -> String {
    guard let basis = access.basis else { return "" }
    // A session has all scopes of its token.
    guard !access.isLink else {
      throw Problem(.forbidden, "A link cannot start a session. Send it as a bearer token.")
    }
    let (token, key) = try sealed(basis.token, basis.key, access.scopes)
    return AccessSeal(.session, until: end, node: "", token: token).text(key.sealing)
  }
}
