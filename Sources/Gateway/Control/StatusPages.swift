// Serves a few generated pages, for a process that has no streams.
import NIOCore

/// Must be used only on the event loop whose requests it handles.
package final class StatusPages {
  package typealias Write = (inout ByteBuffer) -> Void

  private let rules: BrowserRules
  private var pages: [(path: String, contentType: String, write: Write)] = []

  /// - Parameter loopbackHostsOnly: Accepts only loopback names as Host, which protects a server that listens on
  ///   loopback from DNS rebinding.
  package init(loopbackHostsOnly: Bool) {
    var configuration = GatewayConfiguration()
    configuration.checksHost = loopbackHostsOnly
    rules = BrowserRules(configuration)
  }

  /// Serves GET and HEAD for `path` with the output of `write`.
  package func add(_ path: String, contentType: String, write: @escaping Write) {
    precondition(!pages.contains { $0.path == path }, "two pages at \(path)")
    pages.append((path, contentType, write))
  }

  package func handle(_ exchange: any Exchange) {
    do throws(Problem) {
      let page = try page(for: exchange.request)
      var body = ByteBuffer()
      page.write(&body)
      exchange.respond(
        200, Headers([("content-type", page.contentType), ("cache-control", "no-store")]), body)
    } catch {
      let response = error.answer(requestID: exchange.requestID)
      exchange.respond(response.status, response.headers, response.body)
    }
  }

  private func page(
    for head: RequestHead
  ) throws(Problem) -> (path: String, contentType: String, write: Write) {
    try rules.admit(head)
    guard let page = pages.first(where: { $0.path == head.path }) else {
      let known = pages.map(\.path).joined(separator: ", ")
      throw Problem(.notFound, "No route matches this path. Available paths: \(known).")
    }
    guard ["GET", "HEAD"].contains(head.method) else {
      var problem = Problem(
        .methodNotAllowed,
        "\(head.method) is not allowed for this path. Allowed methods: GET, HEAD.")
      problem.headers = [("allow", "GET, HEAD")]
      throw problem
    }
    return page
  }
}
