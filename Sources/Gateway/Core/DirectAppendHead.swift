// Recognizes the head of an append that can be served without a `Request`.

/// The head of a POST of one JSON value whose only options are a record key, an idempotency key and a trace context.
/// Those values change with each request, so this holds their positions in `RequestHead.sharedHeaders`.
package final class DirectAppendHead: Sendable {
  package let streamName: String
  /// The shard in the path, which may not exist.
  package let shardIndex: Int?
  package let contentType: String
  package let keyField: Int?
  package let idempotencyKeyField: Int?
  package let traceField: Int?
  package let routeIndex: Int
  /// The headers of a successful response.
  package let responseHeaders: Headers
  let authorization: String?
  let handler: Route.DirectHandler

  /// Returns nil if the request needs the general path, which also reports all errors.
  init?(
    _ head: RequestHead, to streamName: String, _ match: RouteMatch, _ router: Router,
    _ browserRules: BrowserRules
  ) {
    guard case .route(let routeIndex) = match.outcome,
      let handler = router.routes[routeIndex].directHandler, head.query == nil
    else { return nil }
    let fields = head.sharedHeaders.fields
    var type, key, idempotencyKey, trace, authorization: Int?
    for index in fields.indices {
      switch AppendField(fields[index].name) {
      case .contentType where type == nil: type = index
      case .key where key == nil: key = index
      case .idempotencyKey where idempotencyKey == nil: idempotencyKey = index
      case .traceParent where trace == nil: trace = index
      case nil where fields[index].name != "authorization": break
      case nil where authorization == nil: authorization = index
      default: return nil
      }
    }
    guard let type, Self.isJSON(fields[type].value) else { return nil }
    if let range = match.second {
      let digits = head.path.utf8.dropFirst(range.lowerBound).prefix(range.count)
      guard let index = Int(decimal: String(decoding: digits, as: UTF8.self)) else { return nil }
      shardIndex = index
    } else {
      shardIndex = nil
    }
    self.streamName = streamName
    self.routeIndex = routeIndex
    self.handler = handler
    self.authorization = authorization.map { fields[$0].value }
    contentType = fields[type].value
    (keyField, idempotencyKeyField, traceField) = (key, idempotencyKey, trace)
    responseHeaders = browserRules.withCORS(Request.json, for: head)
  }

  private static func isJSON(_ text: String) -> Bool {
    if text == "application/json" { return true }
    let type = MediaType(text)
    return type.isValid && type.essence == "application/json"
  }
}

/// An authorized append whose client has no limits and no deadline.
package struct DirectRequest {
  package let exchange: any Exchange
  package let head: DirectAppendHead
  let access: Access

  /// Returns the equivalent `Request`, so that a failure is handled as it is on the general path.
  package func general(on loop: GatewayLoop) -> Request {
    let head = exchange.request
    let request = Request(exchange, head, loop.gateway.headInfo(of: head), on: loop)
    request.access = access
    request.mayRetryAfterRefresh = loop.engine.isClustered
    return request
  }
}
