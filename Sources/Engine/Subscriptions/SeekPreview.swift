// The effect that a seek would have on one shard of a subscription.
import Wire

package struct SeekPreview: Sendable, Equatable {
  /// The offset at which delivery would continue.
  package let offset: Offset
  /// The number of unsettled records that would never be delivered.
  package let skipped: Int
  /// The number of settled records that would be delivered again.
  package let redelivered: Int
  /// The number of unsettled records after the seek.
  package let backlog: Int
  /// False if `skipped` and `redelivered` are upper bounds, because `offset` is among records that were settled out of
  /// order.
  package let isExact: Bool

  /// - Parameter retained: The offsets of the records that the shard has.
  init(to target: Offset, from cursor: CursorSummary, retained: Range<Offset>) {
    let start = min(max(target, retained.lowerBound), retained.upperBound)
    let floor = min(max(cursor.floor, retained.lowerBound), retained.upperBound)
    offset = target
    backlog = retained.upperBound.distance(from: start)
    guard start > floor else {
      (skipped, redelivered, isExact) = (0, floor.distance(from: start) + cursor.settled, true)
      return
    }
    // All records that were settled out of order lie between the floor and `untouchedFrom`.
    let touchedAhead = max(cursor.untouchedFrom, start).distance(from: start)
    redelivered = min(cursor.settled, touchedAhead)
    skipped = max(0, start.distance(from: floor) - (cursor.settled - redelivered))
    isExact = redelivered == 0
  }
}
