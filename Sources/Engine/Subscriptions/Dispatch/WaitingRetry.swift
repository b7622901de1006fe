// Lists the records that wait for another delivery after a failure.
import EngineCore
import Wire

package struct WaitingRetry: Sendable {
  let cursor: CursorID
  package let shard: Int
  package let offset: Offset
  package let deliveries: Int
  /// The end of the backoff, or the current time if it has ended.
  package let nextAttemptAt: Timestamp
  /// The end of the backoff in nanoseconds on the monotonic clock.
  package let due: Int64
  let batch: UInt32?
}

extension Dispatcher {
  /// Lists the records after `position`, sorted by cursor ID and offset.
  func waitingRetries(after position: (CursorID, Offset)? = nil, limit: Int = .max, now: Instants)
    -> [WaitingRetry]
  {
    var found: [WaitingRetry] = []
    for index in scheduler.orderedIndices where found.count < limit {
      let cursor = scheduler.cursors[index]
      var start = cursor.floor
      if let (id, offset) = position {
        if cursor.id < id { continue }
        if cursor.id == id { start = max(start, offset.rawValue + 1) }
      }
      func add(_ offset: UInt64, deliveries: Int, due: Int64, batch: UInt32? = nil) {
        guard deliveries > 0 || due > 0 else { return }
        found.append(
          WaitingRetry(
            cursor: cursor.id, shard: cursor.shardIndex, offset: Offset(offset),
            deliveries: deliveries, nextAttemptAt: max(now.notBefore(due), now.wall), due: due,
            batch: batch))
      }
      func add(_ offset: UInt64, batch: UInt32) {
        add(offset, deliveries: batches[batch].deliveries, due: batches[batch].due, batch: batch)
      }
      let unfetched = max(start, cursor.fetched)
      for position in cursor.slots.positions(from: start) {
        guard found.count < limit else { break }
        let (offset, slot) = (cursor.slots.offset(at: position), cursor.slots[position])
        if slot.state == .waiting { add(offset, deliveries: Int(slot.deliveries), due: slot.due) }
        if slot.state == .parked { add(offset, batch: slot.holder) }
      }
      for attempt in cursor.restored.attempts(from: unfetched) {
        add(
          attempt.offset.rawValue, deliveries: attempt.deliveries,
          due: now.due(at: attempt.notBefore))
      }
      for (offsets, batch) in cursor.restored.members(from: unfetched, to: .max) {
        for offset in offsets.lowerBound.rawValue..<offsets.upperBound.rawValue {
          add(offset, batch: batch)
        }
      }
    }
    return Array(found.sorted { ($0.cursor, $0.offset) < ($1.cursor, $1.offset) }.prefix(limit))
  }
}
