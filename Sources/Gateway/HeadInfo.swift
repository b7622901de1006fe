// What the gateway makes of a request's head alone: worked out once for all requests that share the head. Those of
// clients with a certificate share none.
import Wire

/// Nothing in it depends on what may change while the server runs: tokens, streams, the cluster.
final class HeadInfo: Sendable {
  let match: RouteMatch
  /// The place of its route in the router; nil if it has none.
  let routeIndex: Int?
  let route: Route?
  /// The first path parameter, if that is a name as nearly everybody writes it: nothing is encoded.
  let name: String?
  /// It is on a path that nodes ask one another.
  let isForPeers: Bool
  /// Whether `BrowserRules` let its fields pass, and its host while nobody is asked who they are.
  let hasValidFields: Bool
  let hasAllowedHost: Bool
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
    hasValidFields = (try? browserRules.admit(head, allowsAnyHost: true)) != nil
    hasAllowedHost = browserRules.isAllowedHost(head)
    hasExpectation = headers["expect"] != nil
    maxWait = ClientDeadline(headers, isForwarded: false)
    isPlainJSON = method == "POST" && head.query == nil && AppendHeaders.specifyOnlyJSON(headers)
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
  func headInfo(of head: RequestHead) -> HeadInfo {
    head.reading { HeadInfo(head, router, browserRules) }
  }

  /// As `Router.route(of:_:)`.
  func route(of head: RequestHead, _ headInfo: HeadInfo) throws(Problem) -> Route? {
    if let route = headInfo.route { return route }
    return try router.route(of: headInfo.match, head)
  }

  /// - Throws: what `BrowserRules.admit` does.
  func checkBrowserRules(_ head: RequestHead, _ headInfo: HeadInfo) throws(Problem) {
    if headInfo.hasValidFields, headInfo.hasAllowedHost || asksWhoCalls { return }
    try browserRules.admit(head, allowsAnyHost: asksWhoCalls)
  }
}
