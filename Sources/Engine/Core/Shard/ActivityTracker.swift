// Keeps the recent append rates of a node's shards and the node's totals, at a cost proportional to the active shards.
import Synchronization
import Wire

/// What a node's streams did between two samples.
package struct ActivitySample: Sendable {
  /// The number of sampling intervals that the sample covers. It exceeds 1 only if the process was stalled.
  package var intervals = 1
  package var records = 0
  package var bytes = 0
  package var storedBytes = 0
  /// False if `storedBytes` may lack shards that this node owns but has not opened.
  package var isComplete = true
}

/// The recent appends to one shard or stream. Rates are in thousandths, so that nodes exchange integers.
package struct RecentAppends: Sendable, Equatable {
  package static let interval = Duration.seconds(10)
  package static let intervalsMax = 30

  package var recordsPerKilosecond = 0
  package var bytesPerKilosecond = 0
  /// The records in each of the last intervals, oldest first. Earlier intervals had none.
  package var history: [Int] = []

  package init(recordsPerKilosecond: Int = 0, bytesPerKilosecond: Int = 0, history: [Int] = []) {
    self.recordsPerKilosecond = recordsPerKilosecond
    self.bytesPerKilosecond = bytesPerKilosecond
    self.history = history
  }

  package mutating func add(_ other: RecentAppends) {
    recordsPerKilosecond += other.recordsPerKilosecond
    bytesPerKilosecond += other.bytesPerKilosecond
    if other.history.count > history.count { resizeHistory(to: other.history.count) }
    let start = history.count - other.history.count
    for (index, records) in other.history.enumerated() { history[start + index] += records }
  }

  /// Drops the oldest intervals, or adds empty ones before them.
  package mutating func resizeHistory(to count: Int) {
    history = Array(repeating: 0, count: max(0, count - history.count)) + history.suffix(count)
  }
}

/// A shard adds itself to a list on its first change after a sample, and a sample visits only that list and the shards
/// that had appends in the last `RecentAppends.intervalsMax` intervals.
///
/// Invariants: `storedBytes` is the sum of `countedBytes` over all shards. A deleted shard has no history after the
/// next sample, so the tracker's memory does not grow with the rate at which streams are deleted.
package final class ActivityTracker: Sendable {
  private struct Recent {
    var records: [Int] = []
    var lastBytes = 0
  }
  private struct State {
    var recent: [ShardID: Recent] = [:]
    var storedBytes = 0
    /// The monotonic times of the last two samples.
    var sampledAt = Duration.zero
    var previousAt = Duration.zero
    var intervals = 0
    var startedAt: Timestamp?
  }

  private let isStarted = Atomic<Bool>(false)
  /// Has its own lock, so that a commit never waits for a sample or a query.
  private let changed = Mutex<[Shard]>([])
  private let state = Mutex(State())

  /// Until this is called, the tracker ignores all changes, because nothing would empty its list.
  package func start(_ time: any TimeSource) {
    state.withLock { state in
      (state.sampledAt, state.previousAt) = (time.monotonic, time.monotonic)
      state.startedAt = time.now
    }
    isStarted.store(true, ordering: .releasing)
  }

  package var startedAt: Timestamp? { state.withLock { $0.startedAt } }

  /// The number of intervals for which this node has a history.
  package var intervals: Int { state.withLock { $0.intervals } }

  // MARK: Changes

  func committed(_ frames: [Frame], to shard: Shard) {
    guard shard.streamName != nil, let last = frames.last else { return }
    var (records, bytes) = (0, 0)
    for frame in frames {
      records += frame.count
      bytes += frame.byteCount
    }
    shard.activity.setLastRecord(at: last.timestamp)
    shard.activity.newRecords.wrappingAdd(records, ordering: .relaxed)
    shard.activity.newBytes.wrappingAdd(bytes, ordering: .relaxed)
    resized(shard)
  }

  /// Reports that the shard's size may have changed, because it was opened, trimmed or deleted.
  package func resized(_ shard: Shard) {
    guard shard.streamName != nil, isStarted.load(ordering: .acquiring),
      !shard.activity.isListed.exchange(true, ordering: .acquiringAndReleasing)
    else { return }
    changed.withLock { $0.append(shard) }
  }

  // MARK: Sampling

  /// Ends the current interval.
  /// - Parameter ownedBytes: Returns the size of a shard if this node should count it, and otherwise 0.
  package func sample(at now: Duration, ownedBytes: (Shard) -> Int) -> ActivitySample {
    state.withLock { state in
      var sample = ActivitySample()
      sample.intervals = max(1, Int(((now - state.sampledAt) / RecentAppends.interval).rounded()))
      (state.previousAt, state.sampledAt) = (state.sampledAt, now)
      state.intervals = min(state.intervals + sample.intervals, RecentAppends.intervalsMax)
      Self.advance(&state.recent, by: sample.intervals)
      for shard in takeChanged() {
        _ = shard.activity.isListed.exchange(false, ordering: .acquiringAndReleasing)
        let records = shard.activity.newRecords.exchange(0, ordering: .relaxed)
        let bytes = shard.activity.newBytes.exchange(0, ordering: .relaxed)
        sample.records += records
        sample.bytes += bytes
        state.storedBytes += Self.recount(shard, as: ownedBytes(shard))
        if shard.isRemoved { state.recent[shard.id] = nil }
        guard records > 0, !shard.isRemoved else { continue }
        var recent = state.recent.removeValue(forKey: shard.id) ?? Recent(records: [0])
        recent.records[recent.records.count - 1] = records
        recent.lastBytes = bytes
        state.recent[shard.id] = recent
      }
      sample.storedBytes = state.storedBytes
      return sample
    }
  }

  /// Corrects the stored bytes for `shards`, whose ownership may have changed.
  package func recount(_ shards: [Shard], ownedBytes: (Shard) -> Int) {
    state.withLock { state in
      for shard in shards { state.storedBytes += Self.recount(shard, as: ownedBytes(shard)) }
    }
  }

  private func takeChanged() -> [Shard] {
    changed.withLock { shards in
      defer { shards = [] }
      return shards
    }
  }

  /// Returns the change of the node's stored bytes.
  private static func recount(_ shard: Shard, as bytes: Int) -> Int {
    bytes - shard.activity.countedBytes.exchange(bytes, ordering: .relaxed)
  }

  /// Appends empty intervals to each history, and forgets the shards that have become idle.
  private static func advance(_ recent: inout [ShardID: Recent], by intervals: Int) {
    recent = recent.compactMapValues { entry in
      let kept = entry.records.suffix(max(0, RecentAppends.intervalsMax - intervals))
        .drop { $0 == 0 }
      return kept.isEmpty
        ? nil : Recent(records: Array(kept) + Array(repeating: 0, count: intervals))
    }
  }

  // MARK: Queries

  /// A consistent view of the histories. The rates cover the last interval and the one in progress.
  package struct Rates {
    private let recent: [ShardID: Recent]
    private let seconds: Double

    fileprivate init(_ tracker: ActivityTracker, now: Duration) {
      let (recent, since) = tracker.state.withLock { ($0.recent, $0.previousAt) }
      self.recent = recent
      seconds = max(now - since, RecentAppends.interval) / .seconds(1)
    }

    package func appends(to shard: Shard) -> RecentAppends {
      let known = recent[shard.id]
      let records = (known?.records.last ?? 0) + shard.activity.newRecords.load(ordering: .relaxed)
      let bytes = (known?.lastBytes ?? 0) + shard.activity.newBytes.load(ordering: .relaxed)
      return RecentAppends(
        recordsPerKilosecond: Int(Double(records) * 1000 / seconds),
        bytesPerKilosecond: Int(Double(bytes) * 1000 / seconds), history: known?.records ?? [])
    }
  }

  package func rates(at now: Duration) -> Rates { Rates(self, now: now) }
}
