// Implements `Executor` on a simulated thread, and `TimeSource` on virtual time.
import Engine
import Wire

package final class SimExecutor: Executor {
  private let held: Held<SimThread>

  init(_ thread: SimThread) { held = Held(thread) }

  var thread: SimThread { held.value }

  package var isCurrent: Bool { thread.world.current === thread }

  package func execute(_ job: @escaping @Sendable () -> Void) { thread.queue(job) }

  @discardableResult
  package func schedule(
    after delay: Duration, _ job: @escaping @Sendable () -> Void
  ) -> ScheduledJob {
    let (seconds, attoseconds) = delay.components
    let (whole, overflow) = seconds.multipliedReportingOverflow(by: 1_000_000_000)
    let nanoseconds = overflow ? Int64.max / 2 : whole + attoseconds / 1_000_000_000
    let number = thread.world.schedule(after: nanoseconds, on: thread, job)
    return ScheduledJob { [held] in held.value.world.cancelTimer(number) }
  }
}

/// Virtual time, with a wall clock that may be wrong and may jump.
package final class SimTime: TimeSource {
  private final class State {
    let world: World
    var skewMilliseconds: Int64 = 0
    /// The sum of all forward jumps, in milliseconds.
    var jumpedForward: Int64 = 0
    var highestSkewMilliseconds: Int64 = 0
    init(_ world: World) { self.world = world }
  }
  private let state: Held<State>
  /// 2026-01-01T00:00:00Z.
  static let start: Int64 = 1_767_225_600_000

  init(_ world: World) { state = Held(State(world)) }

  package var now: Timestamp {
    let state = state.value
    return Timestamp(
      milliseconds: Self.start + state.world.nanoseconds / 1_000_000 + state.skewMilliseconds)
  }

  package var monotonic: Duration { .nanoseconds(state.value.world.nanoseconds) }

  /// A time in milliseconds that advances at least as much as the wall clock between any two moments.
  var age: Int64 { state.value.world.nanoseconds / 1_000_000 + state.value.jumpedForward }

  /// How far the wall clock is ahead of the real time, and the largest value that this has had.
  var skew: (current: Duration, highest: Duration) {
    (
      .milliseconds(state.value.skewMilliseconds),
      .milliseconds(state.value.highestSkewMilliseconds)
    )
  }

  /// Moves the wall clock forwards or backwards.
  func jump(milliseconds: Int64) {
    state.value.skewMilliseconds += milliseconds
    state.value.highestSkewMilliseconds = max(
      state.value.highestSkewMilliseconds, state.value.skewMilliseconds)
    if milliseconds > 0 { state.value.jumpedForward += milliseconds }
    state.value.world.note("the wall clock jumps by \(milliseconds) ms")
  }
}
