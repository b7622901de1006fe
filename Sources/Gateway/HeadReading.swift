// What the gateway makes of a request's head alone: worked out once for all requests that share the head. Those of
// clients with a certificate share none.
import Wire

/// Nothing in it depends on what may change while the server runs: tokens, streams, the cluster.
final class HeadReading: Sendable {
  let match: RouteMatch
  /// The place of its route in the router; nil if it has none.
  let routeIndex: Int?
  let route: Route?
  /// The first path parameter, if that is a name as nearly everybody writes it: nothing is encoded.
  let name: String?
  /// It is on a path that nodes ask one another.
  let isForPeers: Bool
  /// Whether `BrowserRules` let its fields pass, and its host while nobody is asked who they are.
  let hasHarmlessFields: Bool
  let hasOwnHost: Bool
  let hasExpectation: Bool
  /// As a client says it, not as a node passes it on.
  let maxWait: ClientDeadline?
  /// A POST of JSON, and nothing is said about it that matters to an append.
  let isPlainJSON: Bool

  init(_ head: RequestHead, _ router: Router, _ browserRules: BrowserRules) {
    let (method, path, headers) = (head.method, head.path, head.sharedHeaders)
    match = router.match(method: method, path: path)
    routeIndex = if case .route(let index) = match.outcome { index } else { nil }
    route = routeIndex.map { router.routes[$0] }
    name = match.first.flatMap { Self.plainName(in: path, at: $0) }
    isForPeers = path.hasPrefix(PeerPath.prefix)
    hasHarmlessFields = (try? browserRules.admit(head, byAnyName: true)) != nil
    hasOwnHost = browserRules.isOwnHost(head)
    hasExpectation = headers["expect"] != nil
    maxWait = ClientDeadline(headers, isPassedOn: false)
    isPlainJSON = method == "POST" && head.query == nil && AppendHeaders.sayOnlyJSON(headers)
  }

  private static func plainName(in path: String, at range: Range<Int>) -> String? {
    var path = path
    return path.withUTF8 { path in
      let bytes = UnsafeBufferPointer(rebasing: path[range])
      return ResourceName.isValid(bytes) ? String(decoding: bytes, as: UTF8.self) : nil
    }
  }
}

extension Gateway {
  func reading(of head: RequestHead) -> HeadReading {
    head.reading { HeadReading(head, router, browserRules) }
  }

  /// As `Router.route(of:_:)`.
  func route(of head: RequestHead, _ reading: HeadReading) throws(Problem) -> Route? {
    if let route = reading.route { return route }
    return try router.route(of: reading.match, head)
  }

  /// - Throws: what `BrowserRules.admit` does.
  func keepPagesOut(_ head: RequestHead, _ reading: HeadReading) throws(Problem) {
    if reading.hasHarmlessFields, reading.hasOwnHost || asksWhoCalls { return }
    try browserRules.admit(head, byAnyName: asksWhoCalls)
  }
}
