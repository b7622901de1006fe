// Recognizes the delete records that a cascading erasure appends for destinations.
import Wire

/// The record `null` that a cascading erasure appends to a stream that is not a table. Only the destinations that can
/// delete its row receive it, and statements do not take it for an event.
package enum ErasureDelete {
  package static let header = "millrace-erasure"
}

extension RecordView {
  package var isErasureDelete: Bool {
    guard value.count == 4, isTombstone else { return false }
    var isMarked = false
    forEachHeader { name, _ in
      if name.elementsEqual(ErasureDelete.header.utf8) { isMarked = true }
    }
    return isMarked
  }
}

extension FrameChunk {
  /// Hides those records and the earlier ones with their keys, which the cascade is about to erase. Returns nil if
  /// there are none.
  package var withoutErasureDeletes: FrameChunk? {
    var entries: [ErasureMask.Entry] = []
    forEachRecord(from: start) { record in
      if record.isErasureDelete, let key = record.key {
        entries.append(.init(key: ErasedKey(Array(key), salt: []), end: record.offset + 1))
      }
      return true
    }
    return entries.isEmpty ? nil : ErasureMask(generation: 0, entries: entries).apply(to: self)
  }
}
