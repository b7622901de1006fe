// Collects the dispatcher's decisions into change sets and keeps them until the journal has committed them.
import DequeModule
import Wire

struct ChangeLog {
  struct DrainedSet {
    var changes: DispatchChanges
    /// The source records of the set's `deadLettered` events, which contain only a serial.
    var deadLettered: [(cursor: CursorID, offset: UInt64)]
  }

  /// The events since the last `drain`. Acknowledgements are collected in the cursors instead.
  private(set) var events: [DispatchEvent] = []
  /// The history, including the effects of events that are not durable yet.
  private(set) var history: DispatchHistory
  private var deadLettered: [(cursor: CursorID, offset: UInt64)] = []
  private var uncommitted = Deque<DrainedSet>()

  init(history: DispatchHistory) { self.history = history }

  /// Adds an event that does not affect the history.
  mutating func append(_ event: DispatchEvent) { events.append(event) }

  mutating func replayStarted(_ replay: CursorState) {
    events.append(.cursorAdded(replay))
    history.replayStarted(replay)
  }

  mutating func trimmed(
    _ gap: OffsetRanges, of cursor: CursorID, shardIndex: Int, below end: Offset
  ) {
    events.append(.missing(cursor, gap, below: end))
    history.missed(gap, inShard: shardIndex)
  }

  mutating func dropped(_ record: DispatchHistory.DeadLetter, of cursor: CursorID) {
    events.append(
      .dropped(
        cursor, shardIndex: record.shardIndex, offset: record.offset, deliveries: record.deliveries,
        reason: record.reason, at: record.at))
    history.addDeadLetter(record)
  }

  /// - Parameter cursor: The record's cursor, or nil if it no longer exists.
  mutating func deadLettered(
    _ record: Undeliverable, of cursor: CursorID?, at location: DeadLetterLocation?
  ) {
    events.append(.deadLettered(serial: record.serial, at: location))
    history.addDeadLetter(DispatchHistory.DeadLetter(record, at: location))
    if let cursor { deadLettered.append((cursor, record.offset.rawValue)) }
  }

  /// The change is not an event, so only a snapshot stores it.
  mutating func replaceReasons(with replacement: (_ shard: Int, Offset) -> String?) {
    for (index, entry) in history.deadLetters.enumerated() {
      guard let reason = replacement(entry.shardIndex, entry.offset) else { continue }
      history.deadLetters[index].reason = reason
    }
  }

  /// Removes a record from the `batchFormed` event of its batch, which must not have been drained yet.
  mutating func removeMember(_ offset: Offset, of cursor: CursorID, fromBatch id: UInt64) {
    for index in events.indices.reversed() {
      guard case .batchFormed(var batch) = events[index], batch.id == id else { continue }
      for member in batch.members.indices where batch.members[member].cursor == cursor {
        batch.members[member].offsets.subtract(OffsetRanges(offset..<(offset + 1)))
      }
      batch.members.removeAll { $0.offsets.isEmpty }
      events[index] = .batchFormed(batch)
      return
    }
    preconditionFailure("a batch can shrink only before its change set is drained")
  }

  /// Closes the current change set and returns it, or returns nil if it is empty.
  mutating func drain(settled: [DispatchChanges.Settled]) -> DispatchChanges? {
    let changes = DispatchChanges(events: events, settled: settled)
    guard !changes.isEmpty else { return nil }
    uncommitted.append(DrainedSet(changes: changes, deadLettered: deadLettered))
    (events, deadLettered) = ([], [])
    return changes
  }

  /// Removes and returns the oldest drained set.
  mutating func commit() -> DrainedSet { uncommitted.removeFirst() }
}
