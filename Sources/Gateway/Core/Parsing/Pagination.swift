// Paginates list responses with `page_size`, `page_token` and `next_page_token`.
import NIOCore
import Wire

package struct Page {
  package let size: Int
  /// The key of the last item on the previous page.
  package let after: String?

  static let sizeDefault = 100
  static let sizeMax = 1000
  /// The prefix that identifies the format of a page token.
  private static let version = "p1:"

  package static let invalidToken = Problem(
    .badPageToken, "page_token must be the next_page_token of the previous page.",
    facts: [("parameter", .text("page_token"))])

  package init(_ query: Query) throws(Problem) {
    size = try query.integer("page_size", in: 1...Self.sizeMax) ?? Self.sizeDefault
    guard let token = query["page_token"], !token.isEmpty else {
      after = nil
      return
    }
    guard let bytes = Base64.decode(token, .url),
      let text = String(validating: bytes, as: UTF8.self), text.hasPrefix(Self.version)
    else { throw Self.invalidToken }
    after = String(text.dropFirst(Self.version.count))
  }

  /// Writes a list response. `next` is the key of the last item if more items follow, and `members` are further fields.
  package func write<Items: Sequence>(
    _ items: Items, next: String?, members: JSONObject = [:], into buffer: inout ByteBuffer,
    _ writeItem: (Items.Element, inout ByteBuffer) -> Void
  ) {
    buffer.writeString("{\"items\":[")
    var isFirst = true
    for item in items {
      if !isFirst { buffer.writeString(",") }
      writeItem(item, &buffer)
      isFirst = false
    }
    buffer.writeString("],\"next_page_token\":\"")
    if let next {
      ByteBuffer(string: Self.version + next).withUnsafeReadableBytes {
        Base64.encode($0, .url, into: &buffer)
      }
    }
    buffer.writeString("\"")
    for (name, value) in members {
      buffer.writeString(",\"\(name)\":")
      value.write(into: &buffer)
    }
    buffer.writeString("}")
  }
}
