// Shared flags, request bodies and output for the commands that manage resources.
import ArgumentParser
import Glibc
import Wire

/// The flags of a command that prints a server's response.
struct ResponseOptions: ParsableArguments {
  @Flag(help: "Print the server's response as JSON.") var json = false
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func client() throws(CommandError) -> Client { Client(try serverOptions.server()) }
}

/// Lets scripts pass `--json` to a command that has no other format.
struct JSONOnlyOptions: ParsableArguments {
  @Flag(help: "Print JSON, which is also the default.") var json = false
}

/// Sets API fields that have no flag of their own.
struct SettingOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Additional API fields as a JSON object. Use @PATH to read a file, or @- to read standard \
      input.
      """,
      valueName: "JSON"))
  var settings: String?

  /// Returns the request body. Fields from flags override those in `--settings`.
  func merged(_ flags: JSONObject) throws(CommandError) -> JSONValue {
    let given = try settings.map { text throws(CommandError) in try Self.object(text, "--settings")
    }
    return (given ?? [:]).merging(adding: flags)
  }

  /// Parses a JSON object that is given directly, as `@PATH`, or as `@-` for standard input.
  static func object(_ text: String, _ flag: String) throws(CommandError) -> JSONValue {
    var text = text
    if text.hasPrefix("@") {
      let path = text == "@-" ? "/dev/stdin" : String(text.dropFirst())
      do throws(FileFault) {
        text = String(decoding: try SmallFile.read(path, bytesMax: 16 << 20), as: UTF8.self)
      } catch {
        throw CommandError(
          "\(flag): cannot read \(path): \(error.displayText)", code: ExitCodes.noInput)
      }
    }
    do throws(JSONFault) {
      let value = try JSONValue.parse(text)
      if value.asObject != nil { return value }
    } catch {
      throw CommandError("\(flag): \(error)", code: ExitCodes.usage)
    }
    throw CommandError(
      "\(flag) must be a JSON object, such as '{\"labels\":{}}'", code: ExitCodes.usage)
  }
}

extension JSONValue {
  /// Merges `extra` recursively. Unlike in a merge patch, a null is kept, so that it reaches the server.
  func merging(adding extra: JSONObject) -> JSONValue {
    var members = asObject ?? JSONObject()
    for (name, value) in extra {
      if let inner = value.asObject, let before = members[name], before.asObject != nil {
        members[name] = before.merging(adding: inner)
      } else {
        members[name] = value
      }
    }
    return .object(members)
  }
}

/// A table column and the function that computes its cells.
struct Column {
  var title: String
  var cell: (JSONValue) -> String

  /// - Parameter path: a dotted path such as `retention.age`.
  init(_ title: String, _ path: String) {
    self.init(title) { $0.at(path)?.displayText ?? "" }
  }

  init(_ title: String, cell: @escaping (JSONValue) -> String) {
    self.title = title
    self.cell = cell
  }

  static func write(_ items: [JSONValue], _ columns: [Column]) {
    var table = Table(columns.map(\.title))
    for item in items { table.add(columns.map { $0.cell(item) }) }
    table.write()
  }
}

extension ResponseOptions {
  /// Prints all pages of a list as a table or, with `--json`, as a single page.
  func list(
    _ path: String, query: [(name: String, value: String?)] = [], _ columns: [Column],
    none: String,
    details: (inout Statistics, [JSONValue]) throws(CommandError) -> [JSONValue] = { $1 }
  ) throws(CommandError) {
    let given = query.compactMap { name, value in value.map { (name: name, value: $0) } }
    let client = try client()
    var statistics = Statistics(client)
    let items = try details(&statistics, try client.list(path, query: given))
    defer { if let warning = statistics.warning { Messages.warning(warning) } }
    if json { return write(["items": .array(items), "next_page_token": nil]) }
    guard !items.isEmpty else { return Terminal.error.write("\(none)\n") }
    Column.write(items, columns)
  }

  /// Prints a document as JSON, or with one line for each field.
  func write(_ document: JSONValue) {
    if json { return Terminal.output.write(json: Array(document.text().utf8)) }
    Terminal.output.write(fields: Self.fields(document))
  }

  /// Sends a request and prints each field of the response.
  func show(_ request: ClientRequest, none: String = "There are no results.") throws(CommandError) {
    let client = try client()
    let response = try client.send(request)
    try show(response, client, none: none)
  }

  func show(_ response: Response, _ client: Client, none: String) throws(CommandError) {
    guard !response.body.isEmpty else { return }
    if json { return Terminal.output.write(json: response.body) }
    let document = try client.parsed(response)
    if let items = document["items"]?.asArray, document.asObject?.count == 1 {
      return Self.show(items, none: none)
    }
    Terminal.output.write(fields: Self.fields(document))
  }

  /// Applies a merge patch to a resource and shows the result.
  func change(
    _ path: String, _ patch: JSONValue, query: [(name: String, value: String)] = [],
    timeout: Duration = .seconds(60)
  ) throws(CommandError) {
    if patch == [:] { Messages.warning("no setting was given, so nothing is changed") }
    var request = ClientRequest("PATCH", path, json: patch, isIdempotent: true)
    (request.query, request.timeout) = (query, timeout)
    try show(request)
  }

  /// Makes the server call a webhook, shows the attempt, and fails if the endpoint did.
  func showAttempt(_ path: String) throws(CommandError) {
    let client = try client()
    let response = try client.send(ClientRequest("POST", path))
    try show(response, client, none: "")
    let attempt = try client.parsed(response)
    guard attempt["status"] == "failed" else { return }
    throw CommandError(
      "the webhook request failed: \(attempt["error"]?.displayText ?? "no reason given")")
  }

  /// Prints a table with one column for each member of the first item.
  private static func show(_ items: [JSONValue], none: String) {
    guard let names = items.first?.asObject?.names else {
      return Terminal.error.write("\(none)\n")
    }
    var table = Table(names.map { $0.uppercased() })
    for item in items { table.add(names.map { item[$0]?.displayText ?? "" }) }
    table.write()
  }

  /// Flattens a document into dotted names and values. Arrays of objects are flattened by index.
  private static func fields(_ value: JSONValue, _ path: String = "") -> [(
    name: String, value: String
  )] {
    let prefix = path.isEmpty ? "" : path + "."
    switch value {
    case .object(let object) where !object.isEmpty:
      return object.flatMap { fields($0.value, prefix + $0.name) }
    case .array(let elements) where elements.contains { $0.asObject != nil }:
      return elements.enumerated().flatMap { fields($0.element, prefix + String($0.offset)) }
    default: return [(path, value.displayText)]
    }
  }
}

/// A `NAME=VALUE` argument, such as a label or a header.
struct NameValue: ExpressibleByArgument {
  var name: String
  var value: String

  init?(argument: String) {
    guard let sign = argument.firstIndex(of: "="), sign > argument.startIndex else { return nil }
    name = String(argument[..<sign])
    value = String(argument[argument.index(after: sign)...])
  }

  /// - Parameter isChange: whether an empty value removes the field.
  static func object(_ pairs: [NameValue], isChange: Bool) -> JSONValue {
    var object = JSONObject()
    for pair in pairs {
      object[pair.name] = isChange && pair.value.isEmpty ? .some(.null) : .string(pair.value)
    }
    return .object(object)
  }
}
