// The times at which the requests of a fixed-rate load are due.
import CLinux
import Glibc

/// Requests are due at whole milliseconds from the start. A timer for each request would keep a virtual processor from
/// ever sleeping, and a host with a CPU quota would then pause the whole machine.
struct Schedule {
  private static let tickNanoseconds = 1_000_000

  /// A timer that becomes readable at every tick, so that the load generator can sleep in between.
  let timer = timerfd_create(CLOCK_MONOTONIC, CInt(TFD_NONBLOCK))
  private let rate: Int
  private let endsAt: UInt64
  private let startsAt = now()
  private var taken = 0

  /// Schedules `rate` requests per second, from now until `endsAt`.
  init(rate: Int, endsAt: UInt64) {
    let second = 1_000_000_000
    guard (1...second).contains(rate) else { fail("--rate \(rate) is not in 1...\(second)") }
    self.rate = rate
    self.endsAt = endsAt
    func time(_ value: Int) -> timespec {
      timespec(tv_sec: value / second, tv_nsec: value % second)
    }
    var setting = itimerspec(it_interval: time(Self.tickNanoseconds), it_value: time(Int(startsAt)))
    guard timerfd_settime(timer, CInt(TFD_TIMER_ABSTIME), &setting, nil) == 0 else {
      fail("timerfd_settime: errno \(errno)")
    }
  }

  /// Removes the oldest request that is due at `time` and returns its scheduled time, or nil if none is due.
  mutating func takeDue(at time: UInt64) -> UInt64? {
    let dueAt = startsAt + UInt64(taken * 1000 / rate * Self.tickNanoseconds)
    guard dueAt <= time, dueAt < endsAt else { return nil }
    taken += 1
    return dueAt
  }

  /// Makes `timer` unreadable until the next tick.
  func clearTimer() {
    var expirations: UInt64 = 0
    _ = read(timer, &expirations, MemoryLayout<UInt64>.size)
  }
}
