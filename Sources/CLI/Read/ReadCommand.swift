// `millrace read` and `millrace tail`: the records of streams, up to now and from now on.
import ArgumentParser
import Glibc
import Wire

/// Points in time as people say them.
enum Moment {
  /// For `from` and `until` of a request: `10m` is ten minutes ago; a time may have its `@` or not.
  static func place(_ text: String, _ flag: String) throws(Fault) -> String {
    if let ago = DurationText.parse(text) {
      let moment = Clock.today.milliseconds.subtractingReportingOverflow(ago.milliseconds)
      return "@" + RFC3339.text(Timestamp(milliseconds: moment.overflow ? 0 : max(0, moment.0)))
    }
    let time = text.hasPrefix("@") ? String(text.dropFirst()) : text
    guard let moment = RFC3339.parse(time) ?? RFC3339.parse("\(time)T00:00:00Z") else {
      throw Fault(
        "\(flag): \"\(text)\" is not a valid duration or timestamp",
        remedy: "Use a value such as 10m, 2h, 7d, 2026-01-01 or 2026-01-01T12:00:00Z.",
        code: ExitCodes.usage)
    }
    return "@" + RFC3339.text(moment)
  }
}

struct ReadCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "read", abstract: "Print the existing records of a stream and exit.",
    discussion: """
        millrace read orders
        millrace read orders --since 1h --key ada
        millrace read orders --values | jq .total
        millrace read orders --from -100 --json > last.ndjson

      If the connection fails or the server restarts, the command reconnects and resumes without \
      printing any record twice.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var stream: String
  @Option(
    parsing: .unconditional,
    help: ArgumentHelp(
      """
      Start position: `earliest`, a negative count such as -100 (the last 100 records of each \
      shard), or an offset. If the stream has several shards, an offset requires --shard.
      """,
      valueName: "POSITION"))
  var from: String?
  @Option(
    help: ArgumentHelp(
      "Start at this time: a timestamp, or a relative time such as 10m (ten minutes ago).",
      valueName: "TIME"))
  var since: String?
  @Option(
    help: ArgumentHelp(
      "Stop at this time: a timestamp, or a relative time such as 10m (ten minutes ago).",
      valueName: "TIME"))
  var until: String?
  @Option(
    name: [.short, .long], help: ArgumentHelp("Maximum number of records to print.", valueName: "N")
  )
  var limit: Int?
  @Option(help: ArgumentHelp("Read only this shard.", valueName: "N")) var shard: Int?
  @OptionGroup var choice: RecordChoice
  @OptionGroup var form: RecordForm
  @OptionGroup(title: "Server") var place: ServerOptions

  func validate() throws {
    if from != nil, since != nil {
      throw ValidationError("--from conflicts with --since. Use only one of them.")
    }
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1.") }
  }

  func act() throws(Fault) {
    let begin = try since.map { text throws(Fault) in try Moment.place(text, "--since") }
    let end = try until.map { text throws(Fault) in
      UInt64(text) != nil && shard != nil ? text : try Moment.place(text, "--until")
    }
    let patterns = try choice.patterns()
    let client = Client(try place.server())
    // What comes while it reads is not read: it would never end where more comes than goes.
    var ends: [Int: UInt64] = [:]
    for item in try client.list(Request.path("streams", stream, "shards")) {
      guard let number = item["shard"]?.asInteger, shard == nil || shard == Int(number) else {
        continue
      }
      // Of one without records nothing is waited for.
      guard item["earliest"] != item["tail"] else { continue }
      ends[Int(number)] = item["tail"]?.asString.flatMap { UInt64($0) }
    }
    var settings = PageReader.Settings(key: choice.key, until: end)
    // With patterns nobody knows how many it takes.
    if patterns.isEmpty { settings.limit = limit }
    let source = Source(
      stream, shard: shard, from: begin ?? from ?? "earliest", patience: settings.patience,
      ends: ends)
    let printer = RecordPrinter(form, patterns, namesStreams: false)
    var left = limit ?? .max
    try PageReader(client, [source], settings).run(
      { source, record throws(Fault) in
        if try printer.add(record, of: source.stream) { left -= 1 }
        return left > 0
      },
      pause: {
        printer.flush()
        return true
      })
    printer.flush()
  }
}

struct TailCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "tail",
    abstract: "Print the latest records of one or more streams, then follow new records.",
    discussion: """
        millrace tail orders
        millrace tail orders payments --since 10m
        millrace tail logs --grep 'error|timeout' -i
        millrace tail orders -n 0 --json | jq .value

      If the connection fails or the server restarts, the command reconnects and resumes without \
      printing any record twice. Press Ctrl-C to stop.

      \(ExitCodes.help)
      """)

  @Argument(help: "One or more stream names.") var streams: [String]
  @Option(
    name: [.customShort("n"), .long],
    help: ArgumentHelp("Number of existing records to print first. (default: 10)", valueName: "N"))
  var last: Int?
  @Option(
    help: ArgumentHelp(
      "Start at this time: a timestamp, or a relative time such as 10m (ten minutes ago).",
      valueName: "TIME"))
  var since: String?
  @Option(help: ArgumentHelp("Exit after this many records.", valueName: "N")) var limit: Int?
  @Flag(name: [.customShort("f"), .customLong("follow")], help: .hidden) var follow = false
  @OptionGroup var choice: RecordChoice
  @OptionGroup var form: RecordForm
  @OptionGroup(title: "Server") var place: ServerOptions

  private static let lastMax = 10_000

  func validate() throws {
    if last != nil, since != nil {
      throw ValidationError("--last conflicts with --since. Use only one of them.")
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

  func act() throws(Fault) {
    let begin = try since.map { text throws(Fault) in try Moment.place(text, "--since") }
    let patterns = try choice.patterns()
    let last = last ?? 10
    let from = begin ?? (last == 0 ? "tail" : "-\(last)")
    let forever = Duration.seconds(100 * 365 * 86400)
    let settings = PageReader.Settings(key: choice.key, follows: true, patience: forever)
    let sources = streams.map { Source($0, shard: nil, from: from, patience: forever) }
    let reader = PageReader(Client(try place.server()), sources, settings)
    let printer = RecordPrinter(form, patterns, namesStreams: streams.count > 1)
    var left = limit ?? .max
    var backlog = Backlog(last: begin == nil ? last : nil)
    func write(_ record: UnsafeRawBufferPointer, _ stream: String) throws(Fault) -> Bool {
      if left > 0, try printer.add(record, of: stream) { left -= 1 }
      return left > 0
    }
    func writeBacklog() throws(Fault) {
      for (stream, record) in backlog.finish() {
        var result = Result<Bool, Fault>.success(true)
        record.withUnsafeBytes { bytes in
          do throws(Fault) { result = .success(try write(bytes, stream)) } catch {
            result = .failure(error)
          }
        }
        guard try result.get() else { break }
      }
    }
    try reader.run(
      { source, record throws(Fault) in
        if backlog.isOpen {
          backlog.add(record, of: source.stream)
          return true
        }
        return try write(record, source.stream)
      },
      pause: { () throws(Fault) in
        if backlog.isOpen, backlog.isFull || reader.sources.allSatisfy(\.isReadOnce) {
          try writeBacklog()
        }
        printer.flush()
        return left > 0
      })
    printer.flush()
  }
}

/// What there was when the command began, of all streams and shards, in the order of time.
private struct Backlog {
  private static let recordsMax = 50_000
  private static let bytesMax = 64 << 20

  /// Only so many of all; nil: all.
  private let last: Int?
  private(set) var isOpen = true
  private var records: [(time: Int64, stream: String, text: [UInt8])] = []
  private var byteCount = 0

  init(last: Int?) { self.last = last }

  /// What goes beyond is written as it comes.
  var isFull: Bool { records.count >= Self.recordsMax || byteCount >= Self.bytesMax }

  mutating func add(_ text: UnsafeRawBufferPointer, of stream: String) {
    let time = StoredRecord(text).flatMap { RFC3339.parse($0.time)?.milliseconds } ?? 0
    records.append((time, stream, Array(text)))
    byteCount += text.count
  }

  mutating func finish() -> [(stream: String, text: [UInt8])] {
    isOpen = false
    // Records of the same time stay as they came: a shard's are in order.
    let order = records.indices.sorted { one, other in
      (records[one].time, one) < (records[other].time, other)
    }
    let chosen = order.suffix(last ?? .max).map { (records[$0].stream, records[$0].text) }
    records = []
    return chosen
  }
}
