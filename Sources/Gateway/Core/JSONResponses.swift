// Sends administrative responses that are built as JSON values.
import NIOCore
import Wire

extension Request {
  package static let noStore = [(name: "cache-control", value: "no-store")]
  package static let noCache = [(name: "cache-control", value: "no-cache")]

  /// Responds with `document`. The default headers forbid caching, because a document may contain secrets.
  package func respond(
    _ document: JSONObject, status: Int = 200, headers: [(name: String, value: String)] = noStore
  ) {
    respondJSON(status, headers: headers) { JSONValue.object(document).write(into: &$0) }
  }

  /// Responds with one page of a list. `next` is the key of the last item if more items follow.
  package func respond<Item>(
    _ page: Page, _ items: some Sequence<Item>, next: String?, members: JSONObject = [:],
    headers: [(name: String, value: String)] = noStore, document: (Item) -> JSONObject
  ) {
    respondJSON(headers: headers) { buffer in
      page.write(items, next: next, members: members, into: &buffer) {
        JSONValue.object(document($0)).write(into: &$1)
      }
    }
  }
}
