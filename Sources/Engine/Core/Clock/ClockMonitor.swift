// Watches the wall clock: reports its steps, stores them in the catalog, and gives retention a safe time.
import Synchronization
import Wire

/// The nodes of a cluster share one catalog entry. A node resumes from it at startup, and afterwards reads it only to
/// compare its clock with that of the node that wrote last.
package final class ClockMonitor: Sendable {
  private struct State {
    var steps: ClockSteps
    /// How far this clock is ahead of the node that stored its time last; zero unless that exceeds a day.
    var lead = Duration.zero
    /// Monotonic time.
    var nextSave = Duration.zero
    var stepCount = 0
    var isStopped = false
  }

  private static let bucket = "node"
  private static let key = "clock"
  private static let saveInterval = Duration.seconds(600)
  private static let advice =
    "Check the system clock. Age-based retention does not count the skipped time."

  private let time: any TimeSource
  private let meta: any MetaStore
  private let isCluster: Bool
  private let notice: @Sendable (String) -> Void
  private let state: Mutex<State>

  package init(
    _ time: any TimeSource, meta: any MetaStore, isCluster: Bool,
    notice: @escaping @Sendable (String) -> Void
  ) {
    self.time = time
    self.meta = meta
    self.isCluster = isCluster
    self.notice = notice
    state = Mutex(
      State(steps: ClockSteps(now: Instants(monotonic: time.monotonic, wall: time.now))))
  }

  /// Compares the clock with the stored time. Retention must not run before this has succeeded.
  package func load(on executor: any Executor, reply: @escaping @Sendable (MetaError?) -> Void) {
    meta.get(Self.bucket, Self.key, on: executor) { [self] result in
      if let error = result.failure { return reply(error) }
      if let stored = Self.fields(result),
        let step = state.withLock({ $0.steps.resume(from: stored) })
      {
        state.withLock { $0.stepCount += 1 }
        notice(
          "the system clock is \(Self.text(step, "ahead of", "behind")) the last stored time"
            + (step > .zero ? ", or the server was stopped for that long. " : ". ") + Self.advice)
      }
      save(on: executor) { reply(nil) }
    }
  }

  /// Checks the clock every `interval` until `stop`.
  package func start(every interval: Duration, on executor: any Executor) {
    executor.schedule(after: interval) { [weak self, executor] in
      guard let self, !state.withLock({ $0.isStopped }) else { return }
      start(every: interval, on: executor)
      let isDue = observe { state in
        guard state.nextSave <= state.steps.last.monotonic else { return false }
        state.nextSave = state.steps.last.monotonic + Self.saveInterval
        return true
      }
      guard isDue else { return }
      if isCluster { compareAndSave(on: executor) } else { save(on: executor) {} }
    }
  }

  package func stop() { state.withLock { $0.isStopped = true } }

  /// Checks the clock now. From any thread.
  func check() { observe { _ in } }

  /// The current time for a retention policy with this age limit: the wall clock without its recent forward steps.
  package func retentionTime(forAge age: Duration?) -> Timestamp {
    observe { state in
      let holdback = max(state.lead, state.steps.holdback(forAge: age ?? .zero))
      return state.steps.last.wall + (.zero - holdback)
    }
  }

  package var warnings: [String] {
    let offset = offset
    guard offset != .zero else { return [] }
    if state.withLock({ $0.lead == .zero && $0.steps.mayBeDowntime }) {
      return [
        """
        The server was stopped for \(Self.text(offset)), or the system clock is that far ahead. If \
        the clock is correct, no action is needed, and this warning ends a day after the start. \
        Age-based retention does not count the skipped time.
        """
      ]
    }
    return [
      "The system clock is \(Self.text(offset, "ahead of", "behind")) the expected time. "
        + Self.advice
    ]
  }

  package var samples: [MetricSample] {
    [
      MetricSample(
        "millrace_clock_offset_seconds", .gauge,
        "Sum of the system clock's uncorrected steps in the last day. Positive means ahead.",
        value: Double(offset.milliseconds) / 1000),
      MetricSample(
        "millrace_clock_steps_total", .counter,
        "Steps of the system clock by more than a minute since the server started.",
        value: Double(state.withLock { $0.stepCount })),
    ]
  }

  private var offset: Duration { observe { $0.lead > .zero ? $0.lead : $0.steps.uncorrected } }

  /// Reads both clocks and calls `body` under the same lock, so that `body` never sees a step that is not recorded.
  private func observe<Value: Sendable>(_ body: (inout State) -> Value) -> Value {
    let (step, value) = state.withLock { state in
      let step = state.steps.observe(Instants(monotonic: time.monotonic, wall: time.now))
      if let step {
        state.stepCount += 1
        state.nextSave = .zero
        if state.lead > .zero { state.lead = max(.zero, state.lead + step) }
      }
      return (step, body(&state))
    }
    if let step {
      notice("the system clock jumped \(Self.text(step, "forward", "back")). \(Self.advice)")
    }
    return value
  }

  private func compareAndSave(on executor: any Executor) {
    meta.get(Self.bucket, Self.key, on: executor) { [self] result in
      if let stored = Self.fields(result).flatMap(ClockSteps.time(of:)) {
        let lead = time.now - stored
        let isAhead = lead > ClockSteps.downtimeMax
        state.withLock { $0.lead = isAhead ? lead : .zero }
        if isAhead {
          notice(
            "the system clock is \(Self.text(lead, "ahead of", "behind")) the last time that a "
              + "node stored. \(Self.advice)")
        }
      }
      save(on: executor) {}
    }
  }

  /// A failed write is repeated after `saveInterval`. Until then the stored time is too old, which can only make a
  /// restarted server keep records longer.
  private func save(on executor: any Executor, then: @escaping @Sendable () -> Void) {
    let value = observe { state -> [UInt8]? in
      state.nextSave = state.steps.last.monotonic + Self.saveInterval
      return state.isStopped ? nil : state.steps.encoded
    }
    guard let value else { return then() }
    meta.put(Self.bucket, Self.key, value, if: .always, on: executor) { _ in then() }
  }

  private static func fields(_ result: Result<MetaRecord?, MetaError>) -> StoredFields? {
    guard case .success(let record?) = result else { return nil }
    return try? StoredFields(name: key, parsing: record.value)
  }

  /// For example "365 days forward".
  private static func text(_ step: Duration, _ positive: String, _ negative: String) -> String {
    "\(text(step)) \(step > .zero ? positive : negative)"
  }

  private static func text(_ step: Duration) -> String {
    let seconds = abs(step.milliseconds) / 1000
    let (unit, name): (Int64, String) =
      seconds >= 172_800 ? (86_400, "days") : seconds >= 7200 ? (3600, "hours") : (1, "seconds")
    return "\((seconds + unit / 2) / unit) \(name)"
  }
}

extension Engine {
  /// The wall clock without the forward steps of the last `period`, for measuring the age of a stored time.
  package func steadyTime(over period: Duration) -> Timestamp {
    clock.retentionTime(forAge: period)
  }
}
