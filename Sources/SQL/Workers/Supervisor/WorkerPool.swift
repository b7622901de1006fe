// Runs queued work on a bounded number of workers, each with a supervising thread that exists only while it does.
import CPlatform
import Glibc
import Synchronization
import Wire

/// Decides which work runs next.
protocol WorkQueue: Sendable {
  associatedtype Work: Sendable
  /// Whether `take` would return work.
  var hasRunnableWork: Bool { get }
  /// How many workers can be in use at present, if that is fewer than the pool allows.
  var usableWorkers: Int { get }
  mutating func take() -> Work?
}

extension WorkQueue {
  var usableWorkers: Int { .max }
}

/// Threads keep process creation, copying and reaping off the event loops, and let each conversation with a worker be
/// sequential code.
final class WorkerPool<Queue: WorkQueue>: Sendable {
  /// Invariant: `idle.count <= threads <= workersMax`.
  private struct State {
    var queue: Queue
    var threads = 0
    /// The thread that became idle last is woken first, so that surplus workers reach their idle timeout.
    var idle: [Wakeup] = []
  }

  private enum Step {
    case perform(Queue.Work)
    case wait, exit
  }

  let profile: WorkerProfile
  private let workersMax: Int
  private let idleTimeout: Duration
  private let state: Mutex<State>
  private let perform: @Sendable (Queue.Work, WorkerSupervisor, WorkerPool) -> Void
  private let reject: @Sendable (Queue.Work, SQLError, WorkerPool) -> Void

  /// - Parameter perform: Runs on a supervising thread.
  /// - Parameter reject: Called for work for which no thread can be created, possibly within `dispatch`.
  init(
    _ queue: Queue, profile: WorkerProfile, workersMax: Int, idleTimeout: Duration,
    perform: @escaping @Sendable (Queue.Work, WorkerSupervisor, WorkerPool) -> Void,
    reject: @escaping @Sendable (Queue.Work, SQLError, WorkerPool) -> Void
  ) {
    state = Mutex(State(queue: queue))
    self.profile = profile
    self.workersMax = workersMax
    self.idleTimeout = idleTimeout
    self.perform = perform
    self.reject = reject
  }

  /// Reads or changes the queue without waking a thread. A supervising thread looks for more work by itself.
  func withQueue<Value: Sendable>(_ body: (inout Queue) -> Value) -> Value {
    state.withLock { body(&$0.queue) }
  }

  /// Wakes or creates a thread if work is waiting. Call this after adding work.
  func dispatch() {
    let (idle, needsThread) = state.withLock { state -> (Wakeup?, Bool) in
      guard state.queue.hasRunnableWork else { return (nil, false) }
      if let idle = state.idle.popLast() { return (idle, false) }
      // At the limit, a thread that is between two jobs takes the work.
      guard state.threads < min(workersMax, state.queue.usableWorkers) else { return (nil, false) }
      state.threads += 1
      return (nil, true)
    }
    idle?.signal()
    guard needsThread else { return }
    guard let wakeup = Wakeup() else { return threadFailed(.cannotStartWorker("eventfd")) }
    let caller = pthread_self()
    BackgroundThread.run { [self] in
      guard pthread_self() != caller else {
        return threadFailed(.cannotStartWorker("pthread_create", code: EAGAIN))
      }
      supervise(wakeup)
    }
  }

  /// Leaves the work to the other threads, or rejects it if there are none.
  private func threadFailed(_ error: SQLError) {
    profile.statistics.withLock { $0.startFailures += 1 }
    state.withLock { $0.threads -= 1 }
    while let work = state.withLock({ $0.threads == 0 ? $0.queue.take() : nil }) {
      reject(work, error, self)
    }
  }

  private func supervise(_ wakeup: Wakeup) {
    millrace_name_thread("sql-\(profile.name)")
    let supervisor = WorkerSupervisor(profile, wakeup: wakeup)
    var idleDeadline = Duration.monotonicNow + idleTimeout
    while true {
      let remaining = idleDeadline - .monotonicNow
      if remaining <= .zero { supervisor.retire() }
      switch nextStep(wakeup, mayExit: remaining <= .zero) {
      case .perform(let work):
        dispatch()
        perform(work, supervisor, self)
        idleDeadline = .monotonicNow + idleTimeout
      case .wait: supervisor.idle(atMost: remaining)
      case .exit: return
      }
    }
  }

  private func nextStep(_ wakeup: Wakeup, mayExit: Bool) -> Step {
    state.withLock { state in
      state.idle.removeAll { $0 === wakeup }
      if let work = state.queue.take() { return .perform(work) }
      if mayExit {
        state.threads -= 1
        return .exit
      }
      state.idle.append(wakeup)
      return .wait
    }
  }
}
