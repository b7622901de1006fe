// Recognizes the records of a change stream, and compares their record keys with a sink's primary key.
import EngineCore
import Wire

extension RecordView {
  /// Whether the record key consists of other values than these fields. Their order does not matter.
  func hasKey(otherThan fields: [JSONPointer]) -> Bool {
    guard let key else { return false }
    return [false, true].allSatisfy { isMirrored in
      guard let text = RecordKey.text(of: fields, in: value, isMirrored: isMirrored) else {
        return !isTombstone
      }
      return fields.count == 1 ? !text.elementsEqual(key) : text.sorted() != key.sorted()
    }
  }
}

extension ScanBatch {
  /// Whether a record is an insert or update from change data capture. Other streams mark only their deletes.
  var hasChangeRecord: Bool {
    var isFound = false
    chunk.forEachRecord(from: range.lowerBound) { record in
      isFound = record.key != nil && record.deleteMarker == false
      return !isFound
    }
    return isFound
  }
}

extension SinkPlan {
  /// Whether the records suggest that the destination can find a row by its record key.
  package func identifiesRowsByRecordKey(in chunk: FrameChunk) -> Bool {
    let fields = primaryKey.map { JSONPointer(tokens: $0) }
    var (isChangeStream, agrees) = (false, true)
    chunk.forEachRecord(from: chunk.start) { record in
      guard record.key != nil else { return true }
      isChangeStream = record.deleteMarker == false
      if record.hasKey(otherThan: fields) { agrees = false }
      return !isChangeStream
    }
    return isChangeStream || agrees
  }

  /// Whether the primary key has the position or time of a change, so that each version is meant to be a row.
  package var hasHistoryKey: Bool {
    primaryKey.compactMap { $0.last?.lowercased() }.contains { name in
      name.hasPrefix("_ab_cdc_")
        || primaryKey.count > 1
          && ["lsn", "updated", "modified", "changed"].contains { name.firstRange(of: $0) != nil }
    }
  }
}
