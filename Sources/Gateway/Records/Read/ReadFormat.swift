// The response formats of a read, and their negotiation with the Accept header (RFC 9110 §12.5.1).
import GatewayCore

/// How values are delimited in a raw response.
package enum RawFraming: String, Sendable {
  /// Each value is followed by a line feed. Valid only for JSON values, which contain none.
  case newline
  /// Each value is preceded by its length, as four big-endian bytes.
  case length
}

package enum ReadFormat: Equatable, Sendable {
  /// One JSON document.
  case page
  /// NDJSON.
  case lines
  /// Only the values, from a single shard.
  case raw(RawFraming)
  case events
  /// Only the values, as the Durable Streams protocol returns them.
  case durable(DurableMode)

  package static let json = "application/json"
  package static let ndjson = "application/x-ndjson"
  static let octets = "application/octet-stream"
  package static let eventStream = EventStream.mediaType
  static let offered = "\(json), \(ndjson), \(octets);framing=newline|length, \(eventStream)"

  var contentType: String {
    switch self {
    case .page: Self.json
    case .lines: Self.ndjson
    case .durable(let mode): mode == .json ? Self.json : Self.octets
    case .raw(let framing): "\(Self.octets);framing=\(framing.rawValue)"
    case .events: EventStream.contentType
    }
  }

  package var liveHeaders: Headers { .live(contentType: contentType) }

  /// Selects the format by `live`, or else by the highest quality in `Accept`. Ties go to the most specific media
  /// range, and then to the first. The default is JSON.
  init(accept: [String], live: String?) throws(Problem) {
    switch live {
    case nil: break
    case "sse":
      self = .events
      return
    case "ndjson":
      self = .lines
      return
    default: throw Query.invalid("live", "The value must be sse or ndjson.")
    }
    let ranges = accept.flatMap { $0.split(separator: ",") }.compactMap { MediaRange($0) }
    if ranges.isEmpty {
      self = .page
      return
    }
    let excluded = ranges.filter { $0.quality == 0 }.map(\.type)
    var best: (format: ReadFormat, range: MediaRange)?
    for range in ranges where range.quality > 0 {
      guard let format = Self.format(for: range, excluding: excluded) else { continue }
      if let best, !range.isBetter(than: best.range) { continue }
      best = (format, range)
    }
    guard let best else {
      throw Problem(
        .notAcceptable, "Records are available as \(Self.offered).",
        facts: [("offered", .text(Self.offered))])
    }
    self = best.format
  }

  /// Whether `Accept` allows server-sent events. A missing header allows any format.
  package static func acceptsEvents(_ accept: [String]) -> Bool {
    MediaRange.best(of: [eventStream], type: { $0 }, for: accept) != nil
  }

  private static func format(for range: MediaRange, excluding excluded: [String]) -> ReadFormat? {
    switch range.type {
    case ndjson: .lines
    case eventStream: .events
    case json: .page
    case octets: RawFraming(rawValue: range.framing ?? "newline").map { .raw($0) }
    case "application/*", "*/*":
      if !excluded.contains(json) { .page } else { excluded.contains(ndjson) ? nil : .lines }
    case "text/*": excluded.contains(eventStream) ? nil : .events
    default: nil
    }
  }
}
