// The state that the journal holds for records that a cursor has not fetched, or has skipped.
import EngineCore
import Wire

/// Records are fetched in offset order, so each list is consumed from the front by `advance(to:)`.
struct RestoredRecords {
  private var settled: OffsetRanges
  private var attempts: [CursorState.Attempt]
  private var undeliverable: [UInt64] = []
  /// The members of batches, sorted by offset.
  private var members: [(offsets: Range<Offset>, batch: UInt32)] = []
  /// Undeliverable records that were dead-lettered before they were fetched. The value is whether that is journaled.
  private var deadLettered: [UInt64: Bool] = [:]
  private var settledIndex = 0
  /// The number of settled records at or above `advancedTo`.
  private var settledAhead: Int
  private var advancedTo: UInt64 = 0
  private var attemptIndex = 0
  private var undeliverableIndex = 0
  private var memberIndex = 0

  init(_ state: CursorState) {
    settled = state.settled
    settledAhead = state.settled.count
    attempts = state.attempts
  }

  /// - Parameter offsets: The offsets in ascending order.
  mutating func add(undeliverable offsets: [UInt64]) { undeliverable = offsets }

  /// Records that an undeliverable record was appended to the dead-letter stream.
  mutating func deadLettered(_ offset: UInt64, isDurable: Bool) { deadLettered[offset] = isDurable }

  mutating func add(_ offsets: OffsetRanges, of batch: UInt32) {
    members += offsets.ranges.map { ($0, batch) }
    members.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
  }

  /// Settles the records in `offsets` up to the first one that has any state, and returns them.
  mutating func settle(_ offsets: Range<UInt64>) -> Range<Offset> {
    let start = offsets.lowerBound
    let known = [
      settled.ranges.dropFirst(settled.firstIndex(endingAbove: Offset(start))).first?.lowerBound,
      attempts(from: start).first?.offset, undeliverable(from: start).first.map { Offset($0) },
      members(from: start, to: offsets.upperBound).first?.offsets.lowerBound,
    ]
    let end = known.reduce(Offset(offsets.upperBound)) { min($0, $1 ?? $0) }
    let range = Offset(start)..<max(end, Offset(start))
    settled.remove(below: Offset(advancedTo))
    settledIndex = 0
    settled.insert(range)
    settledAhead += range.upperBound.distance(from: range.lowerBound)
    return range
  }

  /// Makes a record that has a retry state due, and returns that state.
  mutating func endBackoff(at offset: Offset) -> CursorState.Attempt {
    let index = attempts.partitionPoint { $0.offset < offset }
    attempts[index].notBefore = Timestamp(milliseconds: 0)
    return attempts[index]
  }

  /// Returns the end of the settled range that contains `offset`, or `offset` if that record is not settled.
  func skippingSettled(_ offset: UInt64) -> UInt64 {
    if deadLettered[offset] == true { return offset + 1 }
    var index = settledIndex
    while index < settled.ranges.count, settled.ranges[index].upperBound.rawValue <= offset {
      index += 1
    }
    guard index < settled.ranges.count, settled.ranges[index].lowerBound.rawValue <= offset else {
      return offset
    }
    return settled.ranges[index].upperBound.rawValue
  }

  /// Discards the state of all records below `offset`.
  mutating func advance(to offset: UInt64) {
    while settledIndex < settled.ranges.count,
      settled.ranges[settledIndex].upperBound.rawValue <= offset
    {
      countSkipped(upTo: offset)
      settledIndex += 1
    }
    countSkipped(upTo: offset)
    advancedTo = max(advancedTo, offset)
    while attemptIndex < attempts.count, attempts[attemptIndex].offset.rawValue < offset {
      attemptIndex += 1
    }
    while undeliverableIndex < undeliverable.count, undeliverable[undeliverableIndex] < offset {
      if !deadLettered.isEmpty { deadLettered[undeliverable[undeliverableIndex]] = nil }
      undeliverableIndex += 1
    }
    while memberIndex < members.count, members[memberIndex].offsets.upperBound.rawValue <= offset {
      memberIndex += 1
    }
    if isExhausted {
      settled = OffsetRanges()
      attempts = []
      undeliverable = []
      members = []
      deadLettered = [:]
      settledIndex = 0
      attemptIndex = 0
      undeliverableIndex = 0
      memberIndex = 0
    }
  }

  /// Subtracts the part of the current settled range that is below `offset` from `settledAhead`.
  private mutating func countSkipped(upTo offset: UInt64) {
    guard settledIndex < settled.ranges.count else { return }
    let range = settled.ranges[settledIndex]
    let start = max(range.lowerBound.rawValue, advancedTo)
    let end = min(range.upperBound.rawValue, offset)
    if start < end { settledAhead -= Int(end - start) }
  }

  /// No record at or above this offset is settled or undeliverable.
  var end: UInt64 {
    max(settled.ranges.last?.upperBound.rawValue ?? 0, undeliverable.last.map { $0 + 1 } ?? 0)
  }

  var isEmpty: Bool {
    settled.isEmpty && attempts.isEmpty && undeliverable.isEmpty && members.isEmpty
  }

  /// Whether any member of a batch has not been fetched.
  var hasMembers: Bool { memberIndex < members.count }

  private var isExhausted: Bool {
    settledIndex == settled.ranges.count && attemptIndex == attempts.count
      && undeliverableIndex == undeliverable.count && memberIndex == members.count
  }

  /// Returns the slot for a record that was just fetched. Must be called in offset order.
  mutating func slot(at offset: UInt64, _ now: Instants) -> Slot {
    advance(to: offset)
    if settledIndex < settled.ranges.count,
      settled.ranges[settledIndex].lowerBound.rawValue <= offset
    {
      return Slot(state: .done)
    }
    if let isDurable = deadLettered[offset] {
      return Slot(state: isDurable ? .done : .deadLettered)
    }
    if undeliverableIndex < undeliverable.count, undeliverable[undeliverableIndex] == offset {
      return Slot(state: .undeliverable)
    }
    if memberIndex < members.count, members[memberIndex].offsets.lowerBound.rawValue <= offset {
      return Slot(holder: members[memberIndex].batch, state: .parked)
    }
    guard attemptIndex < attempts.count, case let attempt = attempts[attemptIndex],
      attempt.offset.rawValue == offset
    else { return Slot() }
    return Slot(
      due: now.due(at: attempt.notBefore), deliveries: UInt16(clamping: attempt.deliveries),
      failures: UInt16(clamping: attempt.failures), isIsolated: attempt.isIsolated)
  }

  /// Returns the settled records at or above `offset`.
  func settled(from offset: UInt64) -> OffsetRanges {
    var result = OffsetRanges()
    for range in settled.ranges[settledIndex...] {
      result.insert(range.clamped(to: Offset(offset)..<Offset(.max)))
    }
    for offset in undeliverable(from: offset) where deadLettered[offset] != nil {
      result.insert(Offset(offset))
    }
    return result
  }

  /// Returns the number of durably settled records at or above `offset`, which must not be below `advancedTo`.
  func settledCount(from offset: UInt64) -> Int {
    var count = settledAhead
    for range in settled.ranges[settledIndex...] {
      let start = max(range.lowerBound.rawValue, advancedTo)
      guard start < offset else { break }
      count -= Int(min(range.upperBound.rawValue, offset) - start)
    }
    return count + deadLettered.count { $0.value && $0.key >= offset }
  }

  func attempts(from offset: UInt64) -> ArraySlice<CursorState.Attempt> {
    attempts[attemptIndex...].drop { $0.offset.rawValue < offset }
  }

  func undeliverable(from offset: UInt64) -> ArraySlice<UInt64> {
    undeliverable[undeliverableIndex...].drop { $0 < offset }
  }

  /// Returns the batch members in `offset..<end`.
  func members(from offset: UInt64, to end: UInt64) -> [(offsets: Range<Offset>, batch: UInt32)] {
    members[memberIndex...].compactMap { member in
      let part = member.offsets.clamped(to: Offset(offset)..<Offset(max(offset, end)))
      return part.isEmpty ? nil : (part, member.batch)
    }
  }

  /// Returns the number of undeliverable records in `start..<end` that are not durably dead-lettered yet.
  func waitingUndeliverable(from start: UInt64, to end: UInt64) -> Int {
    undeliverable(from: start).prefix { $0 < end }.count { deadLettered[$0] != true }
  }
}
