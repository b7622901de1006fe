// Chooses the database tables to capture, and the name of the stream for each. The console has the same rules.
import Wire

/// A table of the database, and the stream that holds its rows.
struct CapturedTable {
  var name: String
  var namespace: String?
  var stream = ""
  /// Whether the source does not read the table yet.
  var isNew = true

  /// - Parameter entry: A discovered stream, an element of a source's `streams`, or a stream descriptor.
  init(_ entry: JSONValue) {
    name = entry["name"]?.asString ?? ""
    namespace = entry["namespace"]?.asString
  }

  var title: String { namespace.map { "\($0).\(name)" } ?? name }

  var fields: JSONObject {
    ["name": .string(name), "namespace": namespace.map(JSONValue.string) ?? .null]
  }

  func matches(_ entry: JSONValue) -> Bool {
    entry["name"]?.asString == name && (entry["namespace"]?.asString ?? namespace) == namespace
  }
}

/// A `TABLE`, `SCHEMA.TABLE` or `TABLE=STREAM` argument.
struct TableArgument {
  var schema: String?
  var name: String
  var stream: String?

  init(_ text: String, hasSchemas: Bool) {
    let (table, stream) = DatabaseURL.split(text[...], at: "=")
    let (first, second) = hasSchemas ? DatabaseURL.split(table, at: ".") : (table, nil)
    schema = second == nil ? nil : String(first)
    name = String(second ?? first)
    self.stream = stream.map { String($0) }
  }
}

struct CapturePlan {
  private(set) var tables: [CapturedTable] = []
  /// The tables that cannot be captured. A table that an argument names causes an error instead.
  private(set) var skipped: [(table: CapturedTable, reason: String)] = []

  /// - Parameters:
  ///   - offered: The streams that the source has discovered.
  ///   - routes: The `streams` of the source, if it exists. Their tables keep their streams.
  ///   - defaultNamespace: The namespace that stream names omit.
  init(
    _ arguments: [TableArgument], offered: [JSONValue], routes: [JSONValue], prefix: String,
    defaultNamespace: String
  ) throws(CommandError) {
    var chosen: [(entry: JSONValue, stream: String?)] =
      arguments.isEmpty ? offered.map { ($0, nil) } : []
    for argument in arguments {
      chosen.append((try Self.find(argument, in: offered, defaultNamespace), argument.stream))
    }
    var owners: [String: String] = [:]
    for route in routes { owners[route["stream"]?.displayText ?? ""] = CapturedTable(route).title }
    for (entry, stream) in chosen {
      var table = CapturedTable(entry)
      if let reason = Self.obstacle(in: entry) {
        guard arguments.isEmpty else {
          throw CommandError("the table \(table.title) cannot be captured. \(reason)")
        }
        skipped.append((table, reason))
        continue
      }
      guard !tables.contains(where: { $0.matches(entry) }) else {
        throw CommandError("the table \(table.title) is named twice", code: ExitCodes.usage)
      }
      if let current = routes.first(where: table.matches)?["stream"]?.asString {
        guard stream == nil || stream == current else {
          throw CommandError("the table \(table.title) is already captured as \"\(current)\"")
        }
        (table.stream, table.isNew) = (current, false)
      } else {
        let base =
          table.namespace == defaultNamespace ? table.name : table.title.replacing(".", with: "_")
        table.stream = stream ?? Self.resourceName(prefix + base)
        try Self.checkName(of: table, owner: owners.updateValue(table.title, forKey: table.stream))
      }
      tables.append(table)
    }
  }

  /// Replaces each character that a name cannot have with `_`, and adds `t` before a leading punctuation mark.
  static func resourceName(_ text: String) -> String {
    let name = text.unicodeScalars.map { ResourceName.isValid("t\($0)") ? String($0) : "_" }
      .joined()
    return ResourceName.isValid(String(name.prefix(1))) ? name : "t" + name
  }

  private static func find(
    _ argument: TableArgument, in offered: [JSONValue], _ defaultNamespace: String
  ) throws(CommandError) -> JSONValue {
    let found = offered.filter {
      $0["name"]?.asString == argument.name
        && (argument.schema == nil || $0["namespace"]?.asString == argument.schema)
    }
    if found.count == 1 { return found[0] }
    if let entry = found.first(where: { $0["namespace"]?.asString == defaultNamespace }) {
      return entry
    }
    guard found.isEmpty else {
      throw CommandError(
        "several schemas have a table \"\(argument.name)\"", hint: "Write it as SCHEMA.TABLE.")
    }
    let names = offered.prefix(20).map { CapturedTable($0).title }.joined(separator: ", ")
    throw CommandError(
      "the table \"\(argument.name)\" does not exist, or the database user may not read it",
      hint: offered.isEmpty ? nil : "The user can read \(names)\(offered.count > 20 ? ", …" : ".")",
      code: ExitCodes.absent)
  }

  private static func obstacle(in entry: JSONValue) -> String? {
    if let reason = entry.at("millrace.obstacle")?.asString { return reason }
    if entry["source_defined_primary_key"]?.asArray?.isEmpty != false {
      return
        "It has no primary key, or only a deferrable one. Add a primary key, and capture it again."
    }
    guard entry["supported_sync_modes"]?.asArray?.contains("incremental") != true else {
      return nil
    }
    return "The database does not log all of its changes. See the source's README."
  }

  private static func checkName(of table: CapturedTable, owner: String?) throws(CommandError) {
    guard ResourceName.isValid(table.stream) else {
      throw CommandError(
        "\"\(table.stream)\" is not a valid stream name", hint: ResourceName.rule,
        code: ExitCodes.usage)
    }
    guard let owner else { return }
    throw CommandError(
      "the tables \(owner) and \(table.title) would both use the stream \"\(table.stream)\"",
      hint: "Capture one of them with the argument TABLE=STREAM. Later runs keep that name.")
  }
}
