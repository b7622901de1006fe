// Matches a method and a raw path to a route.
import Glibc
import Wire

/// One API operation. `openapi.yaml` must list it with the same method, template and operation ID.
package final class Route: Sendable {
  package typealias Handler = @Sendable (Request) throws(Problem) -> Void
  /// Returns false, without storing or sending anything, to leave the request to the route's `handler`.
  package typealias DirectHandler = @Sendable (DirectRequest, GatewayLoop) -> Bool
  package typealias Predicate = @Sendable (Request) throws(Problem) -> Bool
  let method: String
  /// A path such as `/v1/streams/{stream}:trim`. Each segment is a literal or one parameter, and the last may end in a
  /// verb.
  let template: String
  package let operation: String
  package let traits: Traits
  let handler: Handler
  /// The fast path of a route that appends.
  let directHandler: DirectHandler?
  /// Tells a forwarding node whether the response may be long-running. If nil, it never is.
  let staysOpen: Predicate?
  /// The client needs at least one of these permissions on `resource`. If nil, the route is public. If empty, it is
  /// denied to all clients.
  let needs: Rights?
  /// The resource that `needs` is checked against.
  package let resource: Resource
  /// Whether requests are recorded in the audit trail. This covers routes marked `isAudited`, and all authenticated
  /// writes except appending, creating streams with `streams:create`, consuming and querying.
  let isAdministrative: Bool

  package struct Traits: OptionSet {
    package let rawValue: Int
    package init(rawValue: Int) { self.rawValue = rawValue }
    /// In a cluster, the catalog is refreshed before the handler runs, because another node may just have changed it.
    package static let refreshesCatalog = Traits(rawValue: 1)
    /// The handler still runs during shutdown. Reads then report the shutdown themselves, as an event if they are live,
    /// while acknowledgements and liveness probes keep working.
    package static let servesWhileStopping = Traits(rawValue: 2)
    /// Responses can be large, so they count towards the memory limit for unread responses.
    package static let isBulk = Traits(rawValue: 4)
    /// The route is audited although it only reads, because it exposes credentials.
    package static let isAudited = Traits(rawValue: 8)
    /// The handler can consume the body while it is still arriving.
    package static let acceptsOpenBody = Traits(rawValue: 16)
    /// The request makes its subscription or connector read or write streams, so the token also needs the scopes for
    /// those streams. `Request.subscription()` and `Request.connector()` check them.
    package static let usesStreams = Traits(rawValue: 32)
    /// The response is a public file, so the request's Origin is not checked. Browsers send that header even for a
    /// page's own JavaScript modules, and it looks foreign behind a proxy that replaces Host.
    package static let isStaticFile = Traits(rawValue: 64)
    /// With `dry_run=true`, which must be its only parameter, the handler changes nothing. The audit entry says so.
    package static let hasDryRun = Traits(rawValue: 256)
    /// The body may have the content type that `curl -d` sends. This is safe only for a route that changes nothing.
    package static let acceptsForm = Traits(rawValue: 128)
    /// The handler verifies the sender with a secret that no web page has, so `BrowserRules` do not apply.
    package static let verifiesSender = Traits(rawValue: 1 << 16)
    /// The node that receives the request serves it, even if another node owns the resource.
    package static let servesOnAnyNode = Traits(rawValue: 1 << 19)
    /// The route belongs to the Durable Streams protocol. Its parameter is the whole rest of the path, and its
    /// responses can have any content type.
    package static let isDurableStreams = Traits(rawValue: 1 << 24)
    /// Responses are compressed for clients that ask for it. Never set this on a route that returns credentials,
    /// because the compressed size can reveal them (BREACH).
    package static let isCompressible = Traits(rawValue: 1 << 12)
    /// With the parameter `format`, the route returns a whole result for other tools to load. These tools send HEAD
    /// before GET, so the handler must respond to that HEAD without data or a length, and it does not redeem a ticket.
    package static let exports = Traits(rawValue: 1 << 25)
  }

  /// The route as used by a server whose `/metrics` requires no authentication.
  var withOpenMetrics: Route {
    operation == "metrics" ? Route(method, template, operation, handler, traits, needs: nil) : self
  }

  /// The resource that a route acts on.
  package enum Resource: String {
    /// The resource whose name is the first path parameter.
    case stream, subscription, connector
    case query, view
    /// The whole server. Scopes that are limited to some names never apply.
    case server
    /// Any scope of the required kind is admitted. The handler must filter its results by the token's scopes, or
    /// authorize the names in the body.
    case checkedByHandler

    static let named: [Resource] = [.stream, .subscription, .connector, .query, .view]

    /// Whether scopes are matched against the name in the path.
    var hasScopedName: Bool { Self.named.contains(self) && self != .connector }
    /// Whether only the node that owns the resource's journal can serve the request.
    var hasOwner: Bool { Self.named.contains(self) && self != .stream }
  }

  package init(
    _ method: String, _ template: String, _ operation: String, _ handler: @escaping Handler,
    _ traits: Traits = [], staysOpen: Predicate? = nil, on resource: Resource = .server,
    needs: Rights? = [], direct directHandler: DirectHandler? = nil
  ) {
    for named in Resource.named {
      let parameter = "{\(named.rawValue)}"
      precondition(
        resource == named
          ? template.drop { $0 != "{" }.hasPrefix(parameter)
          : !template.split(separator: "/").contains { $0.hasPrefix(parameter) },
        "\(operation) must declare the resource that its first path parameter names")
    }
    self.method = method
    self.template = template
    self.operation = operation
    self.handler = handler
    self.directHandler = directHandler
    self.staysOpen = staysOpen
    self.needs = needs
    self.resource = resource
    self.traits = traits
    isAdministrative =
      traits.contains(.isAudited)
      || method != "GET" && method != "HEAD" && needs != nil
        && needs != .createOrManageStreams && needs != .appendToStreams
        && needs != .consumeSubscriptions && needs != .runSQL
  }
}

/// The result of matching a request against the routes.
package struct RouteMatch {
  package enum Outcome: Equatable {
    case route(Int)
    /// The request is OPTIONS on a known path.
    case preflight(allow: String)
    /// The path is known, but does not support the method.
    case method(allow: String)
    case none
  }
  package var outcome: Outcome
  /// The byte ranges of the undecoded path parameters, in order. No template has more than two.
  package var first: Range<Int>?
  var second: Range<Int>?
}

/// Stores the routes in a trie of path segments. Matching does not allocate.
package struct Router: Sendable {
  package let routes: [Route]
  private var nodes: [Node] = [Node()]

  private struct Node: Sendable {
    var literals: [(text: [UInt8], node: Int)] = []
    var parameter: Int?
    /// Whether the node is a parameter that includes all remaining segments.
    var isRestOfPath = false
    /// The actions, such as `:trim`, that can follow a parameter.
    var verbs: [(text: [UInt8], node: Int)] = []
    var methods: [(name: String, route: Int)] = []
    /// The value of the `Allow` header, such as "GET, HEAD, PUT, OPTIONS".
    var allow = ""
  }

  init(_ routes: [Route]) {
    self.routes = routes
    for (index, route) in routes.enumerated() { add(route, index) }
    for index in nodes.indices where !nodes[index].methods.isEmpty {
      var names: [String] = []
      for (name, _) in nodes[index].methods where name != "HEAD" {
        names.append(name)
        if name == "GET" { names.append("HEAD") }
      }
      nodes[index].allow = (names + ["OPTIONS"]).joined(separator: ", ")
    }
  }

  private mutating func add(_ route: Route, _ index: Int) {
    var node = 0
    // The path "/" consists of one empty segment.
    let segments = route.template.split(separator: "/", omittingEmptySubsequences: false)
    for segment in segments.dropFirst() {
      guard segment.first == "{" else {
        node = child(of: node, Array(segment.utf8), \.literals)
        continue
      }
      if nodes[node].parameter == nil {
        nodes.append(Node())
        nodes[node].parameter = nodes.count - 1
      }
      node = nodes[node].parameter!
      if route.traits.contains(.isDurableStreams) { nodes[node].isRestOfPath = true }
      if let colon = segment.firstIndex(of: ":") {
        node = child(of: node, Array(segment[segment.index(after: colon)...].utf8), \.verbs)
      }
    }
    precondition(
      !nodes[node].methods.contains { $0.name == route.method },
      "two routes for \(route.method) \(route.template)")
    nodes[node].methods.append((route.method, index))
  }

  private mutating func child(
    of node: Int, _ text: [UInt8], _ list: WritableKeyPath<Node, [(text: [UInt8], node: Int)]>
  ) -> Int {
    if let known = nodes[node][keyPath: list].first(where: { $0.text == text }) {
      return known.node
    }
    nodes.append(Node())
    nodes[node][keyPath: list].append((text, nodes.count - 1))
    return nodes.count - 1
  }

  package func match(method: String, path: String) -> RouteMatch {
    var path = path
    return path.withUTF8 { match(method, $0) }
  }

  private func match(_ method: String, _ path: UnsafeBufferPointer<UInt8>) -> RouteMatch {
    var match = RouteMatch(outcome: .none)
    guard path.first == UInt8(ascii: "/") else {
      // `OPTIONS *` refers to the server itself (RFC 9110 §9.3.7).
      if method == "OPTIONS", path.count == 1, path[0] == UInt8(ascii: "*") {
        match.outcome = .preflight(allow: "GET, HEAD, OPTIONS")
      }
      return match
    }
    var node = 0
    var position = 1
    var hasUnknownVerb = false
    while position <= path.count {
      var end = position
      while end < path.count, path[end] != UInt8(ascii: "/") { end += 1 }
      let segment = UnsafeBufferPointer(rebasing: path[position..<end])
      if let literal = Self.node(for: segment, among: nodes[node].literals) {
        node = literal
      } else if let parameter = nodes[node].parameter, !segment.isEmpty {
        node = parameter
        if nodes[node].isRestOfPath { end = path.count }
        var range = position..<end
        if end == path.count, !nodes[node].isRestOfPath,
          let colon = segment.lastIndex(of: UInt8(ascii: ":"))
        {
          let verb = UnsafeBufferPointer(rebasing: segment[(colon + 1)...])
          if let action = Self.node(for: verb, among: nodes[node].verbs) {
            node = action
            range = position..<(position + colon)
          } else {
            hasUnknownVerb = true
          }
        }
        if match.first == nil { match.first = range } else { match.second = range }
      } else if position == path.count,
        nodes[node].methods.contains(where: { routes[$0.route].traits.contains(.verifiesSender) })
      {
        // An inbox's URL may end with a slash, because its user never sees the response to a provider.
        break
      } else {
        return match
      }
      position = end + 1
    }
    match.outcome = outcome(method, nodes[node], hasUnknownVerb: hasUnknownVerb)
    return match
  }

  private static func node(
    for segment: UnsafeBufferPointer<UInt8>, among known: [(text: [UInt8], node: Int)]
  ) -> Int? {
    known.first {
      $0.text.count == segment.count && memcmp($0.text, segment.baseAddress!, segment.count) == 0
    }?.node
  }

  /// Returns the matched route, or nil for OPTIONS, which needs no handler.
  /// - Throws: `not_found` or `method_not_allowed`.
  func route(of match: RouteMatch, _ head: RequestHead) throws(Problem) -> Route? {
    switch match.outcome {
    case .route(let index): return routes[index]
    case .preflight: return nil
    case .method(let allow):
      var problem = Problem(
        .methodNotAllowed, "\(head.method) is not allowed for this path. Allowed methods: \(allow)."
      )
      problem.headers = [("allow", allow)]
      throw problem
    case .none:
      if head.path.hasSuffix(":nack") || head.path.hasSuffix(":nak") {
        throw Problem(
          .notFound,
          "No route matches this path. To request redelivery, send "
            + "{\"nak\":[{\"ack_id\":\"ID\"}]} to /v1/subscriptions/{subscription}:ack.")
      }
      let otherProtocol =
        head.path.hasPrefix("/v1/streams/")
        ? "The Durable Streams protocol is at \(DurablePath.prefix)PATH. " : ""
      let suggestion = nearest(to: head.path).map { "Did you mean \($0)? " } ?? otherProtocol
      throw Problem(
        .notFound, "No route matches this path. \(suggestion)GET /docs lists all routes.")
    }
  }

  /// Suggests a valid path for a mistyped one, keeping the resource names that the client used.
  private func nearest(to path: String) -> String? {
    guard path.utf8.count <= Spelling.nameBytesMax else { return nil }
    var given = path.split(separator: "/").map(String.init)
    if given.count > 1, given[0] == "api" { given.removeFirst() }
    if let index = given.prefix(2).firstIndex(of: "topics") { given[index] = "streams" }
    guard let first = given.first, first != "v1" || given.count > 1 else { return nil }
    if given.count == 1, Self.healthPaths.contains(first) { return "/livez" }
    // The client omitted the version, as in /streams/orders.
    if routes.contains(where: { $0.template.hasPrefix("/v1/\(first)") }) {
      given.insert("v1", at: 0)
    }
    if let action = action(given) { return action }
    let paths = Set(routes.filter { !$0.traits.contains(.isDurableStreams) }.map(\.template))
      .compactMap { template -> String? in
        let segments = template.split(separator: "/")
        guard segments.count == given.count else { return nil }
        return zip(segments, given).map { segment, given in
          guard segment.hasPrefix("{") else { return "/\(segment)" }
          let verb = segment.firstIndex(of: ":").map { segment[$0...] } ?? ""
          return "/\(given.prefix { $0 != ":" || verb.isEmpty })\(verb)"
        }.joined()
      }
    let target = given.map { "/\($0)" }.joined()
    return Spelling.nearest(to: target, among: paths.filter { $0 != path }.ordered())
  }

  /// Paths that other servers use for their liveness probe.
  private static let healthPaths = ["healthz", "health", "healthcheck", "ping"]

  /// Corrects an action that was written with a slash, such as /v1/subscriptions/audit/pull, to the form with a colon.
  private func action(_ given: [String]) -> String? {
    guard given.count > 3 else { return nil }
    let path = given.dropLast().map { "/\($0)" }.joined() + ":\(given[given.count - 1])"
    guard case .route(let index) = match(method: "POST", path: path).outcome,
      routes[index].template.contains(":")
    else { return nil }
    return path
  }

  private func outcome(
    _ method: String, _ node: Node, hasUnknownVerb: Bool
  ) -> RouteMatch.Outcome {
    if node.methods.isEmpty { return .none }
    let target = method == "HEAD" && !node.methods.contains { $0.name == method } ? "GET" : method
    if let known = node.methods.first(where: { $0.name == target }) { return .route(known.route) }
    if method == "OPTIONS" { return .preflight(allow: node.allow) }
    // POST /v1/streams/orders:nope is an unknown action (404), not an unsupported method on a stream (405).
    return hasUnknownVerb && method == "POST" ? .none : .method(allow: node.allow)
  }
}
