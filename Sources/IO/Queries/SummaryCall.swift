// Encodes the calls with which a node asks about the queries of another, or has it preload their state.
import NIOCore
import Wire

/// The messages are JSON, so that a later version can add fields.
struct SummaryCall {
  /// Takes the place of the incarnation in a `RowsCall`, which is never zero.
  private static let prefix: UInt64 = 0

  var incarnations: [UInt64]
  /// Whether the receiver is about to take these queries over. It then reports the progress of loading their state.
  var preloads: Bool
  var wantsPositions = false

  var encoded: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.prefix)
    let document: JSONValue = [
      "queries": .array(incarnations.map { "\($0)" }), "preload": .bool(preloads),
      "positions": .bool(wantsPositions),
    ]
    document.write(into: &buffer)
    return buffer
  }

  static func encode(_ summaries: [UInt64: QuerySummary]) -> ByteBuffer {
    var document = JSONObject()
    for (incarnation, summary) in summaries.ordered(by: { $0.key < $1.key }) {
      document["\(incarnation)"] = [
        "state": .string(summary.state.rawValue), "loading": .bool(summary.isLoading),
        "state_bytes": .int(summary.stateBytes),
        "key_columns": .array(summary.keyColumns.map(JSONValue.string)),
        "columns": .array(summary.columns.map(JSONValue.string)),
        "position": summary.position?.document ?? .null,
        "commits": .array(
          summary.commits.map { UpstreamPosition(offsets: $0.inputs + [[$0.changes]]).document }),
      ]
    }
    return ByteBuffer(string: JSONValue.object(document).text())
  }

  static func decodeResult(_ response: ByteBuffer) -> [UInt64: QuerySummary] {
    var summaries: [UInt64: QuerySummary] = [:]
    for (key, value) in (try? JSONValue.parse(response))?.asObject ?? [:] {
      guard let incarnation = UInt64(key),
        let state = value["state"]?.asString.flatMap(QueryStatus.State.init)
      else { continue }
      summaries[incarnation] = QuerySummary(
        state: state, isLoading: value["loading"] == true,
        stateBytes: Int(value["state_bytes"]?.asInteger ?? 0),
        keyColumns: value["key_columns"]?.asTexts ?? [],
        columns: value["columns"]?.asTexts ?? [],
        position: value["position"].flatMap { $0.isNull ? nil : UpstreamPosition($0) })
      summaries[incarnation]?.commits = (value["commits"]?.asArray ?? []).compactMap { commit in
        let offsets = UpstreamPosition(commit).offsets
        return offsets.last?.first.map { PublishedCommit(inputs: offsets.dropLast(), changes: $0) }
      }
    }
    return summaries
  }
}

extension SummaryCall {
  init?(_ message: ByteBuffer) {
    var buffer = message
    guard buffer.readInteger() == Self.prefix, let document = try? JSONValue.parse(buffer),
      let texts = document["queries"]?.asTexts
    else { return nil }
    self.init(
      incarnations: texts.compactMap { UInt64($0) }, preloads: document["preload"] == true,
      wantsPositions: document["positions"] == true)
  }
}
