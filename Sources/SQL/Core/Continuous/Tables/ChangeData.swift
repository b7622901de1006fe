// Recognizes the records that delete a row of a table, and inputs that should have been declared as tables.
import Wire

enum ChangeData {
  /// The field that Airbyte's change data capture, and so our database connectors, set in a deleted row.
  static var deleteMarker: RawBytes { RawBytes(literal: "_ab_cdc_deleted_at") }

  static func explainMissingKey(in table: String) -> String {
    "The record has no key, but the table \(table) keeps the latest record of each key. Append "
      + "its records with a key."
  }

  /// Warns about the inputs of a view, and about lookups, whose batches start with a connector's change record.
  static func check(_ step: ContinuousStep, of statement: ContinuousStatement) {
    for batch in step.batches {
      let input = statement.inputs[batch.input]
      guard !input.isTable, statement.kind == .view || input.role == .latest else { continue }
      batch.records.chunk.forEachRecord(from: batch.records.range.lowerBound) { record in
        if record.contentType == nil,
          JSONMembers.value(named: deleteMarker, in: record.value) != nil,
          !statement.compiled.text.tokens.contains(where: { $0.text == deleteMarker.string })
        {
          statement.connection.notes.insert(
            input.undeclaredTableWarning("has change records with _ab_cdc_deleted_at"))
        }
        return false
      }
    }
  }
}

extension RecordRow {
  var isTombstone: Bool { isJSON && value.first == UInt8(ascii: "n") }

  /// Whether the record removes its key from a table.
  var isDelete: Bool {
    guard isJSON, !isTombstone else { return isJSON }
    return JSONMembers.value(named: ChangeData.deleteMarker, in: value).map {
      $0.first != UInt8(ascii: "n")
    } ?? false
  }
}
