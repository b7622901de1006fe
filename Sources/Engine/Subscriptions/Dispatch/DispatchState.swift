// What is durable of a dispatcher: what snapshots hold and a replay of its changes rebuilds.
import NIOCore
import Storage
import Wire

/// What is durable of a track.
struct CursorState: Sendable, Equatable {
  /// A record that was delivered in vain.
  struct Attempt: Sendable, Equatable {
    var offset: Offset
    var deliveries: Int
    /// Those that count against `maxDeliveries`.
    var failures: Int
    /// Not to be delivered again before this; milliseconds 0: at once.
    var notBefore: Timestamp
    /// It failed together with others: to be tried by itself.
    var isIsolated: Bool
  }

  var cursor: CursorID
  var shardIndex: Int
  /// A replay's end, exclusive; nil: endless.
  var end: Offset?
  /// The records that a replay is for; nil: all of them.
  var only: OffsetRanges?
  /// Everything below is settled.
  var floor: Offset
  /// What is settled above the floor.
  var settled = OffsetRanges()
  /// Of unsettled records, in the order of offsets.
  var attempts: [Attempt] = []

  /// A shard's own, from `floor` on.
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

  /// A replay that has come to its end.
  var isFinished: Bool { end.map { floor >= $0 } ?? false }
}

/// Where a state's undeliverable records lie in their tracks. There may be a million, so they are sorted where nobody
/// waits, before there is a dispatcher.
struct UndeliverableOffsets: Sendable {
  /// By track, sorted.
  private(set) var cursors: [CursorID: [UInt64]] = [:]

  init(_ state: DispatchState) {
    for entry in state.undeliverable {
      if let cursor = entry.cursor { cursors[cursor, default: []].append(entry.offset.rawValue) }
    }
    for cursor in cursors.keys { cursors[cursor]!.sort() }
  }
}

/// A record that was given up and waits to be appended to the dead-letter stream.
struct Undeliverable: Sendable, Equatable {
  /// Its number among the subscription's dead letters: 0, 1, 2, … for ever.
  var serial: UInt64
  /// nil: its track is no more (a seek, a trim), but a dead letter it is all the same.
  var cursor: CursorID?
  var shardIndex: Int
  var offset: Offset
  var deliveries: Int
  var reason: String
  var at: Timestamp
}

/// Where a dead letter stands.
struct DeadLetterLocation: Sendable, Equatable {
  var shard: Int
  var offset: Offset
}

/// A batch whose members stay together.
struct BatchState: Sendable, Equatable {
  struct Members: Sendable, Equatable {
    var cursor: CursorID
    var offsets: OffsetRanges
  }
  var id: UInt64
  /// In the order of tracks.
  var members: [Members]
  var deliveries: Int
  var failures: Int
  var notBefore: Timestamp
  var count: Int { members.reduce(0) { $0 + $1.offsets.count } }
}

/// Everything durable of a subscription's dispatcher.
struct DispatchState: Sendable, Equatable {
  /// In the order of ids: first one for each shard of the stream.
  var cursors: [CursorState]
  /// In the order of serials.
  var undeliverable: [Undeliverable] = []
  /// In the order of ids.
  var batches: [BatchState] = []
  var nextDeadLetter: UInt64 = 0
  var nextBatch: UInt64 = 0
  var nextCursor: UInt32
  var history = DispatchHistory()

  /// A new subscription's: shard i from `places[i]` on.
  init(startOffsets offsets: [Offset]) {
    cursors = offsets.enumerated().map { CursorState(shard: $0.offset, floor: $0.element) }
    nextCursor = UInt32(offsets.count)
  }

  /// What a seek makes of it: each shard from its place on, nothing settled above, no replays and no units. What was
  /// undeliverable still goes to the dead letters, and numbers go on.
  func afterSeek(to offsets: [Offset]) -> DispatchState {
    precondition(cursors.count >= offsets.count, "an offset is required for each shard")
    var state = self
    state.cursors = offsets.enumerated().map { CursorState(shard: $0.offset, floor: $0.element) }
    state.batches = []
    for index in state.undeliverable.indices { state.undeliverable[index].cursor = nil }
    return state
  }
}

// MARK: - Checks
//
// What a state must be to be gone on from: one of this stream's shards, and not ahead of their logs.

extension DispatchState {
  /// Why nothing of a stream with so many shards can have led to it; nil: something can.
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

  /// What is left of it when the shards' logs end at `tails`; nil: everything. A log that was cut by hand gives its
  /// places to other records, and nothing that was said of the ones before holds for them.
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
// What a subscription remembers of records that nobody got done: dead letters, dropped ones, gaps.

struct DispatchHistory: Sendable, Equatable {
  /// A record that was given up.
  struct DeadLetter: Sendable, Equatable {
    /// nil: dropped, for want of a dead-letter stream.
    var serial: UInt64?
    var shardIndex: Int
    var offset: Offset
    var deliveries: Int
    var reason: String
    var at: Timestamp
    /// nil: dropped, or its record was trimmed before it could be appended.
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

  /// The newest, oldest first, dropped ones too.
  var deadLetters: CircularBuffer<DeadLetter> = []
  /// How many were ever appended to their stream.
  var deadLetterCount = 0
  /// How many were ever dropped.
  var droppedCount = 0
  /// The newest, oldest first.
  var gaps: [Gap] = []
  /// How many records were ever trimmed before they were settled.
  var gapRecords = 0
  /// By shard: what was given up and not replayed since.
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

  /// What a replay takes up again is no longer failed.
  mutating func replayStarted(_ replay: CursorState) {
    guard failed.indices.contains(replay.shardIndex), let end = replay.end else { return }
    failed[replay.shardIndex].subtract(replay.only ?? OffsetRanges(replay.floor..<end))
  }

  /// What failed in a shard within `offsets`.
  func failed(inShard shardIndex: Int, within offsets: Range<Offset>) -> OffsetRanges {
    guard failed.indices.contains(shardIndex) else { return OffsetRanges() }
    return failed[shardIndex].clamped(to: offsets)
  }
}

// MARK: - Restored records
//
// What a journal said of a track's records that were not fetched since.

struct RestoredRecords {
  private(set) var settled: OffsetRanges
  private(set) var attempts: [CursorState.Attempt]
  private(set) var undeliverable: [UInt64] = []
  /// Members of units, in the order of offsets.
  private(set) var members: [(offsets: Range<Offset>, batch: UInt32)] = []
  /// Undeliverable ones that were appended to their stream meanwhile, and not passed yet; true: durably.
  private var deadLettered: [UInt64: Bool] = [:]
  private var settledIndex = 0
  /// Of the settled ones, those that were not passed.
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

  /// - Parameter offsets: sorted.
  mutating func add(undeliverable offsets: [UInt64]) { undeliverable = offsets }

  /// An undeliverable record stands in its stream now.
  mutating func deadLettered(_ offset: UInt64, isDurable: Bool) { deadLettered[offset] = isDurable }

  /// nil: it does not stand in its stream.
  func deadLetterIsDurable(_ offset: UInt64) -> Bool? { deadLettered[offset] }

  mutating func add(_ offsets: OffsetRanges, of batch: UInt32) {
    members += offsets.ranges.map { ($0, batch) }
    members.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
  }

  /// The first offset from `offset` on that is not settled.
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

  /// Lets go of what is below `offset`.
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

  /// Takes those of the next settled range below `offset` out of what is ahead.
  private mutating func countSkipped(upTo offset: UInt64) {
    guard settledIndex < settled.ranges.count else { return }
    let range = settled.ranges[settledIndex]
    let start = max(range.lowerBound.rawValue, advancedTo)
    let end = min(range.upperBound.rawValue, offset)
    if start < end { settledAhead -= Int(end - start) }
  }

  /// Nothing is settled or given up from here on.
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

  /// Of those asked in the order of offsets, each after `pass` of it.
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

  /// What is settled from `offset` on.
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

  /// How many are settled for good from `offset` on; nothing above it was passed.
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

  /// Members of units from `offset` up to `end`.
  func members(from offset: UInt64, to end: UInt64) -> [(offsets: Range<Offset>, batch: UInt32)] {
    members[memberIndex...].compactMap { member in
      let part = member.offsets.clamped(to: Offset(offset)..<Offset(max(offset, end)))
      return part.isEmpty ? nil : (part, member.batch)
    }
  }

  /// How many of those in `start..<end` are not in their stream yet.
  func waitingUndeliverable(from start: UInt64, to end: UInt64) -> Int {
    undeliverable(from: start).prefix { $0 < end }.count { deadLettered[$0] != true }
  }
}
