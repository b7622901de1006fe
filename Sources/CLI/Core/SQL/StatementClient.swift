// Runs one statement on the server and shows its progress, rows and warnings.
import NIOCore
import Wire

package struct StatementClient {
  package let client: Client
  /// The text of a JSON object.
  private let parameters: String?
  /// The fields of a continuous query.
  private let fields: JSONObject
  private let follows: Bool
  /// Nil for the default of the server.
  private let fresh: Bool?
  /// A printer that has printed nothing. Each statement uses a copy.
  private let printer: RowPrinter

  package init(
    _ client: Client, parameters: String?, fields: JSONObject, follows: Bool, fresh: Bool?,
    printer: RowPrinter
  ) {
    self.fields = fields
    self.follows = follows
    self.fresh = fresh
    self.client = client
    self.parameters = parameters
    self.printer = printer
  }

  package func run(_ statement: String) throws(CommandError) {
    var request = ClientRequest("POST", ClientRequest.path("sql"), isIdempotent: true)
    request.headers = [("content-type", "application/json"), ("accept", "text/event-stream")]
    request.body = ByteBuffer(
      string: "{\"sql\":\(JSONValue.string(statement).text())"
        + fields.map { ",\"\($0.name)\":\($0.value.text())" }.joined()
        + (parameters.map { ",\"params\":\($0)" } ?? "") + "}")
    request.timeout = nil
    if follows { request.query = [("live", "sse")] }
    if let fresh { request.query.append(("fresh", String(fresh))) }
    let events = ResultEvents(printer)
    defer { events.progress.clear() }
    do throws(CommandError) {
      _ = try client.send(request, receive: events.receive)
      try events.finish(client.server)
    } catch {
      throw error.pointing(into: ["sql": statement])
    }
  }
}

/// Interprets the server-sent events of one result.
private final class ResultEvents {
  let progress = StatusLine()
  private var printer: RowPrinter
  private var lines = EventParser()
  private var summary: JSONSlice?
  private var problem: ServerProblem?

  init(_ printer: RowPrinter) { self.printer = printer }

  func receive(_ bytes: [UInt8]) -> Bool {
    for (name, data) in lines.receive(bytes) { handle(name, data) }
    return true
  }

  /// Prints the remaining rows and the warnings.
  /// - Throws: unless the result was complete.
  func finish(_ server: ServerEndpoint) throws(CommandError) {
    progress.clear()
    if let problem { throw problem.fault(server) }
    guard let summary else {
      throw CommandError("the response ended before the result was complete")
    }
    printer.finish()
    for warning in summary["warnings"]?.elements ?? [] { Messages.warning(warning.text) }
    guard Terminal.error.isTerminal else { return }
    let rows = Readable.count(Self.count(summary["row_count"]), "row")
    let text = "\(rows); scanned \(Self.scanned(summary)) in \(summary["elapsed"]?.text ?? "")"
    Terminal.error.write(Terminal.error.coloured(Terminal.error.escaped(text), .dim) + "\n")
  }

  private func handle(_ event: String, _ data: JSONSlice) {
    switch event {
    case "columns":
      progress.clear()
      printer.begin(columns: data.elements ?? [])
    case "rows":
      if Terminal.output.isTerminal { progress.clear() }
      printer.add(rows: (data.elements ?? []).map { $0.elements ?? [] })
    case "progress":
      let done = Self.count(data["scanned"]?["records"])
      let remaining = Self.count(data["remaining_records"])
      let share =
        remaining > 0 ? "\(Int(100 * Double(done) / (Double(done) + Double(remaining)))) %, " : ""
      progress.show("\(share)scanned \(Self.scanned(data))")
    case "end": summary = data
    case "record":
      guard let value = data["value"] else { return }
      let removal = "{\"_key\":\(data["key"]?.source ?? "null"),\"_removed\":true}"
      Terminal.output.write(json: Array(((value.isNull ? removal : value.source) + "\n").utf8))
    case "warning": Messages.warning(data["message"]?.text ?? "")
    case "problem": problem = ServerProblem(event: data)
    default: break
    }
  }

  private static func scanned(_ data: JSONSlice) -> String {
    Readable.count(count(data["scanned"]?["records"]), "record")
      + " (\(Readable.bytes(count(data["scanned"]?["bytes"]))))"
  }

  private static func count(_ value: JSONSlice?) -> Int {
    max(0, value.flatMap { Int($0.text) } ?? 0)
  }
}
