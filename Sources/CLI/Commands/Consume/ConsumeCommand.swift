// `millrace consume`: prints the messages of a subscription, or runs a shell command for each one.
import ArgumentParser
import Glibc
import Wire

struct ConsumeCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "consume",
    abstract: "Print the records of a subscription, or run a shell command for each of them.",
    discussion: """
        millrace consume billing --values
        millrace consume billing --exec './handle.sh'
        millrace consume billing --stream orders --exec './handle.sh'
        millrace consume images --exec 'cat > "$MILLRACE_OFFSET.png"' --parallel 8
        millrace consume billing --exec './handle.sh' --until-empty

      Without --exec, each record is printed and then acknowledged. Into a pipe, that requires \
      --ack, because the next program may not read all of them. The command exits when its stream \
      is closed and all records are settled.

      A filter belongs to the subscription. With --stream, --where and --select create the \
      subscription with that filter. An existing subscription must already have it.

      With --exec, your command receives the record's value on standard input and its metadata in \
      environment variables: \
      MILLRACE_KEY, MILLRACE_STREAM, MILLRACE_SHARD, MILLRACE_OFFSET, \
      MILLRACE_TIMESTAMP, MILLRACE_DELIVERY (1 for the first attempt), MILLRACE_CONTENT_TYPE, \
      MILLRACE_HEADERS (a JSON object) and MILLRACE_SUBSCRIPTION.

      If your command exits with 0, the record is acknowledged. If it exits with 65, the record is \
      dead-lettered immediately. After any other exit code, the record is redelivered according to \
      the subscription's backoff. While your command runs, no other consumer receives that record. \
      If the subscription is ordered by key, later records with the same key also wait.

      After Ctrl-C or SIGTERM, millrace waits for the running commands to finish. A second signal \
      terminates them.

      \(ExitCodes.help)
      """)

  @Argument(help: "Name of the subscription (consumer group).")
  var subscription: String
  @Option(
    name: [.customShort("x"), .long],
    help: ArgumentHelp("Shell command to run for each record.", valueName: "COMMAND"))
  var exec: String?
  @Option(
    help: ArgumentHelp(
      """
      If the subscription does not exist, create it on this stream, starting at the earliest record.
      """,
      valueName: "STREAM"))
  var stream: String?
  @Option(
    name: [.customShort("P"), .long],
    help: ArgumentHelp(
      """
      Number of commands to run concurrently. With ordering by key, records with the same key are \
      processed one at a time.
      """,
      valueName: "N"))
  var parallel = 1
  @Option(
    help: ArgumentHelp(
      """
      Time limit for each command, or `none` for no limit. A command that exceeds it is terminated \
      and counts as failed.
      """,
      valueName: "DURATION"))
  var timeout = "1h"
  @Option(
    help: ArgumentHelp(
      "If your command exits with this code, the record is dead-lettered without a retry.",
      valueName: "CODE")
  )
  var refusalCode: Int32 = 65
  @Flag(help: "Pass the whole record to the command as JSON, instead of only its value.")
  var record = false
  @Option(
    name: [.short, .long], help: ArgumentHelp("Exit after this many records.", valueName: "N"))
  var limit: Int?
  @Flag(help: "Exit when the subscription has no backlog.") var untilEmpty = false
  @Flag(help: "Acknowledge records once they are written to a pipe, even if they are never read.")
  var ack = false
  @OptionGroup(title: "Filter") var filter: FilterFlags
  @OptionGroup(title: "Output (without --exec)") var output: OutputOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws {
    if !(1...ChildProcess.countMax).contains(parallel) {
      throw ValidationError("--parallel must be between 1 and \(ChildProcess.countMax).")
    }
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1.") }
    if !(1...255).contains(refusalCode) {
      throw ValidationError("--refusal-code must be between 1 and 255.")
    }
    if timeout != "none", DurationArgument.parse(timeout).map({ $0 > .zero }) != true {
      throw ValidationError("--timeout must be a duration such as 30s or 2h, or `none`.")
    }
    if exec?.allSatisfy(\.isWhitespace) == true {
      throw ValidationError("--exec must not be empty.")
    }
  }

  func execute() throws(CommandError) {
    let client = Client(try serverOptions.server())
    guard let exec else { return try printRecords(client) }
    for flag in output.given { Messages.ignored([flag: true], because: "--exec prints no records") }
    let settings = Consumer.Settings(
      subscription: subscription, command: exec, workers: parallel,
      timeout: DurationArgument.parse(timeout), deadLetterCode: refusalCode, passesRecord: record,
      limit: limit,
      untilEmpty: untilEmpty)
    let found = try find(client)
    let deadline = found["ack_deadline"]?.asString.flatMap { DurationText.parse($0) }
    let consumer = Consumer(
      client, settings, stream: found["stream"]?.asString ?? "",
      deadline: deadline ?? .seconds(30),
      monitor: FilterMonitor(client, subscription: subscription, document: found))
    defer {
      if Terminal.error.isTerminal {
        var counts = ["\(Readable.number(consumer.succeeded)) acknowledged"]
        if consumer.failed > 0 {
          counts.append("\(Readable.number(consumer.failed)) returned for retry")
        }
        if consumer.deadLettered > 0 {
          counts.append("\(Readable.number(consumer.deadLettered)) dead-lettered")
        }
        Terminal.error.write("millrace: \(counts.joined(separator: ", "))\n")
      }
    }
    try consumer.run()
  }

  /// Acknowledges records only after they are written, so a failure causes redelivery rather than loss.
  private func printRecords(_ client: Client) throws(CommandError) {
    Messages.ignored(
      [
        "--parallel": parallel != 1, "--timeout": timeout != "1h", "--record": record,
        "--refusal-code": refusalCode != 65,
      ], because: "it applies only to --exec")
    let printer = try RecordPrinter(output)
    guard ack || !Terminal.output.isReadByProgram else {
      throw CommandError(
        "the output is a pipe, so records would be acknowledged even if the next program fails "
          + "or, like `head`, never reads them",
        hint: "Add --ack to accept that, or use --exec to acknowledge each record after its "
          + "command has succeeded. To look at records without consuming them, use "
          + "`millrace read`.",
        code: ExitCodes.usage)
    }
    let found = try find(client)
    let stream = found["stream"]?.asString ?? ""
    let monitor = FilterMonitor(client, subscription: subscription, document: found)
    let ackPath = ClientRequest.path("subscriptions", subscription + ":ack")
    var remaining = limit ?? .max
    while remaining > 0 {
      let pull = PulledBatch.request(
        subscription, count: min(remaining, 100), isShort: untilEmpty || monitor.awaitsFirstPull)
      let response = try client.send(pull, retryPolicy: RetryPolicy(RetryPolicy.forever))
      guard let pulled = PulledBatch(response.body) else {
        throw ServerProblem(response).fault(client.server)
      }
      monitor.pulled()
      let ids = pulled.messages.map { JSONValue.string($0.id) }
      if Terminal.output.isPipeClosed {
        let naks = JSONValue.array(ids.map { ["ack_id": $0, "delay": "0s"] })
        if !ids.isEmpty { _ = try client.send(ClientRequest("POST", ackPath, json: ["nak": naks])) }
        throw .interrupted(by: SIGPIPE)
      }
      for message in pulled.messages { try printer.add(message.json, of: stream) }
      printer.flush()
      if ids.isEmpty {
        if pulled.isClosed || untilEmpty && pulled.backlog == 0 { break }
        continue
      }
      remaining -= ids.count
      // Records that were printed are acknowledged even after Ctrl-C.
      client.isShuttingDown = true
      let ack = ClientRequest("POST", ackPath, json: ["ack": .array(ids)], isIdempotent: true)
      let results = try client.json(ack, retryPolicy: RetryPolicy(.seconds(60)))["results"]?.asArray
      client.isShuttingDown = false
      if let stale = results?.count(where: { $0["status"] == "stale" }), stale > 0 {
        Messages.warning(
          "\(Readable.count(stale, "record")) could not be acknowledged in time and will be "
            + "redelivered")
      }
    }
    try monitor.finish()
  }

  /// Returns the subscription, after creating it if it is missing and `--stream` was given.
  private func find(_ client: Client) throws(CommandError) -> JSONValue {
    let path = ClientRequest.path("subscriptions", subscription)
    var found: JSONValue
    do throws(CommandError) {
      found = try client.json(ClientRequest("GET", path))
    } catch {
      guard error.problem?.code == "subscription_not_found" else { throw error }
      guard let stream else {
        throw CommandError(
          "subscription \"\(subscription)\" does not exist",
          hint:
            "Add --stream STREAM to create it, starting at the earliest record of that stream.",
          code: ExitCodes.absent)
      }
      var fields = filter.fields
      fields["stream"] = .string(stream)
      found = try filter.explainingErrors { () throws(CommandError) in
        try client.json(ClientRequest("PUT", path, json: .object(fields)))
      }
      Terminal.error.write("millrace: created subscription \(subscription) on stream \(stream)\n")
    }
    let actualStream = found["stream"]?.asString ?? ""
    if let stream, actualStream != stream {
      throw CommandError(
        "subscription \"\(subscription)\" reads stream \"\(actualStream)\", not \"\(stream)\"",
        hint: "Omit --stream, or use another subscription.")
    }
    if found["delivery"]?["type"]?.asString == "webhook" {
      throw CommandError(
        "subscription \"\(subscription)\" delivers its records to a webhook, so you cannot "
          + "consume from it",
        hint:
          "Use a new subscription name, and add --stream \(actualStream) to create that "
          + "subscription."
      )
    }
    for (name, wanted) in filter.fields where wanted != found[name] ?? .null {
      let actual = found[name].map { "--\(name) \($0.text())" } ?? "no --\(name)"
      throw CommandError(
        "subscription \"\(subscription)\" has \(actual), and all of its consumers share the filter",
        hint:
          "Use a new subscription name with --stream \(actualStream), or change the filter with "
          + "`millrace subscriptions change \(subscription) --\(name)`.")
    }
    return found
  }
}
