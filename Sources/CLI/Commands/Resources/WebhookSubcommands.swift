// The subcommands of `millrace subscriptions` that inspect and repair the deliveries of a webhook.
import ArgumentParser
import Wire

struct SubscriptionsAttempts: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "attempts", abstract: "List a webhook's delivery attempts, newest first.",
    discussion: """
        millrace subscriptions attempts mailer --status failed --since 2h
        millrace subscriptions attempts mailer --shard 0 --offset 1044

      The server keeps attempts for 7 days, up to 16 MiB for each webhook.

      \(ExitCodes.help)
      """)

  @Argument(help: "Subscription name.") var name: String
  @Option(
    help: ArgumentHelp(
      "List only attempts with this status: succeeded or failed.", valueName: "STATUS"))
  var status: String?
  @Option(
    help: ArgumentHelp(
      "List only attempts from this time on: a timestamp, or a relative time such as 2h.",
      valueName: "TIME"))
  var since: String?
  @Option(help: ArgumentHelp("List only attempts before this time.", valueName: "TIME"))
  var until: String?
  @Option(help: ArgumentHelp("List only attempts with a record of this shard.", valueName: "N"))
  var shard: String?
  @Option(help: ArgumentHelp("List only attempts with a record at this offset.", valueName: "N"))
  var offset: String?
  @Option(help: ArgumentHelp("List only attempts with this webhook-id header.", valueName: "ID"))
  var webhookId: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var query = [
      ("status", status), ("shard", shard), ("offset", offset), ("webhook_id", webhookId),
    ]
    if let since { query.append(("since", try PositionArgument.time(since, "--since"))) }
    if let until { query.append(("until", try PositionArgument.time(until, "--until"))) }
    try response.list(
      ClientRequest.path("subscriptions", name, "attempts"), query: query,
      [
        Column("ID", "id"), Column("TIME", "started_at"), Column("STATUS", "status"),
        Column(">HTTP", "http_status"), Column(">LATENCY", "latency"),
        Column(">DELIVERY", "delivery"), Column("ERROR", "error"),
      ], none: "There are no matching delivery attempts.")
  }
}

struct SubscriptionsTest: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "test", abstract: "Send a test event to a webhook endpoint and show the response.",
    discussion: "The command exits with 1 if the endpoint fails.\n\n\(ExitCodes.help)")

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.showAttempt(ClientRequest.path("subscriptions", name + ":test"))
  }
}

struct SubscriptionsResend: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "resend",
    abstract: "Repeat a webhook delivery attempt and show the response.",
    discussion: "The command exits with 1 if the endpoint fails.\n\n\(ExitCodes.help)")

  @Argument(help: "Subscription name.") var name: String
  @Argument(help: "Attempt ID, as listed by `millrace subscriptions attempts`.") var attempt: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.showAttempt(
      ClientRequest.path("subscriptions", name, "attempts", "\(attempt):resend"))
  }
}

struct SubscriptionsRotateSecret: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rotate",
    abstract: "Rotate a webhook's signing secret and print the new secret.",
    discussion: ExitCodes.help, aliases: ["rotate-secret"])

  @Argument(help: "Subscription name.") var name: String
  @Option(
    help: ArgumentHelp(
      """
      Sign requests with both the old and the new secret for this long, such as 24h. By \
      default, the old secret is used until the next rotation.
      """,
      valueName: "DURATION"))
  var expireAfter: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body: JSONValue = expireAfter.map { ["expire_after": DurationArgument.json($0)] } ?? [:]
    try response.show(
      ClientRequest("POST", ClientRequest.path("subscriptions", name, "secrets:rotate"), json: body)
    )
  }
}

struct SubscriptionsRetries: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "retries", abstract: "List the records that wait for a retry.",
    discussion: ExitCodes.help)

  @Argument(help: "Subscription name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("subscriptions", name, "retries"),
      [
        Column(">SHARD", "shard"), Column(">OFFSET", "offset"), Column(">DELIVERIES", "deliveries"),
        Column("NEXT ATTEMPT", "next_attempt"),
      ], none: "No records wait for a retry.")
  }
}

struct SubscriptionsRetry: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "retry", abstract: "Deliver the records that wait for a retry now.",
    discussion: ExitCodes.help)

  @Argument(help: "Subscription name.") var name: String
  @Option(help: ArgumentHelp("Shard of the only record to retry.", valueName: "N")) var shard: Int?
  @Option(help: ArgumentHelp("Offset of the only record to retry.", valueName: "N"))
  var offset: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var body = JSONObject()
    if let shard { body["shard"] = .int(shard) }
    if let offset { body["offset"] = .string(offset) }
    try response.show(
      ClientRequest(
        "POST", ClientRequest.path("subscriptions", name + ":retry"), json: .object(body)))
  }
}

struct SubscriptionsLink: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "link", abstract: "Create a link with which a customer operates its webhook.",
    discussion: "Put the server's public address before the printed url.\n\n\(ExitCodes.help)")

  @Argument(help: "Subscription name.") var name: String
  @Option(
    name: [.customLong("expire-after"), .long],
    help: ArgumentHelp("Lifetime of the link, up to 24h.", valueName: "DURATION"))
  var ttl = "15m"
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.show(
      ClientRequest(
        "POST", ClientRequest.path("subscriptions", name, "links"),
        json: ["ttl": DurationArgument.json(ttl)]))
  }
}
