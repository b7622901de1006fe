// Paces and retries the purges of one event loop, because a purge delays the appends of every shard in its pool.
import NIOCore
import StorageCore
import Wire

/// A purge that is given up is covered by the shard's next purge, or by the reconciler if the shard was deleted.
///
/// Invariants: at most `concurrentMax` jobs are running, and jobs are in `waiting` only while that many are.
final class PurgeQueue {
  /// Must be idempotent, and must reply asynchronously.
  typealias Job = (@escaping LogCallback<Void>) -> Void

  private static let concurrentMax = 8
  private static let waitingMax = 200_000
  private static let attemptsMax = 30
  private static let backoff = Backoff(from: .milliseconds(10), upTo: .seconds(5))

  private let pools: PoolDirectory
  private let executor: any Executor
  private var waiting = CircularBuffer<(job: Job, failures: Int)>()
  private var running = 0

  init(_ pools: PoolDirectory, on executor: any Executor) {
    self.pools = pools
    self.executor = executor
  }

  /// Returns false if the queue is full.
  @discardableResult
  func add(after delay: Duration = .zero, _ job: @escaping Job) -> Bool {
    guard waiting.count < Self.waitingMax else { return false }
    pools.update { $0.pendingPurges += 1 }
    enqueue(job, failures: 0, after: delay)
    return true
  }

  private func enqueue(_ job: @escaping Job, failures: Int, after delay: Duration) {
    guard delay > .zero else {
      waiting.append((job, failures))
      return startNext()
    }
    let later = Confined({ self.enqueue(job, failures: failures, after: .zero) }, to: executor)
    executor.schedule(after: delay) { later.value() }
  }

  private func checkInvariants() {
    precondition((0...Self.concurrentMax).contains(running), "\(running) purges are running")
    precondition(
      waiting.isEmpty || running == Self.concurrentMax, "a purge waits although it could run")
  }

  private func startNext() {
    defer { if Invariants.isEnabled { checkInvariants() } }
    guard running < Self.concurrentMax, let (job, failures) = waiting.popFirst() else { return }
    running += 1
    job { [self] result in
      running -= 1
      if case .failure(.undecided) = result, failures < Self.attemptsMax {
        enqueue(job, failures: failures + 1, after: Self.backoff.delay(afterFailures: failures + 1))
      } else {
        pools.update { status in
          status.pendingPurges -= 1
          if result.failure == nil { status.purges += 1 }
        }
      }
      startNext()
    }
  }
}
