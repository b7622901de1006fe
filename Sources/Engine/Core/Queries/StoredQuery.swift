// The stored JSON document of a continuous query. A view or table stores the same document inside that of its stream.
import Wire

package struct StoredQuery: DirectoryDocument {
  package static let bucket = "queries"

  package var name: String
  package var spec: QuerySpec
  package var createdAt: Timestamp
  package var journal: ShardID

  package init(name: String, spec: QuerySpec, createdAt: Timestamp, journal: ShardID) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.journal = journal
  }

  /// The journal's ID, which is unique because shard IDs are never reused.
  package var incarnation: UInt64 { journal.rawValue }

  /// - Parameter before: The previous revision, whose journal is carried over.
  func query(
    _ kind: ContinuousQuery.Kind, revision: Revision, before: ContinuousQuery?, maker: ShardFactory
  ) -> ContinuousQuery {
    ContinuousQuery(
      kind: kind, name: name, spec: spec, createdAt: createdAt, revision: revision,
      journal: before?.journal ?? maker.shards([journal])[0],
      stateSize: before?.stateSize ?? StateSizeCell())
  }

  package var encoded: [UInt8] { Array(value.text().utf8) }

  var value: JSONValue {
    func members(_ use: ConnectorSpec.Use) -> JSONObject {
      ["name": .string(use.name), "incarnation": .string(String(use.incarnation))]
    }
    let inputs = spec.inputs.map { input in
      var object = members(input.stream)
      object["start"] = .array(input.start.map { .string($0.description) })
      if input.isView { object["is_view"] = true }
      if input.isTable { object["is_table"] = true }
      return JSONValue.object(object)
    }
    var document: JSONObject = [
      "created_at": .integer(createdAt.milliseconds),
      "journal": .string(journal.description),
      "settings": spec.settings,
      "inputs": .array(inputs),
      "into": spec.into.map { .object(members($0)) } ?? .null,
      "dead_letter": spec.deadLetter.map { .object(members($0)) } ?? .null,
      "paused": .bool(spec.isPaused),
      "generation": .string(String(spec.generation)),
    ]
    document.storeCreator(spec.createdBy)
    if spec.needsReset { document["needs_reset"] = true }
    if spec.dismissedRejections > 0 { document["dismissed"] = .int(spec.dismissedRejections) }
    if spec.erasures != StateErasures() { document["erasures"] = spec.erasures.value }
    var former = JSONObject()
    for name in spec.formerInputs.keys.ordered() {
      former[name] = spec.formerInputs[name].map { .integer($0.milliseconds) }
    }
    if !former.isEmpty { document["former_inputs"] = .object(former) }
    return .object(document)
  }
}

extension StoredQuery {
  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    try self.init(StoredFields(name: name, parsing: bytes))
  }

  init(_ reader: StoredFields) throws(CatalogLoadError) {
    func use(_ value: JSONValue) -> ConnectorSpec.Use? {
      guard let name = value["name"]?.asString,
        let incarnation = value["incarnation"]?.asString.flatMap(UInt64.init)
      else { return nil }
      return ConnectorSpec.Use(name: name, incarnation: incarnation)
    }
    let inputs = try reader.array("inputs") { value -> QuerySpec.Input? in
      guard let stream = use(value), let texts = value["start"]?.asArray else { return nil }
      let start = texts.compactMap { $0.asString.flatMap(UInt64.init).map { Offset($0) } }
      guard start.count == texts.count else { return nil }
      return QuerySpec.Input(
        stream: stream, start: start, isView: value["is_view"] == true,
        isTable: value["is_table"] == true)
    }
    guard let settings = reader["settings"] else { throw reader.damage("settings") }
    guard let isPaused = reader["paused"]?.asBool else { throw reader.damage("paused") }
    self.init(
      name: reader.name,
      spec: QuerySpec(
        settings: settings, inputs: inputs, into: try reader.optional("into", use),
        deadLetter: try reader.optional("dead_letter", use), isPaused: isPaused,
        generation: try reader.unsigned("generation"), createdBy: try reader.creator()),
      createdAt: Timestamp(milliseconds: try reader.integer("created_at")),
      journal: ShardID(try reader.unsigned("journal")))
    spec.needsReset = reader["needs_reset"] == true
    spec.dismissedRejections = Int(reader["dismissed"]?.asInteger ?? 0)
    spec.erasures = try reader.optional("erasures") { StateErasures($0) } ?? StateErasures()
    for (name, time) in reader["former_inputs"]?.asObject ?? [:] {
      spec.formerInputs[name] = time.asInteger.map { Timestamp(milliseconds: $0) }
    }
  }
}

extension ContinuousQuery: DirectoryEntry {
  package var document: StoredQuery {
    StoredQuery(name: name, spec: spec, createdAt: createdAt, journal: journal.id)
  }
}
