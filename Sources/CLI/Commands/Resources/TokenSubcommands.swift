// The `millrace tokens` subcommands that use HTTP. The executable adds `create`, which can also write to storage.
import ArgumentParser
import Wire

struct TokensList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the tokens. Secrets are not shown.",
    discussion: ExitCodes.help, aliases: ["ls"])

  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("tokens"),
      [
        Column("NAME", "id"), Column("SCOPES", "scopes"),
        Column("EXPIRES") { $0["expires_at"]?.asString ?? "never" },
        Column("LABELS", "labels"), Column("CREATED", "created_at"),
      ],
      none:
        "There are no tokens. Unless an admin token file or JWT authentication is configured, "
        + "any client that can reach the server has full access.")
  }
}

struct TokensResources: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "resources", abstract: "List what a token created, even after it was deleted.",
    discussion: ExitCodes.help)

  @Argument(help: "Token name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("tokens", name, "resources"),
      [Column("TYPE", "type"), Column("NAME", "name")],
      none: "No existing resource was created by this token.")
  }
}

struct TokensChange: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change",
    abstract: "Change a token's scopes, expiry or labels. The secret does not change.",
    discussion: """
        millrace tokens change ci --scope 'streams:append:*' --scope 'streams:read:*'

      Settings that you omit are not changed.

      \(ExitCodes.help)
      """, aliases: ["update"])

  @Argument(help: "Token name.") var name: String
  @Option(
    parsing: .singleValue,
    help: ArgumentHelp(
      "Scope to grant. Can be repeated. Replaces all existing scopes.", valueName: "SCOPE"))
  var scope: [String] = []
  @Option(
    help: ArgumentHelp(
      "Time from now until the token expires, such as 30d, or `none` for no expiry.",
      valueName: "DURATION"))
  var expireAfter: String?
  @Option(
    help: ArgumentHelp(
      "Label to set, or NAME= to remove a label. Can be repeated.", valueName: "NAME=VALUE"))
  var label: [NameValue] = []
  @OptionGroup var extra: SettingOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var fields = JSONObject()
    if !scope.isEmpty { fields["scopes"] = .array(scope.map { .string($0) }) }
    if let expireAfter {
      fields["expires_at"] = .some(
        expireAfter == "none" ? .null : try TokenExpiry.json(after: expireAfter))
    }
    if !label.isEmpty { fields["labels"] = NameValue.object(label, isChange: true) }
    let body = try extra.merged(fields)
    try response.change(ClientRequest.path("tokens", name), body)
  }
}

struct TokensRotate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rotate", abstract: "Rotate a token's secret and print the new secret.",
    discussion: ExitCodes.help, aliases: ["rotate-secret"])

  @Argument(help: "Token name.") var name: String
  @Option(
    help: ArgumentHelp(
      "How long the old secret remains valid. (default: 24h)", valueName: "DURATION"))
  var expireAfter: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body: JSONValue = expireAfter.map { ["expire_after": DurationArgument.json($0)] } ?? [:]
    let client = try response.client()
    let result = try client.send(
      ClientRequest("POST", ClientRequest.path("tokens", name, "secrets:rotate"), json: body))
    if response.json { return Terminal.output.write(json: result.body) }
    Terminal.output.write((try client.parsed(result)["secret"]?.displayText ?? "") + "\n")
  }
}

struct TokensDelete: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "delete", abstract: "Delete a token \(TokenKind.deletionEffect).",
    discussion: ExitCodes.help, aliases: ["rm"])

  @Argument(help: "Token name.") var name: String
  @Flag(help: "Delete the token even if it is the last one that can create other tokens.")
  var force = false
  @Option(
    help: ArgumentHelp(
      "Keep the token's webhooks and destinations running, under this token.", valueName: "TOKEN"))
  var handOverTo: String?
  @Flag(help: "With the last token, also turn authentication off, which gives every client access.")
  var disableAuthentication = false
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let server = try response.serverOptions.server()
    if !force { try confirmation.confirm("Delete token \"\(name)\" on \(server.url)?") }
    var query = handOverTo.map { [(name: "hand_over_to", value: $0)] } ?? []
    if force { query.append(("force", "true")) }
    if disableAuthentication { query.append(("disable_authentication", "true")) }
    // A repeated request would report that the token does not exist.
    let request = ClientRequest(
      "DELETE", ClientRequest.path("tokens", name), query: query, isIdempotent: false)
    let client = Client(server)
    let result = try client.send(request)
    guard !response.json else {
      if !result.body.isEmpty { Terminal.output.write(json: result.body) }
      return
    }
    let affected: JSONValue = result.body.isEmpty ? [:] : try client.parsed(result)
    var lines = ["Deleted token \(name)"]
    for (member, verb) in [("paused", "Paused"), ("handed_over", "Handed over")] {
      lines += (affected[member]?.asArray ?? []).map {
        "\(verb) \($0["type"]?.displayText ?? "") \($0["name"]?.displayText ?? "")"
      }
    }
    for line in lines { Terminal.output.write(Terminal.output.escaped(line) + "\n") }
  }
}

enum TokenExpiry {
  static func json(after text: String) throws(CommandError) -> JSONValue {
    guard let duration = DurationArgument.parse(text), duration > .zero else {
      throw CommandError(
        "--expire-after must be a duration such as 12h or 30d.", code: ExitCodes.usage)
    }
    return .string(RFC3339.text(Clock.today + duration))
  }
}

extension ClientCommands {
  /// Creates a token over HTTP and prints its secret.
  package static func createToken(
    _ name: String, scopes: [String], expireAfter: String?, at serverOptions: ServerOptions
  ) throws {
    try createToken(name, scopes: scopes, expireAfter: expireAfter, json: false, at: serverOptions)
  }

  /// - Parameter json: Whether to print the whole token instead of only its secret.
  package static func createToken(
    _ name: String, scopes: [String], expireAfter: String?, json: Bool,
    at serverOptions: ServerOptions
  ) throws {
    try CommandError.reportingErrors { () throws(CommandError) in
      var fields: JSONObject = ["scopes": .array(scopes.map { .string($0) })]
      if let expireAfter { fields["expires_at"] = try TokenExpiry.json(after: expireAfter) }
      // A retry would only report that the token exists, because the secret is returned once.
      var request = ClientRequest(
        "PUT", ClientRequest.path("tokens", name), json: .object(fields), isIdempotent: false)
      request.headers.append(("if-none-match", "*"))
      let client = Client(try serverOptions.server())
      let token = try client.json(request)
      Terminal.error.write("Token \(name) was created and is now valid on \(client.server.url).\n")
      if json { return Terminal.output.write(json: Array(token.text().utf8)) }
      Terminal.output.write((token["secret"]?.displayText ?? "") + "\n")
    }
  }
}
