// A delivery cursor: the progress of a subscription, or of one replay, through one shard.
import Storage
import Wire

/// Keeps one `Slot` in a ring buffer for each record in the window `floor..<fetched`.
struct DeliveryCursor {
  /// Marks an entry of `queue` as a key queue number. Other entries are the low bits of an offset.
  static let keyQueueTag: UInt64 = 1 << 32

  let id: CursorID
  let shardIndex: Int
  /// The exclusive end of a replay, or `UInt64.max` for the cursor of a shard.
  let end: UInt64
  let only: OffsetRanges?
  /// All records below this offset are durably settled.
  private(set) var floor: UInt64
  private(set) var fetched: UInt64
  /// No record at or above this offset has been considered for a lease yet.
  var scanOffset: UInt64
  /// The ring buffer. The slot of offset `n` is at index `n & mask`.
  var slots: [Slot] = []
  private var mask: UInt64 = 0
  /// The number of slots in the window whose state is `done`.
  private(set) var doneCount = 0
  var keyQueues = KeyQueues()
  /// The ready queue: records and key queues that became deliverable after `scanOffset` had passed them.
  var queue = Fifo<UInt64>()
  /// The number of records in the ready queue, including those in its key queues.
  var queuedCount = 0
  /// The offsets that were acknowledged since the changes were last drained.
  var acked: [UInt64] = []
  var inFlight = 0
  /// The journaled state of records that have not been fetched yet.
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

  /// The first offset at or above `fetched` that is unsettled and that this cursor includes.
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

  /// Returns the next offset to fetch and the number of records that fit, or nil if the window is full or the replay is
  /// completely fetched.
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

  /// Grows the ring buffer to hold offsets up to `end`, and marks the skipped offsets below `start` as done.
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

  /// Advances the floor to the first unsettled record, and shrinks the ring buffer if it is mostly empty.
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

  /// Removes all records below `offset` from the window, whatever their state.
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
// The delivery state of one record in a cursor's window.

struct Slot {
  enum State: UInt8 {
    /// The record is waiting for a consumer, for its backoff to end, or for earlier records with its key.
    case waiting
    /// The record is leased to a consumer.
    case inFlight
    /// The record belongs to a batch that is not leased.
    case parked
    /// The record was acknowledged or dropped, but that is not durable yet.
    case settling
    /// The record is waiting to be appended to the dead-letter stream.
    case undeliverable
    /// The record was appended to the dead-letter stream, but that is not journaled yet.
    case deadLettered
    /// The record is durably settled, or the replay excludes it.
    case done
  }

  /// The earliest time of the next delivery, in nanoseconds on the monotonic clock. Zero means immediately.
  var due: Int64 = 0
  /// The index of the record's lease while it is in flight, or of its batch while it is parked.
  var holder: UInt32 = 0
  /// The number of the record's key queue, or 0 if the record is unordered.
  var keyQueue: UInt32 = 0
  /// The low bits of the next offset in the key queue. The value is undefined for the queue's last record.
  var next: UInt32 = 0
  /// The number of deliveries, including the current one.
  var deliveries: UInt16 = 0
  var failures: UInt16 = 0
  var state = State.waiting
  /// Whether the record is in its cursor's ready queue.
  var isQueued = false
  /// Whether the record must be delivered on its own, because it failed together with others and may be the cause.
  var isIsolated = false
}

extension Slot {
  /// The `holder` of an undeliverable record that still blocks its key, because its state is not durable yet.
  static let undeliverableHolds = UInt32.max
}

extension UInt64 {
  var low: UInt32 { UInt32(truncatingIfNeeded: self) }

  /// Returns the first offset at or above this one that has the given low bits.
  func offset(low: UInt32) -> UInt64 { self &+ UInt64(low &- self.low) }
}

extension Int64 {
  /// Adds `delay` and saturates at `Int64.max`.
  func later(by delay: Int64) -> Int64 {
    let (sum, overflow) = addingReportingOverflow(delay)
    return overflow ? .max : sum
  }
}

// MARK: - Key queues and the ready queue

extension DeliveryCursor {
  /// Adds a record to the end of its key queue, before its slot is appended.
  /// - Parameter holds: Whether the record is parked in a batch, and therefore blocks the records after it.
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

  /// Removes the first waiting record from its key queue.
  mutating func leaveKeyQueue(_ offset: UInt64, _ slot: Slot) {
    precondition(
      keyQueues[slot.keyQueue].next == offset.low, "\(offset) is not the first that waits")
    keyQueues[slot.keyQueue].waiting -= 1
    keyQueues[slot.keyQueue].next = slot.next
  }

  /// Returns the held records after `offset` to the waiting part of their key queue, preceded by `offset` itself if
  /// `isFirst` is true.
  /// - Returns: The affected offsets after `offset`, in order. The caller must update their slots.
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
      // Settled and undeliverable records are unlinked, but they still count in `held` until they are durable.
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

  /// Adds an unordered record to the ready queue.
  mutating func enqueue(_ offset: UInt64) {
    slots[index(offset)].isQueued = true
    queue.append(UInt64(offset.low))
    queuedCount += 1
  }

  /// Adds a key queue to the ready queue, and returns the number of its waiting records.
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

  /// Returns the unfetched offsets in `start..<end` that this cursor includes and that are neither settled nor
  /// undeliverable.
  func unsettled(from start: UInt64, to end: UInt64) -> OffsetRanges {
    let bounds = Offset(start)..<Offset(end)
    var remaining = only?.clamped(to: bounds) ?? OffsetRanges(bounds)
    remaining.subtract(restored.settled(from: start))
    remaining.subtract(
      OffsetRanges(offsets: restored.undeliverable(from: start).prefix { $0 < end }))
    return remaining
  }
}

// MARK: - Key queues
//
// The per-key queues that keep the records of a key in order.

/// The unsettled records of one key in one cursor, as a list that is linked through `Slot.next`. Held records (in
/// flight, parked, or settled but not yet durable) come before waiting records.
struct KeyQueue {
  var key: UInt64
  /// The serial of the lease that holds the key. The value is meaningful only while `held` is positive.
  var holder: UInt64 = 0
  /// The due time of the backoff timer that is already scheduled for this queue, or 0.
  var timer: Int64 = 0
  /// The low bits of the first waiting offset.
  var next: UInt32 = 0
  /// The low bits of the last offset.
  var tail: UInt32 = 0
  var held: UInt32 = 0
  var waiting: UInt32 = 0
  /// The value of `waiting` when this queue was added to the ready queue.
  var queued: UInt32 = 0
  var isQueued = false
}

struct KeyQueues {
  /// Queue number `n` is at index `n - 1`, so that 0 can mean no queue.
  private(set) var keyQueues: [KeyQueue] = []
  private var free: [UInt32] = []
  private var numbers: [UInt64: UInt32] = [:]
  private var lastKey: UInt64 = 0
  private var lastNumber: UInt32 = 0

  subscript(number: UInt32) -> KeyQueue {
    get { keyQueues[Int(number) - 1] }
    _modify { yield &keyQueues[Int(number) - 1] }
  }

  /// Returns false for a number that was assigned before the storage was released.
  func has(_ number: UInt32) -> Bool { Int(number) <= keyQueues.count }

  func number(of key: UInt64) -> UInt32? { numbers[key] }

  /// Returns the number of the key's queue, and creates the queue if necessary.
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

  /// Removes an empty queue. The storage is released when no queues remain.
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
// A set of offsets that is stored as ranges.

/// The ranges are sorted and non-empty, and they neither overlap nor touch. Each set therefore has one representation.
struct OffsetRanges: Sendable, Equatable {
  private(set) var ranges: [Range<Offset>] = []

  init() {}

  init(_ range: Range<Offset>) { if !range.isEmpty { ranges = [range] } }

  /// Creates the union of ranges, which may overlap and may be in any order.
  init(merging unsorted: [Range<Offset>]) {
    ranges = unsorted.filter { !$0.isEmpty }
    coalesce()
  }

  /// Creates a set from offsets, which may repeat and may be in any order.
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

  /// The number of offsets in all ranges.
  var count: Int { ranges.reduce(0) { $0 + $1.upperBound.distance(from: $1.lowerBound) } }

  func contains(_ offset: Offset) -> Bool {
    let index = firstIndex(endingAbove: offset)
    return index < ranges.count && ranges[index].lowerBound <= offset
  }

  /// Returns the index of the first range that ends above `offset`.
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
    // Merge the range with all ranges that it overlaps or touches.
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

  /// Removes the lowest ranges until `countMax` remain. An excess of one eighth is tolerated, because each removal
  /// moves all other ranges.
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
