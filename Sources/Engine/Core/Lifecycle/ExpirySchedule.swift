// The times at which streams must be checked for expiry or closing, so that a sweep visits only those that are due.
import HeapModule
import Synchronization
import Wire

/// Thread-safe. Entries are never removed from the middle of the heap: a stream's `scheduleEntry` names its valid one,
/// and the others are dropped when they come up or outnumber the valid ones.
///
/// Invariant: a timer is pending whenever the heap is not empty and the schedule has started.
package final class ExpirySchedule: Sendable {
  private struct Entry: Comparable {
    var due: Duration
    var id: UInt64
    /// The stream's first shard.
    var shard: Shard

    var isValid: Bool { shard.use.scheduleEntry.load(ordering: .relaxed) == id }
    static func == (left: Self, right: Self) -> Bool { left.id == right.id }
    static func < (left: Self, right: Self) -> Bool { (left.due, left.id) < (right.due, right.id) }
  }

  private struct State {
    var heap = Heap<Entry>()
    var lastID: UInt64 = 0
    /// The number of streams that have an expiry.
    var streamCount = 0
    /// The number of streams that have an expiry or `close_after`.
    var scheduledCount = 0
    var deletionsInFlight = 0
    var isTimerPending = false
    var startTimer: (@Sendable () -> Void)?
    var forgottenAt: Duration
    var topology: Topology?
  }

  /// The state of a cluster whose change can mean that a node's memory was lost.
  struct Topology: Equatable {
    var placement: UInt64
    var others: [NodeID]
  }

  private let time: any TimeSource
  private let state: Mutex<State>

  init(_ time: any TimeSource) {
    self.time = time
    state = Mutex(State(forgottenAt: time.monotonic))
  }

  package var streamCount: Int { state.withLock { $0.streamCount } }

  /// - Parameter startTimer: Must arrange one call of `takeDue`.
  package func start(_ startTimer: @escaping @Sendable () -> Void) {
    update { $0.startTimer = startTimer }
  }

  private func update<Value: Sendable>(_ body: (inout State) -> Value) -> Value {
    let (value, startTimer) = state.withLock { state in
      let value = body(&state)
      if state.heap.count > 2 * state.scheduledCount + 64 || state.scheduledCount == 0 {
        state.heap = Heap(state.heap.unordered.filter(\.isValid))
      }
      let needsTimer = !state.isTimerPending && !state.heap.isEmpty && state.startTimer != nil
      if needsTimer { state.isTimerPending = true }
      return (value, needsTimer ? state.startTimer : nil)
    }
    startTimer?()
    return value
  }

  /// Follows a change of the catalog. Creating a stream or changing its expiry counts as a use.
  /// - Parameter isStored: Whether `now` was loaded at startup.
  func replace(_ before: Stream?, with now: Stream?, isStored: Bool = false) {
    let (old, new) = (before?.spec.lifecycle.expiry, now?.spec.lifecycle.expiry)
    let wasScheduled = before?.spec.lifecycle.hasDeadline == true
    let isScheduled = now?.spec.lifecycle.hasDeadline == true
    guard wasScheduled || isScheduled, let shard = (now ?? before)?.shards[0] else { return }
    let instant = time.monotonic
    if before?.spec.lifecycle.closeAfter != now?.spec.lifecycle.closeAfter, !isStored {
      shard.use.silenceStart.max(instant.milliseconds + 1, ordering: .relaxed)
    }
    if old != new, !isStored { shard.use.lastUse.max(instant.milliseconds + 1, ordering: .relaxed) }
    update { state in
      state.streamCount += (new == nil ? 0 : 1) - (old == nil ? 0 : 1)
      state.scheduledCount += (isScheduled ? 1 : 0) - (wasScheduled ? 1 : 0)
      if !isScheduled {
        shard.use.scheduleEntry.store(0, ordering: .relaxed)
      } else {
        Self.add(shard, at: instant, to: &state)
      }
    }
  }

  /// Schedules a check of the stream, unless it has one already. That one was added during the previous check.
  package func check(_ stream: Stream, after delay: Duration) {
    let due = time.monotonic + delay
    update { state in
      let shard = stream.shards[0]
      guard shard.use.scheduleEntry.load(ordering: .relaxed) == 0, !shard.isRemoved else { return }
      Self.add(shard, at: due, to: &state)
    }
  }

  private static func add(_ shard: Shard, at due: Duration, to state: inout State) {
    state.lastID += 1
    shard.use.scheduleEntry.store(state.lastID, ordering: .relaxed)
    state.heap.insert(Entry(due: due, id: state.lastID, shard: shard))
  }

  func markUsed(_ stream: Stream) {
    let (shard, now) = (stream.shards[0], time.monotonic)
    // Rounding up keeps the expiry from being early.
    shard.use.lastUse.max(now.milliseconds + 1, ordering: .sequentiallyConsistent)
    guard now.milliseconds >= shard.use.renewalDue.load(ordering: .relaxed),
      shard.use.renewalDue.exchange(.max, ordering: .relaxed) != .max
    else { return }
    update { Self.add(shard, at: now, to: &$0) }
  }

  /// Removes and returns the first shards of the streams that are due. The caller must delete or reschedule each.
  /// - Parameter limit: The most streams to return, counting the deletions that are in flight.
  package func takeDue(limit: Int) -> [Shard] {
    let now = time.monotonic
    return update { state in
      state.isTimerPending = false
      var due: [Shard] = []
      while due.count + state.deletionsInFlight < limit, let next = state.heap.min, next.due <= now
      {
        state.heap.removeMin()
        guard next.isValid else { continue }
        next.shard.use.scheduleEntry.store(0, ordering: .relaxed)
        due.append(next.shard)
      }
      return due
    }
  }

  package func countDeletions(_ change: Int) { state.withLock { $0.deletionsInFlight += change } }

  /// Returns the latest time at which uses may have been forgotten: the start, or a change of the cluster.
  func forgottenAt(_ topology: Topology?) -> Duration {
    state.withLock { state in
      if state.topology != topology {
        (state.topology, state.forgottenAt) = (topology, time.monotonic)
      }
      return state.forgottenAt
    }
  }
}
