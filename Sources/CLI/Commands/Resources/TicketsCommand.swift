// `millrace tickets`: creates URLs that read one stream, view or statement without a token.
import ArgumentParser
import NIOCore
import Wire

struct TicketsCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "tickets", abstract: "Create short-lived URLs that read without a token.",
    subcommands: [TicketsCreate.self])
}

struct TicketsCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create", abstract: "Create a ticket and print its URL.",
    discussion: """
        millrace tickets create --stream orders --where "user = 'ada'"
        millrace tickets create --view spend --where 'user = :user' --param user=ada
        millrace tickets create --view spend --session --expire-after 1h
        millrace tickets create --sql 'SELECT count(*) FROM orders'

      Add parameters such as &live=sse to the URL. The server does not store tickets. To revoke \
      them, delete the token that created them.

      \(ExitCodes.help)
      """)

  @Option(help: ArgumentHelp("Read the records of this stream.", valueName: "NAME"))
  var stream: String?
  @Option(help: ArgumentHelp("Read all streams with this prefix.", valueName: "TEXT"))
  var prefix: String?
  @Option(help: ArgumentHelp("Read the rows of this view.", valueName: "NAME")) var view: String?
  @Option(help: ArgumentHelp("Run this statement.", valueName: "SQL")) var sql: String?
  @Option(help: ArgumentHelp("Read this API path, such as /v1/stream/chat/42.", valueName: "PATH"))
  var path: String?
  @Option(
    name: .customLong("where"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      "Show only the records or rows that match this SQL condition.", valueName: "CONDITION"))
  var conditions: [String] = []
  @OptionGroup var binding: ParameterFlags
  @Option(
    name: [.long, .customLong("ttl")],
    help: ArgumentHelp(
      "Time within which to use the ticket. The default is 60s, or 10m with --session.",
      valueName: "DURATION"))
  var expireAfter: String?
  @Flag(help: "Allow any number of requests until the ticket expires.") var reusable = false
  @Flag(help: "Like --reusable, with a lifetime of up to 24h instead of 10m.") var session = false
  @OptionGroup var extra: SettingOptions
  @OptionGroup var response: ResponseOptions

  private var paths: [String] {
    let paths: [String?] = [
      stream.map { ClientRequest.path("streams", $0, "records") },
      prefix.map { "/v1/records?prefix=" + ClientRequest.escaped($0) },
      view.map { ClientRequest.path("views", $0, "rows") },
      path ?? sql.map { _ in "/v1/sql" },
    ]
    return paths.compactMap(\.self)
  }

  func validate() throws {
    try FilterFlags.rejectRepeated(conditions, [])
    guard paths.count == 1 else {
      throw ValidationError("Specify exactly one of --stream, --prefix, --view, --sql and --path.")
    }
  }

  func execute() throws(CommandError) {
    var fields: JSONObject = ["path": .string(paths[0])]
    if let sql { fields["sql"] = .string(sql) }
    if let condition = conditions.first { fields["where"] = .string(condition) }
    if let expireAfter { fields["ttl"] = DurationArgument.json(expireAfter) }
    if reusable { fields["reusable"] = true }
    if session { fields["session"] = true }
    let client = try response.client()
    let body = try extra.merged(fields)
    var request = ClientRequest(
      "POST", ClientRequest.path("tickets"), json: body, isIdempotent: true)
    let parameters = try binding.object()
    if let parameters {
      request.body = ByteBuffer(string: "\(body.text().dropLast()),\"params\":\(parameters)}")
    }
    let ticket: JSONValue
    do throws(CommandError) {
      ticket = try client.json(request)
    } catch {
      // The server counts positions in a condition after it has inserted the parameters.
      throw error.pointing(into: ["where": parameters == nil ? conditions.first : nil, "sql": sql])
    }
    try warnIfMissing(client)
    let url = client.server.url + (ticket["url"]?.displayText ?? "")
    if response.json { return response.write(ticket.merging(adding: ["full_url": .string(url)])) }
    Terminal.output.write(Terminal.output.escaped(url) + "\n")
  }

  /// A ticket may precede its stream or view, so a misspelled name is not an error.
  private func warnIfMissing(_ client: Client) throws(CommandError) {
    guard let name = view ?? stream else { return }
    let kind = view == nil ? "stream" : "view"
    do throws(CommandError) {
      _ = try client.send(
        ClientRequest("GET", ClientRequest.path(kind + "s", name)), retryPolicy: RetryPolicy(.zero))
    } catch {
      if error.signal != nil { throw error }
      if error.problem?.status == 404 { Messages.warning("the \(kind) \(name) does not exist yet") }
    }
  }
}
