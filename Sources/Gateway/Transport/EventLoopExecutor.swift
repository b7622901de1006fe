// Adapts a SwiftNIO event loop to the Engine's `Executor` protocol.
import NIOCore
import StorageCore
import Synchronization

package final class EventLoopExecutor: Executor {
  private struct Jobs {
    var waiting = CircularBuffer<@Sendable () -> Void>()
    /// Whether `runJobs` is scheduled or running.
    var isScheduled = false
  }
  /// An event loop polls its sockets only when no task is ready. The executor therefore pauses briefly after running
  /// jobs for this long.
  private static let sliceMilliseconds: Int64 = 4
  private static let pause = TimeAmount.microseconds(100)

  package let eventLoop: any EventLoop
  private let watch: StallMonitor?
  private let jobs = Mutex(Jobs())
  /// The address of the C string that the running job passed to `note`, or 0.
  private let currentWork = Atomic<UInt>(0)

  package init(_ eventLoop: any EventLoop) {
    self.eventLoop = eventLoop
    watch = nil
  }

  package init(_ eventLoop: any EventLoop, watch: StallMonitor) {
    self.eventLoop = eventLoop
    self.watch = watch
  }

  package var isCurrent: Bool { eventLoop.inEventLoop }

  package func execute(_ job: @escaping @Sendable () -> Void) {
    guard watch != nil else { return eventLoop.execute(job) }
    let needsScheduling = jobs.withLock { jobs in
      jobs.waiting.append(job)
      defer { jobs.isScheduled = true }
      return !jobs.isScheduled
    }
    if needsScheduling { eventLoop.execute { [self] in runJobs() } }
  }

  private func runJobs() {
    let start = StallMonitor.now
    while let job = nextJob() {
      runTimed(job)
      if StallMonitor.now - start >= Self.sliceMilliseconds {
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
  package func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void)
    -> ScheduledJob
  {
    let scheduled = eventLoop.scheduleTask(in: TimeAmount(delay)) { [self] in runTimed(job) }
    return ScheduledJob { scheduled.cancel() }
  }

  package func note(_ work: StaticString) {
    currentWork.store(UInt(bitPattern: work.utf8Start), ordering: .relaxed)
  }

  private func runTimed(_ job: () -> Void) {
    guard let watch else { return job() }
    currentWork.store(0, ordering: .relaxed)
    let start = StallMonitor.now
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
