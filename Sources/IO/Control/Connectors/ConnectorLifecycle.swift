// Decides when a connector starts and stops, from its settings and the result of its last run.
import Wire

/// A state machine without I/O. Time and randomness are arguments.
///
/// Invariant: no run is scheduled while another is in progress.
struct ConnectorLifecycle {
  enum State: String, Sendable, CaseIterable {
    /// The connector has not run yet.
    case created
    /// The program is checking the configuration.
    case checking
    case running
    /// The last run failed and will be retried.
    case backoff
    case paused
    /// The last run completed successfully.
    case completed
    /// The last run failed, and a retry cannot succeed until something is changed.
    case failed
  }

  enum Action: Equatable {
    /// Start a run. If `checks` is true, check the configuration first.
    case begin(checks: Bool)
    /// Stop the current run, then call `ended`.
    case stop
    /// Call `wake` at this time, replacing any earlier timer.
    case wake(at: Timestamp)
  }

  private(set) var state = State.created
  /// When the next run starts, if one is scheduled.
  private(set) var nextRun: Timestamp?
  private(set) var lastFailure: (failure: ConnectorFailure, at: Timestamp)?
  /// The number of runs that were started after a failure.
  private(set) var restarts = 0

  private var schedule: Schedule
  private var isPaused: Bool
  private var revision: Int64
  private var backoff = RetryDelay()
  private var began = Timestamp(milliseconds: 0)
  /// The last run, if it completed successfully.
  private var finished: RunCheckpoint.Finished?
  private(set) var isRunning = false
  private var isChecked: Bool
  /// Whether the settings changed during the run, so that another run must follow immediately.
  private var isStale = false
  private var isOver = false

  /// The state that earlier server processes left in the journal.
  enum Past: Equatable {
    case none
    /// A run started but did not complete, and is resumed.
    case interrupted
    case finished(RunCheckpoint.Finished)
  }

  init(_ settings: ConnectorSettings, _ past: Past, now: Timestamp) {
    schedule = settings.schedule
    isPaused = settings.isPaused
    revision = settings.restarts
    isChecked = past != .none
    switch past {
    case .none: nextRun = schedule.first(now: now)
    case .interrupted: nextRun = now
    case .finished(let run):
      began = run.began
      finished = run
      state = .completed
      nextRun = schedule.next(after: run)
    }
    guard isPaused else { return }
    state = .paused
    nextRun = nil
  }

  // MARK: Events

  mutating func change(to settings: ConnectorSettings, now: Timestamp) -> [Action] {
    defer { checkInvariants() }
    let wasPaused = isPaused
    let isNew = settings.restarts != revision
    if settings.schedule != schedule {
      schedule = settings.schedule
      switch state {
      case .completed:
        nextRun = schedule.next(
          began: began, ended: now, isRepeating: finished?.isRepeating == true)
      case .created where !isRunning: nextRun = schedule.first(now: now)
      default: break
      }
    }
    revision = settings.restarts
    isPaused = settings.isPaused
    if isNew {
      backoff.reset()
      isChecked = false
    }
    if isRunning {
      guard isPaused || isNew else { return [] }
      isStale = isNew
      return [.stop]
    }
    if isPaused {
      state = .paused
      nextRun = nil
      return []
    }
    if isNew {
      nextRun = now
    } else if wasPaused {
      // Resuming does not repeat a run that completed before the pause.
      if finished != nil { state = .completed }
      nextRun = finished.map { schedule.next(after: $0) } ?? now
    }
    return wake(now: now)
  }

  mutating func wake(now: Timestamp) -> [Action] {
    defer { checkInvariants() }
    guard !isRunning, !isPaused, !isOver, let due = nextRun else { return [] }
    guard due <= now else { return [.wake(at: due)] }
    nextRun = nil
    isRunning = true
    isStale = false
    began = now
    finished = nil
    if state == .backoff { restarts += 1 }
    state = isChecked ? .running : .checking
    return [.begin(checks: !isChecked)]
  }

  /// Records that the configuration check passed.
  mutating func checked() {
    isChecked = true
    if isRunning { state = .running }
  }

  /// Records that the run made durable progress.
  mutating func checkpointed() { backoff.reset() }

  /// - Parameters:
  ///   - isRepeating: Whether the next run will emit all records of some stream again.
  ///   - mayRecover: Whether to retry even after a configuration error.
  mutating func ended(
    _ end: RunEnd, isRepeating: Bool = false, mayRecover: Bool = false, now: Timestamp,
    random: inout Random
  ) -> [Action] {
    isRunning = false
    if case .failed(let failure) = end { lastFailure = (failure, now) }
    if end == .done {
      finished = RunCheckpoint.Finished(began: began, ended: now, isRepeating: isRepeating)
    }
    if isPaused {
      state = .paused
      return []
    }
    if isStale {
      nextRun = now
      return wake(now: now)
    }
    switch end {
    case .done:
      state = .completed
      nextRun = schedule.next(began: began, ended: now, isRepeating: isRepeating)
    case .stopped: nextRun = now
    // A failed check is retried, because it cannot distinguish a wrong password from a server that is not up yet.
    case .failed(let failure)
    where failure.kind == .configuration && state != .checking && !mayRecover:
      state = .failed
    case .failed, .fenced:
      state = .backoff
      nextRun = now + backoff.next(random: &random)
    }
    return wake(now: now)
  }

  /// Prevents further runs, because the server is stopping or the connector was deleted.
  mutating func finish() -> [Action] {
    isOver = true
    return isRunning ? [.stop] : []
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(!isRunning || nextRun == nil, "a run is scheduled while another is in progress")
  }
}

extension Schedule {
  fileprivate func next(after run: RunCheckpoint.Finished) -> Timestamp? {
    next(began: run.began, ended: run.ended, isRepeating: run.isRepeating)
  }
}
