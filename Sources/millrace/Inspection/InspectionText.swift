// Formats the results of `inspect` and `verify` as text.
import Engine
import Wire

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
    if !inspection.tiers.isEmpty { text += "\n" + tiers(inspection).text }
    if !inspection.subscriptions.isEmpty { text += "\n" + subscriptions(inspection).text }
    if !inspection.connectors.isEmpty { text += "\n" + connectors(inspection).text }
    if !inspection.queries.isEmpty { text += "\n" + queries(inspection).text }
    if let format = inspection.format {
      let note =
        format < StoreFormat.latest ? " A server of this version migrates it at startup." : ""
      text += "\nThe store has format \(format).\(note)\n"
    }
    let all =
      inspection.streams.flatMap(\.shards) + inspection.subscriptions.map(\.journal)
      + inspection.connectors.flatMap { [$0.journal, $0.log] } + inspection.strays
      + inspection.queries.map(\.journal)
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
    if let (objects, bytes) = verification.bucket {
      text += "verified \(count(objects, "object")), \(ByteCount.readable(bytes)) in the bucket\n"
    } else if verification.tieredRecords > 0 {
      text +=
        "The bucket was NOT checked. It holds \(count(verification.tieredRecords, "record")); "
      text += "to check them, pass the server's --tier-url and credentials.\n"
    }
    text += findings(verification.findings, verification.shardNames)
    return text + conclusion(of: verification)
  }

  private static func conclusion(of verification: StoreVerification) -> String {
    let damages = verification.findings.filter { $0.severity == .damage }
    guard !damages.isEmpty else {
      return verification.server == nil
        ? "No corruption found.\n"
        : "No corruption found. The write-ahead logs were skipped because a server is running.\n"
    }
    var text = "Found corruption in \(count(damages.count, "location")). "
    if damages.contains(where: { !$0.isInBucket }) {
      text += """
        Check the disk (dmesg, smartctl). Then restore the directory from a backup, or continue \
        without the lost records.\u{20}
        """
    }
    if damages.contains(where: \.isInBucket) {
      text += """
        Check --tier-url, the bucket's lifecycle rules, and whether this directory is older than \
        --tier-delete-after. Then put the objects back, or trim their records.\u{20}
        """
    }
    return text + "See docs/troubleshooting.md#repair-corrupt-data.\n"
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

  /// Lists the uploaded records of each shard, of which the newest may also be local.
  private static func tiers(_ inspection: StoreInspection) -> TextTable {
    var table = TextTable(["IN THE BUCKET", "SHARD", "FROM", "TO", "SIZE", "COMPRESSED", "LAST"])
    for stream in inspection.streams {
      for (index, shard) in stream.shards.enumerated() {
        guard let entry = inspection.tiers[shard.id] else { continue }
        table.add([
          stream.name, "\(index)", "\(entry.earliest)", "\(entry.end)",
          ByteCount.readable(entry.bytes), ByteCount.readable(entry.storedBytes),
          entry.earliest < entry.end ? RFC3339.text(entry.lastTime) : "",
        ])
      }
    }
    return table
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

  /// Lists the journal of each continuous query and view.
  private static func queries(_ inspection: StoreInspection) -> TextTable {
    var table = TextTable(["QUERY OR VIEW", "KIND", "FROM", "TO", "SIZE", "SEGMENTS", "LAST"])
    for query in inspection.queries {
      let shard = query.journal
      table.add([
        query.name, query.kind.rawValue, "\(shard.earliest)", "\(shard.tail)",
        ByteCount.readable(shard.bytes), "\(shard.segments)",
        shard.lastTimestamp.map(RFC3339.text) ?? "",
      ])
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
      case .query(let kind, let name): "the journal of \(kind.rawValue) \(name) (id \(shard))"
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
