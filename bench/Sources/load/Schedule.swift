// The times at which the requests of a fixed-rate load are due.
import CLinux
import Glibc

struct Schedule {
  /// A timer that becomes readable when a request is due, so that the load generator can sleep in between.
  let timer = timerfd_create(CLOCK_MONOTONIC, CInt(TFD_NONBLOCK))
  private let intervalNanoseconds: Int
  private let endsAt: UInt64
  private var dueAt = now()

  /// Schedules `rate` requests per second, from now until `endsAt`.
  init(rate: Int, endsAt: UInt64) {
    let second = 1_000_000_000
    guard (1...second).contains(rate) else { fail("--rate \(rate) is not in 1...\(second)") }
    intervalNanoseconds = second / rate
    self.endsAt = endsAt
    func time(_ value: Int) -> timespec {
      timespec(tv_sec: value / second, tv_nsec: value % second)
    }
    var setting = itimerspec(it_interval: time(intervalNanoseconds), it_value: time(Int(dueAt)))
    guard timerfd_settime(timer, CInt(TFD_TIMER_ABSTIME), &setting, nil) == 0 else {
      fail("timerfd_settime: errno \(errno)")
    }
  }

  /// Removes the oldest request that is due at `time` and returns its scheduled time, or nil if none is due.
  mutating func takeDue(at time: UInt64) -> UInt64? {
    guard dueAt <= time, dueAt < endsAt else { return nil }
    defer { dueAt += UInt64(intervalNanoseconds) }
    return dueAt
  }

  /// Makes `timer` unreadable until the next request is due.
  func clearTimer() {
    var expirations: UInt64 = 0
    _ = read(timer, &expirations, MemoryLayout<UInt64>.size)
  }
}
