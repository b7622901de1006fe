// Defines a connector's settings and their encoding in the catalog.
import EngineCore
import Wire

/// One of a source's streams and the Millrace stream that receives its records.
package struct SourceStream: Sendable, Equatable {
  package enum SyncMode: String, Sendable, CaseIterable {
    case incremental
    case fullRefresh = "full_refresh"
  }
  /// The source's name for the stream.
  package var name: String
  package var namespace: String?
  /// The name of the Millrace stream.
  package var stream: String
  /// Nil selects incremental sync if the source supports it.
  package var syncMode: SyncMode?
  /// If empty, the source's default is used.
  package var cursorField: [String] = []
  /// The paths of the fields that form a record's key. If nil, the source's default is used.
  package var primaryKey: [[String]]?
  /// Whether to delete the keys that a complete read of the source did not include.
  package var isMirrored = false
  package init(name: String, stream: String) {
    self.name = name
    self.stream = stream
  }
}

/// Describes what a destination receives.
package struct SinkPlan: Sendable, Equatable {
  package enum Mode: String, Sendable, CaseIterable {
    case append
    /// Keeps the last record for each primary key.
    case appendDedup = "append_dedup"
    /// Replaces the table with the stream's contents on every run.
    case overwrite
  }
  package var stream: String
  /// The destination's name for the stream, usually a table name.
  package var name: String
  package var namespace: String?
  package var mode = Mode.append
  package var primaryKey: [[String]] = []
  /// A JSON Schema of the records, for destinations that need one.
  package var schema: JSONValue = ["type": "object"]
  /// Selects and reshapes the records that the destination receives.
  package var filter: FilterSpec?
  /// Whether a row stays when a later record with its primary key does not match the filter.
  package var keepsUnmatched = false
  package var deadLetter: String?
  package init(stream: String) {
    self.stream = stream
    name = stream
  }
}

package struct ConnectorSettings: Sendable, Equatable {
  package enum Work: Sendable, Equatable {
    case source([SourceStream])
    case sink(SinkPlan)
  }
  package var type: String
  /// The configuration, encrypted by the vault because it contains secrets.
  package var sealedConfig: String
  package var work: Work
  package var schedule: Schedule
  package var isPaused = false
  /// Incremented by every change that must start a new run, such as `:restart` or a new configuration.
  package var restarts: Int64 = 0
  /// Incremented by `:reset`. Checkpoints of earlier generations are ignored.
  package var generation: UInt64 = 0
  /// Whether the last reset asked to replace the rows of the destination.
  package var replacesRows = false
  /// The generation whose checkpoints a restore has lost. The connector stays paused until it is reset.
  package var lostGeneration: UInt64?
  /// The time up to which the differences of the copy have been accepted.
  package var dismissedAt: Timestamp?

  package init(
    type: String, sealedConfig: String, work: Work, schedule: Schedule, isPaused: Bool = false,
    restarts: Int64 = 0, generation: UInt64 = 0
  ) {
    self.type = type
    self.sealedConfig = sealedConfig
    self.work = work
    self.schedule = schedule
    self.isPaused = isPaused
    self.restarts = restarts
    self.generation = generation
  }

  /// The streams that the connector uses, each with the request field that names it.
  package var streamsUsed: [(field: String, name: String)] {
    switch work {
    case .source(let streams):
      streams.enumerated().map { ("streams.\($0.offset).stream", $0.element.stream) }
    case .sink(let plan): [("stream", plan.stream)]
    }
  }
}

extension Connector {
  /// Whether the connector appends to its streams instead of reading from them.
  package var isSource: Bool { spec.settings["sink"] == nil }
}

// MARK: JSON encoding

extension ConnectorSettings {
  package var document: JSONValue {
    var document: JSONObject = [
      "type": .string(type), "config": .string(sealedConfig),
      "schedule": .string(schedule.description), "paused": .bool(isPaused),
      "restarts": .integer(restarts), "generation": .string(String(generation)),
    ]
    if replacesRows { document["replaces_rows"] = true }
    if lostGeneration == generation { document["needs_reset"] = true }
    if let dismissedAt { document["dismissed_at"] = .integer(dismissedAt.milliseconds) }
    switch work {
    case .source(let streams): document["streams"] = .array(streams.map(\.document))
    case .sink(let plan): document["sink"] = plan.document
    }
    return .object(document)
  }

  /// Returns nil if the document is corrupt.
  package init?(_ document: JSONValue) {
    guard let type = document["type"]?.asString, let config = document["config"]?.asString,
      let schedule = document["schedule"]?.asString.flatMap({ Schedule($0) }),
      let isPaused = document["paused"]?.asBool, let restarts = document["restarts"]?.asInteger,
      let generation = document["generation"]?.asString.flatMap({ UInt64($0) })
    else { return nil }
    lostGeneration = document["needs_reset"] == true ? generation : nil
    if let streams = document["streams"]?.asArray {
      let read = streams.compactMap { SourceStream($0) }
      guard read.count == streams.count else { return nil }
      work = .source(read)
    } else {
      guard let plan = document["sink"].flatMap({ SinkPlan($0) }) else { return nil }
      work = .sink(plan)
    }
    self.type = type
    sealedConfig = config
    replacesRows = document["replaces_rows"] == true
    dismissedAt = document["dismissed_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    self.schedule = schedule
    self.isPaused = isPaused
    self.restarts = restarts
    self.generation = generation
  }
}

extension SourceStream {
  /// The form that is used both in API responses and in the catalog.
  package var document: JSONValue {
    var document: JSONObject = [
      "name": .string(name), "namespace": namespace.map { .string($0) } ?? .null,
      "stream": .string(stream), "sync_mode": syncMode.map { .string($0.rawValue) } ?? .null,
      "cursor_field": .texts(cursorField), "primary_key": primaryKey.map(JSONValue.paths) ?? .null,
    ]
    if isMirrored { document["mirror"] = true }
    return .object(document)
  }

  fileprivate init?(_ document: JSONValue) {
    guard let name = document["name"]?.asString, let stream = document["stream"]?.asString,
      let cursorField = document["cursor_field"]?.asTexts
    else { return nil }
    self.init(name: name, stream: stream)
    namespace = document["namespace"]?.asString
    syncMode = document["sync_mode"]?.asString.flatMap { SyncMode(rawValue: $0) }
    self.cursorField = cursorField
    primaryKey = document["primary_key"]?.asPaths
    isMirrored = document["mirror"] == true
  }
}

extension SinkPlan {
  /// The form that is used both in API responses and in the catalog.
  package var document: JSONValue {
    var document: JSONObject = [
      "stream": .string(stream), "target": .string(name),
      "namespace": namespace.map { .string($0) } ?? .null, "mode": .string(mode.rawValue),
      "primary_key": .paths(primaryKey), "schema": schema,
    ]
    filter?.write(into: &document)
    if keepsUnmatched { document["keep_unmatched"] = true }
    if let deadLetter { document["dead_letter"] = ["stream": .string(deadLetter)] }
    return .object(document)
  }

  fileprivate init?(_ document: JSONValue) {
    guard let stream = document["stream"]?.asString, let name = document["target"]?.asString,
      let mode = document["mode"]?.asString.flatMap({ Mode(rawValue: $0) }),
      let primaryKey = document["primary_key"]?.asPaths, let schema = document["schema"]
    else { return nil }
    self.init(stream: stream)
    self.name = name
    namespace = document["namespace"]?.asString
    self.mode = mode
    self.primaryKey = primaryKey
    self.schema = schema
    filter = FilterSpec(in: document)
    keepsUnmatched = document["keep_unmatched"] == true
    deadLetter = document["dead_letter"]?["stream"]?.asString
  }
}

extension JSONValue {
  /// Encodes field paths like an Airbyte primary key: `[["user","id"]]`.
  package static func paths(_ paths: [[String]]) -> JSONValue { .array(paths.map(texts)) }

  /// The inverse of `paths`, or nil if the value has another form.
  package var asPaths: [[String]]? {
    guard let elements = asArray else { return nil }
    let paths = elements.compactMap(\.asTexts)
    return paths.count == elements.count ? paths : nil
  }
}
