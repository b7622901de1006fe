// The flags that set the joins, windows and event time of a continuous query or view.
import ArgumentParser
import Wire

/// The flags that queries and views share.
struct InputFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Start position: `earliest`, `latest` (or `tail`), or a time. (default: earliest)",
      valueName: "POSITION"))
  var start: String?
  @Option(
    help: ArgumentHelp(
      "Join the newest record of each key of this stream, or the rows of this view. Repeatable.",
      valueName: "TABLE"))
  var latest: [String] = []

  func fields() throws(CommandError) -> JSONObject {
    var fields = JSONObject()
    if let start { fields["start"] = .string(try PositionArgument.parse(start, "--start")) }
    var joins = JSONObject()
    for table in latest { joins[table] = ["latest": true] }
    if !joins.isEmpty { fields["join"] = .object(joins) }
    return fields
  }
}

/// The flags that only queries have.
struct EventTimeFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Join the records of TABLE from BEFORE to AFTER around each source record, as in "
        + "payments=0s,15m. Repeatable.", valueName: "TABLE=BEFORE,AFTER"))
  var within: [NameValue] = []
  @Option(
    help: ArgumentHelp(
      "Run the statement once for each window of this size.", valueName: "DURATION")
  )
  var window: String?
  @Option(
    help: ArgumentHelp("Start a window this often (hopping windows).", valueName: "DURATION"))
  var every: String?
  @Option(
    help: ArgumentHelp("Use session windows that end after this inactivity.", valueName: "DURATION")
  )
  var gap: String?
  @Option(help: ArgumentHelp("Keep separate sessions for each value of this.", valueName: "SQL"))
  var by: String?
  @Option(help: ArgumentHelp("The event time of a record. (default: _time)", valueName: "SQL"))
  var time: String?
  @Option(
    help: ArgumentHelp(
      "How long to wait for out-of-order records. (default: 2s)", valueName: "DURATION"))
  var lateness: String?
  @Option(
    help: ArgumentHelp(
      "Stop waiting for a shard after this silence, or `never`. (default: 5s)",
      valueName: "DURATION"))
  var idle: String?

  /// Returns the API fields for these flags and for `inputs`.
  func fields(with inputs: InputFlags) throws(CommandError) -> JSONObject {
    var fields = try inputs.fields()
    var joins = fields["join"]?.asObject ?? JSONObject()
    for join in within {
      let bounds = join.value.split(separator: ",").map { DurationArgument.json(String($0)) }
      guard bounds.count == 2, joins[join.name] == nil else {
        throw CommandError(
          "--within \(join.name)=\(join.value): expected two durations, and each table only once",
          hint: "For example: --within payments=0s,15m", code: ExitCodes.usage)
      }
      joins[join.name] = ["before": bounds[0], "after": bounds[1]]
    }
    if !joins.isEmpty { fields["join"] = .object(joins) }
    var window = JSONObject()
    for (name, text) in [("size", self.window), ("every", every), ("gap", gap)] {
      if let text { window[name] = DurationArgument.json(text) }
    }
    if let by { window["by"] = .string(by) }
    if !window.isEmpty { fields["window"] = .object(window) }
    if let time { fields["time"] = .string(time) }
    if let lateness { fields["lateness"] = DurationArgument.json(lateness) }
    if let idle { fields["idle"] = .some(idle == "never" ? .null : DurationArgument.json(idle)) }
    return fields
  }
}
