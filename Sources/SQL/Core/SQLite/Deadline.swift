// A time limit that is cheap enough to check every few records.
import Glibc
import Wire

struct Deadline {
  private var wallEndNanoseconds = Int64.max
  private var cpuEndNanoseconds: Int64?

  static let never = Deadline()

  static func wallTime(_ limit: Duration) -> Deadline {
    Deadline(wallEndNanoseconds: nowNanoseconds + min(limit.nanoseconds, .max / 4))
  }

  /// Counts only the CPU time of the calling thread.
  static func cpuTime(_ limit: Duration) -> Deadline {
    var deadline = wallTime(limit)
    deadline.cpuEndNanoseconds = read(CLOCK_THREAD_CPUTIME_ID) + min(limit.nanoseconds, .max / 4)
    return deadline
  }

  /// A monotonic time with a resolution of a few milliseconds.
  static var nowNanoseconds: Int64 { read(CLOCK_MONOTONIC_COARSE) }

  static var preciseNanoseconds: Int64 { read(CLOCK_MONOTONIC) }

  mutating func extend(byNanoseconds nanoseconds: Int64) { wallEndNanoseconds += nanoseconds }

  mutating func hasPassed() -> Bool {
    let now = Self.nowNanoseconds
    guard now >= wallEndNanoseconds else { return false }
    guard let cpuEndNanoseconds else { return true }
    // Reading the CPU clock is a system call, so it waits until the remaining CPU time could have been used.
    let remaining = cpuEndNanoseconds - Self.read(CLOCK_THREAD_CPUTIME_ID)
    if remaining > 0 { wallEndNanoseconds = now + remaining }
    return remaining <= 0
  }

  private static func read(_ clock: clockid_t) -> Int64 {
    var time = timespec()
    clock_gettime(clock, &time)
    return Int64(time.tv_sec) * 1_000_000_000 + Int64(time.tv_nsec)
  }
}
