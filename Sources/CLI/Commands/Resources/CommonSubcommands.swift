// The subcommands that work alike for every kind of resource: `show`, `delete` and actions such as `pause`.
import ArgumentParser
import Wire

protocol ResourceKind {
  /// The plural name in API paths and commands, such as "streams".
  static var collection: String { get }
  /// The singular name, such as "stream".
  static var singular: String { get }
  /// Completes the help text "Delete a stream …".
  static var deletionEffect: String { get }
  /// The help text of `--force`, or nil if the server has no check to override.
  static var forceHelp: String? { get }
  /// Returns a warning about what the deletion will break without an error, if there is anything.
  static func deletionWarning(for name: String, _ response: ResponseOptions) throws(CommandError)
    -> String?
  /// Returns the fields that `show` adds to the server's response.
  static func details(of name: String, _ client: Client) throws(CommandError) -> JSONObject
  /// Adds the figures that the summary and the JSON of `show` have in common with `list`.
  static func addingStatistics(to resource: JSONValue, _ client: Client) throws(CommandError)
    -> JSONValue
}

extension ResourceKind {
  static var forceHelp: String? { nil }
  static func deletionWarning(for name: String, _ response: ResponseOptions) throws(CommandError)
    -> String?
  { nil }
  static func details(of name: String, _ client: Client) throws(CommandError) -> JSONObject { [:] }
  static func addingStatistics(to resource: JSONValue, _ client: Client) throws(CommandError)
    -> JSONValue
  { resource }
  static var withArticle: String { ("aeiou".contains(singular.first!) ? "an " : "a ") + singular }
}

enum StreamKind: ResourceKind {
  static let collection = "streams"
  static let singular = "stream"
  static let deletionEffect = "and all its records"
  static let forceHelp: String? = "Delete the stream even if subscriptions or connectors use it."

  static func deletionWarning(for name: String, _ response: ResponseOptions) throws(CommandError)
    -> String?
  {
    let inboxes = try users(of: name, response.client()).filter { $0["type"] == "inbox" }
    guard !inboxes.isEmpty else { return nil }
    let names = inboxes.prefix(10).map { $0["name"]?.displayText ?? "" }.joined(separator: ", ")
    return
      "without this stream, \(inboxes.count == 1 ? "the inbox" : "the inboxes") \(names)"
      + "\(inboxes.count > 10 ? " and \(inboxes.count - 10) more" : "") will reject every event"
  }

  static func details(of name: String, _ client: Client) throws(CommandError) -> JSONObject {
    let users = try users(of: name, client)
    var details = JSONObject()
    for (field, access) in [("written_by", "write"), ("read_by", "read")] {
      let names = users.filter { $0["access"]?.asArray?.contains(.string(access)) == true }
        .map { "\($0["type"]?.displayText ?? "") \($0["name"]?.displayText ?? "")" }
      if !names.isEmpty { details[field] = .array(names.map(JSONValue.string)) }
    }
    return details
  }

  static func addingStatistics(to resource: JSONValue, _ client: Client) throws(CommandError)
    -> JSONValue
  {
    var statistics = Statistics(client)
    defer { if let warning = statistics.warning { Messages.warning(warning) } }
    return try statistics.addSizes(to: [resource])[0]
  }

  /// Returns nothing if the stream is missing, or if the server rejects the request.
  private static func users(of name: String, _ client: Client) throws(CommandError) -> [JSONValue] {
    do throws(CommandError) {
      return try client.list(ClientRequest.path("streams", name, "resources"))
    } catch {
      guard error.problem != nil, error.code != ExitCodes.unreachable else { throw error }
      return []
    }
  }
}

enum SubscriptionKind: ResourceKind {
  static let collection = "subscriptions"
  static let singular = "subscription"
  static let deletionEffect = "and its position. The stream's records are kept"

  static func addingStatistics(to resource: JSONValue, _ client: Client) throws(CommandError)
    -> JSONValue
  { resource.merging(adding: SubscriptionCondition(resource).fields) }
}

enum ConnectorKind: ResourceKind {
  static let collection = "connectors"
  static let singular = "connector"
  static let deletionEffect = "with its checkpoints and logs. The records in streams are kept"
  static let forceHelp: String? =
    "Delete the connector even if it cannot release its resources, such as a replication slot."
}

enum TokenKind: ResourceKind {
  static let collection = "tokens"
  static let singular = "token"
  static let deletionEffect = "immediately, and pause the webhooks and destinations it configured"
}

struct ShowCommand<K: ResourceKind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "show", abstract: "Show \(K.withArticle).", discussion: ExitCodes.help,
      aliases: ["info"])
  }

  @Argument(help: "Name of the \(K.singular).") var name: String
  @Flag(help: "Print every field instead of a summary. This is the default outside a terminal.")
  var all = false
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let client = try response.client()
    let result = try client.send(ClientRequest("GET", ClientRequest.path(K.collection, name)))
    let original = try client.parsed(result)
    var resource = original.merging(adding: try K.details(of: name, client))
    if K.self == StreamKind.self, original["table"] == true {
      let status = try client.json(
        ClientRequest("GET", ClientRequest.path("streams", name, "table")))
      resource = resource.merging(adding: status.asObject ?? [:])
    }
    let isSummary = Terminal.output.isTerminal && !all && !response.json
    if isSummary || response.json { resource = try K.addingStatistics(to: resource, client) }
    if isSummary {
      ResourceSummary.write(resource, title: "\(K.singular) \(name)")
      // The other kinds report failures in their own fields.
      if K.self == InboxKind.self || K.self == StreamKind.self { warnAboutProblems(client) }
      return
    }
    // The server's own text keeps every digit of the numbers in a connector's configuration.
    if response.json, resource == original { return Terminal.output.write(json: result.body) }
    response.write(resource)
  }

  private func warnAboutProblems(_ client: Client) {
    do throws(CommandError) {
      let document = try client.json(ClientRequest("GET", ClientRequest.path("problems")))
      for problem in document["items"]?.asArray ?? []
      where problem.at("resource.type") == .string(K.singular)
        && problem.at("resource.name") == .string(name)
      {
        Messages.warning(
          ["message", "next_step"].compactMap { problem[$0]?.asString }.joined(separator: " "))
      }
    } catch {
      Messages.warning("cannot check for problems; run `millrace problems`")
    }
  }
}

struct DeleteCommand<K: ResourceKind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "delete", abstract: "Delete \(K.withArticle) \(K.deletionEffect).",
      discussion: ExitCodes.help, aliases: ["rm"])
  }

  @Argument(help: "Name of the \(K.singular).") var name: String
  @Flag(
    help: ArgumentHelp(K.forceHelp ?? "", visibility: K.forceHelp == nil ? .private : .default))
  var force = false
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let server = try response.serverOptions.server()
    if let warning = try K.deletionWarning(for: name, response) { Messages.warning(warning) }
    if !force { try confirmation.confirm("Delete \(K.singular) \"\(name)\" on \(server.url)?") }
    let query = force && K.forceHelp != nil ? [(name: "force", value: "true")] : []
    // A repeated request would report that the resource does not exist.
    let request = ClientRequest(
      "DELETE", ClientRequest.path(K.collection, name), query: query, isIdempotent: false)
    let result = try Client(server).send(request)
    if !response.json {
      Terminal.output.write(Terminal.output.escaped("Deleted \(K.singular) \(name)") + "\n")
    } else if !result.body.isEmpty {
      Terminal.output.write(json: result.body)
    }
  }
}

/// An operation that needs only the name of a resource.
protocol ResourceAction {
  associatedtype Resource: ResourceKind
  static var name: String { get }
  static var abstract: String { get }
  /// Whether the action is idempotent.
  static var isIdempotent: Bool { get }
}

extension ResourceAction {
  static var isIdempotent: Bool { true }
}

struct ActionCommand<A: ResourceAction>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: A.name, abstract: A.abstract, discussion: ExitCodes.help)
  }

  @Argument(help: "Name of the \(A.Resource.singular).") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.show(
      ClientRequest(
        "POST", ClientRequest.path(A.Resource.collection, "\(name):\(A.name)"),
        isIdempotent: A.isIdempotent))
  }
}

/// The flag of the commands that the server rejects with `force_required` if they would lose or duplicate data.
struct ForceOption: ParsableArguments {
  @Flag(help: "Proceed even if that discards or duplicates data.") var force = false

  var query: [(name: String, value: String)] { force ? [("force", "true")] : [] }
}
