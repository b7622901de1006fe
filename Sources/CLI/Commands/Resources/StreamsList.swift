// `millrace streams list`: lists, searches and sorts streams.
import ArgumentParser
import Wire

struct StreamsList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the streams.",
    discussion: """
        millrace streams list --search order --stats
        millrace streams list --sort size --limit 10

      \(ExitCodes.help)
      """, aliases: ["ls"])

  enum SortColumn: String, CaseIterable, ExpressibleByArgument {
    case name, records, size, rate
    case lastRecord = "last-record"

    var parameter: String {
      self == .size ? "bytes" : self == .lastRecord ? "last_record_at" : rawValue
    }
  }

  @Option(
    help: ArgumentHelp("List only streams whose names start with this prefix.", valueName: "TEXT"))
  var prefix: String?
  @Option(
    help: ArgumentHelp(
      "List only streams whose names contain this text, ignoring case.", valueName: "TEXT"))
  var search: String?
  @Flag(help: "Also show each stream's append rate and the time of its last record.")
  var stats = false
  @Option(
    help: ArgumentHelp(
      "Sort by this column. Statistics are sorted highest first, and imply --stats.",
      valueName: "COLUMN"))
  var sort: SortColumn?
  @Flag(help: "Reverse the sort order.") var reverse = false
  @Option(help: ArgumentHelp("List at most this many streams.", valueName: "N")) var limit: Int?
  @OptionGroup var response: ResponseOptions

  private static var columns: [Column] {
    [
      Column("NAME", "name"), Column(">SHARDS", "shards"),
      Column("RETENTION") { $0.at("retention.age")?.asString ?? "forever" },
      Column("MAX BYTES") { $0.at("retention.bytes")?.asString ?? "unlimited" },
      Column("LABELS", "labels"), Column("CREATED", "created_at"),
    ]
  }

  private static let noStreams =
    "There are no streams. Create one with: millrace streams create NAME"

  private var isPlain: Bool { search == nil && !stats && sort == nil && !reverse && limit == nil }
  private var isSortedByStats: Bool { sort != nil && sort != .name }

  func validate() throws {
    if let limit, limit < 1 { throw ValidationError("--limit must be at least 1, not \(limit).") }
  }

  func execute() throws(CommandError) {
    let (items, lastPage, warning) = try fetch()
    if response.json {
      let page = lastPage.merging(adding: ["items": .array(items), "next_page_token": .null])
      Terminal.output.write(json: Array(page.text().utf8))
    } else if items.isEmpty {
      Terminal.error.write(isPlain ? Self.noStreams + "\n" : "No stream matches.\n")
    } else {
      var columns =
        Self.columns + [
          Self.column(">RECORDS") { $0["records"]?.displayText },
          Self.column(">SIZE") { $0["bytes"]?.asCount.map(Readable.bytes) },
        ]
      if stats || isSortedByStats {
        columns += [
          Self.column(">RECORDS/S") { $0["records_per_second"]?.asReal.map(Self.rate) },
          Column("LAST RECORD", "stats.last_record_at"),
        ]
      }
      if items.contains(where: { $0["table"] == true }) { columns.append(Column("TABLE", "table")) }
      var table = Table(columns.map(\.title))
      for item in items { table.add(columns.map { $0.cell(item) }) }
      table.write()
    }
    if let warning { Messages.warning(warning) }
    if !response.json, items.contains(where: { $0.at("stats.complete") == false }) {
      Messages.warning("numbers that end in + lack some shards")
    }
  }

  private func fetch() throws(CommandError) -> ([JSONValue], lastPage: JSONValue, warning: String?)
  {
    let client = try response.client()
    var query: [(name: String, value: String)] = [
      ("stats", "true"), ("sort", (sort ?? .name).parameter),
      ("order", isSortedByStats != reverse ? "desc" : "asc"), ("prefix", prefix ?? ""),
      ("search", search ?? ""), ("page_size", String(min(limit ?? 1000, 1000))),
    ]
    var (items, names, warning): ([JSONValue], Set<String>, String?) = ([], [], nil)
    while true {
      let page = try client.json(ClientRequest("GET", ClientRequest.path("streams"), query: query))
      // A stream whose statistics change can appear on two pages.
      items += (page["items"]?.asArray ?? []).filter {
        names.insert($0["name"]?.displayText ?? "").inserted
      }
      warning = warning ?? MissingNodesWarning.warning(page)
      let wanted = min(limit ?? .max, Int(page["total"]?.asInteger ?? 0))
      guard let token = page["next_page_token"]?.asString, !token.isEmpty,
        items.count < limit ?? .max
      else {
        if items.count < wanted {
          warning = warning ?? "some streams are not listed, because their order changed meanwhile"
        }
        return (Array(items.prefix(limit ?? .max)), page, warning)
      }
      query = query.filter { $0.name != "page_token" } + [("page_token", token)]
    }
  }

  /// A column of the statistics, in which lower bounds are marked with a plus sign.
  private static func column(_ title: String, _ cell: @escaping (JSONValue) -> String?) -> Column {
    Column(title) { stream in
      guard let stats = stream["stats"], let text = cell(stats) else { return "" }
      return stats["complete"] == false ? text + "+" : text
    }
  }

  /// "0", "0.1", "12.5", "1250"
  private static func rate(_ value: Double) -> String {
    let tenths = Int(min(max(value, 0), 1e15) * 10 + (value > 0 && value < 0.1 ? 1 : 0.5))
    return tenths == 0 || tenths >= 1000 ? "\((tenths + 5) / 10)" : "\(tenths / 10).\(tenths % 10)"
  }
}
