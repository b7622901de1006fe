// The queue of undeliverable records that are waiting to be appended to the dead-letter stream.
import DequeModule
import Wire

struct DeadLetterQueue {
  /// The waiting records, sorted by serial.
  private(set) var entries: Deque<Undeliverable>
  private(set) var next: UInt64
  /// All serials below this one have been journaled.
  private var durableEnd: UInt64
  /// All serials below this one have been passed to the dead-letter writer.
  private var takenEnd: UInt64 = 0

  init(_ entries: [Undeliverable], next: UInt64) {
    self.entries = Deque(entries)
    self.next = next
    durableEnd = next
  }

  var count: Int { entries.count }

  mutating func markUndeliverable(
    _ cursor: CursorID, shardIndex: Int, offset: Offset, deliveries: Int, reason: String,
    at: Timestamp
  ) -> Undeliverable {
    let entry = Undeliverable(
      serial: next, cursor: cursor, shardIndex: shardIndex, offset: offset, deliveries: deliveries,
      reason: reason, at: at)
    entries.append(entry)
    next += 1
    return entry
  }

  mutating func durable(_ serial: UInt64) { durableEnd = max(durableEnd, serial + 1) }

  /// Returns the next journaled records that have not been taken yet. They stay in the queue until `appended`.
  mutating func take(max countMax: Int) -> [Undeliverable] {
    let start = index(of: takenEnd)
    let end = min(index(of: durableEnd), start + countMax)
    guard start < end else { return [] }
    takenEnd = entries[end - 1].serial + 1
    return Array(entries[start..<end])
  }

  mutating func replaceReasons(with replacement: (_ shard: Int, Offset) -> String?) {
    for (index, entry) in entries.enumerated() {
      if let reason = replacement(entry.shardIndex, entry.offset) { entries[index].reason = reason }
    }
  }

  mutating func rewind() { takenEnd = 0 }

  /// Removes and returns a record that was appended to the dead-letter stream.
  mutating func appended(_ serial: UInt64) -> Undeliverable {
    let index = index(of: serial)
    precondition(
      index < entries.count && entries[index].serial == serial && serial < durableEnd,
      "\(serial) is not waiting to be appended")
    return entries.remove(at: index)
  }

  /// Detaches the cursor's records below `offset`, so that appending them no longer affects the cursor.
  mutating func detach(_ cursor: CursorID, below offset: Offset) {
    for index in entries.indices
    where entries[index].cursor == cursor && entries[index].offset < offset {
      entries[index].cursor = nil
    }
  }

  /// Returns the index of the first entry whose serial is at least `serial`.
  private func index(of serial: UInt64) -> Int {
    var low = 0
    var high = entries.count
    while low < high {
      let middle = (low + high) / 2
      if entries[middle].serial >= serial { high = middle } else { low = middle + 1 }
    }
    return low
  }
}
