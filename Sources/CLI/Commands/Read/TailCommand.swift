// `millrace tail`: prints the latest records of streams, and then follows new records.
import ArgumentParser
import Wire

struct TailCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "tail",
    abstract: "Print the latest records of one or more streams, then follow new records.",
    discussion: """
        millrace tail orders
        millrace tail orders payments --since 10m
        millrace tail --prefix job-
        millrace tail orders --where 'total > 100'
        millrace tail logs --grep 'error|timeout' -i
        millrace tail orders --from earliest --key ada
        millrace tail orders -n 0 --json | jq .value

      If the connection fails or the server restarts, the command reconnects and resumes without \
      printing any record twice. It exits at the end of closed streams. Press Ctrl-C to stop \
      earlier.

      \(ExitCodes.help)
      """)

  @Argument(help: "One or more stream names.") var streams: [String] = []
  @Option(
    help: ArgumentHelp(
      """
      Follow all streams whose names start with this text, including those created later. \
      --last then applies to each shard.
      """, valueName: "TEXT"))
  var prefix: String?
  @Option(
    name: [.customShort("n"), .long],
    help: ArgumentHelp("Number of matching records to print first. (default: 10)", valueName: "N"))
  var last: Int?
  @OptionGroup var start: StartOptions
  @Option(help: ArgumentHelp("Exit after this many records.", valueName: "N")) var limit: Int?
  @Flag(name: [.customShort("f"), .customLong("follow")], help: .hidden) var follow = false
  @OptionGroup var selection: FilterOptions
  @OptionGroup(title: "Output") var output: OutputOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  private static let lastMax = 10_000
  /// How many records of each shard are searched for `--grep` alone, which has to download them all.
  private static let searchMax = 256_000

  func validate() throws {
    if streams.isEmpty == (prefix == nil) {
      throw ValidationError("Specify either one or more stream names or --prefix.")
    }
    let settings = selection.readerSettings
    if prefix != nil,
      (settings.key ?? settings.condition ?? settings.projection) != nil || start.shard != nil
    {
      throw ValidationError("--prefix cannot be used with --key, --where, --select or --shard.")
    }
    if last != nil, start.since != nil || start.from != nil {
      throw ValidationError("--last conflicts with --since and --from. Use only one of them.")
    }
    if let last, !(0...Self.lastMax).contains(last) {
      throw ValidationError(
        "--last must be between 0 and \(Self.lastMax). Use --since to start further back.")
    }
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1.") }
    if Set(streams).count < streams.count {
      throw ValidationError("The same stream is specified more than once.")
    }
  }

  func execute() throws(CommandError) {
    let from = try start.position()
    let filter = try selection.filter(for: output)
    let printer = try RecordPrinter(output, namesStreams: streams.count != 1)
    let client = Client(try serverOptions.server())
    let last = last ?? 10
    if let prefix {
      let reader = PrefixReader(client: client, filter: filter, printer: printer)
      return try reader.follow(prefix, from: from ?? (last > 0 ? "-\(last)" : "tail"), limit: limit)
    }
    var sources: [ReadSource] = []
    for stream in streams {
      let position =
        if let from { from } else { try findStart(ofLast: last, in: stream, filter, client) }
      let count = start.isOffset ? try client.shards(of: stream).count : 0
      sources.append(
        ReadSource(
          stream, shard: try start.shard(of: stream, count: count),
          from: position,
          retryPolicy: RetryPolicy.forever))
    }
    var settings = selection.readerSettings
    settings.follows = true
    settings.retryPolicy = RetryPolicy.forever
    let reader = PageFetcher(client, sources, settings)
    var remaining = limit ?? .max
    var backlog: TailBacklog? = TailBacklog(last: from == nil ? last : nil)
    func write(_ record: JSONSlice, _ stream: String) throws(CommandError) {
      try printer.add(record, of: stream)
      remaining -= 1
    }
    try reader.run(
      { source, record throws(CommandError) in
        guard filter.matches(record) else { return true }
        if backlog?.add(record, from: source) == nil { try write(record, source.stream) }
        return remaining > 0
      },
      afterPage: { () throws(CommandError) in
        if backlog?.isFull == true || reader.sources.allSatisfy(\.hasReadExisting) {
          for entry in (backlog.take()?.sorted ?? []).prefix(remaining) {
            try write(entry.record, entry.stream)
          }
        }
        printer.flush()
        return remaining > 0
      })
    printer.flush()
  }

  /// Finds a start position that is followed by `last` matching records. The server counts back without regard to
  /// filters, so this tries ever larger windows before the tail.
  private func findStart(
    ofLast last: Int, in stream: String, _ filter: GrepFilter, _ client: Client
  ) throws(CommandError) -> String {
    guard last > 0 else { return "tail" }
    let isSelectedByServer = selection.key != nil || selection.condition != nil
    guard isSelectedByServer || !filter.patterns.isEmpty else { return "-\(last)" }
    let longest = try client.shards(of: stream).map(\.records).max() ?? 0
    var window = 1000
    while window < longest {
      var matches = 0
      var settings = selection.readerSettings
      // The same records are read again, and reported then.
      settings.printsReports = false
      let source = ReadSource(
        stream, shard: start.shard, from: "-\(window)", retryPolicy: settings.retryPolicy)
      try PageFetcher(client, [source], settings).run(
        { _, record in
          if filter.matches(record) { matches += 1 }
          return matches < last
        }, afterPage: { true })
      // The margin covers records that were appended during the search.
      if matches >= last { return "-\(2 * window)" }
      if !isSelectedByServer, window >= Self.searchMax {
        Messages.warning(
          "only the last \(Readable.number(window)) records of each shard of \(stream) were "
            + "searched; use --from earliest to search all")
        return "-\(window)"
      }
      window *= 16
    }
    return "earliest"
  }
}

/// Collects the existing records of all streams and shards, so that they can be printed in time order.
private struct TailBacklog {
  typealias Entry = (time: Int64, stream: String, record: JSONSlice)

  private static let recordsMax = 50_000
  private static let bytesMax = 64 << 20

  /// How many existing records to keep, or nil for all.
  private let last: Int?
  private var existing: [Entry] = []
  /// New records of one source that arrived while another was still catching up. They are all printed.
  private var live: [Entry] = []
  private var byteCount = 0

  init(last: Int?) { self.last = last }

  /// A full backlog is printed at once, and later records are printed as they arrive.
  var isFull: Bool { existing.count + live.count >= Self.recordsMax || byteCount >= Self.bytesMax }

  /// The sort is stable, so records of one shard that have the same time stay in order.
  var sorted: [Entry] { existing.sorted { $0.time < $1.time }.suffix(last ?? .max) + live }

  mutating func add(_ record: JSONSlice, from source: ReadSource) {
    let time = record["timestamp"].flatMap { RFC3339.parse($0.text)?.milliseconds } ?? 0
    // The copy lets the page be freed.
    let entry = (time, source.stream, JSONSlice(Array(record.bytes)))
    if source.isLive { live.append(entry) } else { existing.append(entry) }
    byteCount += record.bytes.count
    guard let last, existing.count > last + (isFull ? 0 : max(last, 1000)) else { return }
    existing = Array(sorted.dropLast(live.count))
    byteCount = (existing + live).reduce(0) { $0 + $1.record.bytes.count }
  }
}
