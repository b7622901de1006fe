// Builds the `--catalog` file, which lists the streams to sync and their modes.
import NIOCore
import Wire

/// The reason why a source cannot provide a requested stream.
package struct CatalogMismatch: Error, Equatable, CustomStringConvertible {
  package var description: String
  package init(description: String) { self.description = description }
}

package struct ConfiguredCatalog: Equatable {
  private var streams: [JSONValue] = []
  /// The source's streams that every run reads from the beginning (full refresh).
  package private(set) var fullRefreshStreams: Set<StreamName> = []
  /// The source's streams that report deleted rows.
  package private(set) var changeStreams: Set<StreamName> = []
  package init() {}

  var document: ByteBuffer {
    var buffer = ByteBuffer()
    JSONValue.object(["streams": .array(streams)]).write(into: &buffer)
    return buffer
  }

  /// The streams that a source reported to `discover`.
  package struct Offer {
    private let streams: [(name: StreamName, stream: JSONValue)]

    /// - Parameter catalog: The `catalog` field of a CATALOG message.
    package init(_ catalog: JSONValue) {
      streams = (catalog["streams"]?.asArray ?? []).compactMap { stream in
        guard let name = stream["name"]?.asString else { return nil }
        return (StreamName(namespace: stream["namespace"]?.asString, name: name), stream)
      }
    }

    package var names: Set<StreamName> { Set(streams.map(\.name)) }

    /// Finds a stream by name. Without a namespace, the name must identify a single stream.
    func stream(_ wanted: SourceStream) throws(CatalogMismatch) -> (StreamName, JSONValue) {
      let found = streams.filter {
        $0.name.name == wanted.name
          && (wanted.namespace == nil || $0.name.namespace == wanted.namespace)
      }
      if let exact = found.first(where: { $0.name.namespace == wanted.namespace }) ?? found.first,
        found.count == 1 || exact.name.namespace == wanted.namespace
      {
        return exact
      }
      let names = streams.prefix(20).map(\.name.description).joined(separator: ", ")
      throw CatalogMismatch(
        description: found.isEmpty
          ? "The source has no stream \(wanted.name). Available streams: \(names)."
          : "The stream \(wanted.name) exists in several namespaces. Specify its namespace.")
    }
  }

  /// Adds a source's stream.
  /// - Returns: The source's name for the stream, the fields that form a record's key, and the field that orders the
  ///   versions of a key. A change stream is already in order, and a full refresh has one version.
  package mutating func add(
    _ wanted: SourceStream, from offer: Offer
  ) throws(CatalogMismatch) -> (name: StreamName, key: [JSONPointer], cursor: JSONPointer?) {
    let (name, stream) = try offer.stream(wanted)
    let supported = stream["supported_sync_modes"]?.asTexts ?? []
    let cursor =
      wanted.cursorField.isEmpty
      ? stream["default_cursor_field"]?.asTexts ?? [] : wanted.cursorField
    let hasCursor = stream["source_defined_cursor"]?.asBool == true || !cursor.isEmpty
    let mode =
      wanted.syncMode
      ?? (supported.contains("incremental") && hasCursor ? .incremental : .fullRefresh)
    guard supported.isEmpty || supported.contains(mode.rawValue) else {
      throw CatalogMismatch(
        description: "The stream \(name) does not support the sync mode \(mode.rawValue). Use "
          + "\(supported.joined(separator: " or ")).")
    }
    if mode == .fullRefresh { fullRefreshStreams.insert(name) }
    if mode == .incremental, stream["json_schema"]?["properties"]?["_ab_cdc_deleted_at"] != nil {
      changeStreams.insert(name)
    }
    let key = wanted.primaryKey ?? stream["source_defined_primary_key"]?.asPaths ?? []
    add(stream, mode: mode.rawValue, cursor: cursor, key: key, destinationMode: "append")
    let hasVersions =
      mode == .incremental && !changeStreams.contains(name) && !key.isEmpty && !cursor.isEmpty
    // Such a source ignores the cursor that it is given.
    let own =
      stream["source_defined_cursor"] == true ? stream["default_cursor_field"]?.asTexts : nil
    let field = JSONPointer(tokens: own?.isEmpty == false ? own ?? cursor : cursor)
    return (name, key.map { JSONPointer(tokens: $0) }, hasVersions ? field : nil)
  }

  /// The JSON Schema of the source's stream with this index.
  package func schema(at index: Int) -> JSONValue? { streams[index]["stream"]?["json_schema"] }

  /// Adds a destination's stream.
  /// - Parameter hasCursor: Whether each record has the field `SinkEncoder.cursorField`.
  package mutating func add(
    _ plan: SinkPlan, hasCursor: Bool, generation: Int64, keepsOlder: Bool, sync: Int64
  ) {
    var stream: JSONObject = [
      "name": .string(plan.name), "namespace": plan.namespace.map { .string($0) } ?? .null,
      "json_schema": plan.schema, "supported_sync_modes": ["full_refresh", "incremental"],
      "source_defined_primary_key": .paths(plan.primaryKey),
    ]
    let cursor = hasCursor ? [SinkEncoder.cursorField] : []
    if hasCursor {
      let column: JSONObject = [SinkEncoder.cursorField: ["type": "integer"]]
      stream["json_schema"] = plan.schema.merging(["properties": .object(column)])
      stream["default_cursor_field"] = .texts(cursor)
    }
    add(
      .object(stream), mode: plan.mode == .overwrite ? "full_refresh" : "incremental",
      cursor: cursor,
      key: plan.primaryKey, destinationMode: plan.mode.rawValue, generation: generation,
      minimumGeneration: keepsOlder ? 0 : generation, sync: sync)
  }

  /// Adds protocol extensions to the stream with this index, which only the included connectors read.
  package mutating func extend(_ index: Int, with members: JSONObject) {
    var stream = streams[index].asObject ?? [:]
    var extensions = stream["millrace"]?.asObject ?? [:]
    for (name, value) in members { extensions[name] = value }
    stream["millrace"] = .object(extensions)
    streams[index] = .object(stream)
  }

  /// Always writes the generation and sync IDs, because newer connectors fail without them.
  private mutating func add(
    _ stream: JSONValue, mode: String, cursor: [String], key: [[String]], destinationMode: String,
    generation: Int64 = 0, minimumGeneration: Int64 = 0, sync: Int64 = 1
  ) {
    streams.append([
      "stream": stream, "sync_mode": .string(mode), "cursor_field": .texts(cursor),
      "destination_sync_mode": .string(destinationMode), "primary_key": .paths(key),
      "generation_id": .integer(generation),
      "minimum_generation_id": .integer(minimumGeneration), "sync_id": .integer(sync),
    ])
  }
}
