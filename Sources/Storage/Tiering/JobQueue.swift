// Sequences the tier's asynchronous work.
import DequeModule
import StorageCore
import Synchronization

typealias Reply<Value> = (Result<Value, LogError>) -> Void

extension Executor {
  /// Lets `body`, which uses this executor's state, be passed to a call that replies on this executor.
  func confine<Value>(_ body: @escaping (Value) -> Void) -> @Sendable (Value) -> Void {
    let body = Confined(body, to: self)
    return { body.value($0) }
  }
}

/// Returns a callback that continues with `next` after a success, and passes a failure to `reply`.
func unlessFailed<Value, Final>(_ reply: @escaping Reply<Final>, _ next: @escaping (Value) -> Void)
  -> Reply<Value>
{
  { result in
    switch result {
    case .success(let value): next(value)
    case .failure(let error): reply(.failure(error))
    }
  }
}

/// Starts jobs in order, and limits how many run at once. Its users bound its length: a shard queues at most two.
final class JobQueue: Sendable {
  private let state: Mutex<(free: Int, waiting: Deque<@Sendable () -> Void>)>

  init(concurrentMax: Int) { state = Mutex((concurrentMax, [])) }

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
    if isFree { start() }
  }

  func finish() {
    let next = state.withLock { state in
      if state.waiting.isEmpty { state.free += 1 }
      return state.waiting.popFirst()
    }
    next?()
  }
}
