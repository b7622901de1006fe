// Distinguishes the cursors that are still valid after a restore from those that point past the restored records.
import Wire

/// The restores of one stream, oldest first.
///
/// A restored stream gives the offsets of lost records to new ones. A cursor that points beyond the restored tails
/// therefore carries the ID of that restore in place of the stream's incarnation.
///
/// Invariants: there are at most `restoresMax` restores, and each has one tail per shard.
/// - SeeAlso: docs/design/tiering.md#restores
package struct RestoreHistory: Sendable, Equatable {
  private struct Restore: Equatable {
    /// Allocated like a shard ID, so that it differs from every incarnation.
    var id: UInt64
    var tails: [Offset]
    /// Whether the IDs of the webhook events after this restore include its ID.
    var changesEventIDs = true
  }

  package enum Validity: Sendable, Equatable {
    case valid
    /// The cursor had passed records that a restore lost. `restoredTails` has one offset per position of the cursor.
    case beyondRestore(restoredTails: [Offset])
    /// The cursor belongs to another stream, or to a restore that the history does not contain.
    case unknown
  }

  private static let restoresMax = 16
  private var restores: [Restore] = []
  /// Not part of the catalog entry. See `Stream.cursorHistory`.
  var starts = StartHistory()

  package init() {}

  package var isEmpty: Bool { restores.isEmpty && starts.isEmpty }

  package var latestID: UInt64? { restores.last?.id }

  package func contains(_ id: UInt64) -> Bool { restores.contains { $0.id == id } }

  /// Returns the tails at the first restore after the one with `id`, or at the first of all if `id` is unknown.
  package func tails(after id: UInt64) -> [Offset]? {
    restores.dropFirst(restores.firstIndex { $0.id == id }.map { $0 + 1 } ?? 0).first?.tails
  }

  package mutating func record(id: UInt64, tails: [Offset]) {
    // A restore from the bucket can also lose records that an earlier restore had kept.
    for index in restores.indices {
      restores[index].tails = zip(restores[index].tails, tails).map { min($0, $1) }
    }
    // Without records since the previous restore, no valid cursor carries its ID.
    if restores.last?.tails == tails { restores.removeLast() }
    restores.append(Restore(id: id, tails: tails))
    guard restores.count > Self.restoresMax else { return }
    // The earliest tails stay, because they limit the cursors that carry the incarnation. The earliest ID is forgotten.
    let second = restores.remove(at: 1)
    restores[0].id = second.id
  }

  /// Returns the ID of the last restore before a record was appended, which distinguishes it from the lost record that
  /// had its offset.
  package func restoreID(before offset: Offset, inShard shard: Int) -> UInt64? {
    restores.last { $0.changesEventIDs && $0.tails[shard] <= offset }?.id
  }

  /// The cursor for `place` in the stream that has this history and `incarnation`.
  package func cursor(incarnation: UInt64, place: Cursor.Place, isEnded: Bool = false) -> Cursor {
    var cursor = Cursor(incarnation: incarnation, place: place, isEnded: isEnded)
    for restore in restores {
      guard cursor.exceeded(among: restore.tails) != nil else { break }
      cursor.incarnation = restore.id
    }
    cursor.incarnation &+= starts.id(for: cursor) << StartHistory.incarnationBits
    return cursor
  }

  package func validity(of cursor: Cursor, incarnation: UInt64) -> Validity {
    let ids = [incarnation] + restores.map(\.id)
    let next =
      ids.firstIndex(of: cursor.incarnation)
      ?? ids.firstIndex {
        $0 < cursor.incarnation
          && (cursor.incarnation - $0).trailingZeroBitCount >= StartHistory.incarnationBits
      }
    guard let next else { return .unknown }
    let start = (cursor.incarnation - ids[next]) >> StartHistory.incarnationBits
    let tails =
      restores[next...].lazy.compactMap { cursor.exceeded(among: $0.tails) }.first
      ?? starts.tails(lostBy: cursor, afterStart: start)
    return tails.map(Validity.beyondRestore) ?? .valid
  }

  // MARK: Storage

  func store(in document: inout JSONValue) {
    guard !restores.isEmpty, var object = document.asObject else { return }
    object["restores"] = .array(
      restores.map { restore in
        [
          "id": .string(String(restore.id)),
          "event_ids": .bool(restore.changesEventIDs),
          "tails": .array(restore.tails.map { .string($0.description) }),
        ]
      })
    document = .object(object)
  }

  init(in stream: StoredFields, shardCount: Int) throws(CatalogLoadError) {
    guard stream["restores"] != nil else { return }
    for fields in try stream.array("restores", { StoredFields(name: stream.name, value: $0) }) {
      let tails = try fields.array("tails") { $0.asString.flatMap(UInt64.init).map { Offset($0) } }
      guard tails.count == shardCount else { throw stream.damage("restores") }
      restores.append(
        Restore(
          id: try fields.unsigned("id"), tails: tails, changesEventIDs: fields["event_ids"] == true)
      )
    }
  }
}
