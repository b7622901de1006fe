// `millrace inspect DIR`: summarizes a data directory without modifying it.
import ArgumentParser
import Engine
import Glibc
import Wire

struct Inspect: ParsableCommand {
  static let configuration = CommandConfiguration(
    abstract:
      "Summarize a data directory: streams, shards, sizes, write-ahead logs and corruption.",
    discussion: """
      This command does not modify DIR. With a running server, the numbers come from the latest \
      checkpoints and are a few seconds old. If no server is running, the numbers also include \
      records that are still in the write-ahead logs. In that case, the command locks DIR, so a \
      server cannot start until the command finishes.

      The command reports only corruption that it can detect without reading every record: corrupt \
      write-ahead logs that would prevent the server from starting, missing or truncated files, \
      and unreadable databases. Use `millrace verify DIR` to check every record.

      Exit codes: 0 no corruption found; 1 corruption found; 2 DIR could not be inspected; 64 \
      invalid arguments.

      Examples:
        millrace inspect /var/lib/millrace
        millrace inspect --shards /var/lib/millrace
        millrace inspect --json /var/lib/millrace | jq '.streams[] | {name, bytes}'
      """)

  @Argument(help: "Data directory, as passed to `serve --data`.") var dir: String
  @Flag(help: "Print one line per shard instead of one per stream.") var shards = false
  @Flag(help: "Print the result as one JSON object. 64-bit numbers are encoded as strings.")
  var json = false

  func run() throws {
    let inspector = try StoreInspector.opened(dir)
    let inspection = inspector.inspect()
    Console.output(
      json
        ? InspectionJSON.text(inspection, of: dir)
        : InspectionText.text(inspection, of: dir, eachShard: shards))
    if inspection.isDamaged { throw InspectionExit.damaged }
  }
}

extension StoreInspector {
  /// Opens the directory, or prints the error and throws the exit code.
  static func opened(_ directory: String) throws -> StoreInspector {
    do throws(InspectionFailure) {
      return try StoreInspector(directory)
    } catch {
      Console.error("millrace: \(error)\n")
      throw InspectionExit.cannotLook
    }
  }
}

/// The failure exit codes of `inspect` and `verify`.
enum InspectionExit {
  static let damaged = ExitCode(1)
  static let cannotLook = ExitCode(2)
}

// MARK: - Inspection text
//
// Formats the results of `inspect` and `verify` as text.

enum InspectionText {
  static func text(_ inspection: StoreInspection, of directory: String, eachShard: Bool) -> String {
    var text = "\(directory): \(server(inspection.server))\n\n"
    var table = TextTable(["STREAM", "SHARD", "RECORDS", "FROM", "TO", "SIZE", "SEGMENTS", "LAST"])
    for stream in inspection.streams {
      if eachShard {
        for (index, shard) in stream.shards.enumerated() {
          table.add(row(stream.name, "\(index)", [shard]))
        }
      } else {
        table.add(row(stream.name, "\(stream.shards.count) total", stream.shards))
      }
    }
    for stray in inspection.strays { table.add(row("(deleted)", "id \(stray.id)", [stray])) }
    text += table.isEmpty ? "No streams.\n" : table.text
    if !inspection.subscriptions.isEmpty { text += "\n" + subscriptions(inspection).text }
    if !inspection.connectors.isEmpty { text += "\n" + connectors(inspection).text }
    let all =
      inspection.streams.flatMap(\.shards) + inspection.subscriptions.map(\.journal)
      + inspection.connectors.flatMap { [$0.journal, $0.log] } + inspection.strays
    let bytes = all.reduce(0) { $0 + $1.bytes }
    let subscribed =
      inspection.subscriptions.isEmpty
      ? "" : count(inspection.subscriptions.count, "subscription") + ", "
    let connected =
      inspection.connectors.isEmpty ? "" : count(inspection.connectors.count, "connector") + ", "
    text += """

      \(count(inspection.streams.count, "stream")), \(subscribed)\(connected)\
      \(count(all.count, "shard")), \
      \(count(all.reduce(0) { $0 + $1.records }, "record")), \
      \(ByteCount.readable(bytes)) in \
      \(count(all.reduce(0) { $0 + $1.segments }, "segment")) and logs


      """
    for lane in inspection.lanes {
      text += """
        lane \(lane.number): \(count(lane.shards, "shard")), \
        \(count(lane.logFiles, "log file")) of \(ByteCount.readable(lane.logBytes))
        """
      if let waiting = lane.waiting {
        text += """
          , \(count(waiting.frames, "batch", "batches")) (\(ByteCount.readable(waiting.bytes))) \
          not yet written to segments
          """
      }
      text += "\n"
    }
    text += "\n" + findings(inspection.findings, inspection.shardNames)
    if !inspection.isDamaged {
      text += "No corruption found. Run `millrace verify \(directory)` to check every record.\n"
    }
    return text
  }

  static func text(_ verification: StoreVerification, of directory: String) -> String {
    var text = "\(directory): \(server(verification.server))\n"
    text += """
      read \(count(verification.segments, "segment")), \
      \(count(verification.frames, "batch", "batches")), \
      \(count(verification.records, "record")), \
      \(ByteCount.readable(verification.bytes))
      """
    text +=
      verification.server == nil
      ? ", and \(count(verification.logFrames, "batch", "batches")) in write-ahead logs\n" : "\n"
    text += findings(verification.findings, verification.shardNames)
    let damages = verification.findings.count { $0.severity == .damage }
    text +=
      damages == 0
      ? verification.server == nil
        ? "No corruption found.\n"
        : "No corruption found. The write-ahead logs were skipped because a server is running.\n"
      : """
      Found corruption in \(count(damages, "location")). Check the disk (dmesg, smartctl). Then \
      restore the directory from a backup, or continue without the lost records. See \
      docs/troubleshooting.md#repair-corrupt-data.

      """
    return text
  }

  private static func server(_ holder: PosixDisk.Holder?) -> String {
    guard let holder else { return "no server is running" }
    return "a server is running" + (holder.process.map { " (process \($0))" } ?? "")
      + "; results are as of its latest checkpoints"
  }

  private static func row(_ stream: String, _ shard: String, _ shards: [StoreInspection.Shard])
    -> [String]
  {
    let one = shards.count == 1 ? shards.first : nil
    let last = shards.compactMap(\.lastTimestamp).max()
    return [
      stream, shard, "\(shards.reduce(0) { $0 + $1.records })",
      one.map { "\($0.earliest)" } ?? "", one.map { "\($0.tail)" } ?? "",
      ByteCount.readable(shards.reduce(0) { $0 + $1.bytes }),
      "\(shards.reduce(0) { $0 + $1.segments })", last.map(RFC3339.text) ?? "",
    ]
  }

  /// Lists each subscription's journal shard.
  private static func subscriptions(_ inspection: StoreInspection) -> TextTable {
    var table = TextTable(["SUBSCRIPTION", "STREAM", "FROM", "TO", "SIZE", "SEGMENTS", "LAST"])
    for subscription in inspection.subscriptions {
      let journal = subscription.journal
      table.add([
        subscription.name, subscription.stream, "\(journal.earliest)", "\(journal.tail)",
        ByteCount.readable(journal.bytes), "\(journal.segments)",
        journal.lastTimestamp.map(RFC3339.text) ?? "",
      ])
    }
    return table
  }

  /// Lists each connector's journal and log shards.
  private static func connectors(_ inspection: StoreInspection) -> TextTable {
    var table = TextTable(["CONNECTOR", "SHARD", "FROM", "TO", "SIZE", "SEGMENTS", "LAST"])
    for connector in inspection.connectors {
      for (part, shard) in [("checkpoints", connector.journal), ("log", connector.log)] {
        table.add([
          connector.name, part, "\(shard.earliest)", "\(shard.tail)",
          ByteCount.readable(shard.bytes), "\(shard.segments)",
          shard.lastTimestamp.map(RFC3339.text) ?? "",
        ])
      }
    }
    return table
  }

  private static func findings(
    _ findings: [StoreFinding], _ names: [ShardID: ShardName]
  ) -> String {
    var text = ""
    for finding in findings {
      text += "\(finding.severity.rawValue): \(finding.file)"
      text += finding.position.map { ", byte \($0)" } ?? ""
      text += ": \(finding.what)\n"
      for loss in finding.losses { text += "  lost: \(loss.words(names))\n" }
      for line in finding.mended.lines(names) { text += "  \(line)\n" }
    }
    return text
  }

  private static func count(_ count: Int, _ one: String, _ many: String? = nil) -> String {
    "\(count) " + (count == 1 ? one : many ?? one + "s")
  }
}

extension [RecordLoss] {
  /// Returns one line for each of the first 20 ranges.
  func lines(_ names: [ShardID: ShardName]) -> [String] {
    let linesMax = 20
    let lines = prefix(linesMax).map { $0.words(names) }
    return count > linesMax
      ? lines + [
        "and \(count - linesMax) more ranges; run `millrace verify --json` to list them all"
      ] : lines
  }
}

extension RecordLoss {
  /// A description such as "orders, shard 0 (id 7): records 100 to 219 (120 records, 14.2 KiB)".
  func words(_ names: [ShardID: ShardName]) -> String {
    let name: String? =
      switch names[shard] {
      case .shard(let stream, let index): "\(stream), shard \(index) (id \(shard))"
      case .journal(let subscription): "the journal of subscription \(subscription) (id \(shard))"
      case .checkpoints(let connector): "the checkpoints of connector \(connector) (id \(shard))"
      case .log(let connector): "the log of connector \(connector) (id \(shard))"
      case nil: nil
      }
    let count = offsets.upperBound.distance(from: offsets.lowerBound)
    let last = Offset(max(offsets.upperBound.rawValue, 1) - 1)
    return
      "\(name ?? "an orphaned shard (id \(shard))"): records \(offsets.lowerBound) to \(last) "
      + "(\(count) records, \(ByteCount.readable(bytes)))"
  }
}

extension ByteCount {
  /// Formats a size with about three significant digits.
  static func readable(_ bytes: Int) -> String {
    for (unit, scale) in [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)]
    where bytes >= scale {
      let tenths = bytes * 10 / scale
      return tenths >= 1000 ? "\(tenths / 10) \(unit)" : "\(tenths / 10).\(tenths % 10) \(unit)"
    }
    return "\(bytes) B"
  }
}

/// A table whose columns fit their longest cell. All but the first and last column are right-aligned.
struct TextTable {
  private let titles: [String]
  private var rows: [[String]] = []
  var isEmpty: Bool { rows.isEmpty }

  init(_ titles: [String]) { self.titles = titles }

  mutating func add(_ row: [String]) {
    precondition(row.count == titles.count, "a row has a cell for each column")
    rows.append(row)
  }

  var text: String {
    let widths = titles.indices.map { column in
      ([titles] + rows).map { $0[column].count }.max() ?? 0
    }
    return ([titles] + rows).map { row in
      let cells = row.enumerated().map { column, cell in
        let padding = String(repeating: " ", count: widths[column] - cell.count)
        let isLeft = column == 0 || column == row.count - 1
        return isLeft ? cell + padding : padding + cell
      }
      return cells.joined(separator: "  ").trimmedEnd + "\n"
    }.joined()
  }
}

extension String {
  fileprivate var trimmedEnd: Substring {
    self[..<(lastIndex { $0 != " " }.map { index(after: $0) } ?? startIndex)]
  }
}

// MARK: - Inspection JSON
//
// Formats the results of `inspect` and `verify` as JSON. As in the HTTP API, 64-bit numbers are decimal strings.

enum InspectionJSON {
  static func text(_ inspection: StoreInspection, of directory: String) -> String {
    let document: JSONValue = .members([
      "data": .string(directory),
      "server": server(inspection.server),
      "damaged": .bool(inspection.isDamaged),
      "streams": .array(inspection.streams.map(stream)),
      "subscriptions": .array(inspection.subscriptions.map(subscription)),
      "connectors": .array(inspection.connectors.map(connector)),
      "strays": .array(inspection.strays.map { shard($0, index: nil) }),
      "lanes": .array(inspection.lanes.map(lane)),
      "findings": .array(inspection.findings.map { finding($0, inspection.shardNames) }),
    ])
    return document.text() + "\n"
  }

  static func text(_ verification: StoreVerification, of directory: String) -> String {
    let document: JSONValue = .members([
      "data": .string(directory),
      "server": server(verification.server),
      "damaged": .bool(verification.isDamaged),
      "segments": .integer(Int64(verification.segments)),
      "batches": decimal(verification.frames),
      "records": decimal(verification.records),
      "bytes": decimal(verification.bytes),
      "log_batches": verification.server == nil ? decimal(verification.logFrames) : .null,
      "findings": .array(verification.findings.map { finding($0, verification.shardNames) }),
    ])
    return document.text() + "\n"
  }

  private static func decimal(_ number: some BinaryInteger) -> JSONValue { .string("\(number)") }
  private static func decimal(_ offset: Offset) -> JSONValue { .string("\(offset)") }

  /// Returns null if no server is running.
  private static func server(_ holder: PosixDisk.Holder?) -> JSONValue {
    guard let holder else { return .null }
    return .members(["process": holder.process.map { .integer(Int64($0)) } ?? .null])
  }

  private static func stream(_ stream: StoreInspection.Stream) -> JSONValue {
    .members([
      "name": .string(stream.name),
      "records": decimal(stream.shards.reduce(0) { $0 + $1.records }),
      "bytes": decimal(stream.shards.reduce(0) { $0 + $1.bytes }),
      "retention": .members([
        "age": stream.spec.retention.age.map { .string(DurationText.format($0)) } ?? .null,
        "bytes": stream.spec.retention.bytes.map { decimal($0) } ?? .null,
      ]),
      "shards": .array(stream.shards.enumerated().map { shard($1, index: $0) }),
    ])
  }

  private static func subscription(_ subscription: StoreInspection.Subscription) -> JSONValue {
    .members([
      "name": .string(subscription.name),
      "stream": .string(subscription.stream),
      "journal": shard(subscription.journal, index: nil),
    ])
  }

  private static func connector(_ connector: StoreInspection.Connector) -> JSONValue {
    .members([
      "name": .string(connector.name),
      "journal": shard(connector.journal, index: nil),
      "log": shard(connector.log, index: nil),
    ])
  }

  private static func shard(_ shard: StoreInspection.Shard, index: Int?) -> JSONValue {
    .members([
      "shard": index.map { .integer(Int64($0)) } ?? .null,
      "id": .string("\(shard.id)"),
      "earliest": decimal(shard.earliest),
      "tail": decimal(shard.tail),
      "records": decimal(shard.records),
      "bytes": decimal(shard.bytes),
      "segments": .integer(Int64(shard.segments)),
      "last_timestamp": shard.lastTimestamp.map { .string(RFC3339.text($0)) } ?? .null,
    ])
  }

  private static func lane(_ lane: StoreInspection.Lane) -> JSONValue {
    .members([
      "lane": .integer(Int64(lane.number)),
      "shards": .integer(Int64(lane.shards)),
      "log_files": .integer(Int64(lane.logFiles)),
      "log_bytes": decimal(lane.logBytes),
      "waiting_batches": lane.waiting.map { decimal($0.frames) } ?? .null,
      "waiting_bytes": lane.waiting.map { decimal($0.bytes) } ?? .null,
    ])
  }

  private static func finding(_ finding: StoreFinding, _ names: [ShardID: ShardName])
    -> JSONValue
  {
    .members([
      "severity": .string(finding.severity.rawValue),
      "file": .string(finding.file),
      "offset": finding.position.map { decimal($0) } ?? .null,
      "what": .string(finding.what),
      "lost": records(finding.losses, names),
      "mended": records(finding.mended, names),
    ])
  }

  private static func records(_ records: [RecordLoss], _ names: [ShardID: ShardName])
    -> JSONValue
  {
    .array(
      records.map { some in
        .members([
          "stream": names[some.shard]?.stream.map { .string($0) } ?? .null,
          "shard": names[some.shard]?.index.map { .integer(Int64($0)) } ?? .null,
          "subscription": names[some.shard]?.subscription.map { .string($0) } ?? .null,
          "connector": names[some.shard]?.connector.map { .string($0) } ?? .null,
          "shard_id": .string("\(some.shard)"),
          "from": decimal(some.offsets.lowerBound),
          "to": decimal(some.offsets.upperBound),
          "bytes": decimal(some.bytes),
        ])
      })
  }
}

// MARK: - Verify
//
// `millrace verify DIR`: reads an entire data directory and verifies every checksum.

struct Verify: ParsableCommand {
  static let configuration = CommandConfiguration(
    abstract: "Read all data in a data directory and verify every checksum.",
    discussion: """
      The command checks the segment files that store the records, the write-ahead logs, the \
      checkpoints and the catalog. It also checks that these are consistent with each other and \
      with the files on disk. For each corrupt region, it reports the file, the byte position and \
      the lost records. It does not modify DIR.

      With a running server, the command skips the write-ahead logs because they change \
      constantly; the server checks them at startup. All other data is checked as of the latest \
      checkpoints. If no server is running, the command locks DIR, so a server cannot start until \
      the command finishes. Segment index files are not checked, because the server validates them \
      and rebuilds them when necessary.

      An incomplete write at the end of a log after a crash is not corruption, because that write \
      was never acknowledged.

      Exit codes: 0 no corruption found; 1 corruption found; 2 DIR could not be inspected; 64 \
      invalid arguments.

      Examples:
        millrace verify /var/lib/millrace
        millrace verify --json --quiet /backup/millrace | jq '.findings'
      """)

  @Argument(help: "Data directory, as passed to `serve --data`.") var dir: String
  @Flag(help: "Print the result as one JSON object. 64-bit numbers are encoded as strings.")
  var json = false
  @Flag(name: .shortAndLong, help: "Do not print progress on standard error.") var quiet = false

  func run() throws {
    let inspector = try StoreInspector.opened(dir)
    var progress = Progress(isQuiet: quiet)
    let verification = inspector.verify { done, total in progress.show(done, total) }
    progress.end()
    Console.output(
      json
        ? InspectionJSON.text(verification, of: dir)
        : InspectionText.text(verification, of: dir))
    if verification.isDamaged { throw InspectionExit.damaged }
  }
}

/// Reports progress on standard error. It updates one line on a terminal, and otherwise prints a line every five
/// seconds.
struct Progress {
  private let isQuiet: Bool
  private let isTerminal = isatty(STDERR_FILENO) == 1
  private let clock = SystemTime()
  private let started: Duration
  private var last: Duration
  private var hasTold = false

  init(isQuiet: Bool) {
    self.isQuiet = isQuiet
    started = clock.monotonic
    last = started
  }

  /// - Parameter total: Nil if the total is unknown.
  mutating func show(_ done: Int, _ total: Int?) {
    let now = clock.monotonic
    guard !isQuiet, now - last >= (isTerminal ? .milliseconds(200) : .seconds(5)) else { return }
    last = now
    hasTold = true
    let text =
      total.map { total in
        let percent = total == 0 ? 100 : done * 100 / total
        return "\(percent) %, \(ByteCount.readable(done)) of \(ByteCount.readable(total))"
      } ?? ByteCount.readable(done)
    Console.error(isTerminal ? "\r\u{1b}[K\(text)" : "\(text)\n")
  }

  func end() {
    if hasTold, isTerminal { Console.error("\r\u{1b}[K") }
  }
}
