// Writes the result of a SQL statement in the format that the client chose.
import NIOCore
import Wire

/// Holds rows back until there are enough to be worth streaming, so that a short result or an early error still gets
/// an ordinary status and a header with the warnings. Must be used only on the request's event loop.
final class ResultWriter {
  private static let heldBytesMax = 256 << 10

  private let request: Request
  private let format: ResultFormat
  private var columns: [String]?
  /// The output that has not been written to the exchange. For JSON, these are the rows without their brackets.
  private var held = ByteBuffer()
  private var rowCount = 0
  private(set) var isStarted = false
  /// Returns the warnings for the header of a response that starts before its statement has ended.
  var earlyWarnings: () -> [String] = { [] }
  var warningsOfFirstRows: [String] = []
  /// Returns the headers of the read whose records the statement exports.
  var exportHeaders: () -> [(name: String, value: String)] = { [] }

  init(_ request: Request, _ format: ResultFormat) {
    self.request = request
    self.format = format
  }

  /// False once the header that would carry the warnings has been sent.
  var canReportWarnings: Bool { !isStarted || format == .events }

  func set(columns: [String]) {
    self.columns = columns
    if format == .events { hold(event: "columns", .array(columns.map(JSONValue.string))) }
  }

  /// - Parameter encoded: Rows that each end with a line break.
  /// - Throws: `sql_limit_exceeded` if a JSON result becomes too large.
  func add(rows encoded: ByteBuffer, count: Int) throws(Problem) {
    defer { rowCount += count }
    switch format {
    case .json:
      guard count > 0 else { return }
      if rowCount > 0 { held.writeStaticString(",") }
      held.writeWithCommas(lines: encoded)
      guard held.readableBytes > StatementRequest.documentBytesMax else { return }
      throw Problem(
        .sqlLimitExceeded,
        "A JSON result can have at most \(StatementRequest.documentBytesMax >> 20) MiB. Add LIMIT, "
          + "or stream the result with ?format=ndjson or ?format=csv.")
    case .events:
      guard count > 0 else { return }
      held.writeStaticString("event: rows\ndata: [")
      held.writeWithCommas(lines: encoded)
      held.writeStaticString("]\n\n")
    case .ndjson, .csv: held.writeImmutableBuffer(encoded)
    }
    if isStarted || held.readableBytes > Self.heldBytesMax { flush() }
  }

  /// Sends a progress event, if the format has them and the statement is known to be valid.
  func report(_ totals: ScanTotals) {
    guard format == .events, columns != nil else { return }
    hold(
      event: "progress",
      .members([
        "scanned": Self.value(totals),
        "remaining_records": .string(String(totals.remainingRecords)),
      ]))
    flush()
  }

  func finish(_ totals: ScanTotals, warnings: [String], elapsed: Duration) {
    let summary = JSONObject([
      ("row_count", .integer(Int64(rowCount))), ("scanned", Self.value(totals)),
      ("elapsed", .string(DurationText.format(.milliseconds(elapsed.milliseconds)))),
      ("warnings", .array(warnings.map(JSONValue.string))),
    ])
    var headers = headers
    switch format {
    case .json: held = document(ending: summary)
    case .events: hold(event: "end", .object(summary))
    case .ndjson, .csv:
      headers.fields += FilterReportHeaders().fields(warnings: warnings)
    }
    guard isStarted else { return request.respond(200, headers, held) }
    flush()
    request.exchange.finish()
  }

  /// Responds to HEAD without a length, so that DuckDB loads the result with one GET instead of requesting ranges.
  func respondHead() { request.respondHead(200, headers) }

  /// Reports `problem` as an error response if possible, and otherwise so that the result cannot be taken as complete.
  func fail(_ problem: Problem) {
    guard isStarted else { return request.fail(problem) }
    switch format {
    case .events:
      held.writeStaticString("event: problem\ndata: ")
      problem.write(into: &held, requestID: request.exchange.requestID)
      held.writeStaticString("\n\n")
      flush()
      return request.exchange.finish()
    case .ndjson:
      held.writeStaticString("{\"problem\":")
      problem.write(into: &held, requestID: request.exchange.requestID)
      held.writeStaticString("}\n")
      flush()
    case .json, .csv: break
    }
    request.exchange.abort()
  }

  private var headers: Headers {
    let isText = format == .csv || format == .events
    return Headers(
      [
        ("content-type", format.mediaType + (isText ? "; charset=utf-8" : "")),
        ("cache-control", "no-store, no-transform"), ("x-accel-buffering", "no"),
        ("x-content-type-options", "nosniff"), ("vary", "Accept"), ("accept-ranges", "none"),
      ] + exportHeaders())
  }

  private func flush() {
    guard held.readableBytes > 0 else { return }
    if !isStarted {
      isStarted = true
      request.compressing?.compressesStream = format != .events
      var headers = headers
      if format != .events {
        headers.fields += FilterReportHeaders().fields(
          warnings: earlyWarnings() + warningsOfFirstRows.map { "Up to the first rows: " + $0 })
      }
      request.start(200, headers)
    }
    let chunk = BodyChunk(bytesHint: held.readableBytes) { $0.writeImmutableBuffer(held) }
    held.clear()
    request.exchange.write(chunk)
  }

  private func hold(event name: String, _ data: JSONValue) {
    held.writeString("event: \(name)\ndata: ")
    data.write(into: &held)
    held.writeStaticString("\n\n")
  }

  /// The rows are copied as text, because parsing them would round large numbers.
  private func document(ending summary: JSONObject) -> ByteBuffer {
    var document = request.loop.allocator.buffer(capacity: held.readableBytes + 512)
    document.writeStaticString("{\"columns\":")
    JSONValue.array((columns ?? []).map(JSONValue.string)).write(into: &document)
    document.writeStaticString(",\"rows\":[")
    document.writeImmutableBuffer(held)
    document.writeStaticString("]")
    let brace = document.writerIndex
    JSONValue.object(summary).write(into: &document)
    document.setInteger(UInt8(ascii: ","), at: brace)
    document.writeStaticString("\n")
    return document
  }

  private static func value(_ totals: ScanTotals) -> JSONValue {
    .members(["records": .string(String(totals.records)), "bytes": .string(String(totals.bytes))])
  }
}
