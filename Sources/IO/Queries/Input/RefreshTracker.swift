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
/// Invariant: after the first one, a demand is set only while the rows do not satisfy it. Reads therefore cause no step
/// unless there is new input or the rows depend on the clock.
struct RefreshTracker {
  /// Whether the current or the pending statement has `refresh`.
  let hasInterval: Bool
  private let readsClock: Bool
  private let isIncremental: Bool
  private let expiresGroups: Bool
  /// The oldest unsatisfied demand. Merging it with later ones would starve it under a steady flow of appends.
  private(set) var demand: Freshness?
  /// Whether the rows may lack records that were taken in.
  private(set) var isBehind: Bool
  /// The rows reflect the clock up to this time, unless they are behind.
  private var currentUntil = Int64.min
  /// Whether the next step may have to publish the rest of a refresh, which keeps it from starting another.
  private var isPublishing = true
  /// Whether the last step was asked to refresh and achieved nothing, so that repeating it at once would not help.
  private(set) var isStalled = false
  /// Whether all statements have been refreshed on demand since the start.
  private var hasRefreshed = false

  init(_ definition: ContinuousDefinition, _ plan: ContinuousPlan) {
    let statements = [definition] + definition.replacement
    hasInterval = statements.contains { $0.refreshMilliseconds != nil }
    expiresGroups = statements.contains(where: \.expiresGroups)
    readsClock = plan.readsClock
    isIncremental = definition.refreshMilliseconds == nil
    isBehind = !isIncremental
  }

  /// Whether the rows can change without a new record.
  var hasTimer: Bool { hasInterval || readsClock }

  /// Whether the rows of a pending statement are complete enough for readers to switch to them.
  var allowsSwitch: Bool { !hasInterval || hasRefreshed && !isPublishing }

  /// Whether the rows include every record that was taken in, and the clock up to `time`.
  func isCurrent(at time: Int64) -> Bool { !isBehind && (!readsClock || currentUntil >= time) }

  /// - Returns: False if an earlier demand is still unsatisfied.
  mutating func add(_ wanted: Freshness) -> Bool {
    guard demand == nil else { return false }
    demand = wanted
    return true
  }

  /// Makes `step`, which reaches the tails of the demand, bring the rows up to date.
  func enforceDemand(in step: inout ContinuousStep) {
    step.refreshesNow = true
    // The clock may have been set back since the demand.
    step.nowMilliseconds = max(step.nowMilliseconds, demand?.timeMilliseconds ?? .min)
    // The worker postpones a refresh while this time indicates a backlog.
    if !expiresGroups { step.expiryMilliseconds = step.nowMilliseconds }
  }

  /// - Parameter position: The position after the step.
  mutating func advance(_ step: ContinuousStep, _ result: StepResult, to position: InputPosition) {
    guard hasTimer else { return }
    let didRefresh =
      step.refreshesNow && !step.isPartial && !result.awaitsRefresh && !isPublishing
      && (step.expiryMilliseconds >= step.nowMilliseconds || step.batches.isEmpty)
    let isIdle = step.batches.isEmpty && result.changes.isEmpty && !isPublishing
    isPublishing = result.hasMore && !result.awaitsRefresh
    hasRefreshed = hasRefreshed || didRefresh
    if isIncremental {
      currentUntil = (result.nextExpiryMilliseconds ?? .max) - 1
    } else {
      isBehind = result.awaitsRefresh || result.hasMore
      if didRefresh { currentUntil = step.nowMilliseconds }
    }
    if let wanted = demand, hasRefreshed || !hasInterval, position.hasReached(wanted.tails),
      isCurrent(at: wanted.timeMilliseconds)
    {
      demand = nil
    }
    isStalled = step.refreshesNow && isIdle && demand != nil
  }
}

extension ContinuousDefinition {
  /// With `refresh`, `keep` drops stored records by their own times instead, so it need not wait for unread ones.
  var expiresGroups: Bool { keepMilliseconds != nil && refreshMilliseconds == nil }
}
