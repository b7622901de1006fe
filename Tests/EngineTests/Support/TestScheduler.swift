// A deterministic single-threaded scheduler, whose jobs run and whose clock advances only when the test requests it.
import Engine
import Synchronization
import Wire

final class TestScheduler: Sendable {
  /// The number of jobs that were submitted with low priority.
  let lowPriorityJobs = Atomic<Int>(0)
  fileprivate struct Timer {
    var due: Duration
    var id: Int
    var executor: TestExecutor
    var job: @Sendable () -> Void
  }
  fileprivate struct State {
    var queue: [(executor: TestExecutor, job: @Sendable () -> Void)] = []
    var timers: [Timer] = []
    var timersCreated = 0
    var elapsed = Duration.zero
    var current: TestExecutor?
  }
  fileprivate let state = Mutex(State())

  var time: TestTime { TestTime(scheduler: self) }

  func executor(_ name: String) -> TestExecutor { TestExecutor(name: name, scheduler: self) }

  /// Runs `body` on `executor`, and then runs all queued jobs.
  func on<T>(_ executor: any Executor, _ body: () -> T) -> T {
    let result = asCurrent(executor as? TestExecutor, body)
    run()
    return result
  }

  /// Runs `body` on `executor`, and leaves the jobs that it queues for `run`.
  func asCurrent<T>(_ executor: TestExecutor?, _ body: () -> T) -> T {
    let before = state.withLock { state in
      defer { state.current = executor }
      return state.current
    }
    defer { state.withLock { $0.current = before } }
    return body()
  }

  /// Runs queued jobs until the queue is empty or `jobsMax` have run.
  @discardableResult
  func run(jobsMax: Int = .max) -> Int {
    var count = 0
    while count < jobsMax,
      let next = state.withLock({ $0.queue.isEmpty ? nil : $0.queue.removeFirst() })
    {
      asCurrent(next.executor, next.job)
      count += 1
    }
    return count
  }

  /// Advances the clock and fires the due timers in order. The jobs that a timer queues run before the next timer.
  func advance(by duration: Duration) {
    let end = state.withLock { $0.elapsed + duration }
    while true {
      let due = state.withLock { state -> Timer? in
        let next = state.timers.indices.min {
          (state.timers[$0].due, state.timers[$0].id) < (state.timers[$1].due, state.timers[$1].id)
        }
        guard let next, state.timers[next].due <= end else { return nil }
        state.elapsed = max(state.elapsed, state.timers[next].due)
        return state.timers.remove(at: next)
      }
      guard let due else { break }
      asCurrent(due.executor, due.job)
      run()
    }
    state.withLock { $0.elapsed = end }
  }

  var timersWaiting: Int { state.withLock { $0.timers.count } }
}

final class TestExecutor: Executor {
  let name: String
  private let scheduler: TestScheduler

  init(name: String, scheduler: TestScheduler) {
    self.name = name
    self.scheduler = scheduler
  }

  var isCurrent: Bool { scheduler.state.withLock { $0.current === self } }

  func execute(_ job: @escaping @Sendable () -> Void) {
    scheduler.state.withLock { $0.queue.append((self, job)) }
  }

  func executeGivingWay(_ job: @escaping @Sendable () -> Void) {
    scheduler.lowPriorityJobs.add(1, ordering: .relaxed)
    execute(job)
  }

  func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob {
    let id = scheduler.state.withLock { state in
      state.timersCreated += 1
      state.timers.append(
        TestScheduler.Timer(
          due: state.elapsed + delay, id: state.timersCreated, executor: self, job: job))
      return state.timersCreated
    }
    let scheduler = scheduler
    return ScheduledJob { scheduler.state.withLock { $0.timers.removeAll { $0.id == id } } }
  }
}

struct TestTime: TimeSource {
  let scheduler: TestScheduler
  /// Starts at noon on the first day of the Unix epoch.
  var now: Timestamp { Timestamp(milliseconds: 43_200_000 + monotonic / .milliseconds(1)) }
  var monotonic: Duration { scheduler.state.withLock { $0.elapsed } }
}

extension Duration {
  fileprivate static func / (left: Duration, right: Duration) -> Int64 {
    let (seconds, attoseconds) = left.components
    let (_, unit) = right.components
    return seconds * (1_000_000_000_000_000_000 / unit) + attoseconds / unit
  }
}
