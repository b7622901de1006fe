// Runs the load of a benchmark phase on threads that each have their own HTTP client.
import Glibc
import Synchronization
import Wire

package final class WorkerThreads: Sendable {
  /// The longest time for which a worker may wait without checking `isStopping`.
  static let pollInterval = Duration.milliseconds(100)
  /// A thread that ran for less time is dominated by its setup, so its CPU use says nothing.
  private static let measuredTimeMin = Duration.milliseconds(100)

  private struct State {
    var running = 0
    var error: CommandError?
    var cpuUtilization = 0.0
  }

  private let server: ServerEndpoint
  private let state = Mutex(State())
  private let stopFlag = Atomic(false)

  package init(_ server: ServerEndpoint) {
    self.server = server
    // libcurl ignores SIGPIPE during each call and then restores the handler, possibly while another thread is writing.
    signal(SIGPIPE, SIG_IGN)
  }

  var isStopping: Bool { stopFlag.load(ordering: .relaxed) }
  /// The share of a core that the busiest of the finished threads used.
  package var cpuUtilization: Double { state.withLock { $0.cpuUtilization } }

  /// Runs `work` on a new thread. Requests that are in flight when it returns are aborted.
  func start(_ work: @escaping @Sendable (Client) throws(CommandError) -> Void) {
    state.withLock { $0.running += 1 }
    let caller = pthread_self()
    BackgroundThread.run { [self] in
      let start = Clock.now
      var failure: CommandError?
      do throws(CommandError) {
        guard pthread_self() != caller else {
          throw CommandError("cannot start a thread", hint: "Reduce --threads.")
        }
        let client = Client(server)
        defer { client.cancelAll() }
        try work(client)
      } catch {
        failure = error
      }
      let elapsed = Clock.now - start
      let utilization = elapsed < Self.measuredTimeMin ? 0 : min(1, Clock.threadCPUTime / elapsed)
      state.withLock {
        $0.running -= 1
        $0.error = $0.error ?? failure
        $0.cpuUtilization = max($0.cpuUtilization, utilization)
      }
    }
  }

  /// Calls `isDone` about 50 times per second until it returns true.
  /// - Throws: the first error of a worker, or an interruption.
  package func wait(until isDone: () -> Bool) throws(CommandError) {
    while true {
      if let signal = Interruption.signal { throw .interrupted(by: signal) }
      if let error = state.withLock({ $0.error }) { throw error }
      if isDone() { return }
      usleep(20_000)
    }
  }

  /// Returns when all threads have finished.
  package func stop() {
    stopFlag.store(true, ordering: .relaxed)
    while state.withLock({ $0.running > 0 }) { usleep(1000) }
  }
}
