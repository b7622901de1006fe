// The durable state of a dispatcher, which snapshots store and recovery rebuilds.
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

  fileprivate mutating func truncate(to tail: Offset) {
    floor = min(floor, tail)
    settled = settled.clamped(to: .zero..<tail)
    attempts.removeAll { $0.offset >= tail }
    end = end.map { min($0, tail) }
    only = only?.clamped(to: .zero..<tail)
  }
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
