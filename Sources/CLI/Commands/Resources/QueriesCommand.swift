// `millrace queries`: manages continuous queries, and defines the subcommands that views share.
import ArgumentParser
import Wire

struct QueriesCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "queries",
    abstract: "Manage continuous queries, which write SQL results to a stream.",
    discussion: """
        millrace queries create large --into orders.large \\
          'SELECT * FROM orders WHERE total > 100'
        millrace queries create hot --into clicks.hot --window 1m --time ts \\
          'SELECT iso(:start) AS minute, count(*) AS n FROM clicks'
        millrace queries show hot

      To preview a query on existing records, pass its statement and flags to `millrace sql`.
      """,
    subcommands: [
      ContinuousList<QueryKind>.self, ShowCommand<QueryKind>.self, QueriesCreate.self,
      QueriesUpdate.self,
      DeleteCommand<QueryKind>.self, ActionCommand<PauseContinuous<QueryKind>>.self,
      ContinuousResume<QueryKind>.self, ContinuousReset<QueryKind>.self,
    ], defaultSubcommand: ContinuousList<QueryKind>.self)
}

/// Queries or views.
protocol ContinuousKind: ResourceKind {
  /// A sentence about what a reset loses or repeats.
  static var resetEffect: String { get }
}

enum QueryKind: ContinuousKind {
  static let collection = "queries"
  static let singular = "query"
  static let deletionEffect = "and its state. Its output records are kept"
  static let resetEffect = "The output stream receives earlier results a second time."
}

struct QueriesCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create a query. Also succeeds if it already exists with the same settings.",
    discussion: ExitCodes.help)

  @OptionGroup var creation: ContinuousCreation
  @Option(help: ArgumentHelp("The stream that receives the results.", valueName: "STREAM"))
  var into: String
  @Option(
    help: ArgumentHelp(
      "The result column that gives the key. By default, the source record's key is kept.",
      valueName: "COLUMN"))
  var key: String?
  @OptionGroup(title: "Inputs") var inputs: InputFlags
  @OptionGroup(title: "Event time") var eventTime: EventTimeFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var fields = try eventTime.fields(with: inputs)
    fields["into"] = .string(into)
    if let key { fields["key"] = .string(key) }
    try creation.create(QueryKind.self, fields, response)
  }
}

/// The arguments of `create` that queries and views share.
struct ContinuousCreation: ParsableArguments {
  @Argument(help: "The name to create.") var name: String
  @Argument(help: "One SELECT statement. Use - to read it from standard input.") var statement:
    String
  @Option(
    help: ArgumentHelp(
      "The stream that receives late records and those that raise errors.", valueName: "STREAM"))
  var deadLetter: String?
  @OptionGroup var extra: SettingOptions

  func create<K: ContinuousKind>(_ kind: K.Type, _ fields: JSONObject, _ response: ResponseOptions)
    throws(CommandError)
  {
    let sql = statement == "-" ? try SQLCommand.standardInput() : statement
    var fields = fields
    fields["sql"] = .string(sql)
    if let deadLetter { fields["dead_letter"] = ["stream": .string(deadLetter)] }
    let request = ClientRequest(
      "PUT", ClientRequest.path(K.collection, name), json: try extra.merged(fields))
    do throws(CommandError) {
      try response.show(request)
    } catch {
      throw error.pointing(into: ["sql": sql])
    }
  }
}

struct ContinuousList<K: ContinuousKind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "list", abstract: "List the \(K.collection) and their status.",
      discussion: ExitCodes.help, aliases: ["ls"])
  }

  @Option(
    help: ArgumentHelp(
      "List only \(K.collection) whose names start with this prefix.", valueName: "TEXT"))
  var prefix: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let rows = Column(">ROWS") { Self.size("state_rows", of: $0)?.displayText ?? "" }
    let output = K.self == QueryKind.self ? Column("INTO", "into") : rows
    try response.list(
      ClientRequest.path(K.collection), query: [("prefix", prefix)],
      [
        Column("NAME", "name"), Column("STATE", "state"), Column("INPUTS", "inputs"), output,
        Column(">LAG", "lag"), Column(">REJECTED", "records_rejected"),
        Column(">SIZE") { Self.size("state_bytes", of: $0)?.asCount.map(Readable.bytes) ?? "" },
        Column("LAST ERROR", "last_error.message"),
      ], none: "There are no \(K.collection).")
  }

  /// Returns nil while the state is loading, because the server reports zero until then.
  private static func size(_ field: String, of item: JSONValue) -> JSONValue? {
    item["state"] == "starting" ? .none : item[field]
  }
}

enum PauseContinuous<K: ContinuousKind>: ResourceAction {
  typealias Resource = K
  static var name: String { "pause" }
  static var abstract: String { "Stop processing records until the \(K.singular) is resumed." }
}

struct ContinuousResume<K: ContinuousKind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "resume", abstract: "Continue a paused or failed \(K.singular).",
      discussion: ExitCodes.help)
  }

  @Argument(help: "Name of the \(K.singular).") var name: String
  @Flag(help: "Skip the window that failed, or records that were trimmed before they were read.")
  var skip = false
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let client = try response.client()
    let result = try client.send(
      ClientRequest(
        "POST", ClientRequest.path(K.collection, "\(name):resume"),
        query: skip ? [("skip", "true")] : [], isIdempotent: !skip))
    try response.show(result, client, none: "")
    let status = try client.parsed(result)
    guard status["state"] == "failed" else { return }
    throw CommandError(
      "the \(K.singular) has failed again: \(status.at("last_error.message")?.displayText ?? "")",
      hint: "For the next step, run: millrace problems")
  }
}

struct ContinuousReset<K: ContinuousKind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "reset", abstract: "Discard the state of a \(K.singular) and start again.",
      discussion: "\(K.resetEffect)\n\n\(ExitCodes.help)")
  }

  @Argument(help: "Name of the \(K.singular).") var name: String
  @OptionGroup var force: ForceOption
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try confirmation.confirm("\(K.resetEffect) Reset \(K.singular) \"\(name)\"?")
    try response.show(
      ClientRequest("POST", ClientRequest.path(K.collection, "\(name):reset"), query: force.query))
  }
}
