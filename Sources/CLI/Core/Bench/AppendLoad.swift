// Sends the appends of a benchmark phase from several threads, and counts their outcomes.
import Synchronization
import Wire

/// A failed request is counted and never retried, so that the results show it.
package final class AppendLoad: Sendable {
  package struct State {
    package var schedule: AppendSchedule
    package var tally = BenchTally()
    /// The records of failed requests that the server may have stored.
    var uncertainRecords = 0
    package var runningThreads: Int

    /// The number of records that a reader may find.
    package var expectedRecords: ClosedRange<Int> {
      tally.records...(tally.records + uncertainRecords)
    }
  }

  /// At a fixed rate, all threads wake for each request, so more of them are used only if the rate needs them.
  private static let pacedRequestsPerThread = 5000

  private let workload: Workload
  private let records: BenchRecords
  private let shared: Mutex<State>

  /// Starts the load.
  /// - Parameter rate: Records per second, or nil for as many as possible.
  package init(
    _ workload: Workload, _ records: BenchRecords, rate: Int?, bytesMax: Int,
    on workers: WorkerThreads
  ) {
    self.workload = workload
    self.records = records
    let needed = rate.map { $0 / workload.batch / Self.pacedRequestsPerThread + 1 } ?? .max
    let threads = min(workload.threads, workload.concurrency, needed)
    let schedule = AppendSchedule(
      start: Clock.now, duration: workload.duration,
      interval: rate.map { Duration.seconds(workload.batch) / $0 },
      requestsMax: bytesMax / workload.requestBytes)
    shared = Mutex(State(schedule: schedule, runningThreads: threads))
    for thread in 0..<threads {
      workers.start { [self] client throws(CommandError) in
        try run(client, slots: (workload.concurrency + thread) / threads, workers)
        shared.withLock { state in
          state.runningThreads -= 1
          guard state.runningThreads == 0 else { return }
          state.tally.elapsed = max(state.tally.elapsed, state.schedule.length)
        }
      }
    }
  }

  package var state: State { shared.withLock { $0 } }

  private func run(_ client: Client, slots: Int, _ workers: WorkerThreads) throws(CommandError) {
    // libcurl rounds timeouts to milliseconds, which would add to every latency at a fixed rate.
    guard let timer = PreciseTimer() else {
      throw CommandError(
        "cannot create a timer", hint: "Reduce --concurrency, or raise the limit on open files.")
    }
    var fatalFailure: CommandError?
    while !workers.isStopping {
      var alarm: CInt?
      sending: while client.runningCount < slots {
        switch shared.withLock({ $0.schedule.next(now: Clock.now) }) {
        case .send(let number, let dueAt):
          client.begin(records.request(number: number, sentAt: dueAt)) {
            [self, server = client.server] in
            let failure = count($0, dueAt: dueAt, server)
            if let failure, failure.endsBenchmark { fatalFailure = failure.fault }
          }
        case .wait(let time):
          timer.set(after: time - Clock.now)
          alarm = timer.descriptor
          break sending
        case .finish:
          if client.runningCount == 0 { return }
          break sending
        }
      }
      try client.poll(for: WorkerThreads.pollInterval, watching: alarm)
      if let fatalFailure { throw fatalFailure }
    }
  }

  /// Records the outcome of a request, and returns its failure if it has one.
  private func count(_ outcome: Client.Outcome, dueAt: Duration, _ server: ServerEndpoint)
    -> RequestFailure?
  {
    let now = Clock.now
    let isSuccess = (try? outcome.get())?.isSuccess == true
    let failure = isSuccess ? nil : RequestFailure(outcome, server)
    shared.withLock { state in
      state.tally.elapsed = max(state.tally.elapsed, now - state.schedule.start)
      guard let failure else {
        state.tally.records += workload.batch
        return state.tally.latencies.record(now - dueAt)
      }
      state.tally.count(failure)
      state.schedule.pause(until: now + failure.benchmarkPause)
      if failure.isUnsent || failure.fault.problem?.applied == .no {
        state.schedule.refund()
      } else {
        state.uncertainRecords += workload.batch
      }
    }
    return failure
  }
}
