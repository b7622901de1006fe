// Wakes a polling thread more precisely than the whole milliseconds of a poll timeout.
import CPlatform
import Glibc

package final class PreciseTimer {
  /// Becomes readable when the delay that was last set has elapsed.
  package let descriptor: CInt

  /// Fails if the process has no free descriptor or memory.
  package init?() {
    let descriptor = timerfd_create(CLOCK_MONOTONIC, O_CLOEXEC)
    guard descriptor >= 0 else { return nil }
    self.descriptor = descriptor
  }

  deinit { close(descriptor) }

  package func set(after delay: Duration) {
    // A delay of zero would disarm the timer.
    let (seconds, nanoseconds) = Int(max(1, delay.nanoseconds))
      .quotientAndRemainder(dividingBy: 1_000_000_000)
    var setting = itimerspec()
    setting.it_value = timespec(tv_sec: seconds, tv_nsec: nanoseconds)
    let result = timerfd_settime(descriptor, 0, &setting, nil)
    precondition(result == 0, "cannot set a timer: errno \(errno)")
  }
}
