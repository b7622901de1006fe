// The summary that `show` prints in a terminal.
import Wire

/// Omits only empty fields, zero counters and known internals, so a field that a newer server adds is shown.
enum ResourceSummary {
  private static let leading = [
    "health", "state", "last_error", "warnings", "table", "rows", "lag", "records", "bytes",
  ]
  private static let acronyms: Set<Substring> = ["id", "sql", "tls", "ttl", "url"]
  private static let hidden: Set = [
    "name", "id", "incarnation", "stream_incarnation", "desired_state", "status.shards",
    "status.backlog.records",
  ]
  /// The fields for which null is a setting.
  private static let nullTexts = ["retention.age": "forever", "expires_at": "never", "tier": "off"]

  static func write(_ resource: JSONValue, title: String) {
    let members = resource.asObject ?? JSONObject()
    let names = leading + members.names.filter { !leading.contains($0) }
    let output = Terminal.output
    output.write(output.coloured(output.escaped(title), .bold) + "\n")
    output.write(fields: names.flatMap { name in members[name].map { rows($0, name) } ?? [] })
    output.write(output.coloured("Use --all or --json to see every field.", .dim) + "\n")
  }

  private static func rows(_ value: JSONValue, _ path: String) -> [(name: String, value: String)] {
    if hidden.contains(path) { return [] }
    switch value {
    case .object(let object) where !["labels", "config", "delivery.headers"].contains(path):
      return object.flatMap { rows($0.value, "\(path).\($0.name)") }
    case .array(let columns) where path == "columns" && columns.first?["name"] != nil:
      let lines = columns.map {
        "\($0["name"]?.displayText ?? "") \($0["type"]?.displayText ?? "")"
      }
      return rows(.string(lines.joined(separator: "\n")), path)
    case .array(let stages) where path == "stages":
      return stages.enumerated().flatMap { index, stage in
        let size = Readable.count(Int(stage["rows"]?.asInteger ?? 0), "row")
        return rows(.string("\(size)\n\(stage["sql"]?.displayText ?? "")"), "stage.\(index + 1)")
      }
    case .array(let elements) where elements.contains { $0.asObject != nil }:
      return elements.enumerated().flatMap { rows($0.element, "\(path).\($0.offset + 1)") }
    default:
      let words = path.split(separator: ".").drop { $0 == "status" || $0 == "counts" }
        .flatMap { $0.split(separator: "_") }
        .map { acronyms.contains($0) ? $0.uppercased() : String($0) }
      let label = words.isEmpty ? path : words.joined(separator: " ")
      let lines = text(value, path).split(whereSeparator: \.isNewline)
      return lines.enumerated().map { index, line in
        (index > 0 ? "" : "  \(label.prefix(1).uppercased())\(label.dropFirst())", String(line))
      }
    }
  }

  private static func text(_ value: JSONValue, _ path: String) -> String {
    if value == .null { return nullTexts[path] ?? "" }
    if path.hasSuffix("_at"), let time = value.asString.flatMap(RFC3339.parse) {
      let age = Clock.today.milliseconds - time.milliseconds
      let distance = Readable.time(.milliseconds(abs(age)))
      return "\(value.displayText) (\(age < 0 ? "in \(distance)" : "\(distance) ago"))"
    }
    guard let count = value.asCount else { return value.displayText }
    if path.hasSuffix("bytes") { return Readable.bytes(count) }
    let isCounter =
      path.contains("counts.") || path.contains("records_") || path.contains("_records")
    if isCounter, count == 0 { return "" }
    let isCount = isCounter || ["lag", "records", "rows", "state_rows"].contains(path)
    return isCount ? Readable.number(count) : value.displayText
  }
}
