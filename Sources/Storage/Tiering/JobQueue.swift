// Sequences the tier's asynchronous work.
import DequeModule
import StorageCore
import Synchronization
import Wire

typealias Reply<Value> = (Result<Value, LogError>) -> Void

/// Starts jobs in order, and limits how many run at once. Its users bound its length: a shard queues at most two.
///
/// Invariants: `0 <= free <= concurrentMax`, and jobs wait only while `free` is 0.
final class JobQueue: Sendable {
  private let concurrentMax: Int
  private let state: Mutex<(free: Int, waiting: Deque<@Sendable () -> Void>)>

  init(concurrentMax: Int) {
    self.concurrentMax = concurrentMax
    state = Mutex((concurrentMax, []))
  }

  /// Runs `job` on `executor`, which must be current. The job ends by calling `finish` once.
  func start(on executor: any Executor, _ job: @escaping () -> Void) {
    let job = Confined(job, to: executor)
    let start: @Sendable () -> Void = { executor.execute { job.value() } }
    let isFree = state.withLock { state in
      guard state.free > 0 else {
        state.waiting.append(start)
        return false
      }
      state.free -= 1
      return true
    }
    if Invariants.isEnabled { checkInvariants() }
    if isFree { start() }
  }

  func finish() {
    let next = state.withLock { state in
      if state.waiting.isEmpty { state.free += 1 }
      return state.waiting.popFirst()
    }
    if Invariants.isEnabled { checkInvariants() }
    next?()
  }

  private func checkInvariants() {
    state.withLock { state in
      precondition((0...concurrentMax).contains(state.free), "a job has finished twice")
      precondition(state.free == 0 || state.waiting.isEmpty, "a job waits although it could run")
    }
  }
}
