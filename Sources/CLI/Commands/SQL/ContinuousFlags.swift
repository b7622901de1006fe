// The flags that set the joins, windows and event time of a continuous query or view.
import ArgumentParser
import Wire

/// The flags that queries and views share.
struct InputFlags: ParsableArguments {
  @Option(
    name: [.long, .customLong("from")],
    help: ArgumentHelp(
      "Start position: `earliest`, `latest` (or `tail`), or a time. (default: earliest)",
      valueName: "POSITION"))
  var start: String?
  @Option(
    help: ArgumentHelp(
      "Join the newest record of each key of this stream, or the rows of this view. Repeatable.",
      valueName: "TABLE"))
  var latest: [String] = []
  @Option(
    help: ArgumentHelp(
      "Read this input as a table, with updates and deletes by key. Repeatable.",
      valueName: "STREAM"))
  var asTable: [String] = []

  func fields() throws(CommandError) -> JSONObject {
    var fields = JSONObject()
    if let start { fields["start"] = .string(try PositionArgument.parse(start, "--start")) }
    if !asTable.isEmpty { fields["tables"] = .array(asTable.map(JSONValue.string)) }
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
  @Flag(help: "Write each match of --within at once, instead of at the end of its interval.")
  var immediate = false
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
  @Option(help: ArgumentHelp("Align days, weeks and months to this time zone.", valueName: "ZONE"))
  var zone: String?
  @Option(help: ArgumentHelp("Let only these records enter windows.", valueName: "SQL"))
  var windowWhere: String?
  @Option(help: ArgumentHelp("The event time of a record. (default: _time)", valueName: "SQL"))
  var time: String?
  @OptionGroup var watermark: WatermarkFlags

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
      var entry: JSONObject = ["before": bounds[0], "after": bounds[1]]
      if immediate { entry["immediate"] = true }
      joins[join.name] = .object(entry)
    }
    if !joins.isEmpty { fields["join"] = .object(joins) }
    var window = JSONObject()
    for (name, text) in [("size", self.window), ("every", every), ("gap", gap)] {
      if let text { window[name] = DurationArgument.json(text) }
    }
    for (name, text) in [
      ("by", by), ("zone", zone), ("where", windowWhere), ("size", zone == nil ? nil : self.window),
    ] {
      if let text { window[name] = .string(text) }
    }
    if !window.isEmpty { fields["window"] = .object(window) }
    if let time { fields["time"] = .string(time) }
    watermark.add(to: &fields)
    return fields
  }
}

struct WatermarkFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "How long to wait for out-of-order records. Required with --time, and otherwise 2s.",
      valueName: "DURATION"))
  var lateness: String?
  @Option(
    help: ArgumentHelp(
      "Stop waiting for a shard after this silence, or `never`. (default: 5s, or 75s with --time)",
      valueName: "DURATION"))
  var idle: String?

  func add(to fields: inout JSONObject) {
    if let lateness { fields["lateness"] = DurationArgument.json(lateness) }
    if let idle { fields["idle"] = .some(idle == "never" ? .null : DurationArgument.json(idle)) }
  }
}

struct RefreshFlag: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Run the statement again at most this often, which works for any SELECT. With `never`, "
        + "each record updates the result. (default: never)", valueName: "DURATION"))
  var refresh: String?

  func add(to fields: inout JSONObject) {
    guard let refresh else { return }
    fields["refresh"] = .some(refresh == "never" ? .null : DurationArgument.json(refresh))
  }
}

/// The flags that only views have.
struct ViewFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Remove rows that have not changed for this long (with --refresh, input records of that "
        + "age), or keep them `forever`.",
      valueName: "DURATION"))
  var keep: String?
  @OptionGroup var refresh: RefreshFlag
  @Option(
    help: ArgumentHelp(
      "Apply ORDER BY and LIMIT to each value of this column. Repeatable.", valueName: "COLUMN"))
  var per: [String] = []
  @OptionGroup(title: "Inputs") var inputs: InputFlags

  func fields() throws(CommandError) -> JSONObject {
    var fields = try inputs.fields()
    if let keep { fields["keep"] = .some(keep == "forever" ? .null : DurationArgument.json(keep)) }
    refresh.add(to: &fields)
    if !per.isEmpty { fields["per"] = .array(per.map(JSONValue.string)) }
    return fields
  }
}
