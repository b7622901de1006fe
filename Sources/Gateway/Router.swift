// From a method and a raw path to a route: segments in a tree, and an action after a colon.
import Engine
import Glibc
import Wire

/// One operation: `openapi.yaml` has the same, by method, template and id.
final class Route: Sendable {
  typealias Handler = @Sendable (Request) throws(Problem) -> Void
  typealias Predicate = @Sendable (Request) throws(Problem) -> Bool
  let method: String
  /// `/v1/streams/{stream}:trim`: a segment is literal or one parameter, the last may end in a verb.
  let template: String
  let operation: String
  let traits: Traits
  let handler: Handler
  /// Asked before another node answers: whether that goes on, or waits. nil: it never does.
  let staysOpen: Predicate?
  /// One of these rights is needed, on what the path names if they are about names. nil: it is open to everybody;
  /// empty: it is closed to everybody.
  let needs: Rights?
  /// The resource that `needs` is checked against.
  let resource: Resource
  /// It changes something else than records and deliveries, or gives out what lets somebody in: each call is an entry
  /// of the trail. All are that take a token and neither read, append nor consume; and backups.
  let isAdministrative: Bool

  struct Traits: OptionSet {
    let rawValue: Int
    /// It goes by what the catalog says, which any node may have changed a moment ago: that is asked first.
    static let refreshesCatalog = Traits(rawValue: 1)
    /// Reads and messages refuse by themselves, live ones with an event; what was worked off may still be settled; and
    /// whether the process lives is asked to the end.
    static let servesWhileStopping = Traits(rawValue: 2)
    /// Its answers may be so large that those which nobody takes have a budget.
    static let isBulk = Traits(rawValue: 4)
    /// It only reads, and gives away what lets somebody in: an entry of the trail.
    static let isAudited = Traits(rawValue: 8)
    /// The handler may take the body while it arrives.
    static let acceptsOpenBody = Traits(rawValue: 16)
    /// The request makes its subscription or connector read or write streams, so the token also needs the scopes for
    /// those streams. `Request.subscription()` and `Request.connector()` check them.
    static let usesStreams = Traits(rawValue: 32)
  }

  /// For servers that show their metrics to everybody.
  var withOpenMetrics: Route {
    operation == "metrics" ? Route(method, template, operation, handler, traits, needs: nil) : self
  }

  /// The resource that a route acts on.
  enum Resource: String {
    /// The resource whose name is the first path parameter.
    case stream, subscription, connector
    /// The whole server. Scopes that are limited to some names never apply.
    case server
    /// Any scope of the required kind is admitted. The handler must filter its results by the token's scopes, or
    /// authorize the names in the body.
    case checkedByHandler

    static let named: [Resource] = [.stream, .subscription, .connector]

    /// Whether scopes are matched against the name in the path.
    var hasScopedName: Bool { self == .stream || self == .subscription }
    /// Whether only the node that owns the resource's journal can serve the request.
    var hasOwner: Bool { self == .subscription || self == .connector }
  }

  init(
    _ method: String, _ template: String, _ operation: String, _ handler: @escaping Handler,
    _ traits: Traits = [], staysOpen: Predicate? = nil, on resource: Resource = .server,
    needs: Rights? = []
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
    self.staysOpen = staysOpen
    self.needs = needs
    self.resource = resource
    self.traits = traits
    isAdministrative =
      traits.contains(.isAudited)
      || method != "GET" && needs != nil && needs != .appendToStreams
        && needs != .consumeSubscriptions
  }
}

/// What a path stands for.
struct RouteMatch {
  enum Outcome: Equatable {
    case route(Int)
    /// OPTIONS on a known path: its methods.
    case preflight(allow: String)
    /// Another method than the path takes: its methods.
    case method(allow: String)
    case none
  }
  var outcome: Outcome
  /// Parameters in the template's order: ranges of the path's bytes, not yet decoded. No template has more than two.
  var first: Range<Int>?
  var second: Range<Int>?
}

/// The routes as a tree of segments. Matching allocates nothing.
struct Router: Sendable {
  let routes: [Route]
  private var nodes: [Node] = [Node()]

  private struct Node: Sendable {
    var literals: [(text: [UInt8], node: Int)] = []
    var parameter: Int?
    /// Actions after a colon, on a parameter's node.
    var verbs: [(text: [UInt8], node: Int)] = []
    var methods: [(name: String, route: Int)] = []
    /// For `Allow`: "GET, HEAD, PUT, OPTIONS".
    var allow = ""
  }

  init(_ routes: [Route]) {
    self.routes = routes
    for (index, route) in routes.enumerated() { add(route, index) }
    for index in nodes.indices where !nodes[index].methods.isEmpty {
      var names: [String] = []
      for (name, _) in nodes[index].methods {
        names.append(name)
        if name == "GET" { names.append("HEAD") }
      }
      nodes[index].allow = (names + ["OPTIONS"]).joined(separator: ", ")
    }
  }

  private mutating func add(_ route: Route, _ index: Int) {
    var node = 0
    // "/" itself is one empty segment.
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

  func match(method: String, path: String) -> RouteMatch {
    var path = path
    return path.withUTF8 { match(method, $0) }
  }

  private func match(_ method: String, _ path: UnsafeBufferPointer<UInt8>) -> RouteMatch {
    var match = RouteMatch(outcome: .none)
    guard path.first == UInt8(ascii: "/") else {
      // `OPTIONS *` asks about the server as a whole (RFC 9110 §9.3.7).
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
        var range = position..<end
        if end == path.count, let colon = segment.lastIndex(of: UInt8(ascii: ":")) {
          let verb = UnsafeBufferPointer(rebasing: segment[(colon + 1)...])
          if let action = Self.node(for: verb, among: nodes[node].verbs) {
            node = action
            range = position..<(position + colon)
          } else {
            hasUnknownVerb = true
          }
        }
        if match.first == nil { match.first = range } else { match.second = range }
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

  /// The route that was matched; nil for OPTIONS, which every path answers alike.
  /// - Throws: `not_found`, `method_not_allowed`.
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
      let suggestion = nearest(to: head.path).map { "Did you mean \($0)? " } ?? ""
      throw Problem(
        .notFound, "No route matches this path. \(suggestion)GET /docs lists all routes.")
    }
  }

  /// The route that a mistyped path may stand for, with the path's own names in it.
  private func nearest(to path: String) -> String? {
    guard path.utf8.count <= Spelling.nameBytesMax else { return nil }
    var given = path.split(separator: "/").map(String.init)
    if given.count > 1, given[0] == "api" { given.removeFirst() }
    if let index = given.prefix(2).firstIndex(of: "topics") { given[index] = "streams" }
    guard let first = given.first, first != "v1" || given.count > 1 else { return nil }
    if given.count == 1, Self.healthPaths.contains(first) { return "/livez" }
    // /streams/orders, without the version.
    if routes.contains(where: { $0.template.hasPrefix("/v1/\(first)") }) {
      given.insert("v1", at: 0)
    }
    if let action = action(given) { return action }
    let paths = Set(routes.map(\.template)).compactMap { template -> String? in
      let segments = template.split(separator: "/")
      guard segments.count == given.count else { return nil }
      return zip(segments, given).map { segment, given in
        guard segment.hasPrefix("{") else { return "/\(segment)" }
        let verb = segment.firstIndex(of: ":").map { segment[$0...] } ?? ""
        return "/\(given.prefix { $0 != ":" || verb.isEmpty })\(verb)"
      }.joined()
    }
    let target = given.map { "/\($0)" }.joined()
    return Spelling.nearest(to: target, among: paths.filter { $0 != path }.sorted())
  }

  /// How other servers call what tells whether they live.
  private static let healthPaths = ["healthz", "health", "healthcheck", "ping"]

  /// The action that /v1/subscriptions/audit/pull is, once a colon stands before its last word.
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
    let target = method == "HEAD" ? "GET" : method
    if let known = node.methods.first(where: { $0.name == target }) { return .route(known.route) }
    if method == "OPTIONS" { return .preflight(allow: node.allow) }
    // POST /v1/streams/orders:nope is an action that does not exist, not a wrong method on a stream.
    return hasUnknownVerb && method == "POST" ? .none : .method(allow: node.allow)
  }
}
