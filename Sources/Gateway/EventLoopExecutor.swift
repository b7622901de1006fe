// Adapts a SwiftNIO event loop to the Engine's `Executor` protocol.
import Engine
import Glibc
import NIOCore
import NIOPosix
import Synchronization

public final class EventLoopExecutor: Executor {
  private struct Jobs {
    var waiting = CircularBuffer<@Sendable () -> Void>()
    /// Whether `runJobs` is scheduled or running.
    var isScheduled = false
  }
  /// An event loop polls its sockets only when no task is ready. The executor therefore pauses briefly after running
  /// jobs for this long.
  private static let sliceMilliseconds: Int64 = 4
  private static let pause = TimeAmount.microseconds(100)

  public let eventLoop: any EventLoop
  private let watch: LoopWatch?
  private let jobs = Mutex(Jobs())
  /// The address of the C string that the running job passed to `note`, or 0.
  private let currentWork = Atomic<UInt>(0)

  public init(_ eventLoop: any EventLoop) {
    self.eventLoop = eventLoop
    watch = nil
  }

  public init(_ eventLoop: any EventLoop, watch: LoopWatch) {
    self.eventLoop = eventLoop
    self.watch = watch
  }

  public var isCurrent: Bool { eventLoop.inEventLoop }

  public func execute(_ job: @escaping @Sendable () -> Void) {
    guard watch != nil else { return eventLoop.execute(job) }
    let needsScheduling = jobs.withLock { jobs in
      jobs.waiting.append(job)
      defer { jobs.isScheduled = true }
      return !jobs.isScheduled
    }
    if needsScheduling { eventLoop.execute { [self] in runJobs() } }
  }

  private func runJobs() {
    let start = LoopWatch.now
    while let job = nextJob() {
      runTimed(job)
      if LoopWatch.now - start >= Self.sliceMilliseconds {
        _ = eventLoop.scheduleTask(in: Self.pause) { [self] in runJobs() }
        return
      }
    }
  }

  private func nextJob() -> (@Sendable () -> Void)? {
    jobs.withLock { jobs in
      let job = jobs.waiting.popFirst()
      if job == nil { jobs.isScheduled = false }
      return job
    }
  }

  @discardableResult
  public func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob
  {
    let scheduled = eventLoop.scheduleTask(in: TimeAmount(delay)) { [self] in runTimed(job) }
    return ScheduledJob { scheduled.cancel() }
  }

  public func note(_ work: StaticString) {
    currentWork.store(UInt(bitPattern: work.utf8Start), ordering: .relaxed)
  }

  private func runTimed(_ job: () -> Void) {
    guard let watch else { return job() }
    currentWork.store(0, ordering: .relaxed)
    let start = LoopWatch.now
    job()
    watch.ended(work, since: start)
  }

  private var work: String {
    UnsafePointer<CChar>(bitPattern: currentWork.load(ordering: .relaxed)).map {
      String(cString: $0)
    }
      ?? "work of shards and readers"
  }
}

/// Callers read the clock before and after their work, and only slow work takes the lock. The coarse clock costs 5 ns
/// per read, and its resolution is added to the stall threshold.
public final class LoopWatch: NIOEventLoopMetricsDelegate {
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

  public init(notice: @escaping @Sendable (String) -> Void = { _ in }) {
    self.notice = notice
    var time = timespec()
    clock_getres(CLOCK_MONOTONIC_COARSE, &time)
    clockResolution = Int64(time.tv_nsec / 1_000_000)
  }

  /// The coarse monotonic time in milliseconds.
  static var now: Int64 {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC_COARSE, &time)
    return Int64(time.tv_sec) * 1000 + Int64(time.tv_nsec) / 1_000_000
  }

  /// Records a stall if the work that began at `start` took too long.
  func ended(_ work: @autoclosure () -> String, since start: Int64) {
    let elapsed = Self.now - start
    if elapsed > Self.limit + clockResolution { recordStall(milliseconds: elapsed, by: work()) }
  }

  /// Records a slow event-loop iteration, because many short tasks in a row also delay other connections.
  public func processedTick(info: NIOEventLoopTickInfo) {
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

  public var samples: [MetricSample] {
    let stalls = stalls.withLock { $0 }.sorted { $0.key < $1.key }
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
