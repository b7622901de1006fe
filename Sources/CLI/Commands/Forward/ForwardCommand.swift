// `millrace forward`: posts a subscription's records to a local URL in the format of its webhook.
import ArgumentParser
import Glibc
import Wire

struct ForwardCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "forward",
    abstract: "Forward new records to a local URL as signed webhook requests.",
    discussion: """
        millrace forward billing --to http://localhost:3000/hook
        millrace forward billing --to http://localhost:3000/hook --since 1h

      The requests have the same format as the subscription's webhook deliveries (see \
      docs/guides/webhooks.md). This command sends them, so the server does not need to reach your \
      machine.

      The subscription is not affected. The command reads the stream directly, tracks its own \
      position, and stores nothing on the server.

      A 2xx response counts as success. Any other result is retried, and later records with the \
      same key wait in the meantime.

      \(ExitCodes.help)
      """)

  @Argument(help: "Name of the subscription whose records to forward.") var subscription: String
  @Option(help: ArgumentHelp("URL to send the requests to.", valueName: "URL")) var to: String
  @Option(
    help: ArgumentHelp(
      """
      Also forward existing records, starting at this time: a timestamp, or a relative time such \
      as 10m (ten minutes ago).
      """,
      valueName: "TIME"))
  var since: String?
  @Option(
    help: ArgumentHelp(
      """
      Signing secret (whsec_…). Use @PATH to read it from a file. By default, a new secret is \
      generated and printed.
      """, valueName: "SECRET"))
  var secret: String?
  @Option(help: ArgumentHelp("Skip a record after this many non-2xx responses.", valueName: "N"))
  var attempts = 5
  @Option(
    help: ArgumentHelp(
      "Timeout for each request. Defaults to the webhook's timeout, or 15s.", valueName: "DURATION")
  )
  var timeout: String?
  @Option(
    name: [.short, .long],
    help: ArgumentHelp(
      "Exit after this many records have been delivered or skipped.", valueName: "N"))
  var limit: Int?
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws {
    if attempts < 1 { throw ValidationError("--attempts must be at least 1.") }
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1.") }
    if let timeout, DurationArgument.parse(timeout).map({ $0 > .zero }) != true {
      throw ValidationError("--timeout must be a duration such as 15s or 10m.")
    }
  }

  func execute() throws(CommandError) {
    let target = try Self.target(to)
    let given = try secret.map { text throws(CommandError) in try Self.secret(text) }
    let begin = try since.map { text throws(CommandError) in
      try PositionArgument.time(text, "--since")
    }
    let client = Client(try serverOptions.server())
    let found = try find(client)
    let stream = found["stream"]?.asString ?? ""
    let webhook = found["delivery"]
    let secret = given ?? SigningSecret.generate()
    var settings = Forwarder.Settings(
      target: target, secret: secret, subscription: subscription,
      incarnation: found["incarnation"]?.asString.flatMap { UInt64($0) } ?? 0, stream: stream,
      streamIncarnation: found["stream_incarnation"]?.asString.flatMap { UInt64($0) } ?? 0)
    settings.format =
      webhook?["format"]?.asString.flatMap(Forwarder.Format.init(rawValue:)) ?? .record
    // The server masks the values of headers that contain credentials.
    settings.headers = (webhook?["headers"]?.asObject ?? [:]).compactMap { name, value in
      value.asString.flatMap { $0 == "****" ? nil : (name, $0) }
    }
    settings.timeout =
      (timeout ?? webhook?["timeout"]?.asString).flatMap { DurationArgument.parse($0) }
      ?? .seconds(15)
    settings.attemptsMax = attempts
    let forwarder = Forwarder(client, settings)
    Terminal.output.write(
      """
      Forwarding records of stream \(stream) (subscription \(subscription)) to \(to)
      Verify signatures with the secret \(secret.text)

      """)
    let source = ReadSource(
      stream, shard: nil, from: begin ?? "tail", retryPolicy: RetryPolicy.forever)
    let reader = PageFetcher(
      client, [source], .init(follows: true, retryPolicy: RetryPolicy.forever))
    reader.otherWork = { now in
      let next = forwarder.step(now)
      return (next, forwarder.isFull)
    }
    var left = limit ?? .max
    try reader.run(
      { _, text throws(CommandError) in
        if left > 0, let record = StoredRecord(text) {
          forwarder.add(record)
          left -= 1
        }
        return true
      }, afterPage: { left > 0 })
    // Finish delivering the records that were already read.
    while !forwarder.isIdle {
      let now = Clock.now
      let next = forwarder.step(now)
      try client.poll(for: max(.zero, (next ?? now + .seconds(10)) - now))
    }
  }

  private func find(_ client: Client) throws(CommandError) -> JSONValue {
    do throws(CommandError) {
      return try client.json(
        ClientRequest("GET", ClientRequest.path("subscriptions", subscription)))
    } catch {
      guard error.problem?.code == "subscription_not_found" else { throw error }
      throw CommandError(
        "subscription \"\(subscription)\" does not exist",
        hint: "Run `millrace subscriptions list` to see the existing subscriptions.",
        code: ExitCodes.absent)
    }
  }

  /// Validates the target URL. The scheme defaults to `http`.
  private static func target(_ text: String) throws(CommandError) -> ServerEndpoint {
    let url = text.contains("://") ? text : "http://" + text
    let lower = url.lowercased()
    let scheme = ["http://", "https://"].first { lower.hasPrefix($0) }
    let authority = url.dropFirst(scheme?.count ?? 0).prefix { $0 != "/" && $0 != "?" }
    guard scheme != nil, !authority.isEmpty, !authority.contains("@"), !url.contains("#"),
      url.utf8.allSatisfy({ $0 > 0x20 && $0 < 0x7f })
    else {
      throw CommandError(
        "--to: \(text) is not a valid HTTP or HTTPS URL",
        hint: "Use a URL such as http://localhost:3000/hook", code: ExitCodes.usage)
    }
    // The endpoint must get the same headers as from the server's webhooks.
    return ServerEndpoint(url: url, asksForCompression: false)
  }

  private static func secret(_ text: String) throws(CommandError) -> SigningSecret {
    var text = text
    if text.hasPrefix("@") {
      let path = String(text.dropFirst())
      do throws(FileFault) {
        text = String(decoding: try SmallFile.read(path, bytesMax: 4096), as: UTF8.self)
      } catch {
        throw CommandError(
          "--secret: cannot read \(path): \(error.displayText)", code: ExitCodes.noInput)
      }
    }
    while text.last?.isWhitespace == true { text.removeLast() }
    guard let secret = SigningSecret(text) else {
      throw CommandError(
        "--secret must be whsec_ followed by 24 to 64 bytes encoded in base64",
        hint: "Omit --secret to generate a new secret and print it.", code: ExitCodes.usage)
    }
    return secret
  }
}
