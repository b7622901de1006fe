// The options of a read, and their parsing from the query string, `Accept` and `Last-Event-ID`.
import GatewayCore
import Wire

struct ReadQuery {
  enum Start: Equatable {
    case earliest
    case tail
    case offset(Offset)
    /// This many records before the tail of each shard.
    case last(UInt64)
    case time(Timestamp)
    case cursor(Cursor)
  }

  var format = ReadFormat.page
  /// Whether the read continues with new records after it reaches the tail.
  var isLive = false
  var start = Start.earliest
  var filter = RecordFilter.everything
  var bytesMax: Int?
  var wait: Duration?
  var incarnation: UInt64?
  var events = EventFormat()
  /// The value of the parameter `format`, which takes precedence over `Accept`.
  var export: ExportFormat?

  static let limitDefault = 1000
  static let limitMax = 10_000
  static let bytesMaxDefault = 1 << 20
  static let bytesMaxMax = 16 << 20

  static let parameters = [
    "from", "cursor", "limit", "max_bytes", "wait", "key", "until", "live", "event", "batch",
    "incarnation", "lastEventId", "ticket", "where", "select", "format", "escape_formulas",
  ]

  private static let parametersWithoutExport = parameters.filter {
    !ExportFormat.parameters.contains($0)
  }

  /// Creates a read of the first page of JSON. Other protocols start from this and set their options.
  init() {}

  init(_ request: Request) throws(Problem) {
    let exports = request.route?.traits.contains(.exports) == true
    let query = try request.query(exports ? Self.parameters : Self.parametersWithoutExport)
    try self.init(
      query, request.head.headers, waitMax: request.loop.configuration.waitMax,
      clock: request.loop.gateway.clock)
    filter.sql = try Self.sqlFilter(query, of: request)
  }

  /// Returns the filter for `where`, `select` and the condition of a ticket, or nil if the request has none of them.
  static func sqlFilter(_ query: Query, of request: Request) throws(Problem) -> SQLFilter? {
    // A ticket is not verified while authentication is off, but its condition still applies.
    let spec = FilterSpec(
      pinned: request.access.pinnedCondition ?? query["ticket"].flatMap(AccessSeal.condition(in:)),
      condition: try Self.expression("where", in: query),
      projection: try Self.expression("select", in: query))
    guard var spec else { return nil }
    spec.table = request.engine.stream(named: try request.name())?.filterTable
    return SQLFilter(spec, try request.filters())
  }

  /// An empty expression is rejected, because it usually comes from an unset variable and would return every record.
  private static func expression(_ name: String, in query: Query) throws(Problem) -> String? {
    guard let text = query[name] else { return nil }
    if text.allSatisfy(\.isWhitespace) {
      throw Query.invalid(name, "The value is empty. Pass a SQL expression, or omit the parameter.")
    }
    return text
  }

  init(_ query: Query, _ headers: Headers, waitMax: Duration, clock: (any TimeSource)? = nil)
    throws(Problem)
  {
    export = try ExportFormat(query)
    format =
      export != nil ? .lines : try ReadFormat(accept: headers.all("accept"), live: query["live"])
    isLive = format == .events || query["live"] != nil
    try readStart(query, headers)
    let limit = try query.integer("limit", in: 1...Self.limitMax)
    bytesMax = try query.integer("max_bytes", in: 1...Self.bytesMaxMax)
    wait = try query.duration("wait", max: waitMax)
    filter = RecordFilter(
      key: query["key"].map { Array($0.utf8) }, remaining: limit,
      until: try query["until"].map(Self.until), clock: clock)
    if let text = query["incarnation"] {
      guard let number = UInt64(decimal: text) else {
        throw Query.invalid(
          "incarnation",
          "The value must be the incarnation number returned by GET /v1/streams/NAME.")
      }
      incarnation = number
    }
    try readEventFormat(query)
    // `wait=0s` is allowed, because it is the default.
    for (name, isSet) in [("max_bytes", bytesMax != nil), ("wait", wait ?? .zero != .zero)]
    where (isLive || isCSV) && isSet {
      throw Query.invalid(
        name, "This parameter does not apply to \(isLive ? "a live read" : "CSV").")
    }
  }

  /// `Last-Event-ID`, which a reconnecting browser sends, takes precedence over `cursor`, and `cursor` over `from`.
  private mutating func readStart(_ query: Query, _ headers: Headers) throws(Problem) {
    if let text = query["from"] { start = try Self.start(text) }
    if let text = query["cursor"] { start = .cursor(try Self.cursor(text, "cursor")) }
    // EventSource polyfills cannot set the header, so they use a query parameter.
    let last = headers["last-event-id"] ?? query["lastEventId"]
    if format == .events, let last, !last.isEmpty {
      // The part after the dot binds the cursor to a ticket.
      start = .cursor(try Self.cursor(String(last.prefix { $0 != "." }), "Last-Event-ID"))
    }
  }

  static func cursor(_ text: String, _ name: String) throws(Problem) -> Cursor {
    do {
      return try Cursor(decoding: text)
    } catch {
      throw Problem(
        .badCursor,
        error == .damaged
          ? "The value of `\(name)` is not valid. Send a cursor exactly as the server returned it."
          : "The value of `\(name)` is a cursor in a format that this server does not support.",
        facts: [("parameter", .text(name))])
    }
  }

  private static func start(_ text: String) throws(Problem) -> Start {
    switch text {
    case "earliest": return .earliest
    case "tail": return .tail
    default: break
    }
    if let time = Self.time(text) { return .time(time) }
    if text.hasPrefix("-"), let count = UInt64(decimal: text.dropFirst()), count > 0 {
      return .last(count)
    }
    if let offset = UInt64(decimal: text) { return .offset(Offset(offset)) }
    throw Query.invalid(
      "from",
      "The value must be earliest, tail, a time such as @2026-01-01T00:00:00Z, an offset, or a "
        + "negative count from the tail such as -100."
        + TimeZoneHint.text(text))
  }

  /// Parses `@TIME`. Query decoding turns an unescaped plus sign before the UTC offset into a space, which is undone
  /// here.
  private static func time(_ text: String) -> Timestamp? {
    guard text.hasPrefix("@") else { return nil }
    let zone = text.utf8.lastIndex(of: UInt8(ascii: " "))
    let time = zone.map { "\(text[..<$0])+\(text[text.utf8.index(after: $0)...])" } ?? text
    return RFC3339.parse(String(time.dropFirst()))
  }

  private static func until(_ text: String) throws(Problem) -> RecordFilter.Until {
    if let time = time(text) { return .time(time) }
    if let offset = UInt64(decimal: text) { return .offset(Offset(offset)) }
    throw Query.invalid(
      "until",
      "The value must be an offset or a time such as @2026-01-01T00:00:00Z."
        + TimeZoneHint.text(text))
  }

  private mutating func readEventFormat(_ query: Query) throws(Problem) {
    // Default values are accepted for every format.
    for (name, defaultValue) in [("event", "record"), ("batch", "false")]
    where format != .events && query[name] != nil && query[name] != defaultValue {
      throw Query.invalid(name, "This parameter applies only to server-sent events (live=sse).")
    }
    if let text = query["event"] {
      guard let name = EventFormat.Name(rawValue: text) else {
        throw Query.invalid("event", "The value must be record or message.")
      }
      events.name = name
    }
    events.isBatched = try query.flag("batch") ?? false
  }

  /// Whether the response is a bounded page. JSON is always paged, CSV never is, and other formats are if they have
  /// a limit or a wait.
  var isPage: Bool {
    !isLive && !isCSV
      && (format == .page || filter.remaining != nil || bytesMax != nil || wait != nil)
  }

  private var isCSV: Bool { if case .csv = export { true } else { false } }

  /// Whether a ticket restricts the read to the records that match its condition.
  var isPinned: Bool { filter.sql?.spec.pinned != nil }

  var liveHeaders: Headers {
    var headers = format.liveHeaders
    if isPinned, let index = headers.fields.firstIndex(where: { $0.name == "cache-control" }) {
      headers.fields[index].value = "private, no-store, no-transform"
    }
    return headers
  }

  var liveFormat: LiveFormat { format == .events ? .events(events) : .lines }

  /// Whether the cursor comes from an end event, after which the client must not reconnect.
  var hasEnded: Bool {
    if format == .events, case .cursor(let cursor) = start { cursor.isEnded } else { false }
  }
}

/// Explains an `@TIME` value that is invalid only because it has no time zone.
package enum TimeZoneHint {
  /// Returns a sentence with a leading space, or an empty string.
  package static func text(_ text: String) -> String {
    guard text.hasPrefix("@"), RFC3339.parse(text.dropFirst() + "Z") != nil else { return "" }
    return " The time zone is missing: add Z or an offset such as +02:00."
  }
}
