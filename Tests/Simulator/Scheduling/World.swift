// The deterministic scheduler, which keeps virtual time and runs simulated threads in an order drawn from the seed.
import Engine
import Wire

/// Runs all threads of one simulation, one step at a time. A step runs one job until it finishes or blocks.
final class World {
  /// Used only for scheduling, so that other random choices do not change the schedule.
  private var random: Random
  private(set) var nanoseconds: Int64 = 0
  private(set) var steps = 0
  let trace: Trace
  private(set) var threads: [SimThread] = []
  private(set) var current: SimThread?
  private var timers: [Timer] = []
  private var timerCount: UInt64 = 0
  /// The first violation, which ends the simulation.
  private(set) var violation: Violation?

  private struct Timer {
    var due: Int64
    var number: UInt64
    var thread: SimThread
    var job: @Sendable () -> Void
  }

  init(seed: UInt64, trace: Trace) {
    random = Random(seed: seed ^ 0x7475_726e)
    self.trace = trace
  }

  // MARK: Tracing

  func note(_ text: @autoclosure () -> String) {
    guard violation == nil else { return }
    let thread = current?.name ?? "world"
    trace.line("\(stamp) \(thread): \(text())")
  }

  private var stamp: String {
    let microseconds = String(nanoseconds / 1000 % 1_000_000)
    let seconds = nanoseconds / 1_000_000_000
    return "\(seconds)." + String(repeating: "0", count: 6 - microseconds.count) + microseconds
  }

  func violate(_ invariant: String, _ detail: String) {
    guard violation == nil else { return }
    note("VIOLATION \(invariant): \(detail)")
    violation = Violation(invariant: invariant, detail: detail, step: steps)
  }

  // MARK: Threads and timers

  func makeThread(_ name: String, mayBlock: Bool) -> SimThread {
    let thread = SimThread(name: name, world: self, mayBlock: mayBlock)
    threads.append(thread)
    return thread
  }

  /// Kills the matching threads and discards their jobs and timers. A job that is suspended in a blocking call gets an
  /// error and runs to its end.
  func kill(_ shouldKill: (SimThread) -> Bool) {
    let victims = threads.filter(shouldKill)
    for thread in victims { thread.isDead = true }
    timers.removeAll { $0.thread.isDead }
    for thread in victims {
      current = thread
      thread.end()
    }
    current = nil
    threads.removeAll { $0.isDead }
  }

  func schedule(
    after delay: Int64, on thread: SimThread, _ job: @escaping @Sendable () -> Void
  ) -> UInt64 {
    timerCount += 1
    guard !thread.isDead else { return timerCount }
    let timer = Timer(
      due: nanoseconds + max(0, delay), number: timerCount, thread: thread, job: job)
    let index = timers.firstIndex { $0.due > timer.due } ?? timers.count
    timers.insert(timer, at: index)
    return timerCount
  }

  func cancelTimer(_ number: UInt64) { timers.removeAll { $0.number == number } }

  // MARK: Turns

  /// Runs one step, or advances the time to the next timer if no thread is runnable.
  /// - Returns: False if there are no jobs or timers left.
  func step() -> Bool {
    queueDueTimers()
    var total = 0
    for thread in threads where thread.isRunnable { total += thread.weight }
    guard total > 0 else {
      guard let first = timers.first else { return false }
      nanoseconds = max(nanoseconds, first.due)
      return true
    }
    var left = random.below(total)
    let chosen = threads.first { thread in
      guard thread.isRunnable else { return false }
      left -= thread.weight
      return left < 0
    }!
    steps += 1
    nanoseconds += Int64(1_000 + random.below(60_000))
    if steps % 256 == 0 { changePace() }
    trace.mix(UInt64(truncatingIfNeeded: nanoseconds))
    current = chosen
    chosen.runStep()
    current = nil
    return true
  }

  private func queueDueTimers() {
    guard let first = timers.first, first.due <= nanoseconds else { return }
    let dueCount = timers.firstIndex { $0.due > nanoseconds } ?? timers.count
    for timer in timers[..<dueCount] { timer.thread.queue(timer.job) }
    timers.removeFirst(dueCount)
  }

  /// Redraws the scheduling weights, to simulate slow disks and stalled event loops.
  private func changePace() {
    for thread in threads { thread.weight = [1, 4, 16, 16, 64][random.below(5)] }
  }
}

/// A violated invariant.
package struct Violation: Sendable, CustomStringConvertible {
  package var invariant: String
  package var detail: String
  package var step: Int
  package var description: String { "\(invariant) (step \(step)): \(detail)" }
}
