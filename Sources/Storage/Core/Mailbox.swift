// Utilities for passing work between executors: batched posting, joining of results and replaceable callbacks.
import NIOCore
import Synchronization
import Wire

/// Posts jobs to an executor in batches, because waking an event loop takes 5 µs and the lock here takes 16 ns.
///
/// A mailbox cannot reject a job, because most jobs carry a result that a caller is waiting for. The senders limit its
/// length instead: each job belongs to an operation in flight or to a commit, and those are admitted elsewhere.
package final class Mailbox: Sendable {
  package typealias Job = @Sendable () -> Void
  /// Limits how long one batch delays the executor's other work. The appends of one batch share a sync.
  private static let jobsAtOnce = 256
  /// Far more than the senders can have in flight. Builds with invariant checks trap here, to expose a runaway sender.
  private static let waitingMax = 1 << 22
  private let executor: any Executor
  private let waiting = Mutex<CircularBuffer<Job>>([])

  package init(_ executor: any Executor) { self.executor = executor }

  /// Runs `job` after earlier posts, or immediately if the executor is current and no job is waiting.
  func post(_ job: @escaping Job) {
    if executor.isCurrent, waiting.withLock({ $0.isEmpty }) { return job() }
    postLater(job)
  }

  /// Runs `job` after earlier posts, and never within this call.
  package func postLater(_ job: @escaping Job) {
    let isFirst = waiting.withLock { jobs in
      if Invariants.isEnabled { precondition(jobs.count < Self.waitingMax, "a mailbox overflows") }
      jobs.append(job)
      return jobs.count == 1
    }
    if isFirst { executor.execute { [self] in drain() } }
  }

  private func drain() {
    let (jobs, isMore) = waiting.withLock { waiting in
      let jobs = Array(waiting.prefix(Self.jobsAtOnce))
      waiting.removeFirst(jobs.count)
      return (jobs, !waiting.isEmpty)
    }
    for job in jobs { job() }
    if isMore { executor.execute { [self] in drain() } }
  }
}

/// One mailbox for each of the Engine's event loops. Jobs for other executors are not batched.
package struct Mailboxes: Sendable {
  private let boxes: [ObjectIdentifier: Mailbox]

  package init(_ executors: [any Executor]) {
    var boxes: [ObjectIdentifier: Mailbox] = [:]
    for executor in executors { boxes[ObjectIdentifier(executor)] = Mailbox(executor) }
    self.boxes = boxes
  }

  /// Runs `job` on `executor`. If that is current, the job runs immediately, ahead of earlier posts.
  package func post(to executor: any Executor, _ job: @escaping Mailbox.Job) {
    if executor.isCurrent { return job() }
    queue(to: executor, job)
  }

  /// Runs `job` on `executor` after earlier posts.
  package func queue(to executor: any Executor, _ job: @escaping Mailbox.Job) {
    if let box = boxes[ObjectIdentifier(executor)] { box.post(job) } else { executor.execute(job) }
  }
}

/// Collects results from any threads. The last call to `finish` calls `then` with all of them, ordered by index.
public final class JoinAll<Outcome: Sendable>: Sendable {
  private struct State {
    var outcomes: [Outcome?]
    var missing: Int
  }
  private let state: Mutex<State>
  private let then: @Sendable ([Outcome]) -> Void

  /// - Parameter count: must be at least one.
  public init(_ count: Int, then: @escaping @Sendable ([Outcome]) -> Void) {
    state = Mutex(State(outcomes: Array(repeating: nil, count: count), missing: count))
    self.then = then
  }

  public func finish(_ index: Int, _ outcome: Outcome) {
    let all: [Outcome]? = state.withLock { state in
      precondition(state.outcomes[index] == nil, "\(index) is done twice")
      state.outcomes[index] = .some(outcome)
      state.missing -= 1
      return state.missing == 0 ? state.outcomes.map { $0! } : nil
    }
    if let all { then(all) }
  }
}

extension JoinAll where Outcome == Void {
  package func finish(_ index: Int) { finish(index, ()) }
}

/// A callback that any thread can replace. It is stored in a struct because the generic `Mutex.withLock` would wrap a
/// bare closure in another thunk on every access, until calling it overflowed the stack.
package final class WatcherBox<Watcher: Sendable>: Sendable {
  private struct Held { let watcher: Watcher }
  private let held = Mutex<Held?>(nil)

  package init() {}

  package var watcher: Watcher? {
    get { held.withLock { $0 }?.watcher }
    set { held.withLock { $0 = newValue.map(Held.init) } }
  }
}
