// Reads the system's clocks.
import Glibc
import Wire

package enum Clock {
  /// Monotonic time, for deadlines.
  package static var now: Duration { read(CLOCK_MONOTONIC) }

  /// The CPU time that the calling thread has used.
  static var threadCPUTime: Duration { read(CLOCK_THREAD_CPUTIME_ID) }

  private static func read(_ clock: clockid_t) -> Duration {
    var time = timespec()
    clock_gettime(clock, &time)
    return .seconds(Int64(time.tv_sec)) + .nanoseconds(Int64(time.tv_nsec))
  }

  package static var today: Timestamp {
    var time = timespec()
    clock_gettime(CLOCK_REALTIME, &time)
    return Timestamp(milliseconds: Int64(time.tv_sec) * 1000 + Int64(time.tv_nsec) / 1_000_000)
  }
}
