// Parses the statement and the response format of `POST /v1/sql` and `GET /v1/sql`.
import IO
import NIOCore
import Wire

/// The response formats of a statement.
enum ResultFormat: String, CaseIterable {
  /// One JSON document, which is sent when the statement has finished.
  case json
  case ndjson
  case csv
  /// Server-sent events, which also report progress.
  case events

  var mediaType: String {
    switch self {
    case .json: ReadFormat.json
    case .ndjson: ReadFormat.ndjson
    case .csv: "text/csv"
    case .events: ReadFormat.eventStream
    }
  }

  func rowFormat(escapesFormulas: Bool) -> SQLStatement.RowFormat {
    switch self {
    case .json, .events: .array
    case .ndjson: .object
    case .csv: escapesFormulas ? .csv : .verbatimCSV
    }
  }

  fileprivate init(parameter: String) throws(Problem) {
    guard let format = Self(rawValue: parameter) else {
      throw Query.invalid("format", "The value must be json, ndjson, csv or events.")
    }
    self = format
  }

  /// Selects the format by the parameter `format`, or else by `Accept`.
  fileprivate init(of request: Request, _ query: Query) throws(Problem) {
    if let name = query["format"] {
      self = try Self(parameter: name)
      return
    }
    let accept = request.head.sharedHeaders.all("accept")
    guard let format = MediaRange.best(of: Self.allCases, type: \.mediaType, for: accept) else {
      let offered = Self.allCases.map(\.mediaType).joined(separator: ", ")
      throw Problem(
        .notAcceptable, "Results are available as \(offered).", facts: [("offered", .text(offered))]
      )
    }
    self = format
  }
}

/// A parsed request. The body is either the statement itself or a JSON object. Its first character decides which,
/// because `curl -d` labels both as a form.
struct StatementRequest {
  static let bodyBytesMax = 256 << 10
  /// The limits of a JSON result, which is held in memory.
  static let documentRowsMax = 10_000
  static let documentBytesMax = 32 << 20

  let format: ResultFormat
  private(set) var statement: SQLStatement
  /// Whether views first catch up with their inputs.
  let fresh: Bool
  let live: LiveFormat?
  /// Set if the statement is live, or if the body has fields of a continuous query.
  private(set) var continuous: QuerySettings?
  /// Warnings about the request itself.
  private(set) var warnings: [String] = []

  /// Parses `POST /v1/sql`.
  init(_ request: Request) throws(Problem) {
    let query = try request.query(["format", "live", "fresh", "escape_formulas"])
    live = try LiveFormat(parameter: query["live"])
    guard live == nil || query["format"] == nil else {
      throw Query.invalid("format", "This parameter does not apply to a live statement.")
    }
    format = live == nil ? try ResultFormat(of: request, query) : .events
    fresh = try query.flag("fresh") ?? (live == nil)
    var body = try request.limits.inflated(
      request.exchange.body, encoding: try request.header("content-encoding"),
      bytesMax: min(Self.bodyBytesMax, request.limits.bodyBytesMax))
    try body.skipByteOrderMark()
    guard var text = String(validating: body.readableBytesView, as: UTF8.self) else {
      throw Problem(.invalidSQL, "The statement is not valid UTF-8.")
    }
    var parameters: [UInt8]?
    var options = JSONObject()
    let isForm = try request.header("content-type").map { MediaType($0).isURLEncodedForm } ?? false
    if text.utf8.first(where: { $0 > 0x20 }) == UInt8(ascii: "{") {
      (text, parameters, options) = try Self.fields(of: body)
    } else if isForm, text.utf8.starts(with: "sql=".utf8) {
      text = try Self.formField(in: text)
    } else if isForm, !text.utf8.contains(0x0a), Self.hasLineComment(text) {
      warnings.append(
        "Everything after -- was ignored as a comment. curl -d @FILE removes line breaks; "
          + "use --data-binary @FILE to keep them.")
    }
    guard text.utf8.contains(where: { $0 > 0x20 }) else {
      throw Problem(
        .invalidSQL,
        "The request has no statement. Send one as the body, such as SELECT count(*) FROM orders.")
    }
    statement = Self.statement(
      text, parameters, format, escapesFormulas: try query.flag("escape_formulas") ?? true)
    guard live != nil || !options.isEmpty else { return }
    options["sql"] = .string(text)
    continuous = try QuerySettings(parsing: .object(options), kind: nil).binding(parameters)
  }

  /// Parses `GET /v1/sql`.
  init(inURLOf request: Request) throws(Problem) {
    let query = try request.query(StatementURL.parameters)
    try self.init(query, format: try ResultFormat(of: request, query))
  }

  /// Parses the query string of a statement's URL, which a ticket request contains too.
  init(_ query: Query) throws(Problem) {
    try self.init(query, format: try ResultFormat(parameter: query["format"] ?? "json"))
  }

  private init(_ query: Query, format: ResultFormat) throws(Problem) {
    let url = StatementURL(query)
    guard url.sql.utf8.contains(where: { $0 > 0x20 }) else {
      throw Problem(
        .invalidSQL,
        "The request has no statement. Pass one in the parameter `sql`, such as "
          + "?sql=SELECT+count(*)+FROM+orders.")
    }
    self.format = format
    live = nil
    fresh = try query.flag("fresh") ?? true
    statement = Self.statement(
      url.sql, try url.parameters.map(Self.parameters(inURL:)), format,
      escapesFormulas: try query.flag("escape_formulas") ?? true)
  }

  /// Creates a request for all rows of `table`, which must be a valid resource name.
  /// - Parameter includesKey: Whether the first column is `_key`.
  init(exporting table: String, as export: ExportFormat, fresh: Bool, includesKey: Bool = false) {
    format = export == .ndjson ? .ndjson : .csv
    live = nil
    self.fresh = fresh
    statement = Self.statement(
      "SELECT \(includesKey ? "_key, *" : "*") FROM \"\(table)\"", nil, format,
      escapesFormulas: export != .csv(escapesFormulas: false))
  }

  private static func statement(
    _ text: String, _ parameters: [UInt8]?, _ format: ResultFormat, escapesFormulas: Bool
  ) -> SQLStatement {
    SQLStatement(
      text: text, parameters: parameters,
      format: format.rowFormat(escapesFormulas: escapesFormulas),
      rowsMax: format == .json ? documentRowsMax : nil)
  }

  private static func parameters(inURL text: String) throws(Problem) -> [UInt8] {
    let value = Array(text.utf8).withUnsafeBytes { (try? JSONBody($0).value).map(Array.init) }
    guard let value, "{[".utf8.contains(value[0]) else {
      throw Query.invalid(
        "params", "The value must be a JSON object or array, such as {\"user\":\"ada\"}.")
    }
    return value
  }

  /// Returns a request for the result of `text` in the same format.
  func selecting(_ text: String) -> StatementRequest {
    var other = self
    other.statement.text = text
    other.statement.parameters = nil
    return other
  }

  private typealias Fields = (sql: String, parameters: [UInt8]?, options: JSONObject)
  private static let optionNames = [
    "join", "window", "time", "lateness", "idle", "key", "keep", "start", "into", "dead_letter",
    "tables", "per", "refresh",
  ]

  /// Reads `{"sql":…,"params":…,…}`. The parameters stay JSON text, so that their numbers stay exact.
  private static func fields(of body: ByteBuffer) throws(Problem) -> Fields {
    try body.withUnsafeReadableBytes { bytes in
      Result { () throws(Problem) in try fields(in: bytes) }
    }.get()
  }

  private static func fields(in bytes: UnsafeRawBufferPointer) throws(Problem) -> Fields {
    let object = try JSONBody(bytes).value
    var found: [String: UnsafeRawBufferPointer] = [:]
    try JSONScanner.forEachMember(in: object) { name, range throws(Problem) in
      let pointer = JSONFields.pointer("", name)
      guard name == "sql" || name == "params" || optionNames.contains(name) else {
        throw JSONFields.unknown(pointer, known: ["sql", "params"] + optionNames)
      }
      guard found.updateValue(.init(rebasing: object[range]), forKey: name) == nil else {
        throw JSONFields.duplicate(pointer)
      }
      return true
    }
    guard let text = found["sql"], text.first == UInt8(ascii: "\"") else {
      throw JSONFields.wrongType("/sql", "a string with the statement")
    }
    guard found["params"].map({ "{[".utf8.contains($0[0]) }) ?? true else {
      throw JSONFields.wrongType("/params", "an object or an array")
    }
    var options = JSONObject()
    for name in optionNames {
      guard let option = found[name] else { continue }
      do throws(JSONFault) {
        options[name] = try JSONValue.parse(option)
      } catch {
        throw JSONFields.badValue("/\(name)", "\(error.reason).")
      }
    }
    return (JSONScanner.text(of: text), found["params"].map(Array.init), options)
  }

  /// Reads the form that `curl --data-urlencode sql=…` sends.
  private static func formField(in form: String) throws(Problem) -> String {
    // In an unencoded form, decoding would silently turn `a + b` into `a   b`.
    guard form.utf8.allSatisfy({ $0 > 0x20 }) else {
      throw Problem(
        .invalidSQL, "Send the statement without sql= before it, or use curl --data-urlencode.")
    }
    return try Query(form, known: ["sql"])["sql"] ?? ""
  }

  /// Whether `--` occurs outside quotes.
  private static func hasLineComment(_ text: String) -> Bool {
    var quote: UInt8?
    var previous: UInt8 = 0
    for byte in text.utf8 {
      if byte == quote {
        quote = nil
      } else if quote == nil, "'\"`".utf8.contains(byte) {
        quote = byte
      } else if quote == nil, byte == UInt8(ascii: "-"), previous == byte {
        return true
      }
      previous = byte
    }
    return false
  }
}
