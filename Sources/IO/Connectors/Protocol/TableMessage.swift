// The traces with which a source describes its tables. See "Snapshots and columns" in connectors/README.md.
import Wire

struct TableMessage {
  enum Content {
    /// The source will send every row of the stream. It takes effect with the next state.
    case snapshotStarted
    /// The records since the start add up to the stream's rows. It takes effect with the next state.
    case snapshotComplete
    /// The JSON Schema of the records that follow.
    case columns(JSONValue)
    /// The next record that is not a delete omits these columns, which the row with the key fields `key` has.
    case unchanged(columns: [String])
  }

  let stream: StreamName
  let content: Content

  /// Returns nil for any other trace.
  init?(trace: JSONValue?) {
    let body = trace?["snapshot"] ?? trace?["columns"] ?? trace?["unchanged"]
    guard let stream = StreamName(body?["stream_descriptor"]) else { return nil }
    self.stream = stream
    switch (trace?["type"]?.asString, body?["status"]?.asString, body?["json_schema"]) {
    case ("SNAPSHOT", "STARTED", _): content = .snapshotStarted
    case ("SNAPSHOT", "COMPLETE", _): content = .snapshotComplete
    case ("COLUMNS", _, let schema?): content = .columns(schema)
    case ("UNCHANGED", _, _): content = .unchanged(columns: body?["columns"]?.asTexts ?? [])
    default: return nil
    }
  }
}
