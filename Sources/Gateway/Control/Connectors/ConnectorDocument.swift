// Parses and builds the JSON representation of a connector.
import IO
import Wire

enum ConnectorParser {
  private static let known = [
    "type", "config", "streams", "stream", "mode", "target", "namespace", "primary_key", "schema",
    "schedule", "where", "select", "keep_unmatched", "dead_letter",
  ]
  private static let streamFields = [
    "name", "namespace", "stream", "sync_mode", "cursor_field", "primary_key", "mirror",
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
    fields.filter = try FilterFields(object)
    if object["keep_unmatched"] != nil {
      fields.keepsUnmatched = .set(try flag("keep_unmatched", of: object))
    }
    if object["dead_letter"] == .null {
      fields.deadLetter = .set(nil)
    } else if let target = try object.object("dead_letter", known: ["stream"]) {
      guard let stream = try target.name("stream") else {
        throw JSONFields.badValue("/dead_letter", "the object must name a stream.")
      }
      fields.deadLetter = .set(stream)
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
    stream.isMirrored = try flag("mirror", of: object)
    return stream
  }

  private static func flag(_ name: String, of object: JSONFields) throws(Problem) -> Bool {
    if object[name] == .null { return false }
    guard let flag = (object[name] ?? false).asBool else {
      throw JSONFields.wrongType(JSONFields.pointer(object.pointer, name), "a boolean")
    }
    return flag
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
  ) -> JSONObject {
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
    document.storeCreator(connector.spec.createdBy)
    document["revoked_token"] = connector.spec.configurers.revoked.map(JSONValue.string)
    document["created_at"] = .time(connector.createdAt)
    return document
  }

  private static func write(
    _ view: ConnectorView?, of settings: ConnectorSettings, now: Timestamp,
    into document: inout JSONObject
  ) {
    let statistics = view?.counters ?? ConnectorCounters()
    document["state"] = .string(view?.state ?? (settings.isPaused ? "paused" : "created"))
    document["next_run_at"] = view?.nextRunAt.map { .time($0) } ?? .null
    document["pause_between_runs"] =
      view?.pause.map { .string(DurationText.format($0)) } ?? .null
    document["restarts"] = .int(view?.restarts ?? 0)
    document["last_error"] =
      view?.lastFailure.map { last -> JSONValue in
        [
          "type": .string(last.failure.kind.rawValue), "message": .string(last.failure.message),
          "at": .time(last.at),
        ]
      } ?? .null
    document["checkpoint"] =
      statistics.checkpointAt.map { at -> JSONValue in
        [
          "at": .time(at),
          "age": .string(DurationText.format(.seconds(max(0, (now - at).components.seconds)))),
        ]
      } ?? .null
    document["records"] = .string(String(statistics.records))
    document["bytes"] = .string(String(statistics.bytes))
    document["bad_lines"] = .string(String(statistics.badLines))
    document["ignored_records"] = .string(String(statistics.ignoredRecords))
    document["repaired_records"] = .string(String(statistics.repairedRecords))
    document["filtered_records"] = .string(String(statistics.filteredRecords))
    document["lag"] = view?.lag.map { .string(String($0)) } ?? .null
    if view?.isAtClosedEnd == true { document["closed"] = true }
    document["guarantee"] = view?.isAtLeastOnce == true ? "at_least_once" : "exactly_once"
  }
}

extension ConnectorView {
  /// Hides the error of a sink from a client that may not read its stream, because the program can quote records.
  func shown(to scopes: Scopes, of connector: Connector) -> ConnectorView {
    guard lastFailure != nil, !connector.inputs.allSatisfy({ scopes.allow(.readStreams, on: $0) })
    else { return self }
    var view = self
    view.lastFailure?.failure.message = HealthProblem.hiddenDetail
    return view
  }
}
