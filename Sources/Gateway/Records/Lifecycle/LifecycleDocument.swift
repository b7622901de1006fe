// Parses and builds the fields `content_type`, `expires_at`, `idle_ttl` and `close_after` of a stream.
import GatewayCore
import Wire

package enum LifecycleDocument {
  static let names = ["content_type", "expires_at", "idle_ttl", "close_after"]
  package static let contentTypeBytesMax = 255

  /// Adds only the fields that are in use.
  static func write(_ stream: Stream, into document: inout JSONObject) {
    let lifecycle = stream.spec.lifecycle
    if let type = lifecycle.contentType { document["content_type"] = .string(type) }
    if let time = lifecycle.expiresAt { document["expires_at"] = .time(time) }
    if let ttl = lifecycle.idleTTL { document["idle_ttl"] = .duration(ttl) }
    if let limit = lifecycle.closeAfter { document["close_after"] = .duration(limit) }
    if stream.isClosed { document["closed"] = true }
  }

  /// - Parameter now: `expires_at` must be later than this time.
  static func fields(in object: JSONFields, now: Timestamp) throws(Problem) -> LifecycleFields {
    var fields = LifecycleFields()
    for name in names {
      guard let value = object[name] else { continue }
      guard value == .null || value.asString != nil else {
        throw JSONFields.wrongType("/" + name, "a string or null")
      }
      if let reason = set(name, to: value.asString, in: &fields, now: now) {
        throw JSONFields.badValue("/" + name, reason)
      }
    }
    return fields
  }

  /// Parses the same fields from query parameters.
  static func fields(in query: Query, now: Timestamp) throws(Problem) -> LifecycleFields {
    var fields = LifecycleFields()
    for name in names {
      guard let text = query[name], let reason = set(name, to: text, in: &fields, now: now) else {
        continue
      }
      throw Query.invalid(name, reason.prefix(1).uppercased() + reason.dropFirst())
    }
    return fields
  }

  /// Rejects the expiry headers of the Durable Streams protocol. Ignoring them would leave a stream that never expires.
  /// - Parameter place: What the request can use instead, such as "field".
  package static func rejectProtocolHeaders(of request: Request, use place: String) throws(Problem)
  {
    let replacements = [
      (DurableHeader.ttl, "idle_ttl"), (DurableHeader.expiresAt, "expires_at"),
      (DurableHeader.closeAfter, "close_after"),
    ]
    for (header, name) in replacements where request.head.sharedHeaders[header] != nil {
      throw Problem(
        .badHeader,
        "The header \(header) applies only to the Durable Streams protocol at /v1/stream/. Use the "
          + "\(place) \(name) instead.", facts: [("header", .text(header))])
    }
  }

  /// Returns the reason if the value is invalid. Must be called in the order of `names`.
  private static func set(
    _ name: String, to text: String?, in fields: inout LifecycleFields, now: Timestamp
  ) -> String? {
    switch name {
    case "content_type":
      let type = text.map(MediaType.init)
      if let type, !type.isValid || type.essence.utf8.count > contentTypeBytesMax {
        return "the value must be a media type of at most \(contentTypeBytesMax) bytes, such as "
          + "\"application/json\"."
      }
      fields.contentType = .set(type?.essence)
    case "expires_at":
      let time = text.flatMap { RFC3339.parse($0) }
      if let text, time == nil {
        return "the value must be a time such as \"2030-01-01T00:00:00Z\"."
          + TimeZoneHint.text(text)
      }
      if let time, time <= now {
        return "the time \(RFC3339.text(time)) has passed; the server's time is "
          + "\(RFC3339.text(now)). Choose a later time."
      }
      fields.expiresAt = .set(time)
    default:
      let ttl = text.flatMap { DurationText.parse($0) }
      if text != nil, ttl.map({ $0 > .zero && $0 <= StreamExpiry.idleMax }) != true {
        return "the value must be a positive duration of at most "
          + "\(DurationText.format(StreamExpiry.idleMax)), such as \"30s\" or \"12h\"."
      }
      if name == "close_after" {
        fields.closeAfter = .set(ttl)
        return nil
      }
      if ttl != nil, case .set(_?) = fields.expiresAt {
        return "a stream can have expires_at or idle_ttl, but not both."
      }
      fields.idleTTL = .set(ttl)
    }
    return nil
  }
}
