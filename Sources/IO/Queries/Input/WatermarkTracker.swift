// Computes a query's watermark from the event times and the silence of its shards.
import Wire

/// Performs no I/O and reads no clock. Shards are numbered by the caller.
///
/// Invariants:
/// - `watermark(…)` is never below `applied`, and `applied` never decreases.
/// - While a shard has unread records, the watermark does not advance beyond its highest time minus the lateness.
struct WatermarkTracker {
  enum Backlog: Equatable {
    /// The shard has unread records, so it is not idle.
    case unread
    case read
    /// The shard is read and will get no more records, because it is closed or a preview ends there.
    case ended
  }

  /// A moment on both clocks.
  struct Now {
    var monotonic: Duration
    var wall: Timestamp
  }

  private struct Shard {
    var highest: Int64?
    /// When the shard last reported a time, or when tracking began or resumed. Time without a running query is not
    /// silence.
    var activeAt: Duration
  }

  private let lateness: Int64
  private let idle: Duration?
  /// Whether event time is the time of the append, so that no future record can be earlier than the wall clock.
  private let isAppendTime: Bool
  private var shards: [Shard]
  /// When a record last ended a pause of all shards.
  private var resumedAt: Duration?
  /// The watermark of the last step.
  private(set) var applied: Int64?

  init(
    _ definition: ContinuousDefinition, highestTimes: [Int64?], applied: Int64?, now: Duration
  ) {
    lateness = definition.latenessMilliseconds
    idle = definition.idleMilliseconds.map { .milliseconds($0) }
    isAppendTime = definition.time == nil
    shards = highestTimes.map { Shard(highest: $0, activeAt: now) }
    self.applied = applied
  }

  mutating func observe(_ time: Int64, in shard: Int, now: Duration) {
    resumeIfPaused(now: now)
    shards[shard] = Shard(highest: max(time, shards[shard].highest ?? time), activeAt: now)
  }

  /// After a pause of all shards, the first one to get a record would set the watermark alone, and make the rest of
  /// the same append or backfill late. All shards therefore count again. That happens at most once in two idle periods,
  /// so that a producer which sends once per period cannot hold the watermark forever.
  private mutating func resumeIfPaused(now: Duration) {
    guard let idle, resumedAt.map({ now - $0 >= idle * 2 }) ?? true,
      shards.allSatisfy({ now - $0.activeAt >= idle })
    else { return }
    resumedAt = now
    for index in shards.indices { shards[index].activeAt = now }
  }

  mutating func apply(_ watermark: Int64?) {
    if Invariants.isEnabled {
      precondition(watermark ?? .min >= applied ?? .min, "the watermark decreased")
    }
    applied = watermark ?? applied
  }

  /// Whether the watermark relies on the silence of a shard, which the caller must then confirm with its owner.
  func hasIdleShard(_ backlogs: [Backlog], now: Duration) -> Bool {
    zip(shards, backlogs).contains { $1 == .read && !counts($0, $1, at: now) }
  }

  /// The watermark for the next step, or nil if there is none yet.
  func watermark(_ backlogs: [Backlog], now: Now) -> Int64? {
    precondition(backlogs.count == shards.count, "every shard needs a backlog")
    let watermark = [candidate(backlogs, now: now), applied].compactMap { $0 }.max()
    if Invariants.isEnabled, let watermark, watermark != applied {
      for (shard, backlog) in zip(shards, backlogs) where backlog == .unread {
        precondition(watermark <= shard.highest ?? .min, "the watermark passed an unread shard")
      }
    }
    return watermark
  }

  /// The watermark if no shard were ever idle.
  var watermarkOfRecords: Int64 {
    (shards.map { $0.highest ?? .min }.min() ?? .min).subtractingClamped(lateness)
  }

  func silence(of shard: Int, now: Duration) -> Duration { now - shards[shard].activeAt }

  /// How long until the watermark may reach `target` without new records, or nil if it never does.
  func delay(until target: Int64, _ backlogs: [Backlog], now: Now) -> Duration? {
    guard let idle else { return nil }
    let counting = zip(shards, backlogs).filter { counts($0, $1, at: now.monotonic) }
    guard counting.isEmpty else {
      return counting.filter { $1 == .read }.map { $0.0.activeAt + idle - now.monotonic }.min()
    }
    return quietWatermark(now).map { watermark in
      // A longer wait is computed again, which also follows a step of the wall clock.
      .milliseconds(min(max(target.subtractingClamped(watermark), 1), Self.delayMaxMilliseconds))
    }
  }

  private static let delayMaxMilliseconds: Int64 = 3_600_000

  private func counts(_ shard: Shard, _ backlog: Backlog, at now: Duration) -> Bool {
    switch backlog {
    case .unread: true
    case .read: idle.map { now - shard.activeAt < $0 } ?? true
    case .ended: false
    }
  }

  private func candidate(_ backlogs: [Backlog], now: Now) -> Int64? {
    if backlogs.allSatisfy({ $0 == .ended }) { return .max }
    var lowest: Int64?
    for (shard, backlog) in zip(shards, backlogs) where counts(shard, backlog, at: now.monotonic) {
      guard let highest = shard.highest else { return nil }
      lowest = min(highest, lowest ?? highest)
    }
    return lowest?.subtractingClamped(lateness) ?? quietWatermark(now)
  }

  /// The watermark while all shards are idle: event time is assumed to have advanced since the last record.
  private func quietWatermark(_ now: Now) -> Int64? {
    guard let highest = shards.compactMap(\.highest).max(),
      let activeAt = shards.map(\.activeAt).max()
    else { return nil }
    let time = highest.subtractingClamped(-(now.monotonic - activeAt).milliseconds)
    return (isAppendTime ? max(time, now.wall.milliseconds) : time).subtractingClamped(lateness)
  }
}

extension Int64 {
  /// Event times come from records, so they can be near either end of the range.
  func subtractingClamped(_ other: Int64) -> Int64 {
    let (difference, overflow) = subtractingReportingOverflow(other)
    return overflow ? (other > 0 ? .min : .max) : difference
  }
}
