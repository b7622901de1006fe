// What consumers hold: leases, each with one deadline for all its records.
import Storage
import Wire

/// A stretch of a track's offsets; who of them is meant, the slots say.
struct Run {
  var cursorIndex: UInt32
  var count: UInt32
  var first: UInt64
}

/// Some records, as stretches in the order they were added.
struct Runs {
  private var first = Run(cursorIndex: 0, count: 0, first: 0)
  private var more: [Run] = []

  /// Others may lie between; so far apart at most, a stretch goes on.
  private static let strideMax: UInt64 = 8

  var count: Int { first.count == 0 ? 0 : 1 + more.count }
  subscript(index: Int) -> Run { index == 0 ? first : more[index - 1] }

  mutating func add(cursorIndex: UInt32, offset: UInt64) {
    let last = count - 1
    if last < 0 {
      first = Run(cursorIndex: cursorIndex, count: 1, first: offset)
    } else if last == 0 {
      if !Self.extend(&first, cursorIndex, offset) {
        more.append(Run(cursorIndex: cursorIndex, count: 1, first: offset))
      }
    } else if !Self.extend(&more[last - 1], cursorIndex, offset) {
      more.append(Run(cursorIndex: cursorIndex, count: 1, first: offset))
    }
  }

  private static func extend(_ run: inout Run, _ cursorIndex: UInt32, _ offset: UInt64) -> Bool {
    let end = run.first + UInt64(run.count)
    guard run.cursorIndex == cursorIndex, offset >= end, offset - end < strideMax,
      offset - run.first < UInt64(UInt32.max)
    else { return false }
    run.count = UInt32(offset - run.first + 1)
    return true
  }
}

struct Lease {
  /// Of the delivery: a lease that was extended apart keeps it.
  var serial: UInt64
  var consumer: UInt32
  /// How many records it holds still.
  var live: UInt32 = 0
  /// Its unit's index and one; 0: none.
  var batch: UInt32 = 0
  /// Of one record that is tried alone.
  var isIsolated = false
  /// On the monotonic clock, in nanoseconds; `.max`: none.
  var deadline: Int64 = .max
  /// Among all that is due; tells its entry from one of a lease that had this place before.
  var sequence: UInt64 = 0
  /// In the line of ordinary deadlines; else, with a deadline, in the heap.
  var isInLine = false
  var runs = Runs()
  /// Indices and one; 0: none.
  var previousOfConsumer: UInt32 = 0
  var nextOfConsumer: UInt32 = 0
  var previousDue: UInt32 = 0
  var nextDue: UInt32 = 0
}

struct Leases {
  private var slab: [Lease] = []
  private var free: [UInt32] = []
  private var bySerial: [UInt64: UInt32] = [:]
  /// The line of ordinary deadlines, the earliest first; indices and one.
  private var firstDue: UInt32 = 0
  private var lastDue: UInt32 = 0
  /// Entries in the heap whose lease is over.
  private(set) var staleInHeap = 0

  subscript(index: UInt32) -> Lease {
    get { slab[Int(index)] }
    _modify { yield &slab[Int(index)] }
  }

  var count: Int { slab.count - free.count }

  func index(of serial: UInt64) -> UInt32? { bySerial[serial] }

  /// The lease with the earliest ordinary deadline.
  var earliest: UInt32? { firstDue == 0 ? nil : firstDue - 1 }

  mutating func make(serial: UInt64, consumer: UInt32) -> UInt32 {
    let lease = Lease(serial: serial, consumer: consumer)
    if let index = free.popLast() {
      slab[Int(index)] = lease
      return index
    }
    slab.append(lease)
    return UInt32(slab.count - 1)
  }

  /// From now on found by its serial.
  mutating func name(_ index: UInt32) { bySerial[self[index].serial] = index }

  /// Gives it a deadline in line if it is not before the last one's.
  mutating func appendToLine(_ index: UInt32, deadline: Int64, sequence: UInt64) -> Bool {
    if lastDue != 0, self[lastDue - 1].deadline > deadline { return false }
    slab[Int(index)].deadline = deadline
    slab[Int(index)].sequence = sequence
    slab[Int(index)].isInLine = true
    slab[Int(index)].previousDue = lastDue
    slab[Int(index)].nextDue = 0
    if lastDue == 0 { firstDue = index + 1 } else { slab[Int(lastDue) - 1].nextDue = index + 1 }
    lastDue = index + 1
    return true
  }

  /// Takes its deadline away.
  mutating func unschedule(_ index: UInt32) {
    let lease = slab[Int(index)]
    guard lease.deadline != .max else { return }
    slab[Int(index)].deadline = .max
    guard lease.isInLine else {
      staleInHeap += 1
      return
    }
    slab[Int(index)].isInLine = false
    if lease.previousDue == 0 {
      firstDue = lease.nextDue
    } else {
      slab[Int(lease.previousDue) - 1].nextDue = lease.nextDue
    }
    if lease.nextDue == 0 {
      lastDue = lease.previousDue
    } else {
      slab[Int(lease.nextDue) - 1].previousDue = lease.previousDue
    }
  }

  /// An entry in the heap with this index and sequence is of a lease that is over or has another deadline now.
  func isStale(_ index: UInt32, sequence: UInt64) -> Bool {
    let lease = slab[Int(index)]
    return lease.deadline == .max || lease.isInLine || lease.sequence != sequence
  }

  mutating func purged(_ count: Int) { staleInHeap -= count }

  /// It holds nothing more and has no deadline.
  mutating func end(_ index: UInt32) {
    let lease = slab[Int(index)]
    precondition(lease.live == 0 && lease.deadline == .max, "live \(lease.live)")
    if bySerial[lease.serial] == index { bySerial[lease.serial] = nil }
    slab[Int(index)].runs = Runs()
    free.append(index)
    if free.count == slab.count, slab.count > 16, staleInHeap == 0 {
      slab = []
      free = []
      bySerial = [:]
    }
  }
}

// MARK: - Units
//
// Batches that stay together from one attempt to the next.

struct DeliveryBatch {
  var id: UInt64
  var runs = Runs()
  /// Members that are not settled or trimmed.
  var live = 0
  /// Of these: not fetched since a restart.
  var awaited = 0
  var deliveries = 0
  var failures = 0
  /// On the monotonic clock, in nanoseconds; 0: at once.
  var due: Int64 = 0
  /// Its membership is.
  var isDurable = false
  /// Somebody has it: under this lease.
  var isOut = false
  var lease: UInt32 = 0
  /// In the queue of those that are due.
  var isQueued = false
  /// Over; kept only for its place in the queue.
  var isOver = false
}

struct BatchTable {
  private var slab: [DeliveryBatch] = []
  private var free: [UInt32] = []
  private var ready = Fifo<UInt32>()
  /// In units that are due.
  private(set) var readyRecords = 0
  var nextID: UInt64 = 0
  private var byID: [UInt64: UInt32] = [:]

  subscript(index: UInt32) -> DeliveryBatch {
    get { slab[Int(index)] }
    _modify { yield &slab[Int(index)] }
  }

  var indices: Range<UInt32> { 0..<UInt32(slab.count) }

  mutating func make(_ batch: DeliveryBatch) -> UInt32 {
    let index = free.popLast() ?? UInt32(slab.count)
    if index < slab.count { slab[Int(index)] = batch } else { slab.append(batch) }
    byID[batch.id] = index
    return index
  }

  func index(of id: UInt64) -> UInt32? { byID[id] }

  mutating func end(_ index: UInt32) {
    slab[Int(index)].isOver = true
    byID[slab[Int(index)].id] = nil
    if !slab[Int(index)].isQueued { free.append(index) }
  }

  /// The unit is due.
  mutating func enqueue(_ index: UInt32) {
    precondition(!slab[Int(index)].isQueued, "it is in the queue")
    slab[Int(index)].isQueued = true
    readyRecords += slab[Int(index)].live
    ready.append(index)
  }

  /// The first that is due; stays there.
  mutating func firstReady() -> UInt32? {
    while let index = ready.first {
      if !slab[Int(index)].isOver { return index }
      _ = ready.removeFirst()
      free.append(index)
    }
    return nil
  }

  mutating func removeFirstReady() {
    let index = ready.removeFirst()
    slab[Int(index)].isQueued = false
    readyRecords -= slab[Int(index)].live
  }

  /// One member less; true: it was the last.
  mutating func lose(_ index: UInt32) -> Bool {
    slab[Int(index)].live -= 1
    if slab[Int(index)].isQueued { readyRecords -= 1 }
    return slab[Int(index)].live == 0
  }
}

// MARK: - Due times
//
// What is due when: a heap of back-offs and of deadlines out of the ordinary.

struct DueTimes {
  enum What: UInt8 { case lease, record, keyQueue, batch }

  struct Entry {
    /// On the monotonic clock, in nanoseconds.
    var due: Int64
    /// Of those due together the one that was added first goes first.
    var sequence: UInt64
    var what: What
    /// A record's or a line's track.
    var cursorIndex: UInt32
    /// A lease's or a unit's index, a line's number, or the low bits of a record's offset.
    var index: UInt32

    func isBefore(_ other: Entry) -> Bool {
      due != other.due ? due < other.due : sequence < other.sequence
    }
  }

  private var heap: [Entry] = []
  /// For the cost of work: how often entries moved.
  private(set) var steps = 0

  var first: Entry? { heap.first }
  var count: Int { heap.count }

  mutating func add(_ entry: Entry) {
    heap.append(entry)
    var hole = heap.count - 1
    while hole > 0 {
      let parent = (hole - 1) / 2
      guard entry.isBefore(heap[parent]) else { break }
      heap[hole] = heap[parent]
      hole = parent
      steps &+= 1
    }
    heap[hole] = entry
  }

  mutating func removeFirst() -> Entry {
    let first = heap[0]
    let last = heap.removeLast()
    if !heap.isEmpty {
      sink(last, from: 0)
    } else if heap.capacity > 64 {
      heap = []
    }
    return first
  }

  /// Lets go of what `isStale` says of leases.
  mutating func purge(_ isStale: (Entry) -> Bool) {
    heap.removeAll { $0.what == .lease && isStale($0) }
    for place in stride(from: heap.count / 2 - 1, through: 0, by: -1) {
      sink(heap[place], from: place)
    }
  }

  private mutating func sink(_ entry: Entry, from start: Int) {
    var hole = start
    while true {
      var child = 2 * hole + 1
      guard child < heap.count else { break }
      if child + 1 < heap.count, heap[child + 1].isBefore(heap[child]) { child += 1 }
      guard heap[child].isBefore(entry) else { break }
      heap[hole] = heap[child]
      hole = child
      steps &+= 1
    }
    heap[hole] = entry
  }
}
