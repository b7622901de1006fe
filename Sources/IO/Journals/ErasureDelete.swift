// Recognizes the delete records that a cascading erasure appends for destinations.
import NIOCore
import Wire

/// The record `null` that a cascading erasure appends to a stream that is not a table. Only the destinations that can
/// delete its row receive it, and statements do not take it for an event.
package enum ErasureDelete {
  /// Informs consumers. The server ignores this header, because any client can send or forward it.
  package static let header = "millrace-erasure"
  /// Marks a frame of such records. Clients can neither write nor copy an annex.
  package static var annex: ByteBuffer { ByteBuffer(integer: mark) }
  fileprivate static let mark: UInt8 = 0x65
}

extension FrameChunk {
  /// The offsets of those records. Finding them decodes no record.
  package var erasureDeletes: Set<Offset> {
    var offsets: Set<Offset> = []
    forEachFrame { header, frame in
      guard header.annex(in: frame)?.first == ErasureDelete.mark else { return }
      for index in 0..<header.count { offsets.insert(header.baseOffset + index) }
    }
    return offsets
  }

  /// Hides those records and the earlier ones with their keys, which the cascade is about to erase. Returns nil if
  /// there are none.
  package var withoutErasureDeletes: FrameChunk? {
    let deletes = erasureDeletes
    guard let first = deletes.min() else { return nil }
    var entries: [ErasureMask.Entry] = []
    forEachRecord(from: first) { record in
      if deletes.contains(record.offset), let key = record.key {
        entries.append(.init(key: ErasedKey(Array(key), salt: []), end: record.offset + 1))
      }
      return true
    }
    return ErasureMask(generation: 0, entries: entries).apply(to: self)
  }
}
