// Detects the cursors that were issued for records which a rollback of the disk has lost.
import NIOCore
import Wire

/// The tails of one stream at the latest starts of a single server, oldest first.
///
/// Nothing on a disk shows that it was rolled back to a snapshot. A cursor therefore names the start after which its
/// last record was appended, and is valid only if every later start found that record.
///
/// Invariant: the IDs increase, and the last one belongs to this process.
/// - SeeAlso: docs/design/tiering.md#restores
package struct StartHistory: Sendable, Equatable {
  private struct Start: Equatable {
    var id: UInt64
    var tails: [Offset]
  }

  /// The bits of a cursor's incarnation that the ID of a start leaves unchanged.
  static let incarnationBits: UInt64 = 24
  package static let idMax: UInt64 = 1 << 39
  private static let startsMax = 16

  private var starts: [Start] = []

  package init() {}

  package var isEmpty: Bool { starts.isEmpty }

  package mutating func record(id: UInt64, tails: [Offset]) {
    // Without records since the previous start, no valid cursor names it.
    starts.removeAll { $0.tails == tails || $0.tails.count != tails.count }
    starts = starts.suffix(Self.startsMax - 1) + [Start(id: id, tails: tails)]
  }

  /// The history of a fork, which has the records before `end` and gives them the same offsets as its source.
  package func inherited(before end: Offset) -> StartHistory {
    var result = StartHistory()
    for start in starts { result.record(id: start.id, tails: start.tails.map { min($0, end) }) }
    return result
  }

  /// Returns the ID of the start that the cursor names, or 0 if its records precede all known starts.
  package func id(for cursor: Cursor) -> UInt64 {
    starts.last { cursor.exceeded(among: $0.tails) != nil }?.id ?? 0
  }

  /// What any valid cursor may add to its incarnation instead of naming its own start.
  package var currentMark: UInt64 { (starts.last?.id ?? 0) << Self.incarnationBits }

  /// Returns the tails of the cursor's shards at which the records of the start `id` were cut off, if it is past them.
  package func tails(lostBy cursor: Cursor, afterStart id: UInt64) -> [Offset]? {
    guard let current = starts.last, current.id != id else { return nil }
    let later = starts.dropLast().filter { $0.id > id } + [current]
    return later.lazy.compactMap { cursor.exceeded(among: $0.tails) }.first
  }

  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(list: starts) { buffer, start in
      buffer.writePeer(number: start.id)
      buffer.writePeer(list: start.tails) { $0.writePeer($1) }
    }
  }

  package init(from reader: inout PeerReader) throws(PeerDecodingError) {
    starts = try reader.list { reader throws(PeerDecodingError) in
      Start(
        id: try reader.number(),
        tails: try reader.list { reader throws(PeerDecodingError) in try reader.offset() })
    }
  }
}

extension Cursor {
  /// Returns the elements of `tails` for the cursor's shards, if the cursor is beyond any of them.
  func exceeded(among tails: [Offset]) -> [Offset]? {
    let own = shardIndex.map { Array(tails.dropFirst($0).prefix(1)) } ?? tails
    return zip(positions, own).contains { $0 > $1 } ? own : nil
  }
}

extension Stream {
  /// Empty in a cluster, and for a stream that this process has created.
  package var starts: StartHistory {
    get { shards[0].use.starts.withLock { $0 } }
    set { shards[0].use.starts.withLock { $0 = newValue } }
  }

  /// The restores and starts, which together create and validate the cursors that clients hold.
  package var cursorHistory: RestoreHistory {
    var history = restores
    history.starts = starts
    return history
  }
}

extension StreamFork {
  /// The streams that appended the fork's inherited records, newest first, each with the end of its records.
  package var writers: [(incarnation: UInt64, end: Offset)] {
    let incarnations = [origin] + branches.map(\.incarnation)
    return zip(incarnations, branches.map(\.offset) + [offset]).reversed().map { ($0, $1) }
  }

  /// Repeats what the fork inherited when it was created, from its nearest source that the previous start recorded.
  package func starts(among histories: [UInt64: StartHistory]) -> StartHistory? {
    ([(sourceIncarnation, offset)] + writers).lazy.compactMap { incarnation, end in
      histories[incarnation]?.inherited(before: end)
    }.first
  }
}
