// The slots of a delivery cursor, in a ring buffer that can omit settled records.
import DequeModule
import EngineCore

/// Covers the offsets `start..<end`. An offset without a slot belongs to a durably settled record. A slot's *position*
/// is its index in offset order, and changes when earlier slots are removed.
///
/// The newest slots have consecutive offsets and are found in constant time. Only the slots before a gap, which are
/// typically those of a few records that await a retry, need a binary search.
///
/// Invariants: `sparse` is sorted and below `denseStart`, and `count == sparse.count + (end - denseStart)`.
struct SlotWindow {
  private static let capacityMin = 16

  private var ring: [Slot] = []
  /// The index in `ring` of position 0.
  private var head = 0
  /// The offsets of the slots before `denseStart`.
  private var sparse = Deque<UInt64>()
  /// Every offset in `denseStart..<end` has a slot.
  private var denseStart: UInt64
  private(set) var end: UInt64
  private(set) var count = 0

  init(emptyAt offset: UInt64) { (denseStart, end) = (offset, offset) }

  /// The offset of the first slot, or `end` if there is none.
  var start: UInt64 { offset(at: 0) }
  var capacity: Int { ring.count }

  subscript(position: Int) -> Slot {
    @inline(__always) get { ring[(head + position) & (ring.count - 1)] }
    @inline(__always) _modify {
      let index = (head + position) & (ring.count - 1)
      yield &ring[index]
    }
  }

  /// Returns `end` for the position `count`.
  @inline(__always)
  func offset(at position: Int) -> UInt64 {
    position < sparse.count ? sparse[position] : end - UInt64(count - position)
  }

  /// Returns nil if the offset has no slot.
  @inline(__always)
  func position(of offset: UInt64) -> Int? {
    if offset >= denseStart { return offset < end ? count - Int(end - offset) : nil }
    let position = firstPosition(from: offset)
    return position < sparse.count && sparse[position] == offset ? position : nil
  }

  /// Returns the positions of the slots whose offsets are in `lower..<upper`.
  func positions(from lower: UInt64, to upper: UInt64 = .max) -> Range<Int> {
    firstPosition(from: lower)..<firstPosition(from: max(lower, upper))
  }

  private func firstPosition(from offset: UInt64) -> Int {
    offset >= denseStart
      ? count - Int(end - min(offset, end)) : sparse.partitionPoint { $0 < offset }
  }

  /// Advances `end` to `offset` without adding slots.
  mutating func skip(to offset: UInt64) {
    guard offset > end else { return }
    sparse.append(contentsOf: denseStart..<end)
    (denseStart, end) = (offset, offset)
  }

  /// Makes room for `additional` calls of `append`.
  mutating func reserve(_ additional: Int) {
    if count + additional > ring.count { resize(toHold: count + additional) }
  }

  /// Adds the slot of the offset `end`.
  mutating func append(_ slot: Slot) {
    self[count] = slot
    count += 1
    end += 1
  }

  mutating func removeFirst() {
    if sparse.popFirst() == nil { denseStart += 1 }
    head = (head + 1) & (ring.count - 1)
    count -= 1
  }

  /// Calls `isRemoved` with the position and value of each slot, in order, and closes the gaps.
  mutating func removeAll(where isRemoved: (Int, Slot) -> Bool) {
    var kept = Deque<UInt64>()
    for position in 0..<count {
      let slot = self[position]
      if isRemoved(position, slot) { continue }
      self[kept.count] = slot
      kept.append(offset(at: position))
    }
    (count, denseStart) = (kept.count, end)
    while let last = kept.last, last + 1 == denseStart { denseStart = kept.removeLast() }
    sparse = kept
  }

  /// Frees memory if the ring buffer is mostly empty, and returns whether it did.
  mutating func shrink() -> Bool {
    guard ring.count > 64, count * 8 < ring.count else { return false }
    // A window that drains and refills would otherwise be reallocated for every fetch.
    resize(toHold: ring.count / 4)
    sparse = Deque(sparse.lazy.map { $0 })
    return true
  }

  private mutating func resize(toHold slots: Int) {
    var capacity = Self.capacityMin
    while capacity < slots { capacity *= 2 }
    var moved = [Slot](repeating: Slot(), count: capacity)
    for position in 0..<count { moved[position] = self[position] }
    (ring, head) = (moved, 0)
  }

  func checkInvariants() {
    precondition(count == sparse.count + Int(end - denseStart), "wrong number of slots")
    precondition(count <= ring.count, "the window is too large")
    precondition(sparse.last.map { $0 < denseStart } ?? true, "the slots are out of order")
  }
}
