// The request headers that the server interprets.

package enum KnownHeaders {
  package static let list =
    "Accept, Authorization, Cache-Control, Content-Encoding, Content-Type, Idempotency-Key, "
    + "If-Match, If-None-Match, Last-Event-ID, Producer-Epoch, Producer-Id, Producer-Seq, "
    + "Prefer, Record-Key, Request-Id, Stream-Closed, Stream-Expires-At, Stream-Fork-Offset, "
    + "Stream-Fork-Sub-Offset, Stream-Forked-From, Stream-Seq, Stream-TTL, Traceparent"

  private static let names = Set(
    list.split(separator: ",").map { $0.trimmed().lowercased() } + ["origin"])

  /// Whether the server interprets the request header `name`, which must be in lower case.
  static func contains(_ name: String) -> Bool {
    names.contains(name) || name.hasPrefix("record-header-") || name.hasPrefix("ce-")
  }
}
