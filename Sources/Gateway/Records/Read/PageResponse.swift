// Sends a page of records with its cursor and caching headers.
import GatewayCore
import Wire

extension ReadPlan {
  /// The raw values of a stream with a fixed content type can be a complete HTML or SVG document.
  var sandboxHeaders: [(name: String, value: String)] {
    guard case .raw = query.format, target.stream.spec.lifecycle.contentType != nil else {
      return []
    }
    return BrowserRules.sandbox
  }
}

enum PageResponse {
  static func send(_ request: Request, _ result: Result<RecordPage, Problem>) {
    let page: RecordPage
    do { page = try result.get() } catch { return request.fail(error) }
    let format = page.plan.query.format
    var headers: [(name: String, value: String)] = [
      ("content-type", format.contentType), ("vary", "Accept"),
    ]
    headers.append(contentsOf: page.plan.sandboxHeaders)
    if let tag = page.entityTag {
      headers.append(("etag", tag))
      headers.append(("cache-control", cacheControl(page.plan, request)))
      let known = request.head.headers.all("if-none-match").joined(separator: ",")
      if !known.isEmpty, EntityTags(known).matchesWeakly(tag) {
        return request.respond(304, Headers(headers), nil)
      }
    } else {
      headers.append(("cache-control", page.plan.query.isPinned ? pinned : "no-cache"))
    }
    if format != .page {
      headers.append((ReadHeader.cursor, page.cursor.encoded()))
      headers.append((ReadHeader.upToDate, page.isUpToDate ? "true" : "false"))
      if page.isClosed { headers.append((ReadHeader.closed, "true")) }
    }
    headers.append(contentsOf: page.reportHeaders)
    request.loop.metrics.countRead(records: page.recordCount)
    request.loop.metrics.countServed(records: page.recordCount, bytes: page.byteCount)
    request.respond(200, Headers(headers), parts: page.body)
  }

  /// A page that a ticket restricts to one user's records is never stored.
  private static let pinned = "private, no-store"

  private static func cacheControl(_ plan: ReadPlan, _ request: Request) -> String {
    if plan.query.isPinned { return pinned }
    guard plan.query.incarnation != nil, plan.range.isFixed else { return "no-cache" }
    // A shared cache must not serve the page to a client that is not authorized to read it.
    let isPrivate = request.access.holder != nil || request.head.headers["authorization"] != nil
    // An erasure cannot reach a cache, so this is also how long an erased record can stay there.
    return "\(isPrivate ? "private" : "public"), max-age=3600, immutable"
  }
}
