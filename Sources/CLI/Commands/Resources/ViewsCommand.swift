// `millrace views`: manages materialized views and reads their rows.
import ArgumentParser
import Wire

struct ViewsCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "views",
    abstract: "Manage materialized views, which keep the result of a SELECT up to date.",
    discussion: """
        millrace views create spend \\
          'SELECT user, sum(total) AS spent FROM orders GROUP BY user'
        millrace views get spend u1
        millrace views rows spend --where 'spent > 100' --follow
        millrace sql 'SELECT * FROM spend ORDER BY spent DESC LIMIT 10'
      """,
    subcommands: [
      ContinuousList<ViewKind>.self, ShowCommand<ViewKind>.self, ViewsCreate.self, ViewsUpdate.self,
      ViewsRows.self,
      ViewsGet.self, DeleteCommand<ViewKind>.self, ActionCommand<PauseContinuous<ViewKind>>.self,
      ContinuousResume<ViewKind>.self, ContinuousReset<ViewKind>.self, ViewsErase.self,
    ], defaultSubcommand: ContinuousList<ViewKind>.self)
}

enum ViewKind: ContinuousKind {
  static let collection = "views"
  static let singular = "view"
  static let deletionEffect = "with its rows and its stream of changes"
  static let forceHelp: String? = "Delete the view even if its changes are in use."
  static let resetEffect = "Records that have left the input stream will no longer count."
}

struct ViewsCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create a view. Also succeeds if it already exists with the same settings.",
    discussion: ExitCodes.help)

  @OptionGroup var creation: ContinuousCreation
  @OptionGroup var flags: ViewFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try creation.create(ViewKind.self, flags.fields(), response)
  }
}

struct FreshnessFlag: ParsableArguments {
  @Flag(
    inversion: .prefixedNo,
    help: """
      Whether to wait until views and tables include all records that were appended so far. That \
      is the default without --follow.
      """)
  var fresh: Bool?
}

/// The flags of the commands that read rows.
struct RowReading: ParsableArguments {
  @OptionGroup var freshness: FreshnessFlag
  @Flag(
    name: [.short, .long],
    help: """
      Keep printing changes as JSON lines with a key and a value, which is null for a removal. The \
      line {"snapshot":{}} means that all rows are sent again.
      """)
  var follow = false
  @Option(
    name: .customLong("where"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      "Print only rows that match this SQL condition, such as \"total > 100\".",
      valueName: "CONDITION"))
  var conditions: [String] = []
  @Option(
    name: .customLong("select"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      "Replace each row with these SQL expressions, such as \"id, total * 2 AS twice\".",
      valueName: "COLUMNS"))
  var projections: [String] = []
  @OptionGroup var binding: ParameterFlags
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws { try FilterFlags.rejectRepeated(conditions, projections) }

  /// - Parameter isFirst: Whether this is the command's first request, which alone waits for fresh rows.
  func query(isFirst: Bool = true) throws(CommandError) -> [(name: String, value: String)] {
    let parameters = try binding.object()
    let values: [(String, String?)] = [
      ("fresh", isFirst ? freshness.fresh.map(String.init) : nil), ("where", conditions.first),
      ("select", projections.first), ("params", parameters),
    ]
    return values.compactMap { name, value in value.map { (name: name, value: $0) } }
  }

  /// Returns the reasons why the rows in a response may be stale or incomplete.
  static func warnings(in response: Response, of name: String) -> [String] {
    guard let state = response["millrace-view-state"] else { return response.warnings }
    return response.warnings + [
      "the rows may be out of date, because the view's state is \(state); see `millrace views "
        + "show \(name)`"
    ]
  }

  /// Prints the rows at `path` and their changes, and reconnects without a gap, until the view is deleted.
  func follow(_ path: String) throws(CommandError) {
    let client = Client(try serverOptions.server())
    var lastID: String?
    var hasSnapshot = false
    var status = LiveStatus()
    var retryPolicy = RetryPolicy(RetryPolicy.forever)
    while true {
      let query = try self.query(isFirst: lastID == nil)
      var request = ClientRequest("GET", path, query: query + [("live", "sse")])
      request.headers = lastID.map { [("last-event-id", $0)] } ?? []
      request.timeout = nil
      var events = EventParser(lastID: lastID)
      var isDeleted = false
      var outcome: Client.Outcome?
      var problem: Response?
      let receive = { (bytes: [UInt8]) in
        var output: [UInt8] = []
        for (name, data) in events.receive(bytes) {
          switch name {
          case "record":
            output += "{\"key\":".utf8 + (data["key"]?.bytes ?? [])
            output += ",\"value\":".utf8 + (data["value"]?.bytes ?? []) + "}\n".utf8
            retryPolicy.reset()
          case "snapshot":
            if hasSnapshot { output += "{\"snapshot\":{}}\n".utf8 }
            hasSnapshot = true
          case "problem":
            problem = Response(status: ServerProblem(event: data).status, body: Array(data.bytes))
          case "status": status.report(data)
          case "warning": Messages.warning(data["message"]?.text ?? "")
          case "end": isDeleted = true
          default: break
          }
        }
        if !output.isEmpty { Terminal.output.write(json: output) }
        return true
      }
      client.begin(request, receive: receive) { outcome = $0 }
      while outcome == nil { try client.poll() }
      if isDeleted { return Messages.notice("the view was deleted") }
      lastID = events.lastID
      var result = problem.map(Client.Outcome.success) ?? outcome
      if case .success(let response) = result, response.isSuccess { result = nil }
      let failure = RequestFailure(
        result ?? .failure(TransferError(reason: "the response ended", isUnsent: false)),
        client.server)
      guard failure.isTransient, client.hasResponded || lastID != nil,
        let pause = retryPolicy.pause(after: failure)
      else { throw failure.fault }
      client.reportRetry(pause, because: failure)
      try client.wait(pause)
    }
  }
}

/// Prints what the `status` events of a live read change.
private struct LiveStatus {
  private var isStopped = false
  private var warnings: [String] = []

  mutating func report(_ event: JSONSlice) {
    let message = event["message"]?.text
    let current = (event["warnings"]?.elements ?? []).map(\.text)
    if let message {
      Messages.warning(message)
    } else if isStopped {
      Messages.notice("the view is running again")
    }
    for warning in current where !warnings.contains(warning) { Messages.warning(warning) }
    if current.isEmpty, !warnings.isEmpty { Messages.notice("the warnings no longer apply") }
    (isStopped, warnings) = (message != nil, current)
  }
}

struct ViewsRows: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rows", abstract: "Print the rows of a view or table, or follow their changes.",
    discussion: "To sort rows, use `millrace sql`.\n\n\(ExitCodes.help)")

  @Argument(help: "Name of the view or table.") var name: String
  @Flag(exclusivity: .exclusive) var format: RowPrinter.Format?
  @Flag(
    inversion: .prefixedNo,
    help: """
      Whether to print the key of each row in the first column, _key. By default, it is printed \
      unless the other columns show it, or --select chooses them.
      """)
  var includeKey: Bool?
  @OptionGroup var csv: CSVOptions
  @OptionGroup var reading: RowReading

  func validate() throws { try format?.validate(follows: reading.follow) }

  func execute() throws(CommandError) {
    let path = ClientRequest.path("views", name, "rows")
    if reading.follow { return try reading.follow(path) }
    let client = Client(try reading.serverOptions.server())
    var printer = RowPagePrinter(format ?? (Terminal.output.isTerminal ? .table : .json), csv: csv)
    var token = ""
    var warned: Set<String> = []
    var includeKey = includeKey ?? (reading.projections.isEmpty ? nil : false)
    repeat {
      var query = try reading.query(isFirst: token.isEmpty)
      query.append(("page_size", "1000"))
      if !token.isEmpty { query.append(("page_token", token)) }
      let response = try client.send(ClientRequest("GET", path, query: query))
      for warning in RowReading.warnings(in: response, of: name)
      where warned.insert(warning).inserted {
        Messages.warning(warning)
      }
      let page = JSONSlice(response.body)
      guard let items = page["items"]?.elements else {
        throw CommandError("the response from \(client.server.url) is not from a Millrace server")
      }
      if includeKey == nil, !items.isEmpty { includeKey = !RowPagePrinter.columnsShowKeys(items) }
      try printer.add(
        items.compactMap { includeKey == true ? RowPagePrinter.keyedRow($0) : $0["value"] })
      token = page["next_page_token"]?.text ?? ""
    } while !token.isEmpty
    printer.finish()
  }
}

struct ViewsGet: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "get",
    abstract: "Print one row of a view or table as JSON, or follow its changes.",
    discussion: ExitCodes.help)

  @Argument(help: "Name of the view or table.") var name: String
  @Argument(
    help: "The record key in a table. In a view, the GROUP BY value, or a JSON array of several.")
  var key: String
  @OptionGroup var format: JSONOnlyOptions
  @OptionGroup var reading: RowReading

  func execute() throws(CommandError) {
    // A URL cannot have these path segments.
    let segment =
      ["", ".", ".."].contains(key) ? JSONValue.string(key).text() : key
    let path = ClientRequest.path("views", name, "rows") + "/" + ClientRequest.escaped(segment)
    if reading.follow { return try reading.follow(path) }
    let client = Client(try reading.serverOptions.server())
    do throws(CommandError) {
      let response = try client.send(ClientRequest("GET", path, query: try reading.query()))
      for warning in RowReading.warnings(in: response, of: name) { Messages.warning(warning) }
      Terminal.output.write(json: response.body)
    } catch {
      // A warning can explain why the row is missing.
      for warning in error.problem?.warnings ?? [] { Messages.warning(warning) }
      throw error
    }
  }
}
