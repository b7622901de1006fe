// Recognizes the records that delete a row of a table, and inputs that should have been declared as tables.
import Wire

enum ChangeData {
  /// The field that Airbyte's change data capture, and so our database connectors, set in a deleted row.
  static var deleteMarker: RawBytes { RawBytes(literal: "_ab_cdc_deleted_at") }

  static func explainMissingKey(in table: String) -> String {
    "The record has no key, but the table \(table) keeps the latest record of each key. Append "
      + "its records with a key."
  }

  /// Warns about the inputs that are read as plain events, and whose batches start with a connector's change record.
  static func check(_ step: ContinuousStep, of statement: ContinuousStatement) {
    for batch in step.batches {
      let input = statement.inputs[batch.input]
      guard !input.isTable, !input.table.hasSuffix(HistoryName.suffix) else { continue }
      batch.records.chunk.forEachRecord(from: batch.records.range.lowerBound) { record in
        if record.contentType == nil,
          JSONMembers.value(named: deleteMarker, in: record.value) != nil,
          !statement.compiled.text.tokens.contains(where: { $0.text == deleteMarker.string })
        {
          statement.connection.notes.insert(warning(about: input, of: statement))
        }
        return false
      }
    }
  }

  private static func warning(about input: ContinuousPlan.Input, of statement: ContinuousStatement)
    -> String
  {
    let evidence = "has change records with _ab_cdc_deleted_at"
    guard input.role != .latest else { return input.undeclaredTableWarning(evidence) }
    let history = " To read each change as an event, write \(input.stream)\(HistoryName.suffix)."
    guard statement.usesEventTime else { return input.undeclaredTableWarning(evidence) + history }
    return "The input \(input.table) \(evidence), so each update and delete counts as a new row. "
      + "To apply them, create a view with \"tables\":[\"\(input.table)\"]." + history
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
