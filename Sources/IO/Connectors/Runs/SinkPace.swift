// Decides when a sink sends a STATE message and when it closes the program's input.
//
// Most destinations write as they read, and echo a STATE once the records before it are durable. Some write only when
// their input ends. These are detected by their missing echoes, and are run in batches from then on.

/// A state machine without I/O. All times are from the monotonic clock.
package struct SinkPace {
  package enum Ending: Equatable {
    /// The run continues indefinitely, unless the program turns out to need batches.
    case never
    /// The run ends once it has caught up, as for a scheduled run or an overwrite.
    case whenCaughtUp
  }

  /// A STATE is sent after this many records, or `stateDelay` after the first of them.
  static let recordsPerState = 10_000
  static let stateDelay = Duration.seconds(1)
  /// How long to wait for an echo from a program that has never sent one.
  static let maxWait = Duration.seconds(20)
  /// How long to wait for an echo from a program that has sent one before, and may only be slow.
  static let maxWaitAfterEcho = Duration.seconds(300)
  /// A batch ends after this long without new records, or at one of the two limits below.
  static let batchPause = Duration.seconds(1)
  static let batchRecordsMax = 200_000
  static let batchTime = Duration.seconds(60)

  let ending: Ending
  /// Whether the program is known to write only when its input ends.
  private(set) var runsInBatches: Bool
  private(set) var hasEchoed: Bool
  private let began: Duration
  private var records = 0
  private var recordsSinceState = 0
  private var firstSinceState: Duration?
  private var lastRecord: Duration
  /// When the oldest unechoed STATE was sent.
  private var oldestOpen: Duration?
  private var isFinishing = false

  init(_ ending: Ending, runsInBatches: Bool, hasEchoed: Bool, now: Duration) {
    self.ending = ending
    self.runsInBatches = runsInBatches
    self.hasEchoed = hasEchoed
    began = now
    lastRecord = now
  }

  mutating func wrote(_ count: Int, now: Duration) {
    records += count
    recordsSinceState += count
    firstSinceState = firstSinceState ?? now
    lastRecord = now
  }

  /// Records an echoed STATE. `isLast` is true if no other STATE is outstanding.
  mutating func echoed(isLast: Bool, now: Duration) {
    hasEchoed = true
    runsInBatches = false
    oldestOpen = isLast ? nil : now
  }

  enum Decision: Equatable {
    case proceed
    /// Send a STATE now.
    case state
    /// Send a final STATE if there are new records, mark the stream as complete, and close the input.
    case finish
  }

  /// Call after each write, and at least once per `tick`.
  /// - Parameter isCaughtUp: Whether all available records have been written.
  mutating func decide(isCaughtUp: Bool, now: Duration) -> Decision {
    if isFinishing { return .proceed }
    if shouldFinish(isCaughtUp: isCaughtUp, now: now) {
      isFinishing = true
      return .finish
    }
    guard let first = firstSinceState,
      recordsSinceState >= Self.recordsPerState || now - first >= Self.stateDelay
    else { return .proceed }
    return .state
  }

  mutating func sentState(now: Duration) {
    recordsSinceState = 0
    firstSinceState = nil
    oldestOpen = oldestOpen ?? now
  }

  private mutating func shouldFinish(isCaughtUp: Bool, now: Duration) -> Bool {
    if ending == .whenCaughtUp { return isCaughtUp }
    guard records > 0 else { return false }
    if runsInBatches {
      return (isCaughtUp && now - lastRecord >= Self.batchPause) || records >= Self.batchRecordsMax
        || now - began >= Self.batchTime
    }
    guard let oldestOpen,
      now - oldestOpen >= (hasEchoed ? Self.maxWaitAfterEcho : Self.maxWait)
    else { return false }
    runsInBatches = true
    return true
  }

  static let tick = Duration.milliseconds(250)
}
