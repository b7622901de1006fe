// Detects event-loop stalls, and reports them by type of work in metrics and the log.
import Glibc
import NIOCore
import NIOPosix
import StorageCore
import Synchronization

/// Callers read the clock before and after their work, and only slow work takes the lock. The coarse clock costs 5 ns
/// per read, and its resolution is added to the stall threshold.
package final class StallMonitor: NIOEventLoopMetricsDelegate {
  private struct Stall {
    var count = 0
    var longest: Int64 = 0
  }
  private static let limit: Int64 = 10
  /// Stalls of at least this many milliseconds are logged, at the 1st, 2nd, 4th, 8th … occurrence.
  private static let logThreshold: Int64 = 100

  private let clockResolution: Int64
  private let stalls = Mutex<[String: Stall]>([:])
  private let notice: @Sendable (String) -> Void

  package init(notice: @escaping @Sendable (String) -> Void = { _ in }) {
    self.notice = notice
    var time = timespec()
    clock_getres(CLOCK_MONOTONIC_COARSE, &time)
    clockResolution = Int64(time.tv_nsec / 1_000_000)
  }

  /// The coarse monotonic time in milliseconds.
  package static var now: Int64 {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC_COARSE, &time)
    return Int64(time.tv_sec) * 1000 + Int64(time.tv_nsec) / 1_000_000
  }

  /// Records a stall if the work that began at `start` took too long.
  package func ended(_ work: @autoclosure () -> String, since start: Int64) {
    let elapsed = Self.now - start
    if elapsed > Self.limit + clockResolution { recordStall(milliseconds: elapsed, by: work()) }
  }

  /// Records a slow event-loop iteration, because many short tasks in a row also delay other connections.
  package func processedTick(info: NIOEventLoopTickInfo) {
    let elapsed = (info.endTime - info.startTime).nanoseconds / 1_000_000
    if elapsed > Self.limit { recordStall(milliseconds: elapsed, by: "a whole turn") }
  }

  private func recordStall(milliseconds time: Int64, by work: String) {
    let count = stalls.withLock { stalls in
      stalls[work, default: Stall()].count += 1
      stalls[work]!.longest = max(stalls[work]!.longest, time)
      return stalls[work]!.count
    }
    guard time >= Self.logThreshold, count.nonzeroBitCount == 1 else { return }
    notice("an event loop stalled for \(time) ms, or the machine was overloaded: \(work)")
  }

  package var samples: [MetricSample] {
    let stalls = stalls.withLock { $0 }.ordered { $0.key < $1.key }
    return stalls.flatMap { work, stall in
      let labels = [("work", work)]
      return [
        MetricSample(
          "millrace_loop_stalls_total", .counter,
          "Event loop stalls longer than 10 ms, by type of work.",
          labels: labels, value: Double(stall.count)),
        MetricSample(
          "millrace_loop_stall_longest_seconds", .gauge,
          "Longest event loop stall since the server started, by type of work.",
          labels: labels, value: Double(stall.longest) / 1000),
      ]
    }
  }
}
