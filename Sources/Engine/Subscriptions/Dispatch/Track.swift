// One way through a shard: its records from the floor to the newest fetched, each in a slot of a ring.
import Storage
import Wire

struct DeliveryCursor {
  /// A queue's entry that is a line, not a record.
  static let keyQueueTag: UInt64 = 1 << 32

  let id: CursorID
  let shardIndex: Int
  /// Exclusive; `UInt64.max`: none.
  let end: UInt64
  let only: OffsetRanges?
  /// Everything below is settled for good.
  private(set) var floor: UInt64
  private(set) var fetched: UInt64
  /// From here on nobody was asked whether they want the record.
  var scanOffset: UInt64
  /// The slot of offset n is at n & mask.
  var slots: [Slot] = []
  private var mask: UInt64 = 0
  /// Those in the ring.
  private(set) var doneCount = 0
  var keyQueues = KeyQueues()
  /// Records and lines that are due and were passed by the cursor.
  var queue = Fifo<UInt64>()
  /// The records that stand in it, by themselves or in lines.
  var queuedCount = 0
  /// Acknowledged since changes were last taken.
  var acked: [UInt64] = []
  var inFlight = 0
  /// What a journal said of records not fetched yet.
  var restored: RestoredRecords
  var isInReadyRotation = false
  var isInScanRotation = false
  var isPresent = true

  init(_ state: CursorState) {
    id = state.cursor
    shardIndex = state.shardIndex
    end = state.end?.rawValue ?? .max
    only = state.only
    floor = state.floor.rawValue
    fetched = floor
    scanOffset = floor
    restored = RestoredRecords(state)
    advanceFloor()
  }

  var isFinished: Bool { floor >= end }
  var unscannedCount: Int { Int(fetched - scanOffset) }

  @inline(__always)
  func index(_ offset: UInt64) -> Int { Int(offset & mask) }

  func holds(_ offset: UInt64) -> Bool { offset >= floor && offset < fetched }

  /// The next offset at or after `fetched` that is not settled and that this track is for.
  var nextFetch: UInt64 {
    var nextFetch = fetched
    while nextFetch < end {
      var next = restored.skippingSettled(nextFetch)
      if let only {
        let index = only.firstIndex(endingAbove: Offset(next))
        next = index == only.ranges.count ? end : max(next, only.ranges[index].lowerBound.rawValue)
      }
      if next == nextFetch { return nextFetch }
      nextFetch = next
    }
    return end
  }

  /// Where to fetch next and how many there is room for; nil: nothing.
  ///
  /// This and `summary` stand here, not with whoever has the tracks: to copy a track takes longer than to look at it,
  /// and there may be thousands.
  func fetchWindow(windowMax: UInt64) -> (offset: Offset, capacity: Int)? {
    let nextFetch = nextFetch
    let used = floor == fetched ? 0 : nextFetch - floor
    guard nextFetch < end, used < windowMax else { return nil }
    return (Offset(nextFetch), Int(min(windowMax - used, end - nextFetch)))
  }

  var summary: CursorSummary {
    let nextFetch = nextFetch
    return CursorSummary(
      cursor: id, shardIndex: shardIndex, end: end == .max ? nil : Offset(end),
      isPartial: only != nil, floor: Offset(floor),
      settled: doneCount + restored.settledCount(from: fetched), inFlight: inFlight,
      nextFetch: Offset(nextFetch), untouchedFrom: Offset(max(nextFetch, restored.end)))
  }

  func includes(_ offset: UInt64) -> Bool { only?.contains(Offset(offset)) ?? true }

  /// Makes room up to `end` and fills what lies before `start` with what is settled.
  mutating func extend(from start: UInt64, to end: UInt64) {
    if floor == fetched {
      floor = start
      fetched = start
      scanOffset = start
    }
    reserve(Int(end - floor))
    while fetched < start { append(Slot(state: .done)) }
  }

  mutating func append(_ slot: Slot) {
    slots[index(fetched)] = slot
    if slot.state == .done { doneCount += 1 }
    fetched += 1
  }

  mutating func finish(_ offset: UInt64) {
    slots[index(offset)].state = .done
    doneCount += 1
  }

  /// Moves the floor to the first record that is not settled; what is below it has no slot any more.
  mutating func advanceFloor() {
    while floor < fetched, slots[index(floor)].state == .done {
      floor += 1
      doneCount -= 1
    }
    if floor == fetched {
      floor = nextFetch
      fetched = floor
      restored.advance(to: floor)
    }
    if scanOffset < floor { scanOffset = floor }
    if slots.count > 64, (fetched - floor) * 8 < UInt64(slots.count) { resize(slots.count / 4) }
  }

  /// Everything below `offset` is over.
  mutating func drop(below offset: UInt64) {
    while floor < min(offset, fetched) {
      if slots[index(floor)].state == .done { doneCount -= 1 }
      floor += 1
    }
    if fetched < offset {
      floor = offset
      fetched = offset
      restored.advance(to: offset)
    }
    advanceFloor()
  }

  private mutating func reserve(_ count: Int) {
    guard count > slots.count else { return }
    var capacity = max(16, slots.count)
    while capacity < count { capacity *= 2 }
    resize(capacity)
  }

  private mutating func resize(_ capacity: Int) {
    var moved = [Slot](repeating: Slot(), count: capacity)
    let newMask = UInt64(capacity - 1)
    for offset in floor..<fetched { moved[Int(offset & newMask)] = slots[index(offset)] }
    slots = moved
    mask = newMask
  }
}

// MARK: - Slots
//
// One record between a track's floor and the newest fetched.

struct Slot {
  enum State: UInt8 {
    /// For a consumer, or for its back-off, or for others of its key.
    case waiting
    /// In a lease.
    case inFlight
    /// In a unit that nobody has.
    case parked
    /// Acknowledged or dropped, not durably yet.
    case settling
    /// Given up, not in the dead-letter stream yet.
    case undeliverable
    /// In the dead-letter stream, which is not journaled yet.
    case deadLettered
    /// Settled for good; or not one of those that a replay is for.
    case done
  }

  /// While waiting: not before this, on the monotonic clock in nanoseconds; 0: at once.
  var due: Int64 = 0
  /// In flight: its lease's index. Parked: its unit's.
  var holder: UInt32 = 0
  /// Its line's number; 0: it has no order.
  var keyQueue: UInt32 = 0
  /// The low bits of the next offset in its line, if it is not the line's last.
  var next: UInt32 = 0
  /// With the one that is going on.
  var deliveries: UInt16 = 0
  var failures: UInt16 = 0
  var state = State.waiting
  /// In its track's queue.
  var isQueued = false
  /// Others that it was given with may have failed for it, or it for them: never with others again.
  var isIsolated = false
}

extension Slot {
  /// The holder of a undeliverable record that still holds its line: not durably undeliverable.
  static let undeliverableHolds = UInt32.max
}

extension UInt64 {
  var low: UInt32 { UInt32(truncatingIfNeeded: self) }

  /// The offset with these low bits at or after this one.
  func offset(low: UInt32) -> UInt64 { self &+ UInt64(low &- self.low) }
}

extension Int64 {
  /// Later by `delay`, or as late as can be.
  func later(by delay: Int64) -> Int64 {
    let (sum, overflow) = addingReportingOverflow(delay)
    return overflow ? .max : sum
  }
}

// MARK: - Lines of keys
//
// A track's records in their lines and in its queue.

extension DeliveryCursor {
  /// Puts a record, about to be appended, at the end of its line; `holds`: it is in a unit, so nobody after it may go.
  mutating func queue(_ offset: UInt64, in number: UInt32, holds: Bool) {
    var keyQueue = keyQueues[number]
    if keyQueue.held > 0 || keyQueue.waiting > 0 {
      let tail = floor.offset(low: keyQueue.tail)
      if tail < fetched { slots[index(tail)].next = offset.low }
    }
    keyQueue.tail = offset.low
    if holds {
      precondition(keyQueue.waiting == 0, "a unit's record behind one that waits")
      keyQueue.held += 1
      keyQueue.holder = 0
    } else {
      if keyQueue.waiting == 0 { keyQueue.next = offset.low }
      keyQueue.waiting += 1
    }
    keyQueues[number] = keyQueue
  }

  /// Takes the first that waits out of its line.
  mutating func leaveKeyQueue(_ offset: UInt64, _ slot: Slot) {
    precondition(
      keyQueues[slot.keyQueue].next == offset.low, "\(offset) is not the first that waits")
    keyQueues[slot.keyQueue].waiting -= 1
    keyQueues[slot.keyQueue].next = slot.next
  }

  /// Makes whoever is held after `offset` in its line wait again, and `offset` before them if it `isFirst`; those after
  /// it, in order, whose slots say still that they are held.
  mutating func rewind(_ number: UInt32, to offset: UInt64, isFirst: Bool) -> [UInt64] {
    var keyQueue = keyQueues[number]
    var revoked: [UInt64] = []
    var last = offset
    var current = offset
    var isJoined = false
    while current.low != keyQueue.tail {
      let following = current.offset(low: slots[index(current)].next)
      if keyQueue.waiting > 0, following.low == keyQueue.next {
        slots[index(last)].next = following.low
        isJoined = true
        break
      }
      current = following
      let state = slots[index(current)].state
      // Whoever is settled or given up leaves the line; that it holds it is counted all the same.
      guard state == .inFlight || state == .parked else { continue }
      revoked.append(current)
      slots[index(last)].next = current.low
      last = current
    }
    if !isJoined { keyQueue.tail = last.low }
    if isFirst {
      keyQueue.next = offset.low
    } else if let first = revoked.first {
      keyQueue.next = first.low
    }
    keyQueue.waiting += UInt32(revoked.count) + (isFirst ? 1 : 0)
    keyQueue.held -= UInt32(revoked.count)
    keyQueues[number] = keyQueue
    return revoked
  }

  /// Puts a record that is due into the queue.
  mutating func enqueue(_ offset: UInt64) {
    slots[index(offset)].isQueued = true
    queue.append(UInt64(offset.low))
    queuedCount += 1
  }

  /// Puts a line into the queue whose first is due; how many wait in it.
  mutating func enqueue(keyQueue number: UInt32) -> Int {
    keyQueues[number].isQueued = true
    keyQueues[number].queued = keyQueues[number].waiting
    queue.append(Self.keyQueueTag | UInt64(number))
    queuedCount += Int(keyQueues[number].waiting)
    return Int(keyQueues[number].waiting)
  }

  mutating func unqueue(_ offset: UInt64) -> Int {
    slots[index(offset)].isQueued = false
    queuedCount -= 1
    return 1
  }

  mutating func unqueue(keyQueue number: UInt32) -> Int {
    let count = Int(keyQueues[number].queued)
    keyQueues[number].isQueued = false
    keyQueues[number].queued = 0
    queuedCount -= count
    return count
  }

  /// Of offsets not fetched yet: those that this track is for and that are neither settled nor undeliverable.
  func unsettled(from start: UInt64, to end: UInt64) -> OffsetRanges {
    let bounds = Offset(start)..<Offset(end)
    var remaining = only?.clamped(to: bounds) ?? OffsetRanges(bounds)
    remaining.subtract(restored.settled(from: start))
    remaining.subtract(
      OffsetRanges(offsets: restored.undeliverable(from: start).prefix { $0 < end }))
    return remaining
  }
}

// MARK: - Lines
//
// The records of each key of a track that are not settled, in line.

/// The records of one key: those held (in flight, parked, or settled but not durably) before those that wait. The
/// links between them run through the slots.
struct KeyQueue {
  var key: UInt64
  /// Of the lease that holds it, while it is held.
  var holder: UInt64 = 0
  /// The back-off that the queue of due times knows of.
  var timer: Int64 = 0
  /// The low bits of the first offset that waits, if any.
  var next: UInt32 = 0
  /// Of the last in line.
  var tail: UInt32 = 0
  var held: UInt32 = 0
  var waiting: UInt32 = 0
  /// How many waited when it was put into its track's queue.
  var queued: UInt32 = 0
  var isQueued = false
}

struct KeyQueues {
  /// Line n is at n - 1; 0 is no line.
  private(set) var keyQueues: [KeyQueue] = []
  private var free: [UInt32] = []
  private var numbers: [UInt64: UInt32] = [:]
  private var lastKey: UInt64 = 0
  private var lastNumber: UInt32 = 0

  subscript(number: UInt32) -> KeyQueue {
    get { keyQueues[Int(number) - 1] }
    _modify { yield &keyQueues[Int(number) - 1] }
  }

  /// False for numbers of before everything was let go of.
  func has(_ number: UInt32) -> Bool { Int(number) <= keyQueues.count }

  func number(of key: UInt64) -> UInt32? { numbers[key] }

  /// The key's line, made if there is none.
  mutating func keyQueue(for key: UInt64) -> UInt32 {
    if lastNumber != 0, lastKey == key { return lastNumber }
    let number = numbers[key] ?? make(key)
    lastKey = key
    lastNumber = number
    return number
  }

  private mutating func make(_ key: UInt64) -> UInt32 {
    let number: UInt32
    if let reused = free.popLast() {
      number = reused
      keyQueues[Int(number) - 1] = KeyQueue(key: key)
    } else {
      keyQueues.append(KeyQueue(key: key))
      number = UInt32(keyQueues.count)
    }
    numbers[key] = number
    return number
  }

  /// Lets a line go that holds nobody and that nobody waits in.
  mutating func end(_ number: UInt32) {
    let keyQueue = self[number]
    precondition(
      keyQueue.held == 0 && keyQueue.waiting == 0 && !keyQueue.isQueued,
      "held \(keyQueue.held), waiting \(keyQueue.waiting)")
    numbers[keyQueue.key] = nil
    if lastNumber == number { lastNumber = 0 }
    free.append(number)
    if free.count == keyQueues.count, keyQueues.count > 16 { self = KeyQueues() }
  }

  var count: Int { numbers.count }
}

// MARK: - Queue
//
// A queue in an array.

struct Fifo<Element> {
  private var elements: [Element] = []
  private var head = 0

  var isEmpty: Bool { head == elements.count }
  var count: Int { elements.count - head }
  var first: Element? { isEmpty ? nil : elements[head] }

  /// Puts another in the place of the first.
  mutating func replaceFirst(_ element: Element) { elements[head] = element }

  mutating func append(_ element: Element) { elements.append(element) }

  mutating func removeFirst() -> Element {
    let element = elements[head]
    head += 1
    if head == elements.count {
      // An idle one keeps little.
      elements.removeAll(keepingCapacity: elements.count <= 64)
      head = 0
    } else if head > 64, head * 2 > elements.count {
      elements.removeFirst(head)
      head = 0
    }
    return element
  }
}

// MARK: - Offset ranges
//
// A set of offsets, kept as ranges.

/// Sorted ranges that neither overlap nor touch; none is empty. So a set has exactly one form.
struct OffsetRanges: Sendable, Equatable {
  private(set) var ranges: [Range<Offset>] = []

  init() {}

  init(_ range: Range<Offset>) { if !range.isEmpty { ranges = [range] } }

  /// Of ranges in any order, overlapping or not.
  init(merging unsorted: [Range<Offset>]) {
    ranges = unsorted.filter { !$0.isEmpty }
    coalesce()
  }

  /// Of offsets in any order, each once or more.
  init(offsets: some Sequence<UInt64>) {
    var sorted = Array(offsets)
    if !zip(sorted, sorted.dropFirst()).allSatisfy({ $0 < $1 }) { sorted.sort() }
    var first: UInt64 = 0
    var end: UInt64 = 0
    for offset in sorted where offset >= end {
      if offset > end || first == end {
        if first < end { ranges.append(Offset(first)..<Offset(end)) }
        first = offset
      }
      end = offset + 1
    }
    if first < end { ranges.append(Offset(first)..<Offset(end)) }
  }

  var isEmpty: Bool { ranges.isEmpty }

  /// How many offsets, not ranges.
  var count: Int { ranges.reduce(0) { $0 + $1.upperBound.distance(from: $1.lowerBound) } }

  func contains(_ offset: Offset) -> Bool {
    let index = firstIndex(endingAbove: offset)
    return index < ranges.count && ranges[index].lowerBound <= offset
  }

  /// The index of the first range that ends above `offset`.
  func firstIndex(endingAbove offset: Offset) -> Int {
    var low = 0
    var high = ranges.count
    while low < high {
      let middle = (low + high) / 2
      if ranges[middle].upperBound > offset { high = middle } else { low = middle + 1 }
    }
    return low
  }

  mutating func insert(_ offset: Offset) { insert(offset..<(offset + 1)) }

  mutating func insert(_ range: Range<Offset>) {
    guard !range.isEmpty else { return }
    guard let last = ranges.last, range.lowerBound <= last.upperBound else {
      ranges.append(range)
      return
    }
    // Those that overlap or touch become one with it.
    var low = 0
    var high = ranges.count
    while low < high {
      let middle = (low + high) / 2
      if ranges[middle].upperBound >= range.lowerBound { high = middle } else { low = middle + 1 }
    }
    var end = low
    var merged = range
    while end < ranges.count, ranges[end].lowerBound <= range.upperBound {
      merged =
        min(
          merged.lowerBound, ranges[end].lowerBound)..<max(
          merged.upperBound, ranges[end].upperBound)
      end += 1
    }
    ranges.replaceSubrange(low..<end, with: CollectionOfOne(merged))
  }

  mutating func formUnion(_ others: [Range<Offset>]) {
    if others.count <= 8 {
      for range in others { insert(range) }
    } else {
      ranges += others
      coalesce()
    }
  }

  mutating func remove(below offset: Offset) {
    let index = firstIndex(endingAbove: offset)
    ranges.removeFirst(index)
    if let first = ranges.first, first.lowerBound < offset {
      ranges[0] = offset..<first.upperBound
    }
  }

  mutating func subtract(_ other: OffsetRanges) {
    guard !isEmpty, !other.isEmpty else { return }
    var kept: [Range<Offset>] = []
    var index = 0
    for range in ranges {
      var start = range.lowerBound
      while index < other.ranges.count, other.ranges[index].upperBound <= start { index += 1 }
      var candidate = index
      while candidate < other.ranges.count, other.ranges[candidate].lowerBound < range.upperBound {
        let cut = other.ranges[candidate]
        if start < cut.lowerBound { kept.append(start..<cut.lowerBound) }
        start = max(start, cut.upperBound)
        candidate += 1
      }
      if start < range.upperBound { kept.append(start..<range.upperBound) }
    }
    ranges = kept
  }

  func intersection(_ other: OffsetRanges) -> OffsetRanges {
    var outside = self
    outside.subtract(other)
    var inside = self
    inside.subtract(outside)
    return inside
  }

  func clamped(to bounds: Range<Offset>) -> OffsetRanges {
    OffsetRanges(merging: ranges.map { $0.clamped(to: bounds) })
  }

  /// Lets the lowest ranges go until there are `keeping`, once there are an eighth more: all others move.
  mutating func dropLowest(keeping countMax: Int) {
    if ranges.count > countMax + countMax / 8 { ranges.removeFirst(ranges.count - countMax) }
  }

  private mutating func coalesce() {
    ranges.sort { $0.lowerBound < $1.lowerBound }
    var kept = 0
    for range in ranges {
      if kept > 0, range.lowerBound <= ranges[kept - 1].upperBound {
        let last = ranges[kept - 1]
        ranges[kept - 1] = last.lowerBound..<max(last.upperBound, range.upperBound)
      } else {
        ranges[kept] = range
        kept += 1
      }
    }
    ranges.removeLast(ranges.count - kept)
  }
}
