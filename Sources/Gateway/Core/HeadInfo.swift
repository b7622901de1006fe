// Caches the values that depend only on a request's line and headers.
import Wire

/// Requests with the same `HeaderCacheKey` share one instance. A request with a client certificate gets its own. Must
/// not depend on the values that the key omits, or on mutable state, such as tokens, streams or the cluster.
package final class HeadInfo: Sendable {
  let match: RouteMatch
  /// The index of the matched route in the router, or nil.
  let routeIndex: Int?
  let route: Route?
  let isDurableStreams: Bool
  /// The first path parameter, if it is a valid resource name without percent-encoding, or the name that a valid
  /// Durable Streams path maps to.
  let name: String?
  /// Whether the path is for calls between nodes.
  let isForPeers: Bool
  /// Whether the headers pass `BrowserRules`, not counting the Host check.
  let hasValidFields: Bool
  let hasAllowedHost: Bool
  let hasExpectation: Bool
  /// The timeout from the `Prefer` header. Forwarded requests use a different header.
  let maxWait: ClientDeadline?
  /// Whether the request is a POST of JSON without any query or header that affects an append.
  package let isSimpleJSONAppend: Bool
  let directAppend: DirectAppendHead?
  /// Whether the route's responses may be compressed.
  let isCompressible: Bool
  /// Nil unless the route is compressible and the client asks for a supported coding.
  let compressionOffer: CompressionOffer?

  init(_ head: RequestHead, _ router: Router, _ browserRules: BrowserRules) {
    let (method, path, headers) = (head.method, head.path, head.sharedHeaders)
    match = router.match(method: method, path: path)
    routeIndex = if case .route(let index) = match.outcome { index } else { nil }
    let route = routeIndex.map { router.routes[$0] }
    self.route = route
    isDurableStreams = route?.traits.contains(.isDurableStreams) == true
    name =
      isDurableStreams
      ? try? DurablePath.name(of: String(path.dropFirst(DurablePath.prefix.count)))
      : match.first.flatMap { Self.unescapedName(in: path, at: $0) }
    isForPeers = path.hasPrefix(PeerPath.prefix)
    hasValidFields =
      route?.traits.isDisjoint(with: [.isStaticFile, .verifiesSender]) == false
      || (try? browserRules.admit(head, to: route, allowsAnyHost: true)) != nil
    hasAllowedHost =
      browserRules.isAllowedHost(head) || route?.traits.contains(.verifiesSender) == true
    hasExpectation = headers["expect"] != nil
    maxWait = ClientDeadline(headers, isForwarded: false)
    isSimpleJSONAppend =
      method == "POST" && head.query == nil && AppendField.isOnlyJSON(headers)
    if let name, hasValidFields, maxWait == nil {
      directAppend = DirectAppendHead(head, to: name, match, router, browserRules)
    } else {
      directAppend = nil
    }
    isCompressible = route?.traits.contains(.isCompressible) == true
    compressionOffer = isCompressible ? CompressionOffer(headers) : nil
  }

  private static func unescapedName(in path: String, at range: Range<Int>) -> String? {
    var path = path
    return path.withUTF8 { path in
      let bytes = UnsafeBufferPointer(rebasing: path[range])
      return ResourceName.isValid(bytes) ? String(decoding: bytes, as: UTF8.self) : nil
    }
  }
}

extension Gateway {
  func headInfo(of head: RequestHead) -> HeadInfo {
    if let known = head.cachedInfo { return unsafeDowncast(known, to: HeadInfo.self) }
    let info = HeadInfo(head, router, browserRules)
    head.cachedInfo = info
    return info
  }

  /// Returns the matched route, or nil for OPTIONS.
  /// - Throws: `not_found` or `method_not_allowed`.
  func route(of head: RequestHead, _ headInfo: HeadInfo) throws(Problem) -> Route? {
    if let route = headInfo.route { return route }
    return try router.route(of: headInfo.match, head)
  }

  /// - Throws: The errors of `BrowserRules.admit`.
  func checkBrowserRules(_ head: RequestHead, _ headInfo: HeadInfo) throws(Problem) {
    if headInfo.hasValidFields, headInfo.hasAllowedHost || requiresAuthentication { return }
    try browserRules.admit(head, to: headInfo.route, allowsAnyHost: requiresAuthentication)
  }
}
