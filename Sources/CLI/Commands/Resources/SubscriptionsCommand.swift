// `millrace subscriptions`: manages subscriptions and shows their deliveries.
import ArgumentParser
import Wire

struct SubscriptionsCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "subscriptions",
    abstract: "Manage subscriptions (consumer groups and webhooks).",
    discussion: """
        millrace subscriptions create billing --stream orders
        millrace subscriptions create mailer --stream orders \\
          --webhook https://example.com/hook
        millrace subscriptions show billing
        millrace subscriptions seek billing --to 2h
        millrace subscriptions dead-letters billing
      """,
    subcommands: [
      SubscriptionsList.self, ShowCommand<SubscriptionKind>.self, SubscriptionsCreate.self,
      SubscriptionsChange.self, DeleteCommand<SubscriptionKind>.self,
      ActionCommand<PauseSubscription>.self, ActionCommand<ResumeSubscription>.self,
      SubscriptionsSeek.self, SubscriptionsReplay.self, SubscriptionsDeadLetters.self,
      SubscriptionsConsumers.self, SubscriptionsInFlight.self, SubscriptionsAttempts.self,
      SubscriptionsResend.self, SubscriptionsTest.self, SubscriptionsRotateSecret.self,
      SubscriptionsRetries.self, SubscriptionsRetry.self, SubscriptionsLink.self,
    ], defaultSubcommand: SubscriptionsList.self)
}

enum PauseSubscription: ResourceAction {
  typealias Resource = SubscriptionKind
  static let name = "pause"
  static let abstract = "Pause delivery."
}

enum ResumeSubscription: ResourceAction {
  typealias Resource = SubscriptionKind
  static let name = "resume"
  static let abstract =
    "Resume delivery after a pause, or after the server disabled a failing webhook."
}

struct SubscriptionsList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the subscriptions.", discussion: ExitCodes.help,
    aliases: ["ls"])

  @Option(
    help: ArgumentHelp(
      "List only subscriptions whose names start with this prefix.", valueName: "TEXT"))
  var prefix: String?
  @Option(help: ArgumentHelp("List only subscriptions on this stream.", valueName: "NAME"))
  var stream: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("subscriptions"), query: [("prefix", prefix), ("stream", stream)],
      [
        Column("NAME", "name"), Column("STREAM", "stream"), Column("STATE", "state"),
        Column("ORDERING", "ordering"),
        Column("DELIVERY") {
          $0.at("delivery.url")?.displayText ?? $0.at("delivery.type")?.displayText ?? ""
        },
        Column(">LAG", "lag"), Column("HEALTH", "health"),
      ],
      none:
        "There are no subscriptions. Create one with: millrace subscriptions create NAME "
        + "--stream STREAM"
    ) { statistics, subscriptions throws(CommandError) in
      try statistics.addHealth(to: subscriptions)
    }
  }
}

/// The flags that `create` and `change` share.
struct SubscriptionFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Pull subscriptions: redeliver a record if it is not acknowledged within this time. The \
      default for a new subscription is 30s.
      """,
      valueName: "DURATION"))
  var ackDeadline: String?
  @Option(
    help: ArgumentHelp(
      """
      Maximum number of delivered but unacknowledged records. The default for a new subscription \
      is 1000.
      """, valueName: "N"))
  var maxInFlight: Int?
  @Option(
    help: ArgumentHelp(
      """
      Pull subscriptions: maximum number of delivery attempts per record. The default for a new \
      subscription is 16.
      """, valueName: "N"))
  var maxDeliveries: Int?
  @Option(
    help: ArgumentHelp(
      """
      Dead-letter stream for records that cannot be delivered. With `none`, those records are not \
      copied anywhere. They stay in the source stream, and `replay --failed` can redeliver them. \
      The default for a new subscription is `none`.
      """,
      valueName: "STREAM"))
  var deadLetter: String?
  @Option(
    help: ArgumentHelp(
      "Deliver each record this long after it was appended. `0s` removes the delay.",
      valueName: "DURATION"))
  var delay: String?
  @Flag(
    inversion: .prefixedNo, help: "Delete the subscription when its stream expires or is deleted.")
  var deleteWithStream: Bool?
  @Option(help: ArgumentHelp("Deliver records to this URL with HTTP POST.", valueName: "URL"))
  var webhook: String?
  @Option(
    help: ArgumentHelp(
      """
      Webhooks: the payload format (`record`, `cloudevents` or `batch`). The default for a new \
      subscription is `record`.
      """,
      valueName: "FORMAT"))
  var format: String?
  @Option(
    help: ArgumentHelp(
      "Webhooks: maximum number of concurrent requests. The default for a new subscription is 8.",
      valueName: "N"))
  var concurrency: Int?
  @Option(
    help: ArgumentHelp(
      "Webhooks: an additional request header. Can be repeated.", valueName: "NAME=VALUE"))
  var header: [NameValue] = []
  @Option(
    help: ArgumentHelp(
      "Webhooks: send this record header under its own name. Can be repeated.", valueName: "NAME"))
  var forwardHeader: [String] = []
  @OptionGroup var credentials: WebhookCredentialFlags
  @OptionGroup var filter: FilterFlags
  @OptionGroup var extra: SettingOptions

  func body(_ more: JSONObject = [:], isChange: Bool) throws(CommandError) -> JSONValue {
    var fields = more
    for (name, value) in filter.fields { fields[name] = value }
    if let ackDeadline { fields["ack_deadline"] = DurationArgument.json(ackDeadline) }
    if let delay { fields["delay"] = DurationArgument.json(delay) }
    if let deleteWithStream { fields["delete_with_stream"] = .bool(deleteWithStream) }
    if let maxInFlight { fields["max_in_flight"] = .integer(Int64(maxInFlight)) }
    if let maxDeliveries { fields["max_deliveries"] = .integer(Int64(maxDeliveries)) }
    if let deadLetter {
      fields["dead_letter"] = .some(
        deadLetter == "none" ? .null : ["stream": .string(deadLetter)])
    }
    var delivery = JSONObject()
    if let webhook {
      delivery["type"] = "webhook"
      delivery["url"] = .string(webhook)
    }
    if let format { delivery["format"] = .string(format) }
    if let concurrency { delivery["concurrency"] = .integer(Int64(concurrency)) }
    if !header.isEmpty { delivery["headers"] = NameValue.object(header, isChange: isChange) }
    if !forwardHeader.isEmpty {
      delivery["forward_headers"] = .array(forwardHeader.map(JSONValue.string))
    }
    try credentials.add(to: &delivery)
    if !delivery.isEmpty { fields["delivery"] = .object(delivery) }
    return try extra.merged(fields)
  }
}

struct SubscriptionsCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create a subscription. Also succeeds if it already exists with the same settings.",
    discussion: """
        millrace subscriptions create billing --stream orders --dead-letter dead
        millrace subscriptions create large --stream orders --where 'total > 100'
        millrace subscriptions create mailer --stream orders --start tail \\
          --webhook https://example.com/hook

      A webhook's signing secret is shown only once, in the output of this command.

      \(ExitCodes.help)
      """)

  @Argument(help: "Subscription name.") var name: String
  @Option(help: ArgumentHelp("Stream to subscribe to.", valueName: "NAME")) var stream: String
  @Option(
    name: [.long, .customLong("from")],
    help: ArgumentHelp(
      """
      Start position: `earliest`, `latest` (or `tail`), or a timestamp such as \
      2026-01-01T00:00:00Z. With `rows`, the current rows of a table or view come first, and then \
      their changes. (default: earliest)
      """, valueName: "POSITION"))
  var start: String?
  @Option(
    help: ArgumentHelp(
      """
      Delivery order: `key` (in order per key), `shard` (in order per shard) or `none`. (default: \
      key)
      """,
      valueName: "ORDERING"))
  var ordering: String?
  @OptionGroup var fields: SubscriptionFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var more: JSONObject = ["stream": .string(stream)]
    if let start {
      more["start"] = .string(
        start == "rows" ? start : try PositionArgument.parse(start, "--start"))
    }
    if let ordering { more["ordering"] = .string(ordering) }
    let body = try fields.body(more, isChange: false)
    try fields.filter.explainingErrors { () throws(CommandError) in
      try response.show(ClientRequest("PUT", ClientRequest.path("subscriptions", name), json: body))
    }
  }
}

struct SubscriptionsChange: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change a subscription's settings.",
    discussion: """
        millrace subscriptions change mailer --concurrency 32 --header x-env=prod

      Settings that you omit are not changed.

      \(ExitCodes.help)
      """, aliases: ["update"])

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var fields: SubscriptionFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body = try fields.body(isChange: true)
    try fields.filter.explainingErrors { () throws(CommandError) in
      try response.change(ClientRequest.path("subscriptions", name), body)
    }
  }
}

// MARK: - Seeking and replaying

/// A position as `PositionArgument` accepts it, or offsets by shard, such as `0=120,3=77`.
struct SeekPosition: ExpressibleByArgument {
  private let text: String
  private var offsets: [NameValue] = []

  init?(argument: String) {
    text = argument
    guard argument.contains("=") else { return }
    for part in argument.split(separator: ",") {
      guard let pair = NameValue(argument: String(part)) else { return nil }
      offsets.append(pair)
    }
  }

  func json(_ flag: String) throws(CommandError) -> JSONValue {
    guard offsets.isEmpty else { return NameValue.object(offsets, isChange: false) }
    return .string(try PositionArgument.parse(text, flag, or: "SHARD=OFFSET pairs such as 0=120, "))
  }
}

struct SubscriptionsSeek: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "seek", abstract: "Move a subscription backward or forward in its stream.",
    discussion: """
        millrace subscriptions seek billing --to earliest
        millrace subscriptions seek billing --to 2h
        millrace subscriptions seek billing --to 0=120,3=77

      \(ExitCodes.help)
      """)

  @Argument(help: "Subscription name.") var name: String
  @Option(
    help: ArgumentHelp(
      """
      New position: `earliest`, `latest` (or `tail`), a timestamp, a relative time such as 10m \
      (ten minutes ago), or SHARD=OFFSET pairs.
      """,
      valueName: "POSITION"))
  var to: SeekPosition
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.show(
      ClientRequest(
        "POST", ClientRequest.path("subscriptions", name + ":seek"),
        json: ["to": try to.json("--to")]))
  }
}

struct SubscriptionsReplay: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "replay", abstract: "Redeliver past records while normal delivery continues.",
    discussion: """
        millrace subscriptions replay billing --failed
        millrace subscriptions replay billing --from 2026-01-01T00:00:00Z

      The command starts the replay and prints one row for each shard that has records to \
      redeliver. The column ONLY shows `failed` for a replay of dead-lettered records, and `all` \
      for a full replay. The column PLACE shows the offset that the replay has reached, and END \
      the offset at which it stops. LEFT counts the records that are not yet settled.

      \(ExitCodes.help)
      """)

  @Argument(help: "Subscription name.") var name: String
  @Option(
    help: ArgumentHelp(
      """
      Start position, in the same format as `seek --to`. Required unless you use --failed, which \
      starts at `earliest` by default.
      """,
      valueName: "POSITION"))
  var from: SeekPosition?
  @Option(help: ArgumentHelp("End position. (default: tail)", valueName: "POSITION")) var to:
    SeekPosition?
  @Flag(help: "Redeliver only dead-lettered records.") var failed = false
  @OptionGroup var response: ResponseOptions

  func validate() throws {
    if from == nil, !failed { throw ValidationError("Specify --from or --failed.") }
  }

  func execute() throws(CommandError) {
    var body: JSONObject = [
      "from": try from?.json("--from") ?? "earliest", "only": failed ? "failed" : "all",
    ]
    if let to { body["to"] = try to.json("--to") }
    let path = ClientRequest.path("subscriptions", name)
    let none = "There are no \(failed ? "dead-lettered " : "")records to redeliver."
    do throws(CommandError) {
      try response.show(ClientRequest("POST", path + ":replay", json: .object(body)), none: none)
    } catch {
      // The scope `webhooks:operate` allows only the route for dead letters.
      guard error.problem?.code == "forbidden", from == nil, to == nil else { throw error }
      try response.show(ClientRequest("POST", path + "/dead_letters:replay"), none: none)
    }
  }
}

// MARK: - Deliveries

struct SubscriptionsDeadLetters: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "dead-letters", abstract: "List the dead-lettered records.",
    discussion: "Use `replay --failed` to redeliver them.\n\n\(ExitCodes.help)")

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("subscriptions", name, "dead_letters"),
      [
        Column(">SHARD", "shard"), Column(">OFFSET", "offset"), Column(">DELIVERIES", "deliveries"),
        Column("TIME", "at"), Column("REASON", "reason"), Column("STORED AT", "place"),
      ], none: "There are no dead letters.")
  }
}

struct SubscriptionsConsumers: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "consumers", abstract: "List the active consumers.", discussion: ExitCodes.help)

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("subscriptions", name, "consumers"),
      [
        Column("CONSUMER", "consumer"), Column("KIND", "kind"), Column(">IN FLIGHT", "in_flight"),
        Column("WAITING", "waiting"), Column("SINCE", "since"), Column("LAST SEEN", "last_seen"),
      ], none: "There are no active consumers.")
  }
}

struct SubscriptionsInFlight: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "in-flight",
    abstract: "List the records that were delivered but are not yet acknowledged.",
    discussion: ExitCodes.help)

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("subscriptions", name, "in_flight"),
      [
        Column(">SHARD", "shard"), Column(">OFFSET", "offset"), Column(">DELIVERY", "delivery"),
        Column("CONSUMER", "consumer"), Column("DEADLINE", "deadline"),
      ], none: "No records are in flight.")
  }
}
