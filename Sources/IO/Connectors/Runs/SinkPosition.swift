// Encodes a sink's position and what is known about its program's behaviour.
import NIOCore
import Wire

package struct SinkPosition: Equatable {
  /// Nil means the earliest record.
  package var stream: StreamPosition?
  /// Whether the program writes only when its input ends.
  var runsInBatches = false
  /// Whether the program has ever echoed a STATE message.
  var hasEchoed = false
  /// The generation of the table, which increases with each overwrite.
  package var generation: Int64 = 1
  /// Whether this generation was written completely, so that the next run starts a new one.
  package var isComplete = false
  /// The inferred schema, or nil if the program needs none.
  package var columns: RecordColumns?
  /// The settings' `restarts` at the time of writing. A manual restart makes the sink write the table again.
  package var restarts: Int64 = 0
  /// When the sink last found that unread records had been trimmed.
  package var missedAt: Timestamp?
  /// When the sink last skipped a record that its filter or destination rejected.
  package var droppedAt: Timestamp?
  package var differences: [CopyDifference] = []
  /// The greatest timestamp of a confirmed record: 0 if there is none, and nil if it is unknown.
  package var confirmedMilliseconds: Int64?
  /// The timestamp of a view's initial rows, until all of them are confirmed.
  package var snapshotAt: Timestamp?
  /// Whether this generation replaces the table's rows once it has caught up.
  package var isReplacing = false
  /// Whether events that do not match the filter remove their rows. It is fixed for the life of a position.
  package var removesUnmatched = false
  /// Whether the stream is known to hold the changes of a table, so that each record key identifies a row.
  package var isChangeStream = false
  /// A hash of the settings that determine the table's contents.
  package var fingerprint: String?
  /// Identifies the last restore of the stream, or is its incarnation if there was none.
  package var history: UInt64?
  /// The last cursor that was sent, if the destination needs one. It counts microseconds, and never decreases.
  var cursor: Int64?
  package init() {}
}

extension SinkPosition {
  var document: ByteBuffer {
    var buffer = ByteBuffer()
    var members: JSONObject = [
      "incarnation": stream.map { .string(String($0.incarnation)) } ?? .null,
      "offsets": .array((stream?.offsets ?? []).map { .string($0.description) }),
      "runs_in_batches": .bool(runsInBatches), "has_echoed": .bool(hasEchoed),
      "generation": .integer(generation), "is_complete": .bool(isComplete),
      "restarts": .integer(restarts),
    ]
    if let columns { members["columns"] = .object(columns.document) }
    if let missedAt { members["missed_at"] = .integer(missedAt.milliseconds) }
    if let droppedAt { members["dropped_at"] = .integer(droppedAt.milliseconds) }
    if !differences.isEmpty { members["differences"] = .array(differences.map(\.document)) }
    if let confirmedMilliseconds { members["confirmed_at"] = .integer(confirmedMilliseconds) }
    if let snapshotAt { members["snapshot_at"] = .integer(snapshotAt.milliseconds) }
    if isReplacing { members["is_replacing"] = true }
    if removesUnmatched { members["removes_unmatched"] = true }
    if isChangeStream { members["is_change_stream"] = true }
    if let history { members["history"] = .string(String(history)) }
    if let fingerprint { members["fingerprint"] = .string(fingerprint) }
    if let cursor, cursor > 0 { members["cursor"] = .integer(cursor) }
    JSONValue.object(members).write(into: &buffer)
    return buffer
  }

  /// Returns nil if any required part of the document is unreadable.
  package init?(_ document: ByteBuffer) {
    guard let value = try? JSONValue.parse(document), let texts = value["offsets"]?.asTexts,
      let runsInBatches = value["runs_in_batches"]?.asBool,
      let hasEchoed = value["has_echoed"]?.asBool, let generation = value["generation"]?.asInteger,
      let isComplete = value["is_complete"]?.asBool, let restarts = value["restarts"]?.asInteger
    else { return nil }
    if let text = value["incarnation"]?.asString {
      let offsets = texts.compactMap { UInt64($0).map { Offset($0) } }
      guard let incarnation = UInt64(text), offsets.count == texts.count else { return nil }
      stream = StreamPosition(incarnation: incarnation, offsets: offsets)
    }
    columns = value["columns"].flatMap { RecordColumns($0) }
    missedAt = value["missed_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    droppedAt = value["dropped_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    differences = value["differences"]?.asArray?.compactMap { CopyDifference($0) } ?? []
    confirmedMilliseconds = value["confirmed_at"]?.asInteger
    snapshotAt = value["snapshot_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    (isReplacing, removesUnmatched) = (
      value["is_replacing"] == true, value["removes_unmatched"] == true
    )
    isChangeStream = value["is_change_stream"] == true
    history = value["history"]?.asString.flatMap { UInt64($0) }
    fingerprint = value["fingerprint"]?.asString
    cursor = value["cursor"]?.asInteger
    self.runsInBatches = runsInBatches
    self.hasEchoed = hasEchoed
    self.generation = generation
    self.isComplete = isComplete
    self.restarts = restarts
  }
}
