// The simulator's event queue, ordered by time and then by insertion.
import HeapModule

/// Times are simulated nanoseconds.
struct EventQueue<Entry> {
  private struct Key: Comparable {
    var due: Int64
    var number: UInt64
    var slot: Int

    static func < (left: Key, right: Key) -> Bool {
      left.due != right.due ? left.due < right.due : left.number < right.number
    }
  }

  /// The heap holds 24-byte keys, so reordering it does not move the entries.
  private var keys = Heap<Key>()
  private var entries: [Entry?] = []
  private var freeSlots: [Int] = []
  private var lastNumber: UInt64 = 0

  var count: Int { keys.count }
  var nextDue: Int64? { keys.min?.due }

  mutating func add(_ entry: Entry, at due: Int64) {
    lastNumber += 1
    let slot: Int
    if let free = freeSlots.popLast() {
      slot = free
      entries[slot] = entry
    } else {
      slot = entries.count
      entries.append(entry)
    }
    keys.insert(Key(due: due, number: lastNumber, slot: slot))
  }

  /// Removes and returns the earliest entry.
  mutating func next() -> (entry: Entry, due: Int64)? {
    guard let first = keys.popMin() else { return nil }
    guard let entry = entries[first.slot] else {
      preconditionFailure("slot \(first.slot) of the event queue is empty")
    }
    entries[first.slot] = nil
    freeSlots.append(first.slot)
    return (entry, first.due)
  }
}
