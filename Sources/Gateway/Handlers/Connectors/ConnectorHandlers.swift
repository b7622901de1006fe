// Handles the routes that create, list, change, control and delete connectors.
import Engine
import IO
import NIOCore
import Wire

enum ConnectorHandlers {
  // MARK: One connector

  static func ensure(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    try request.withDocument(ConnectorParser.fields) { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      try request.connectors().ensure(
        name, fields, createOnly: createOnly, at: request.runLocation, reply: responder(request))
    }
  }

  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.connectors().show(connector, at: request.runLocation, reply: responder(request))
  }

  static func change(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.withDocument(
      types: Request.patchTypes, ConnectorParser.fields
    ) { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      let revision = try request.expectedRevision(of: connector.version, .connector)
      try request.connectors().change(
        connector, fields, ifRevision: revision, at: request.runLocation, reply: responder(request))
    }
  }

  static func delete(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    let revision = try request.expectedRevision(of: connector.version, .connector)
    let confined = request.confined
    request.engine.deleteConnector(connector.name, ifRevision: revision, on: request.executor) {
      switch $0 {
      case .success: confined.value.respond(204, Headers(), nil)
      case .failure(let error): confined.value.fail(Problem(error, of: .connector))
      }
    }
  }

  static func pause(_ request: Request) throws(Problem) { try command(.pause, request) }
  static func resume(_ request: Request) throws(Problem) { try command(.resume, request) }
  static func restart(_ request: Request) throws(Problem) { try command(.restart, request) }
  static func reset(_ request: Request) throws(Problem) { try command(.reset, request) }

  private static func command(
    _ command: Connectors.Command, _ request: Request
  ) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.requireNoFields()
    try request.connectors().command(
      command, connector, at: request.runLocation, reply: responder(request))
  }

  /// Returns a callback that responds with the connector's settings and status.
  private static func responder(_ request: Request) -> Connectors.Reply<Connectors.Shown> {
    let confined = request.confined
    return { result in
      let request = confined.value
      let shown: Connectors.Shown
      switch result {
      case .failure(let error): return request.fail(Problem(error))
      case .success(let success): shown = success
      }
      withView(of: shown.connector, request) { request, view in
        let name = shown.connector.name
        let tag = EntityTags.tag(of: shown.connector.version)
        var headers = [("etag", tag), ("cache-control", "no-store")]
        if shown.isNew { headers.append(("location", "/v1/connectors/\(name)")) }
        request.respondJSON(shown.isNew ? 201 : 200, headers: headers, bytesHint: 1024) {
          request.document(shown, view).write(into: &$0)
        }
      }
    }
  }

  private static func withView(
    of connector: Connector, _ request: Request,
    _ body: @escaping @Sendable (Request, ConnectorView?) -> Void
  ) {
    let confined = request.confined
    guard let connectors = request.loop.gateway.attachedConnectors else {
      return body(request, nil)
    }
    connectors.view(of: connector) { view in
      confined.executor.run { body(confined.value, view) }
    }
  }

  /// `GET /v1/connectors/{connector}/state`: returns the checkpoint from which the connector resumes.
  static func state(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    let confined = request.confined
    try request.connectors().checkpoint(of: connector, on: request.executor) { result in
      let request = confined.value
      switch result {
      case .failure(let error): request.fail(Problem(error))
      case .success(let checkpoint):
        request.respondJSON(headers: [("cache-control", "no-store")]) { buffer in
          buffer.writeStaticString("{\"checkpoint\":")
          buffer.writeImmutableBuffer(checkpoint ?? ByteBuffer(string: "null"))
          buffer.writeStaticString("}")
        }
      }
    }
  }

  // MARK: Listing

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(query)
    guard page.after.map(ResourceName.isValid) ?? true else { throw Page.invalidToken }
    let found = request.engine.connectors(
      prefix: query["prefix"] ?? "", after: page.after, limit: page.size + 1)
    let listing = Listing(
      Array(found.prefix(page.size)), page,
      next: found.count > page.size ? found[page.size - 1].name : nil)
    listing.proceed(request, try request.connectors())
  }

  /// Collects the documents of a page one at a time, because each connector runs on its own executor.
  private final class Listing {
    private let connectors: [Connector]
    private let page: Page
    private let next: String?
    private var documents: [JSONValue] = []

    init(_ connectors: [Connector], _ page: Page, next: String?) {
      self.connectors = connectors
      self.page = page
      self.next = next
    }

    func proceed(_ request: Request, _ source: Connectors) {
      guard documents.count < connectors.count else {
        return request.respondJSON(headers: [("cache-control", "no-store")]) { buffer in
          page.write(documents, next: next, into: &buffer) { $0.write(into: &$1) }
        }
      }
      let connector = connectors[documents.count]
      let listing = Confined(self, to: request.executor)
      let confined = request.confined
      source.show(connector, at: request.runLocation) { result in
        guard case .success(let shown) = result else {
          if case .failure(let error) = result { confined.value.fail(Problem(error)) }
          return
        }
        withView(of: connector, confined.value) { request, view in
          listing.value.documents.append(request.document(shown, view))
          listing.value.proceed(request, source)
        }
      }
    }
  }
}

extension Request {
  /// Checks that the client may access the streams that it assigns to the connector.
  /// - Throws: `forbidden`.
  fileprivate func requireStreams(of fields: ConnectorFields) throws(Problem) {
    if case .set(let streams) = fields.streams {
      for stream in streams { try require(.appendToStreams, on: stream.stream) }
    }
    if case .set(let stream) = fields.stream { try require(.readStreams, on: stream) }
  }

  fileprivate func document(_ shown: Connectors.Shown, _ view: ConnectorView?) -> JSONValue {
    ConnectorDocument.value(
      shown, view, node: loop.configuration.nodeName, now: loop.gateway.clock.now)
  }
}

enum ConnectorParser {
  private static let known = [
    "type", "config", "streams", "stream", "mode", "target", "namespace", "primary_key", "schema",
    "schedule",
  ]
  private static let streamFields = [
    "name", "namespace", "stream", "sync_mode", "cursor_field", "primary_key",
  ]

  static func fields(of body: JSONValue?) throws(Problem) -> ConnectorFields {
    var fields = ConnectorFields()
    guard let body else { return fields }
    let object = try JSONFields(body, known: known)
    if let type = try object.name("type") { fields.type = .set(type) }
    if object["config"] != nil { fields.config = .set(try config(object)) }
    if let text = try object.text("schedule") {
      guard let schedule = Schedule(text) else {
        throw JSONFields.badValue(
          "/schedule",
          "the value must be continuous, once, an interval such as \"every 1h\", or a five-field "
            + "cron expression in UTC.")
      }
      fields.schedule = .set(schedule)
    }
    fields.streams = try streams(object)
    if let stream = try object.name("stream", allowsSystemStream: true) {
      fields.stream = .set(stream)
    }
    if let mode = try object.choice("mode", of: SinkPlan.Mode.self) { fields.mode = .set(mode) }
    if let target = try object.text("target") { fields.target = .set(target) }
    if object["namespace"] != nil { fields.namespace = .set(try namespace(object)) }
    if let key = try paths("primary_key", of: object) { fields.primaryKey = .set(key) }
    if let schema = object["schema"] {
      _ = try JSONFields(schema, at: "/schema", known: nil)
      fields.schema = .set(schema)
    }
    return fields
  }

  /// Accepts any object, because only the connector program can validate its configuration.
  static func config(_ object: JSONFields) throws(Problem) -> JSONValue {
    _ = try object.object("config", known: nil)
    return object["config"] ?? .object(JSONObject())
  }

  private static func streams(_ object: JSONFields) throws(Problem) -> Field<[SourceStream]> {
    guard let value = object["streams"] else { return .absent }
    guard let elements = value.asArray, !elements.isEmpty else {
      throw JSONFields.wrongType("/streams", "an array of at least one stream")
    }
    var streams: [SourceStream] = []
    for (index, element) in elements.enumerated() {
      streams.append(try stream(JSONFields(element, at: "/streams/\(index)", known: streamFields)))
    }
    return .set(streams)
  }

  private static func stream(_ object: JSONFields) throws(Problem) -> SourceStream {
    func missing(_ name: String) -> Problem {
      Problem(
        .missingField,
        "Each source stream requires name (its name in the source) and stream (the Millrace stream "
          + "that receives its records).",
        facts: [("pointer", .text(JSONFields.pointer(object.pointer, name)))])
    }
    guard let name = try object.text("name") else { throw missing("name") }
    guard let target = try object.name("stream") else { throw missing("stream") }
    var stream = SourceStream(name: name, stream: target)
    stream.namespace = try namespace(object)
    if object["sync_mode"] != .null {
      stream.syncMode = try object.choice("sync_mode", of: SourceStream.SyncMode.self)
    }
    if let field = object["cursor_field"] {
      guard let path = field.asTexts else {
        throw JSONFields.wrongType(
          JSONFields.pointer(object.pointer, "cursor_field"), "an array of field names")
      }
      stream.cursorField = path
    }
    stream.primaryKey = try paths("primary_key", of: object)
    return stream
  }

  private static func namespace(_ object: JSONFields) throws(Problem) -> String? {
    object["namespace"] == .null ? nil : try object.text("namespace")
  }

  /// Parses an array of field paths. Returns nil if it is absent or null.
  private static func paths(
    _ name: String, of object: JSONFields
  ) throws(Problem) -> [[String]]? {
    guard let value = object[name], value != .null else { return nil }
    guard let paths = value.asPaths, !paths.contains(where: \.isEmpty) else {
      throw JSONFields.wrongType(
        JSONFields.pointer(object.pointer, name), "an array of paths such as [[\"id\"]]")
    }
    return paths
  }
}

enum ConnectorDocument {
  /// - Parameters:
  ///   - view: The runtime status, or nil if the connector has no runner.
  ///   - node: The name of this node.
  static func value(
    _ shown: Connectors.Shown, _ view: ConnectorView?, node: String, now: Timestamp
  ) -> JSONValue {
    let connector = shown.connector
    let settings = shown.settings
    var document: JSONObject = [
      "name": .string(connector.name), "incarnation": .string(String(connector.incarnation)),
      "type": .string(settings.type),
    ]
    switch settings.work {
    case .source(let streams):
      document["kind"] = "source"
      document["config"] = shown.config
      document["streams"] = .array(streams.map(\.document))
    case .sink(let plan):
      document["kind"] = "destination"
      document["config"] = shown.config
      for (name, value) in plan.document.asObject ?? JSONObject() { document[name] = value }
    }
    document["schedule"] = .string(settings.schedule.description)
    document["desired_state"] = settings.isPaused ? "paused" : "running"
    document["node"] = .string(node)
    write(view, of: settings, now: now, into: &document)
    document["created_at"] = .string(RFC3339.text(connector.createdAt))
    return .object(document)
  }

  private static func write(
    _ view: ConnectorView?, of settings: ConnectorSettings, now: Timestamp,
    into document: inout JSONObject
  ) {
    let statistics = view?.figures ?? ConnectorFigures()
    document["state"] = .string(view?.state ?? (settings.isPaused ? "paused" : "created"))
    document["next_run_at"] = view?.nextRunAt.map { .string(RFC3339.text($0)) } ?? .null
    document["pause_between_runs"] =
      view?.pause.map { .string(DurationText.format($0)) } ?? .null
    document["restarts"] = .integer(Int64(view?.restarts ?? 0))
    document["last_error"] =
      view?.lastFault.map { last -> JSONValue in
        [
          "type": .string(last.fault.kind.rawValue), "message": .string(last.fault.message),
          "at": .string(RFC3339.text(last.at)),
        ]
      } ?? .null
    document["checkpoint"] =
      statistics.checkpointAt.map { at -> JSONValue in
        [
          "at": .string(RFC3339.text(at)),
          "age": .string(DurationText.format(.seconds(max(0, (now - at).components.seconds)))),
        ]
      } ?? .null
    document["records"] = .string(String(statistics.records))
    document["bytes"] = .string(String(statistics.bytes))
    document["bad_lines"] = .string(String(statistics.badLines))
    document["ignored_records"] = .string(String(statistics.ignoredRecords))
    document["repaired_records"] = .string(String(statistics.repairedRecords))
    document["lag"] = view?.lag.map { .string(String($0)) } ?? .null
    document["guarantee"] = view?.isAtLeastOnce == true ? "at_least_once" : "exactly_once"
  }
}

enum ConnectorTypeHandlers {
  /// `GET /v1/connector_types`.
  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(query)
    let prefix = query["prefix"] ?? ""
    let found = try request.connectors().types.all.filter { type in
      type.name.hasPrefix(prefix) && (page.after.map { type.name > $0 } ?? true)
    }
    let shown = found.prefix(page.size)
    request.respondJSON { buffer in
      page.write(shown, next: found.count > page.size ? shown.last?.name : nil, into: &buffer) {
        JSONValue.object(document(of: $0)).write(into: &$1)
      }
    }
  }

  private static func document(of type: ConnectorType) -> JSONObject {
    ["name": .string(type.name), "kind": .string(type.kind.rawValue)]
  }

  /// `GET /v1/connector_types/{type}`: includes the specification that the program reports.
  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let connectors = try request.connectors()
    let confined = request.confined
    connectors.specification(ofType: name, at: request.runLocation) { result in
      let request = confined.value
      switch result {
      case .failure(let error): request.fail(Problem(error))
      case .success(let specification):
        guard let type = connectors.types[name] else {
          return request.fail(Problem(.unknownType(name)))
        }
        var document = document(of: type)
        document["spec"] = specification.document
        request.respond(document)
      }
    }
  }

  /// `POST /v1/connector_types/{type}:check {"config":{…}}`.
  static func check(_ request: Request) throws(Problem) {
    try withConfiguration(request) { request, name, config throws(Problem) in
      let confined = request.confined
      try request.connectors().check(type: name, config, at: request.runLocation) { result in
        let request = confined.value
        switch result {
        case .failure(let error): request.fail(Problem(error))
        case .success(let failure):
          request.respond([
            "status": failure == nil ? "succeeded" : "failed",
            "message": failure.map { .string($0.message) } ?? .null,
          ])
        }
      }
    }
  }

  /// `POST /v1/connector_types/{type}:discover {"config":{…}}`.
  static func discover(_ request: Request) throws(Problem) {
    try withConfiguration(request) { request, name, config throws(Problem) in
      let confined = request.confined
      try request.connectors().discover(type: name, config, at: request.runLocation) { result in
        let request = confined.value
        switch result {
        // Programs rarely distinguish an invalid configuration from other failures.
        case .failure(.program(let failure)) where failure.kind != .transient:
          request.fail(Problem(.connectorRefused, failure.message))
        case .failure(let error): request.fail(Problem(error))
        case .success(let catalog): request.respond(["streams": catalog["streams"] ?? .array([])])
        }
      }
    }
  }

  private static func withConfiguration(
    _ request: Request,
    _ perform: @escaping (Request, _ type: String, _ config: JSONValue) throws(Problem) -> Void
  ) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    try request.withDocument { body throws(Problem) in
      let object = try JSONFields(body ?? .object(JSONObject()), known: ["config"])
      return try ConnectorParser.config(object)
    } then: { request, config throws(Problem) in
      try perform(request, name, config)
    }
  }
}

extension Request {
  /// Responds with `document` and forbids caching, because it may contain secrets.
  func respond(_ document: JSONObject, status: Int = 200) {
    respondJSON(status, headers: [("cache-control", "no-store")]) {
      JSONValue.object(document).write(into: &$0)
    }
  }
}

extension Problem {
  init(_ error: ConnectorError) {
    switch error {
    case .catalog(let error): self.init(error, of: .connector)
    case .unknownType(let name):
      self.init(
        .connectorTypeNotFound,
        "The connector type \"\(name)\" is not registered on this server. "
          + "GET /v1/connector_types lists the registered types.",
        facts: [("connector_type", .text(name))])
    case .busy:
      self.init(.overloaded, "Too many connector commands are running. Retry shortly.")
    case .program(let failure):
      self.init(.connectorProgramFailed, failure.message)
      isFinal = failure.kind == .configuration
    case .secretMissing(let pointer):
      self.init(
        .secretMissing,
        "\(pointer) is \"\(Specification.mask)\", which means \"keep the existing secret\", but no "
          + "secret is stored. Provide the value.",
        facts: [("pointer", .text(pointer))])
    }
  }
}

extension Request {
  /// Returns the connector named by the first path parameter.
  func connector() throws(Problem) -> Connector {
    let name = try name()
    guard let connector = engine.connector(named: name) else {
      throw Problem(missing: .connector, name)
    }
    if route?.traits.contains(.usesStreams) == true {
      for use in connector.spec.streams {
        try require(connector.isSource ? .appendToStreams : .readStreams, on: use.name)
      }
    }
    return connector
  }

  /// Returns the connector runtime.
  func connectors() throws(Problem) -> Connectors {
    guard let connectors = loop.gateway.attachedConnectors else { throw Problem.stopping }
    return connectors
  }

  /// The event loop on which to run a one-off connector command for this request.
  var runLocation: RunPlace { RunPlace(executor, loop.eventLoop) }
}
