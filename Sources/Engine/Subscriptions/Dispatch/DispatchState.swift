// The durable state of a dispatcher, which snapshots store and recovery rebuilds.
import NIOCore
import Storage
import Wire

/// The durable state of a delivery cursor.
struct CursorState: Sendable, Equatable {
  /// The retry state of a record whose delivery did not succeed.
  struct Attempt: Sendable, Equatable {
    var offset: Offset
    var deliveries: Int
    /// The number of deliveries that count towards `maxDeliveries`.
    var failures: Int
    /// The earliest time of the next delivery. Zero means immediately.
    var notBefore: Timestamp
    /// Whether the record failed together with others and must be redelivered on its own.
    var isIsolated: Bool
  }

  var cursor: CursorID
  var shardIndex: Int
  /// The exclusive end of a replay, or nil for the cursor of a shard.
  var end: Offset?
  /// The records that a replay covers, or nil if it covers its whole range.
  var only: OffsetRanges?
  /// All records below this offset are settled.
  var floor: Offset
  /// The settled records above the floor.
  var settled = OffsetRanges()
  /// The retry state of unsettled records, sorted by offset.
  var attempts: [Attempt] = []

  /// Creates the cursor of a shard, which starts at `floor` and has no end.
  init(shard: Int, floor: Offset) {
    self.init(cursor: CursorID(UInt32(shard)), shardIndex: shard, end: nil, only: nil, floor: floor)
  }

  init(cursor: CursorID, shardIndex: Int, end: Offset?, only: OffsetRanges?, floor: Offset) {
    self.cursor = cursor
    self.shardIndex = shardIndex
    self.end = end
    self.only = only
    self.floor = floor
  }

  /// Whether this is a replay that has reached its end.
  var isFinished: Bool { end.map { floor >= $0 } ?? false }
}

/// The offsets of a state's undeliverable records. There can be a million of them, so they are sorted on a background
/// thread before the dispatcher is created.
struct UndeliverableOffsets: Sendable {
  /// The sorted offsets of each cursor.
  private(set) var cursors: [CursorID: [UInt64]] = [:]

  init(_ state: DispatchState) {
    for entry in state.undeliverable {
      if let cursor = entry.cursor { cursors[cursor, default: []].append(entry.offset.rawValue) }
    }
    for cursor in cursors.keys { cursors[cursor]!.sort() }
  }
}

/// A record that will not be delivered again and is waiting to be appended to the dead-letter stream.
struct Undeliverable: Sendable, Equatable {
  /// The position among all dead letters of the subscription. Serials start at 0 and are never reused.
  var serial: UInt64
  /// The record's cursor, or nil after a seek or trim has passed the record. It still becomes a dead letter.
  var cursor: CursorID?
  var shardIndex: Int
  var offset: Offset
  var deliveries: Int
  var reason: String
  var at: Timestamp
}

/// The location of a dead letter in the dead-letter stream.
struct DeadLetterLocation: Sendable, Equatable {
  var shard: Int
  var offset: Offset
}

/// The durable state of a batch whose members are retried together.
struct BatchState: Sendable, Equatable {
  struct Members: Sendable, Equatable {
    var cursor: CursorID
    var offsets: OffsetRanges
  }
  var id: UInt64
  /// The members, sorted by cursor ID.
  var members: [Members]
  var deliveries: Int
  var failures: Int
  var notBefore: Timestamp
  var count: Int { members.reduce(0) { $0 + $1.offsets.count } }
}

struct DispatchState: Sendable, Equatable {
  /// The cursors, sorted by ID. Those of the shards come first.
  var cursors: [CursorState]
  /// The records that are waiting for the dead-letter stream, sorted by serial.
  var undeliverable: [Undeliverable] = []
  /// The unsettled batches, sorted by ID.
  var batches: [BatchState] = []
  var nextDeadLetter: UInt64 = 0
  var nextBatch: UInt64 = 0
  var nextCursor: UInt32
  var history = DispatchHistory()

  /// Creates the state of a new subscription, given the start offset of each shard.
  init(startOffsets offsets: [Offset]) {
    cursors = offsets.enumerated().map { CursorState(shard: $0.offset, floor: $0.element) }
    nextCursor = UInt32(offsets.count)
  }

  /// Returns the state after a seek, which discards all acknowledgements, replays and batches. Undeliverable records
  /// still become dead letters, and serials and IDs continue from their current values.
  func afterSeek(to offsets: [Offset]) -> DispatchState {
    precondition(cursors.count >= offsets.count, "an offset is required for each shard")
    var state = self
    state.cursors = offsets.enumerated().map { CursorState(shard: $0.offset, floor: $0.element) }
    state.batches = []
    for index in state.undeliverable.indices { state.undeliverable[index].cursor = nil }
    return state
  }
}

// MARK: - Validation

extension DispatchState {
  /// Returns the reason why this state cannot belong to a stream with `shardCount` shards, or nil if it can.
  func validationError(shardCount: Int) -> String? {
    let shardCursors = cursors.prefix { $0.end == nil }
    guard shardCursors.count == shardCount,
      shardCursors.enumerated().allSatisfy({ index, cursor in
        cursor.cursor.rawValue == UInt32(index) && cursor.shardIndex == index && cursor.only == nil
      })
    else { return "the saved state does not match the shards of the stream" }
    let shards = 0..<shardCount
    guard
      cursors.dropFirst(shardCount).allSatisfy({ cursor in
        cursor.end != nil && cursor.cursor.rawValue < nextCursor
          && shards.contains(cursor.shardIndex)
      }), nextCursor >= UInt32(shardCount), nextCursor < .max >> 1
    else { return "the saved replays do not match the stream" }
    guard
      undeliverable.allSatisfy({ shards.contains($0.shardIndex) && $0.serial < nextDeadLetter }),
      history.failed.count <= shardCount
    else { return "the saved dead letters do not match the stream" }
    guard batches.allSatisfy({ $0.id < nextBatch }) else {
      return "a saved delivery batch has an invalid ID"
    }
    return nil
  }

  /// Returns the state without any offsets at or above `tails`, or nil if it has none. A truncated log assigns those
  /// offsets to new records, to which the old state does not apply.
  func truncated(to tails: [Offset]) -> DispatchState? {
    var state = self
    for index in state.cursors.indices {
      state.cursors[index].truncate(to: tails[state.cursors[index].shardIndex])
    }
    state.cursors.removeAll(where: \.isFinished)
    state.undeliverable.removeAll { $0.offset >= tails[$0.shardIndex] }
    let shards = Dictionary(cursors.map { ($0.cursor, $0.shardIndex) }) { $1 }
    for index in state.batches.indices {
      state.batches[index].members = state.batches[index].members.compactMap { members in
        guard let shard = shards[members.cursor] else { return nil }
        var kept = members
        kept.offsets = kept.offsets.clamped(to: .zero..<tails[shard])
        return kept.offsets.isEmpty ? nil : kept
      }
    }
    state.batches.removeAll { $0.members.isEmpty }
    for (shard, tail) in zip(state.history.failed.indices, tails) {
      state.history.failed[shard] = state.history.failed[shard].clamped(to: .zero..<tail)
    }
    return state == self ? nil : state
  }
}

extension CursorState {
  fileprivate mutating func truncate(to tail: Offset) {
    floor = min(floor, tail)
    settled = settled.clamped(to: .zero..<tail)
    attempts.removeAll { $0.offset >= tail }
    end = end.map { min($0, tail) }
    only = only?.clamped(to: .zero..<tail)
  }
}

// MARK: - History
//
// A subscription's history of records that were never acknowledged: dead letters, dropped records and gaps.

struct DispatchHistory: Sendable, Equatable {
  /// A record that was dead-lettered or dropped.
  struct DeadLetter: Sendable, Equatable {
    /// The dead letter's serial, or nil if the record was dropped because there is no dead-letter stream.
    var serial: UInt64?
    var shardIndex: Int
    var offset: Offset
    var deliveries: Int
    var reason: String
    var at: Timestamp
    /// The location is nil if the record was dropped, or was trimmed before it could be appended.
    var location: DeadLetterLocation?

    init(
      serial: UInt64?, shardIndex: Int, offset: Offset, deliveries: Int, reason: String,
      at: Timestamp, location: DeadLetterLocation?
    ) {
      self.serial = serial
      self.shardIndex = shardIndex
      self.offset = offset
      self.deliveries = deliveries
      self.reason = reason
      self.at = at
      self.location = location
    }

    init(_ entry: Undeliverable, at location: DeadLetterLocation?) {
      self.init(
        serial: entry.serial, shardIndex: entry.shardIndex, offset: entry.offset,
        deliveries: entry.deliveries, reason: entry.reason, at: entry.at, location: location)
    }
  }
  struct Gap: Sendable, Equatable {
    var shardIndex: Int
    var offsets: Range<Offset>
  }

  static let deadLettersMax = 1000
  static let gapsMax = 100
  static let failedRangesMax = 100_000

  /// The most recent dead letters and dropped records, oldest first.
  var deadLetters: CircularBuffer<DeadLetter> = []
  /// The total number of dead letters since the subscription was created.
  var deadLetterCount = 0
  /// The total number of dropped records.
  var droppedCount = 0
  /// The most recent gaps, oldest first.
  var gaps: [Gap] = []
  /// The total number of records that were trimmed before they were settled.
  var gapRecords = 0
  /// For each shard, the records that were dead-lettered or dropped and have not been replayed since.
  var failed: [OffsetRanges] = []

  mutating func addDeadLetter(_ entry: DeadLetter) {
    if entry.serial == nil { droppedCount += 1 } else { deadLetterCount += 1 }
    deadLetters.append(entry)
    if deadLetters.count > Self.deadLettersMax { deadLetters.removeFirst() }
    while failed.count <= entry.shardIndex { failed.append(OffsetRanges()) }
    failed[entry.shardIndex].insert(entry.offset)
    failed[entry.shardIndex].dropLowest(keeping: Self.failedRangesMax)
  }

  mutating func missed(_ offsets: OffsetRanges, inShard shardIndex: Int) {
    gapRecords += offsets.count
    for range in offsets.ranges.suffix(Self.gapsMax) {
      gaps.append(Gap(shardIndex: shardIndex, offsets: range))
    }
    if gaps.count > Self.gapsMax { gaps.removeFirst(gaps.count - Self.gapsMax) }
  }

  /// Removes the records that the replay covers from `failed`.
  mutating func replayStarted(_ replay: CursorState) {
    guard failed.indices.contains(replay.shardIndex), let end = replay.end else { return }
    failed[replay.shardIndex].subtract(replay.only ?? OffsetRanges(replay.floor..<end))
  }

  func failed(inShard shardIndex: Int, within offsets: Range<Offset>) -> OffsetRanges {
    guard failed.indices.contains(shardIndex) else { return OffsetRanges() }
    return failed[shardIndex].clamped(to: offsets)
  }
}

// MARK: - Restored records
//
// The state that the journal holds for records that a cursor has not fetched since recovery.

/// Records are fetched in offset order, so each list is consumed from the front by `advance(to:)`.
struct RestoredRecords {
  private(set) var settled: OffsetRanges
  private(set) var attempts: [CursorState.Attempt]
  private(set) var undeliverable: [UInt64] = []
  /// The members of batches, sorted by offset.
  private(set) var members: [(offsets: Range<Offset>, batch: UInt32)] = []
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

  /// Returns nil if the record has not been appended to the dead-letter stream.
  func deadLetterIsDurable(_ offset: UInt64) -> Bool? { deadLettered[offset] }

  mutating func add(_ offsets: OffsetRanges, of batch: UInt32) {
    members += offsets.ranges.map { ($0, batch) }
    members.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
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

  private var isExhausted: Bool {
    settledIndex == settled.ranges.count && attemptIndex == attempts.count
      && undeliverableIndex == undeliverable.count && memberIndex == members.count
  }

  /// This lookup and the next three are valid only directly after `advance(to: offset)`.
  func isSettled(_ offset: UInt64) -> Bool {
    settledIndex < settled.ranges.count
      && settled.ranges[settledIndex].lowerBound.rawValue <= offset
  }

  func isUndeliverable(_ offset: UInt64) -> Bool {
    undeliverableIndex < undeliverable.count && undeliverable[undeliverableIndex] == offset
  }

  func attempt(_ offset: UInt64) -> CursorState.Attempt? {
    guard attemptIndex < attempts.count, attempts[attemptIndex].offset.rawValue == offset else {
      return nil
    }
    return attempts[attemptIndex]
  }

  func batch(_ offset: UInt64) -> UInt32? {
    guard memberIndex < members.count,
      members[memberIndex].offsets.lowerBound.rawValue <= offset
    else { return nil }
    return members[memberIndex].batch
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
