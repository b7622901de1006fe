// Waits until a source has copied its tables, and shows the progress on standard error.
import Wire

struct SnapshotWatcher {
  /// The source keeps retrying after the command has given up.
  private static let failuresMax = 5
  /// The tables of a source that has failed may already be complete, so it must checkpoint or run for this long.
  private static let recoveryTime = Duration.seconds(30)

  private let client: Client
  private let source: String
  private let tables: [CapturedTable]
  private let line = StatusLine()
  /// The time of the source's last error that needs no further report.
  private var lastErrorAt: JSONValue?
  private var failures = 0
  private var reportedRefusals: Set<String> = []
  private var runningTimeMin = Duration.zero
  /// The latest status of each table, by stream.
  private(set) var statuses: [String: JSONValue] = [:]

  init(_ source: CaptureSource, tables: [CapturedTable], _ client: Client) {
    self.client = client
    self.source = source.name
    self.tables = tables
    lastErrorAt = source.existing?.at("last_error.at")
  }

  /// - Throws: if the source is paused or fails, or if a table cannot store its rows.
  mutating func wait() throws(CommandError) {
    client.willPrint = line.clear
    defer { line.clear() }
    let start = Clock.now
    var pending = tables
    var runningSince: Duration?
    while true {
      runningSince = try checkSource() ? runningSince ?? Clock.now : nil
      pending = try poll(pending)
      if pending.isEmpty, let runningSince, Clock.now - runningSince >= runningTimeMin { return }
      let rows = statuses.values.reduce(0) { $0 + ($1["rows"]?.asCount ?? 0) }
      line.show(
        "Copied \(tables.count - pending.count) of \(Readable.count(tables.count, "table")), "
          + "\(Readable.count(rows, "row")), \(Readable.time(Clock.now - start))")
      try client.wait(.milliseconds(250 + 10 * pending.count))
    }
  }

  /// Returns the tables that are still incomplete.
  private mutating func poll(_ pending: [CapturedTable]) throws(CommandError) -> [CapturedTable] {
    // A checkpoint is stored with its records, so a status that is read after it covers them.
    let state = try client.json(
      ClientRequest("GET", ClientRequest.path("connectors", source, "state")))
    let streams = (state["checkpoint"]?.asArray ?? [])
      .flatMap { $0.at("global.stream_states")?.asArray ?? [] }
    var incomplete: [CapturedTable] = []
    for table in pending {
      let saved = streams.first { table.matches($0["stream_descriptor"] ?? .null) }
      if let reason = saved?.at("stream_state.gaps.not_captured")?.asString {
        guard !table.isNew else {
          throw CommandError(
            reason,
            hint: "The other tables continue. The source adds this one once that is corrected.")
        }
        // The refusal of a table that an earlier run has added may be obsolete.
        if reportedRefusals.insert(reason).inserted {
          line.clear()
          Messages.warning("waiting for the source to check a refused table again: \(reason)")
        }
      }
      let isSent = saved?.at("stream_state.snapshot") == "complete"
      let isFresh = isSent ? try catchUp(table.stream) : false
      let status = try client.json(
        ClientRequest("GET", ClientRequest.path("streams", table.stream, "table")))
      let isCopied = table.isNew || statuses[table.stream] != nil
      statuses[table.stream] = status
      if status["state"] == "backoff", let message = status.at("last_error.message")?.asString {
        throw CommandError(
          "the table \"\(table.stream)\" cannot store its rows: \(message)",
          hint: "The server keeps retrying. See `millrace problems`.")
      }
      let hasNoLag = status["state"] == "running" && status["lag"] == "0"
      guard isSent, status["loading"] != true, isFresh || hasNoLag else {
        incomplete.append(table)
        continue
      }
      guard isCopied, !Terminal.error.isTerminal else { continue }
      Messages.notice(
        "copied \(table.title), \(Readable.count(status["rows"]?.asCount ?? 0, "row"))")
    }
    return incomplete
  }

  /// Returns whether the rows include all earlier records. Under constant writes, the lag may never be zero.
  private func catchUp(_ stream: String) throws(CommandError) -> Bool {
    var request = ClientRequest(
      "GET", ClientRequest.path("views", stream, "rows"),
      query: [("fresh", "true"), ("page_size", "1")])
    request.timeout = .seconds(2)
    return try client.sendConcurrently([request])[0] != nil
  }

  /// Reports a new error of the source, and returns whether the source is working.
  private mutating func checkSource() throws(CommandError) -> Bool {
    let connector = try client.json(ClientRequest("GET", ClientRequest.path("connectors", source)))
    try CaptureSource.requireNotPaused(connector)
    let failedAt = connector.at("last_error.at")?.asString ?? ""
    let hasRecovered =
      connector["state"] == "completed" || connector.at("checkpoint.at")?.asString ?? "" >= failedAt
    runningTimeMin = hasRecovered ? .zero : Self.recoveryTime
    guard let error = connector["last_error"], !error.isNull, error["at"] != lastErrorAt else {
      return connector["state"] == "running" || connector["state"] == "completed"
    }
    lastErrorAt = error["at"]
    failures += 1
    let message = error["message"]?.displayText ?? ""
    guard connector["state"] != "failed", failures < Self.failuresMax else {
      throw CommandError(
        "the source \"\(source)\" has failed: \(message)",
        hint: "Correct this, and run the command again to continue. `millrace connectors logs "
          + "\(source)` has the details.")
    }
    line.clear()
    Messages.warning("the source is retrying after an error: \(message)")
    return false
  }
}
