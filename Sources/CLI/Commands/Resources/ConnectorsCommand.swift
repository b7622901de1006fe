// `millrace connectors`: manages the programs that import records into streams and export them.
import ArgumentParser
import Wire

struct ConnectorsCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "connectors",
    abstract:
      """
      Manage connectors, which import records from APIs and databases or export them to databases.
      """,
    discussion: """
        millrace connectors install destination-postgres
        millrace connectors types
        millrace connectors create items --type source-faker \\
          --config '{"count":100}' --read users=people --create
        millrace connectors create table --type destination-postgres \\
          --config @db.json --stream people
        millrace connectors logs items --follow
      """,
    subcommands: [
      ConnectorsList.self, ShowCommand<ConnectorKind>.self, ConnectorsCreate.self,
      ConnectorsChange.self, DeleteCommand<ConnectorKind>.self,
      ActionCommand<PauseConnector>.self, ActionCommand<ResumeConnector>.self,
      ActionCommand<RestartConnector>.self, ConnectorsReset.self,
      ActionCommand<DismissConnector>.self, ConnectorsInstall.self,
      ConnectorsSearch.self, ConnectorsUpgrade.self,
      ConnectorsState.self, ConnectorsLogs.self, ConnectorsTypes.self, ConnectorsType.self,
      ConnectorsCheck.self, ConnectorsDiscover.self,
    ], defaultSubcommand: ConnectorsList.self)
}

enum PauseConnector: ResourceAction {
  typealias Resource = ConnectorKind
  static let name = "pause"
  static let abstract =
    "Stop the current run, and start no new runs until the connector is resumed."
}

enum ResumeConnector: ResourceAction {
  typealias Resource = ConnectorKind
  static let name = "resume"
  static let abstract = "Resume a paused connector from its last checkpoint."
}

enum RestartConnector: ResourceAction {
  typealias Resource = ConnectorKind
  static let name = "restart"
  static let abstract = "Start a new run immediately."
}

enum DismissConnector: ResourceAction {
  typealias Resource = ConnectorKind
  static let name = "dismiss"
  static let abstract = "Accept the differences that a copy has so far, and stop listing them."
}

struct ConnectorsReset: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "reset",
    abstract: "Copy all data of a connector again. Without --replace, earlier copies are not "
      + "deleted, so this can create duplicates.", discussion: ExitCodes.help)

  @Argument(help: "Name of the connector.") var name: String
  @Flag(help: "Destinations: replace all rows of the table once the records are loaded.")
  var replace = false
  @OptionGroup var force: ForceOption
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var request = ClientRequest(
      "POST", ClientRequest.path("connectors", "\(name):reset"), isIdempotent: false)
    request.query = (replace ? [("replace", "true")] : []) + force.query
    try response.show(request)
  }
}

struct ConnectorsList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the connectors and their status.",
    discussion: ExitCodes.help, aliases: ["ls"])

  @Option(
    help: ArgumentHelp(
      "List only connectors whose names start with this prefix.", valueName: "TEXT"))
  var prefix: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("connectors"), query: [("prefix", prefix)],
      [
        Column("NAME", "name"), Column("TYPE", "type"), Column("STATE", "state"),
        Column(">RECORDS", "records"), Column("NEXT RUN", "next_run_at"),
        Column("LAST ERROR", "last_error.message"), Column(">IGNORED", "ignored_records"),
        Column(">REPAIRED", "repaired_records"),
      ], none: "There are no connectors.")
  }
}

/// The flags that `create` and `change` share.
struct ConnectorFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Connector configuration (see `millrace connectors type`). Use @PATH to read it from a file.",
      valueName: "JSON"))
  var config: String?
  @Option(
    help: ArgumentHelp(
      """
      Sources: read the table or source stream NAME, and append its records to the Millrace stream \
      STREAM. Can be repeated.
      """,
      valueName: "NAME=STREAM"))
  var read: [NameValue] = []
  @Option(help: ArgumentHelp("Destinations: the stream to export.", valueName: "NAME"))
  var stream: String?
  @Option(
    help: ArgumentHelp(
      """
      Destinations: the write mode (`append`, `append_dedup` or `overwrite`). The default for a \
      new connector is `append`.
      """,
      valueName: "MODE"))
  var mode: String?
  @Option(
    help: ArgumentHelp(
      """
      When to run: `continuous`, `once`, an interval such as `every 1h`, or a five-field cron \
      expression. The default for a new connector is `continuous`.
      """,
      valueName: "TEXT"))
  var schedule: String?
  @Option(help: ArgumentHelp("A field of the primary key. Can be repeated.", valueName: "FIELD"))
  var primaryKey: [String] = []
  @Flag(help: "Sources: delete the rows of each --read stream that have vanished from the source.")
  var mirror = false
  @Flag(help: "Sources: create the missing streams of --read.") var create = false
  @Flag(help: "Sources: create the missing streams of --read as tables.") var table = false
  @Flag(help: "Destinations: keep a row when a later record with its key does not match --where.")
  var keepUnmatched = false
  @Option(help: ArgumentHelp("Destinations: the stream for rejected records.", valueName: "STREAM"))
  var deadLetter: String?
  @OptionGroup(title: "Filter (destinations)") var filter: FilterFlags
  @OptionGroup var extra: SettingOptions

  var query: [(name: String, value: String)] {
    (create ? [("create", "true")] : []) + (table ? [("table", "true")] : [])
  }

  func body(_ more: JSONObject = [:]) throws(CommandError) -> JSONValue {
    var fields = more
    for (name, value) in filter.fields { fields[name] = value }
    if let config { fields["config"] = try SettingOptions.object(config, "--config") }
    let key = primaryKey.isEmpty ? JSONValue?.none : .array(primaryKey.map { [.string($0)] })
    if !read.isEmpty {
      fields["streams"] = .array(
        read.map {
          var stream: JSONObject = ["name": .string($0.name), "stream": .string($0.value)]
          stream["primary_key"] = key
          if mirror { stream["mirror"] = true }
          return .object(stream)
        })
    } else if mirror {
      throw CommandError("--mirror applies to the streams of --read", code: ExitCodes.usage)
    } else {
      fields["primary_key"] = key
    }
    if keepUnmatched { fields["keep_unmatched"] = true }
    if let deadLetter { fields["dead_letter"] = ["stream": .string(deadLetter)] }
    if let stream { fields["stream"] = .string(stream) }
    if let mode { fields["mode"] = .string(mode) }
    if let schedule {
      let interval = schedule.hasPrefix("every ") ? String(schedule.dropFirst(6)) : nil
      fields["schedule"] = .string(
        interval.map { "every " + DurationArgument.json($0).displayText } ?? schedule)
    }
    return try extra.merged(fields)
  }
}

/// Extends the timeout of a request that makes the server start a connector program.
private func withConnectorTimeout(_ request: ClientRequest) -> ClientRequest {
  var request = request
  request.timeout = .seconds(300)
  return request
}

struct ConnectorsCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create a connector. Also succeeds if it already exists with the same settings.",
    discussion: ExitCodes.help)

  @Argument(help: "Connector name.") var name: String
  @Option(
    help: ArgumentHelp(
      "Connector type, as listed by `millrace connectors types`.", valueName: "NAME")) var type:
    String
  @OptionGroup var fields: ConnectorFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body = try fields.body(["type": .string(type)])
    try fields.filter.explainingErrors { () throws(CommandError) in
      var request = ClientRequest("PUT", ClientRequest.path("connectors", name), json: body)
      request.query = fields.query
      do throws(CommandError) { try response.show(withConnectorTimeout(request)) } catch {
        guard error.problem?.code == "stream_not_found", !fields.read.isEmpty else { throw error }
        var explained = error
        explained.hint = "Add --create to create the missing streams, or --table to create tables."
        throw explained
      }
    }
  }
}

struct ConnectorsChange: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change a connector's settings.",
    discussion: "Settings that you omit are not changed.\n\n\(ExitCodes.help)", aliases: ["update"])

  @Argument(help: "Connector name.") var name: String
  @OptionGroup var fields: ConnectorFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let path = ClientRequest.path("connectors", name)
    try fields.filter.explainingErrors { () throws(CommandError) in
      try response.change(path, try fields.body(), query: fields.query, timeout: .seconds(300))
    }
  }
}

struct ConnectorsState: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "state", abstract: "Print a connector's checkpoint state as JSON.",
    discussion: ExitCodes.help)

  @Argument(help: "Connector name.") var name: String
  @OptionGroup var format: JSONOnlyOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let client = Client(try serverOptions.server())
    let response = try client.send(
      ClientRequest("GET", ClientRequest.path("connectors", name, "state")))
    Terminal.output.write(json: response.body)
  }
}

struct ConnectorsLogs: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "logs", abstract: "Show a connector's log.", discussion: ExitCodes.help)

  @Argument(help: "Connector name.") var name: String
  @Option(help: ArgumentHelp("Number of recent lines to print.", valueName: "N")) var last = 100
  @Flag(help: "Keep printing new lines until you press Ctrl-C.") var follow = false
  @OptionGroup var response: ResponseOptions

  func validate() throws {
    if last < 0 { throw ValidationError("--last must be 0 or greater.") }
  }

  func execute() throws(CommandError) {
    var request = ClientRequest("GET", ClientRequest.path("connectors", name, "logs"))
    request.query = [("from", last == 0 ? "tail" : "-\(last)")]
    request.headers = [("accept", "application/x-ndjson")]
    if follow {
      request.query.append(("live", "ndjson"))
      request.timeout = nil
    }
    var rest: [UInt8] = []
    let client = try response.client()
    _ = try client.send(request) { bytes in
      rest += bytes
      while let end = rest.firstIndex(of: 0x0a) {
        show(Array(rest[..<end]))
        rest.removeFirst(end + 1)
      }
      return true
    }
    if !rest.isEmpty { show(rest) }
  }

  private func show(_ line: [UInt8]) {
    let output = Terminal.output
    guard !json, let record = JSONValue.parsing(line) else {
      return output.write(json: line)
    }
    let level = record.at("value.level")?.displayText ?? ""
    let colour: Terminal.Colour =
      switch level {
      case "error", "fatal": .red
      case "warn", "warning": .yellow
      default: .dim
      }
    let displayText = record.at("value.message")?.displayText ?? record["value"]?.displayText ?? ""
    output.write(
      output.coloured(record["timestamp"]?.displayText ?? "", .dim) + " "
        + output.coloured(output.escaped(level, keepingLineBreaks: false), colour) + " "
        + output.escaped(displayText) + "\n")
  }

  private var json: Bool { response.json }
}

// MARK: - Connector types

struct ConnectorsTypes: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "types", abstract: "List the connector types that are registered on the server.",
    discussion: ExitCodes.help)

  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("connector_types"), [Column("NAME", "name"), Column("KIND", "kind")],
      none:
        "No connector types are registered. Add one with `millrace connectors install`.")
  }
}

struct ConnectorsType: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "type", abstract: "Show the configuration schema of a connector type.",
    discussion: ExitCodes.help)

  @Argument(help: "Connector type.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.show(
      withConnectorTimeout(ClientRequest("GET", ClientRequest.path("connector_types", name))))
  }
}

struct ConnectorsCheck: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "check", abstract: "Test a connector configuration without creating a connector.",
    discussion: "The command exits with 1 if the check fails.\n\n\(ExitCodes.help)")

  @Argument(help: "Connector type.") var type: String
  @Option(
    help: ArgumentHelp(
      "Connector configuration. Use @PATH to read it from a file.", valueName: "JSON"))
  var config: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body: JSONValue = ["config": try SettingOptions.object(config, "--config")]
    let client = try response.client()
    let path = ClientRequest.path("connector_types", type + ":check")
    let result = try client.send(
      withConnectorTimeout(ClientRequest("POST", path, json: body, isIdempotent: true)))
    let document = try client.parsed(result)
    if response.json { Terminal.output.write(json: result.body) }
    guard document["status"] == "succeeded" else {
      throw CommandError(document["message"]?.displayText ?? "the configuration check failed")
    }
    if !response.json { Terminal.output.write("The configuration check succeeded.\n") }
  }
}

struct ConnectorsDiscover: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "discover",
    abstract: "Print the streams or tables that a source can read, as JSON.",
    discussion: ExitCodes.help)

  @Argument(help: "Connector type.") var type: String
  @Option(
    help: ArgumentHelp(
      "Connector configuration. Use @PATH to read it from a file.", valueName: "JSON"))
  var config: String
  @OptionGroup var format: JSONOnlyOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let body: JSONValue = ["config": try SettingOptions.object(config, "--config")]
    let path = ClientRequest.path("connector_types", type + ":discover")
    let client = Client(try serverOptions.server())
    let result = try client.send(
      withConnectorTimeout(ClientRequest("POST", path, json: body, isIdempotent: true)))
    Terminal.output.write(json: result.body)
  }
}
