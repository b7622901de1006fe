// `millrace read`: prints the records that a stream contains when the command starts.
import ArgumentParser
import Wire

struct ReadCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "read", abstract: "Print the existing records of a stream and exit.",
    discussion: """
        millrace read orders
        millrace read orders --since 1h --key ada
        millrace read orders --where "total > 100 AND country = 'DE'" --select id
        millrace read orders --values | jq .total
        millrace read logs --raw --grep '^ERROR'
        millrace read orders --columns key,value.total > totals.csv
        millrace read orders --from -100 --json > last.ndjson

      If the connection fails or the server restarts, the command reconnects and resumes without \
      printing any record twice.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var stream: String
  @OptionGroup var start: StartOptions
  @Option(
    help: ArgumentHelp(
      "Stop at this time: a timestamp, or a relative time such as 10m (ten minutes ago).",
      valueName: "TIME"))
  var until: String?
  @Option(
    name: [.short, .long], help: ArgumentHelp("Maximum number of records to print.", valueName: "N")
  )
  var limit: Int?
  @OptionGroup var selection: FilterOptions
  @OptionGroup(title: "Output") var output: OutputOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws {
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1.") }
  }

  func execute() throws(CommandError) {
    let from = try start.position() ?? "earliest"
    let end = try until.map { text throws(CommandError) in
      UInt64(text) != nil ? text : try PositionArgument.time(text, "--until")
    }
    let filter = try selection.filter(for: output)
    let printer = try RecordPrinter(output)
    let client = Client(try serverOptions.server())
    let shards = try client.shards(of: stream)
    let shard = try start.shard(of: stream, count: shards.count, until: end)
    // Stop at the current tails. Otherwise the command would never end while appends outpace it.
    var ends: [Int: UInt64] = [:]
    for one in shards where one.records > 0 && one.index == shard ?? one.index {
      ends[one.index] = UInt64(one.tail)
    }
    var settings = selection.readerSettings
    settings.until = end
    if filter.patterns.isEmpty { settings.limit = limit }
    let source = ReadSource(
      stream, shard: shard, from: from, retryPolicy: settings.retryPolicy, ends: ends)
    var remaining = limit ?? .max
    try PageFetcher(client, [source], settings).run(
      { source, record throws(CommandError) in
        guard filter.matches(record) else { return true }
        try printer.add(record, of: source.stream)
        remaining -= 1
        return remaining > 0
      },
      afterPage: {
        printer.flush()
        return true
      })
    printer.flush()
  }
}

/// The flags that tell `read` and `tail` where to start.
struct StartOptions: ParsableArguments {
  @Option(
    name: [.long, .customLong("start")], parsing: .unconditional,
    help: ArgumentHelp(
      """
      Start position: `earliest`, `latest`, a time, a negative count such as -100 (the last 100 \
      records of each shard), or an offset. If the stream has several shards, an offset requires \
      --shard.
      """,
      valueName: "POSITION"))
  var from: String?
  @Option(
    help: ArgumentHelp(
      "Start at this time: a timestamp, or a relative time such as 10m (ten minutes ago).",
      valueName: "TIME"))
  var since: String?
  @Option(help: ArgumentHelp("Read only this shard.", valueName: "N")) var shard: Int?

  var isOffset: Bool { from.flatMap { UInt64($0) } != nil }

  func validate() throws {
    if from != nil, since != nil {
      throw ValidationError("--from conflicts with --since. Use only one of them.")
    }
  }

  /// The API's `from` parameter, or nil if no start was given.
  func position() throws(CommandError) -> String? {
    if let since { return try PositionArgument.time(since, "--since") }
    return try from.map(PositionArgument.start)
  }

  /// The shard to read, or nil for all. An offset needs no `--shard` if the stream has only one.
  func shard(of stream: String, count: Int, until: String? = nil) throws(CommandError) -> Int? {
    guard shard == nil, isOffset || until.flatMap({ UInt64($0) }) != nil else { return shard }
    guard count > 1 else { return 0 }
    throw CommandError(
      "\(isOffset ? "--from" : "--until"): an offset requires --shard, because the stream "
        + "\"\(stream)\" has \(count) shards",
      hint: "Add --shard with a number from 0 to \(count - 1), or use a time such as 5m.",
      code: isOffset ? ExitCodes.failed : ExitCodes.usage)
  }
}
