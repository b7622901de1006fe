// `millrace inboxes`: manages the URLs that receive webhooks into streams.
import ArgumentParser
import Wire

struct InboxesCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "inboxes", abstract: "Receive webhooks from GitHub, Stripe and others.",
    discussion: """
        millrace inboxes create github --stream pushes --scheme github
        millrace inboxes rejections github
        millrace inboxes rotate github --expire-after 1h
      """,
    subcommands: [
      InboxesList.self, ShowCommand<InboxKind>.self, InboxesCreate.self, InboxesChange.self,
      InboxesRotate.self, InboxesRejections.self, DeleteCommand<InboxKind>.self,
    ], defaultSubcommand: InboxesList.self)
}

enum InboxKind: ResourceKind {
  static let collection = "inboxes"
  static let singular = "inbox"
  static let deletionEffect = "and its secrets. The stream's records are kept"
}

struct InboxesList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the inboxes. Secrets are not shown.",
    discussion: ExitCodes.help, aliases: ["ls"])

  @Option(help: ArgumentHelp("List only the inboxes of this stream.", valueName: "NAME"))
  var stream: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("inboxes"), query: [("stream", stream)],
      [
        Column("NAME", "name"), Column("STREAM", "stream"), Column("SCHEME", "scheme"),
        Column("PATH", "path"), Column("CREATED BY", "created_by"),
      ], none: "There are no inboxes. Create one with `millrace inboxes create`.")
  }
}

/// Reads a secret from a file, because other users of a machine can see command lines.
struct InboxSecretOption: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      File that contains the sender's secret or public key, or - for standard input. Without it, \
      the server generates a secret and shows it once.
      """, valueName: "PATH"))
  var secretFile: String?

  func fields() throws(CommandError) -> JSONObject {
    guard let secretFile else { return JSONObject() }
    do throws(FileFault) {
      var bytes = try SmallFile.read(secretFile == "-" ? "/dev/stdin" : secretFile, bytesMax: 4096)
      while bytes.last == UInt8(ascii: "\n") || bytes.last == UInt8(ascii: "\r") {
        bytes.removeLast()
      }
      return ["secret": .string(String(decoding: bytes, as: UTF8.self))]
    } catch {
      throw CommandError(
        "--secret-file: cannot read \(secretFile): \(error.displayText)", code: ExitCodes.noInput)
    }
  }
}

/// The flags that `create` and `change` share.
struct InboxFields: ParsableArguments {
  @Option(
    parsing: .singleValue,
    help: ArgumentHelp(
      "Request header to store as a record header. Can be repeated.", valueName: "NAME"))
  var keepHeader: [String] = []
  @Flag(inversion: .prefixedNo, help: "Store the exact bytes of each body, and its signature.")
  var raw: Bool?
  @Option(
    help: ArgumentHelp(
      "How far a signed timestamp may differ from the clock. (default: 5m)", valueName: "DURATION"))
  var tolerance: String?
  @Option(
    help: ArgumentHelp(
      "URL of the inbox as the sender knows it, for senders that sign the URL.", valueName: "URL"))
  var publicUrl: String?
  @OptionGroup var extra: SettingOptions

  func body(_ more: JSONObject = [:]) throws(CommandError) -> JSONValue {
    var fields = more
    if !keepHeader.isEmpty { fields["headers"] = .array(keepHeader.map { .string($0) }) }
    if let raw { fields["raw"] = .bool(raw) }
    if let tolerance { fields["tolerance"] = DurationArgument.json(tolerance) }
    if let publicUrl { fields["public_url"] = .string(publicUrl) }
    return try extra.merged(fields)
  }
}

struct InboxesCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create an inbox. Also succeeds if it already exists with the same settings.",
    discussion: """
        millrace inboxes create github --stream pushes --scheme github
        millrace inboxes create pay --stream pay --scheme stripe --secret-file -

      \(ExitCodes.help)
      """)

  @Argument(help: "Inbox name, which becomes part of its URL.") var name: String
  @Option(help: ArgumentHelp("Stream that stores the events.", valueName: "NAME"))
  var stream: String
  @Option(
    help: """
      How the sender is verified: standard_webhooks, svix, github, stripe, slack, shopify, gitlab, \
      twilio, zoom, meta, microsoft_graph, discord, sendgrid, mailgun, paddle, square, hubspot, \
      pagerduty, linear, telegram, segment, url, or hmac or custom with --settings.
      """)
  var scheme: String
  @Option(
    name: [.long, .customLong("key")],
    help: ArgumentHelp(
      "Field with the record key, such as /user/id or .user.id.", valueName: "FIELD"))
  var keyPointer: String?
  @Option(
    help: ArgumentHelp(
      "JSON pointer to an array whose elements become records. Use '' if the body is the array.",
      valueName: "POINTER"))
  var split: String?
  @OptionGroup var secret: InboxSecretOption
  @OptionGroup var fields: InboxFields
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var given = try secret.fields()
    given["stream"] = .string(stream)
    given["scheme"] = .string(scheme)
    if let keyPointer {
      let isPointer = keyPointer.isEmpty || keyPointer.contains("/")
      given["key_pointer"] = .string(
        isPointer ? keyPointer : AppendCommand.pointer(keyPointer).description)
    }
    if let split { given["split"] = .string(split) }
    // A retry would succeed without showing a generated secret or verification token.
    let body = try fields.body(given)
    try response.show(
      ClientRequest(
        "PUT", ClientRequest.path("inboxes", name), json: body,
        isIdempotent: secret.secretFile != nil && scheme != "meta" && body["challenges"] == nil))
  }
}

struct InboxesChange: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change an inbox. Settings that you omit are not changed.",
    discussion: ExitCodes.help, aliases: ["update"])

  @Argument(help: "Inbox name.") var name: String
  @OptionGroup var fields: InboxFields
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.change(ClientRequest.path("inboxes", name), try fields.body())
  }
}

struct InboxesRotate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rotate", abstract: "Give an inbox a new secret.", discussion: ExitCodes.help,
    aliases: ["rotate-secret"])

  @Argument(help: "Inbox name.") var name: String
  @Option(
    help: ArgumentHelp(
      "How long the old secret remains valid. (default: 24h)", valueName: "DURATION"))
  var expireAfter: String?
  @OptionGroup var secret: InboxSecretOption
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var fields = try secret.fields()
    if let expireAfter { fields["expire_after"] = DurationArgument.json(expireAfter) }
    try response.show(
      ClientRequest(
        "POST", ClientRequest.path("inboxes", name, "secrets:rotate"), json: .object(fields)))
  }
}

struct InboxesRejections: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rejections", abstract: "List the latest rejected requests and their reasons.",
    discussion: ExitCodes.help)

  @Argument(help: "Inbox name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let client = try response.client()
    let result = try client.send(
      ClientRequest("GET", ClientRequest.path("inboxes", name, "rejections")))
    if response.json { return Terminal.output.write(json: result.body) }
    let report = try client.parsed(result)
    if report["missing_nodes"]?.asArray?.isEmpty == false {
      Messages.warning("some nodes did not respond, so the list is incomplete")
    }
    guard let items = report["items"]?.asArray, !items.isEmpty else {
      return Terminal.error.write("No request was rejected since the server started.\n")
    }
    let columns = ["time", "address", "status", "reason", "detail"]
    var table = Table(columns.map { $0.uppercased() })
    for item in items { table.add(columns.map { item[$0]?.displayText ?? "" }) }
    table.write()
  }
}
