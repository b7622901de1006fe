// Bugs that each break one rule of relocations (docs/design/erasure.md#relocation), planted in the simulated servers.
import Engine
import NIOCore
import Wire

package enum RelocationBug: String, CaseIterable, Codable, Sendable {
  /// The marker that commits a relocation is appended without its condition.
  case unfencedRelocation
  /// A retired pool is deleted although shards are still in it.
  case poolDeletedEarly
  /// The bytes of a deleted log stay on the servers, as they do after a purge.
  case deletionOnlyPurges
}

extension LoggedMessage {
  private var content: ByteBuffer {
    var content = payload
    if PooledMessage(self) != nil { content.moveReaderIndex(forwardBy: PooledMessage.headerBytes) }
    return content
  }

  /// Whether the message is the marker of a relocation.
  var endsLog: Bool { content.readableBytesView.starts(with: "MRM1 ".utf8) }

  /// The records of `PoolSimulation` whose values the message contains.
  var values: [StoredValue] {
    var chunk = FrameChunk(emptyAt: .zero)
    guard (try? chunk.append(checking: content)) != nil else { return [] }
    var values: [StoredValue] = []
    chunk.forEachRecord(from: chunk.start) { record in
      values.append(StoredValue(record))
      return true
    }
    return values
  }
}
