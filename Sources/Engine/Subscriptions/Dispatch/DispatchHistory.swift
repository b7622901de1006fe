// A subscription's history of records that were never acknowledged: dead letters, dropped records and gaps.
import DequeModule
import Wire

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
  }
  struct Gap: Sendable, Equatable {
    var shardIndex: Int
    var offsets: Range<Offset>
  }

  static let deadLettersMax = 1000
  static let gapsMax = 100
  static let failedRangesMax = 100_000

  /// The most recent dead letters and dropped records, oldest first.
  var deadLetters: Deque<DeadLetter> = []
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

  /// The total number of dead letters and dropped records.
  var total: Int { deadLetterCount + droppedCount }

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

  /// Counts the failed records, except those that were dismissed and then deleted, because no replay can remove them.
  /// - Parameter dismissed: The value of `total` at the last dismissal.
  func countFailed(earliest: [Offset], dismissed: Int) -> Int {
    let all = failed.reduce(0) { $0 + $1.count }
    guard dismissed > 0, (0...deadLetters.count).contains(total - dismissed) else { return all }
    var accepted = zip(failed, earliest).map { $0.clamped(to: .zero..<$1) }
    for entry in deadLetters.suffix(total - dismissed) where entry.shardIndex < accepted.count {
      accepted[entry.shardIndex].subtract(OffsetRanges(entry.offset..<entry.offset + 1))
    }
    return accepted.reduce(all) { $0 - $1.count }
  }

  func failed(inShard shardIndex: Int, within offsets: Range<Offset>) -> OffsetRanges {
    guard failed.indices.contains(shardIndex) else { return OffsetRanges() }
    return failed[shardIndex].clamped(to: offsets)
  }
}

extension DispatchHistory.DeadLetter {
  init(_ entry: Undeliverable, at location: DeadLetterLocation?) {
    self.init(
      serial: entry.serial, shardIndex: entry.shardIndex, offset: entry.offset,
      deliveries: entry.deliveries, reason: entry.reason, at: entry.at, location: location)
  }
}
