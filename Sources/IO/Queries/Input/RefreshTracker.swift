// Tracks whether a view's rows lag behind the records that it has taken in or behind the clock.
import Wire

/// What the rows of a view must include for a fresh read.
struct Freshness: Sendable {
  /// The tails of the inputs.
  var tails: [[Offset]]
  /// The wall-clock time of the read.
  var timeMilliseconds = Int64.min
}

/// Only a view with `refresh` or `now()` can lag in this way. A demand makes it catch up before its timer is due.
///
/// Invariant: a demand is set only while the rows do not satisfy it, so reads cause no step unless there is new input or
/// the rows depend on the clock.
struct RefreshTracker {
  /// Whether the current or the pending statement has `refresh`.
  let hasInterval: Bool
  private let readsClock: Bool
  private let isIncremental: Bool
  /// The oldest unsatisfied demand. Merging it with later ones would starve it under a steady flow of appends.
  private(set) var demand: Freshness?
  /// Whether the rows may lack records that were taken in.
  private(set) var isBehind: Bool
  /// The rows reflect the clock up to this time.
  private var currentUntil = Int64.min
  /// Whether the last step was asked to refresh and achieved nothing, so that repeating it at once would not help.
  private(set) var isStalled = false
  /// Whether a demand has been satisfied since the start.
  private(set) var hasRefreshed = false

  init(_ definition: ContinuousDefinition, _ plan: ContinuousPlan) {
    hasInterval = ([definition] + definition.replacement).contains { $0.refreshMilliseconds != nil }
    readsClock = plan.readsClock
    isIncremental = definition.refreshMilliseconds == nil
    isBehind = !isIncremental
  }

  /// Whether the rows can change without a new record.
  var hasTimer: Bool { hasInterval || readsClock }

  /// Whether the rows include every record that was taken in, and the clock up to `time`.
  func isCurrent(at time: Int64) -> Bool { !isBehind && (!readsClock || currentUntil >= time) }

  /// - Returns: False if an earlier demand is still unsatisfied.
  mutating func add(_ wanted: Freshness) -> Bool {
    guard demand == nil else { return false }
    demand = wanted
    return true
  }

  /// - Parameters:
  ///   - position: The position after the step.
  ///   - hasPendingOutput: Whether changes that the step caused are still to be published.
  mutating func advance(
    _ step: ContinuousStep, _ result: StepResult, to position: InputPosition, hasPendingOutput: Bool
  ) {
    guard hasTimer else { return }
    isBehind = !isIncremental && (result.awaitsRefresh || hasPendingOutput)
    if !hasPendingOutput, !isBehind, isIncremental || step.refreshesNow {
      currentUntil = step.nowMilliseconds
    }
    if isIncremental, !hasPendingOutput {
      currentUntil = max(currentUntil, (result.nextExpiryMilliseconds ?? .max) - 1)
    }
    if step.refreshesNow, let wanted = demand, position.hasReached(wanted.tails),
      isCurrent(at: wanted.timeMilliseconds)
    {
      (demand, hasRefreshed) = (nil, true)
    }
    isStalled = step.refreshesNow && step.batches.isEmpty && demand != nil
  }
}
