// Checks a database's source connector and its streams, and then creates or extends them.
import Wire

/// Only `apply` changes anything on the server.
struct CaptureSource {
  let name: String
  private let client: Client
  private let url: DatabaseURL
  /// The connector as it was before this command, if it existed.
  private(set) var existing: JSONValue?
  private var entityTag: String?
  /// The elements of the existing source's `streams` that it keeps.
  private(set) var routes: [JSONValue] = []
  /// The complete configuration, in which `****` stands for a stored secret.
  private(set) var config: JSONValue = [:]

  /// - Parameters:
  ///   - settings: Settings that take precedence over those of the URL and of an existing source.
  ///   - schemas: The PostgreSQL schemas to read in addition to those of an existing source.
  init(name: String, url: DatabaseURL, settings: JSONObject, schemas: [String], _ client: Client)
    throws(CommandError)
  {
    (self.name, self.url, self.client) = (name, url, client)
    var base: JSONValue = ["follow": true]
    if let response = try find(ClientRequest.path("connectors", name)) {
      let connector = try client.parsed(response)
      try requireSameDatabase(connector)
      try Self.requireNotPaused(connector)
      (existing, entityTag, base) = (connector, response["etag"], connector["config"] ?? [:])
      routes = connector["streams"]?.asArray ?? []
    } else if url.system == .postgres {
      let suffix = name.lowercased().map { $0.isLetter || $0.isNumber ? String($0) : "_" }.joined()
      let slot = String("millrace_\(suffix)".prefix(63))
      base = base.merging(adding: ["replication": ["method": "cdc", "slot": .string(slot)]])
    }
    if url.system == .postgres {
      var all: [JSONValue] = existing == nil ? [] : base["schemas"]?.asArray ?? ["public"]
      for schema in schemas where !all.contains(.string(schema)) { all.append(.string(schema)) }
      if !all.isEmpty { base = base.merging(adding: ["schemas": .array(all)]) }
    }
    config = base.merging(adding: url.config).merging(adding: settings)
    guard config.at("replication.method") != "cursor" else {
      throw CommandError("the source \"\(name)\" must use the replication method cdc, not cursor")
    }
    if existing == nil { try requireOwnSlot() }
  }

  static func requireNotPaused(_ connector: JSONValue) throws(CommandError) {
    guard connector["desired_state"] == "paused", let name = connector["name"]?.asString else {
      return
    }
    throw CommandError(
      "the source \"\(name)\" is paused", hint: "Run `millrace connectors resume \(name)`.")
  }

  /// Runs the source's check, and returns its description of the server and its warnings about individual tables.
  func check() throws(CommandError) -> (findings: String?, warnings: [String]) {
    let result = try run("check")
    let message = result["message"]?.asString ?? ""
    guard result["status"] == "succeeded" else {
      throw CommandError(
        "the database cannot be captured: \(message)",
        hint: "Nothing was changed. Correct this, and run the command again.")
    }
    let lines = message.split(separator: "\n").map(String.init)
    guard let first = lines.first, first.hasPrefix("Connected to ") else { return (nil, lines) }
    return (first, Array(lines.dropFirst()))
  }

  func discover() throws(CommandError) -> [JSONValue] {
    try run("discover")["streams"]?.asArray ?? []
  }

  /// A source fails as long as one of its tables is missing.
  mutating func removeRoutes(missingFrom offered: [JSONValue], isAllowed: Bool) throws(CommandError)
  {
    let missing = routes.filter { !offered.contains(where: CapturedTable($0).matches) }
    guard !missing.isEmpty else { return }
    let titles = missing.map { CapturedTable($0).title }.joined(separator: ", ")
    guard isAllowed else {
      throw CommandError(
        "the source \"\(name)\" reads tables that no longer exist or cannot be read: \(titles)",
        hint: "Nothing was changed. Restore them, or add --prune to stop capturing them.")
    }
    routes.removeAll(where: missing.contains)
    Messages.warning("the streams of these tables remain, but get no more changes: \(titles)")
  }

  /// Returns the streams that have to be created.
  /// - Throws: if a snapshot would overwrite other data, unless `replacing` permits that.
  func missingStreams(for tables: [CapturedTable], replacing: Bool) throws(CommandError) -> [String]
  {
    var missing: [String] = []
    for table in tables {
      let stream = try find(ClientRequest.path("streams", table.stream))
      let isTable = stream.flatMap { JSONValue.parsing($0.body) }?["table"] == true
      if !table.isNew {
        guard isTable, routes.first(where: table.matches)?["sync_mode"] != "full_refresh" else {
          throw CommandError(
            "the source \"\(name)\" already reads \(table.title), but its stream "
              + "\"\(table.stream)\" is missing, is not a table, or uses full refresh",
            hint: "See `millrace connectors show \(name)`, or create another source with --name.")
        }
      } else if stream == nil {
        missing.append(table.stream)
      } else {
        try requireUnused(table.stream, isTable: isTable, replacing: replacing)
      }
    }
    return missing
  }

  /// Creates the streams, and creates or updates the source. After a failure, it deletes the new streams again.
  func apply(_ tables: [CapturedTable], creating streams: [String]) throws(CommandError) {
    var created: [String] = []
    do throws(CommandError) {
      for stream in streams {
        let response = try client.send(
          ClientRequest("PUT", ClientRequest.path("streams", stream), json: ["table": true]))
        if response.status == 201 { created.append(stream) }
      }
      try save(adding: tables.filter(\.isNew))
    } catch {
      // The server keeps a stream that the source uses. A later run reuses any stream that is left.
      for stream in created {
        _ = try? client.sendConcurrently([
          ClientRequest("DELETE", ClientRequest.path("streams", stream))
        ])
      }
      throw error
    }
  }

  private func save(adding tables: [CapturedTable]) throws(CommandError) {
    let added = tables.map {
      JSONValue.object($0.fields).merging(adding: [
        "stream": .string($0.stream), "sync_mode": "incremental",
      ])
    }
    var body: JSONObject = ["config": config, "streams": .array(routes + added)]
    if existing == nil { body["type"] = .string(url.system.sourceType) }
    var request = ClientRequest(
      existing == nil ? "PUT" : "PATCH", ClientRequest.path("connectors", name), json: .object(body)
    )
    if let entityTag { request.headers.append(("if-match", entityTag)) }
    request.timeout = .seconds(300)
    let saved = try client.json(request)
    // The check has passed, so the cause of an earlier failure may be gone.
    guard existing != nil, saved["state"] == "failed" || saved["state"] == "backoff" else { return }
    _ = try client.send(
      ClientRequest("POST", ClientRequest.path("connectors", name + ":restart"), isIdempotent: true)
    )
  }

  private func run(_ action: String) throws(CommandError) -> JSONValue {
    let type = url.system.sourceType
    var body: JSONObject = ["config": config]
    if existing != nil { body["connector"] = .string(name) }
    var request = ClientRequest(
      "POST", ClientRequest.path("connector_types", "\(type):\(action)"), json: .object(body),
      isIdempotent: true)
    request.timeout = .seconds(300)
    do throws(CommandError) {
      return try client.json(request)
    } catch {
      guard error.problem?.code == "connector_type_not_found" else { throw error }
      throw CommandError(
        "the connector type \(type) is not installed on the server",
        hint: "Run `millrace connectors install \(type)` on the server's machine, and try again. "
          + "If the server was started with --connectors DIRECTORY, add the same option.",
        code: ExitCodes.absent)
    }
  }

  /// Returns nil if the resource does not exist.
  private func find(_ path: String) throws(CommandError) -> Response? {
    do throws(CommandError) {
      return try client.send(ClientRequest("GET", path))
    } catch {
      guard error.problem?.status == 404 else { throw error }
      return nil
    }
  }

  private func requireSameDatabase(_ connector: JSONValue) throws(CommandError) {
    guard connector["type"]?.asString == url.system.sourceType,
      url.hasSameServer(as: connector["config"] ?? .null),
      connector.at("config.database")?.asString == url.database
    else {
      throw CommandError(
        "the connector \"\(name)\" already exists, and does not read this host and database",
        hint: "Nothing was changed. Choose another name for the source with --name.")
    }
  }

  /// Two sources that share a replication slot would each miss changes.
  private func requireOwnSlot() throws(CommandError) {
    guard url.system == .postgres else { return }
    let slot = Self.slot(in: config)
    for other in try client.list(ClientRequest.path("connectors")) {
      guard other["type"]?.asString == url.system.sourceType, let settings = other["config"],
        url.hasSameServer(as: settings), Self.slot(in: settings) == slot
      else { continue }
      throw CommandError(
        "the source \"\(other["name"]?.displayText ?? "")\" already uses the replication "
          + "slot \(slot)",
        hint: "Nothing was changed. Choose another name for the source with --name.")
    }
  }

  private static func slot(in config: JSONValue) -> String {
    config.at("replication.slot")?.asString ?? "millrace"
  }

  private func requireUnused(_ stream: String, isTable: Bool, replacing: Bool) throws(CommandError)
  {
    let hint = "Nothing was changed. Choose other names with --prefix or TABLE=STREAM."
    guard isTable else {
      throw CommandError("the stream \"\(stream)\" already exists, and is not a table", hint: hint)
    }
    let users = try client.list(ClientRequest.path("streams", stream, "resources"))
    if let writer = users.first(where: { $0["access"]?.asArray?.contains("write") == true }) {
      let title = ["type", "name"].map { writer[$0]?.displayText ?? "" }.joined(separator: " ")
      throw CommandError("the table \"\(stream)\" is already written by the \(title)", hint: hint)
    }
    let shards = try client.list(ClientRequest.path("streams", stream, "shards"))
    guard replacing || shards.allSatisfy({ $0["tail"] == "0" }) else {
      throw CommandError(
        "the table \"\(stream)\" already has other data",
        hint: hint + " To replace its rows with those of the database, add --replace.")
    }
  }
}
