// Spreads background disk I/O over time, so that a commit never waits behind a burst of it.
import StorageCore
import Synchronization
import Wire

/// Limits the rate of a blocking job while any lane is committing. Thread-safe.
///
/// The limit grows with the rate at which the lane's log fills, so checkpoints keep up with any load.
/// - SeeAlso: docs/design/storage.md#pacing
package final class Pacer: Sendable {
  /// What the pacers of a store have in common, because they use one disk.
  final class Clock: Sendable {
    let time: any TimeSource
    let sleep: @Sendable (Duration) -> Void
    /// The monotonic time until which the store counts as committing.
    fileprivate let busyUntilNanoseconds = Atomic<Int64>(.min)

    init(_ time: any TimeSource, sleep: @escaping @Sendable (Duration) -> Void) {
      (self.time, self.sleep) = (time, sleep)
    }
  }

  /// The write rate beside very few appends.
  static let bytesPerSecondMin = 48 << 20
  /// The additional bytes that may be written for each committed byte.
  private static let fillFactor = 1.5
  /// Reading this many bytes delays commits about as much as writing one.
  private static let readsPerWrite = 8
  /// Freeing this many bytes does too.
  private static let freesPerWrite = 4
  /// Occasional commits therefore slow a job down only briefly.
  private static let busyPeriod = Duration.milliseconds(20)
  private static let window = Duration.milliseconds(100)
  /// Shorter pauses are combined, because each one costs two context switches.
  private static let pauseMin = Duration.microseconds(100)
  /// On a saturated core, a pause lasts up to one scheduler tick too long. The following steps make up for that.
  private static let catchUpMax = Duration.milliseconds(4)

  private struct State {
    var windowStart = Duration.zero
    var windowBytes = 0
    /// The bytes per second that the lane committed in the previous window.
    var fillRate = 0.0
    var isLogShort = false
    /// The number of jobs that wait behind the paced one.
    var waiters = 0
    /// The time at which the work so far would have ended at the permitted rate.
    var due = Duration.zero
  }

  private let clock: Clock
  private let state = Mutex(State())

  init(_ clock: Clock) { self.clock = clock }

  /// Returns a pacer whose job does not count against this one's rate.
  package func sibling() -> Pacer { Pacer(clock) }

  /// - Parameter isLogShort: Commits would soon stall for lack of log space, so jobs must run at full speed.
  func committed(bytes: Int, isLogShort: Bool) {
    let now = clock.time.monotonic
    clock.busyUntilNanoseconds.store((now + Self.busyPeriod).nanoseconds, ordering: .relaxed)
    state.withLock { state in
      state.isLogShort = isLogShort
      state.windowBytes += bytes
      let elapsed = now - state.windowStart
      guard elapsed >= Self.window else { return }
      state.fillRate = Double(state.windowBytes) / (elapsed / .seconds(1))
      (state.windowStart, state.windowBytes) = (now, 0)
    }
  }

  /// Lets the jobs that `executor` has now run at full speed, because a request waits for them.
  func hurry(_ executor: any Executor) {
    state.withLock { $0.waiters += 1 }
    executor.execute { [self] in state.withLock { $0.waiters -= 1 } }
  }

  var isStoreCommitting: Bool {
    clock.time.monotonic.nanoseconds < clock.busyUntilNanoseconds.load(ordering: .relaxed)
  }

  /// Smaller steps cost CPU time, and larger ones delay commits, unless the commits are large themselves.
  var stepBytes: Int {
    state.withLock { $0.fillRate } > Double(Self.bytesPerSecondMin) ? 256 << 10 : 128 << 10
  }

  /// Blocks.
  func pause(afterFreeing bytes: Int) { pause(afterWriting: bytes / Self.freesPerWrite) }

  /// Blocks.
  func pause(afterReading bytes: Int) { pause(afterWriting: bytes / Self.readsPerWrite) }

  /// Blocks. The time that the work itself took counts towards the pause.
  func pause(afterWriting bytes: Int) {
    guard isStoreCommitting else { return }
    let now = clock.time.monotonic
    let pause = state.withLock { state -> Duration in
      guard !state.isLogShort, state.waiters == 0 else { return .zero }
      let rate = Double(Self.bytesPerSecondMin) + Self.fillFactor * state.fillRate
      let cost = min(Duration.seconds(Double(bytes) / rate), Self.busyPeriod)
      state.due = max(state.due + cost, now - Self.catchUpMax)
      return state.due - now
    }
    if pause >= Self.pauseMin { clock.sleep(pause) }
  }
}
