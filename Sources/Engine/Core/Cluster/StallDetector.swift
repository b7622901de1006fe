// Remembers when this process last stalled, for example because it was paused or swapped out.
import Synchronization
import Wire

/// Thread-safe. All times are monotonic.
package final class StallDetector: Sendable {
  /// The interval at which `tick` must be called.
  package static let step = Duration.milliseconds(250)
  /// Shorter than the silence after which another node abandons its requests to this one.
  private static let gapMax = Duration.seconds(1)

  private struct State {
    var lastTick: Duration?
    var lastStallEnd: Duration?
  }
  private let state = Mutex(State())

  /// Returns the time since the previous tick, or zero for the first one.
  package func tick(at now: Duration) -> Duration {
    state.withLock { state in
      let gap = now - (state.lastTick ?? now)
      state.lastTick = now
      if gap > Self.gapMax { state.lastStallEnd = now }
      return gap
    }
  }

  /// An overdue tick also counts, because other work can run before the timer when the process resumes.
  func hasStalled(since start: Duration, at now: Duration) -> Bool {
    state.withLock { state in
      now - (state.lastTick ?? now) > Self.gapMax || state.lastStallEnd.map { $0 > start } == true
    }
  }
}

extension Engine {
  /// Whether this node has stalled after the monotonic time `start`. Other nodes may have served its clients meanwhile.
  /// It is always false on a single server.
  package func hasStalled(since start: Duration) -> Bool {
    services.cluster?.stalls.hasStalled(since: start, at: services.time.monotonic) ?? false
  }
}
