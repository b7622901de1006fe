// The simulator's event queue, ordered by time and then by insertion.

/// Times are simulated nanoseconds.
struct EventQueue<Entry> {
  private struct Place {
    var due: Int64
    var number: UInt64
    var slot: Int
  }

  /// The heap holds 24-byte keys, so reordering it does not move the entries.
  private var indexByID: [Place] = []
  private var entries: [Entry?] = []
  private var freeSlots: [Int] = []
  private var lastNumber: UInt64 = 0

  var count: Int { indexByID.count }
  var nextDue: Int64? { indexByID.first?.due }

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
    indexByID.append(Place(due: due, number: lastNumber, slot: slot))
    siftUp(indexByID.count - 1)
  }

  /// Removes and returns the earliest entry.
  mutating func next() -> (entry: Entry, due: Int64)? {
    guard let first = indexByID.first else { return nil }
    let last = indexByID.removeLast()
    if !indexByID.isEmpty {
      indexByID[0] = last
      siftDown()
    }
    guard let entry = entries[first.slot] else {
      preconditionFailure("slot \(first.slot) of the agenda is taken twice")
    }
    entries[first.slot] = nil
    freeSlots.append(first.slot)
    return (entry, first.due)
  }

  private static func isEarlier(_ left: Place, _ right: Place) -> Bool {
    left.due != right.due ? left.due < right.due : left.number < right.number
  }

  private mutating func siftUp(_ start: Int) {
    var index = start
    let place = indexByID[index]
    while index > 0 {
      let parent = (index - 1) / 2
      guard Self.isEarlier(place, indexByID[parent]) else { break }
      indexByID[index] = indexByID[parent]
      index = parent
    }
    indexByID[index] = place
  }

  private mutating func siftDown() {
    var index = 0
    let place = indexByID[0]
    while true {
      var child = 2 * index + 1
      guard child < indexByID.count else { break }
      if child + 1 < indexByID.count && Self.isEarlier(indexByID[child + 1], indexByID[child]) {
        child += 1
      }
      guard Self.isEarlier(indexByID[child], place) else { break }
      indexByID[index] = indexByID[child]
      index = child
    }
    indexByID[index] = place
  }
}
