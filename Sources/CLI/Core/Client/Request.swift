// HTTP requests and responses as values.
import NIOCore
import Wire

package struct ClientRequest {
  var method = "GET"
  /// Sends the request to this server instead of the client's, without the client's token.
  package var destination: ServerEndpoint?
  /// The escaped path that follows the server's URL.
  var path: String
  package var query: [(name: String, value: String)] = []
  package var headers: [(name: String, value: String)] = []
  package var body: ByteBuffer?
  /// The time limit for the complete response, or nil for no limit.
  package var timeout: Duration? = .seconds(60)
  /// Whether the request is idempotent, so that it can be retried when its outcome is unknown.
  var isIdempotent: Bool

  package init(
    _ method: String = "GET", _ path: String, query: [(name: String, value: String)] = [],
    isIdempotent: Bool? = nil
  ) {
    self.method = method
    self.path = path
    self.query = query
    self.isIdempotent = isIdempotent ?? ["GET", "PUT", "DELETE"].contains(method)
  }

  /// Creates a request with a JSON body.
  package init(
    _ method: String, _ path: String, json: JSONValue, type: String = "application/json",
    isIdempotent: Bool? = nil
  ) {
    self.init(method, path, isIdempotent: isIdempotent)
    var text = ByteBuffer()
    json.write(into: &text)
    body = text
    headers = [("content-type", type)]
  }

  /// Builds a path such as `/v1/streams/orders`. Each part is escaped, so a name cannot add path segments.
  package static func path(_ parts: String...) -> String {
    "/v1/" + parts.map { escaped($0, keeping: ":") }.joined(separator: "/")
  }

  package static func escaped(_ text: String, keeping: String = "") -> String {
    text.percentEncoded(keeping: "-._~" + keeping)
  }
}

package struct Response {
  package var status: Int
  /// Header names are in lower case.
  var headers: [(name: String, value: String)] = []
  /// Empty if the body was streamed to a `receive` callback.
  package var body: [UInt8] = []

  package init(status: Int, headers: [(name: String, value: String)] = [], body: [UInt8] = []) {
    self.status = status
    self.headers = headers
    self.body = body
  }

  package subscript(header: String) -> String? { headers.first { $0.name == header }?.value }
  package var isSuccess: Bool { (200...299).contains(status) }

  /// The contents of the header `Millrace-Warnings`.
  package var warnings: [String] {
    (try? JSONValue.parse(self["millrace-warnings"] ?? "[]"))?.asArray?.compactMap(\.asString) ?? []
  }
}

/// A request that got no response, or an incomplete one.
package struct TransferError: Error {
  package var reason: String
  /// Whether the request certainly did not reach the server.
  package var isUnsent: Bool
  /// Whether a retry would fail in the same way, as with an invalid certificate.
  var isPermanent = false

  package init(reason: String, isUnsent: Bool, isPermanent: Bool = false) {
    self.reason = reason
    self.isUnsent = isUnsent
    self.isPermanent = isPermanent
  }
}
