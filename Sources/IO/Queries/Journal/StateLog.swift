// Tracks which part of a journal holds a query's state, and decides when to rewrite the state for compaction.
import NIOCore
import Wire

/// Identifies a group that changed the state.
struct StateMark: Equatable, Sendable {
  /// An offset between groups. The marked group is the first one from there on that has state.
  var offset: Offset
  /// The epoch of the run that wrote the group. It distinguishes groups that had the same offset before a restore.
  var epoch: UInt64
}

/// Performs no I/O.
///
/// Invariants:
/// - Replaying the groups from `stored.start` on into an empty file gives the state.
/// - `stored.start <= sweep.start <= stored.last.offset`, and `stored.start` and `stored.last` never decrease.
struct StateLog: Equatable, Sendable {
  struct Stored: Equatable, Sendable {
    var start: Offset
    var last: StateMark
    /// The approximate size of the journal from `start` on.
    var bytes: Int
    /// The value of `bytes` when the last sweep finished.
    var sweptBytes = 0
  }

  struct Sweep: Equatable, Sendable {
    var start: Offset
    /// The approximate size of the journal from `start` on.
    var bytes = 0
    var position: ByteBuffer?
  }

  /// Nil until a step has changed the state.
  private(set) var stored: Stored?
  /// The sweep in progress.
  private(set) var sweep: Sweep?

  /// Returns the part of the state that the next step must restate, if any.
  /// - Parameter lastStepBytes: What the previous step wrote. A sweep writes as much, so that it finishes under load.
  func sweepRequest(
    stateBytes: Int, lastStepBytes: Int, _ tuning: QueryTuning
  ) -> ContinuousStep.Sweep? {
    guard let stored else { return nil }
    // The last term prevents back-to-back sweeps of a state that is larger in the journal than in its file.
    let bytesMax = max(tuning.journalBytesMin, 2 * stateBytes, stored.sweptBytes * 3 / 2)
    guard sweep != nil || stored.bytes > bytesMax else { return nil }
    return ContinuousStep.Sweep(
      position: sweep?.position, bytesMax: max(tuning.sweepBytesMin, lastStepBytes))
  }

  /// Records a step that writes `bytes` to the journal.
  /// - Parameter mark: Set if the step has state changes or is part of a sweep.
  mutating func record(bytes: Int, mark: StateMark?, sweep progress: StepResult.SweepProgress?) {
    if let mark {
      precondition(mark.offset > stored?.last.offset ?? .zero, "marks must increase")
      stored = stored ?? Stored(start: mark.offset, last: mark, bytes: 0)
      stored?.last = mark
      if progress != nil, sweep == nil { sweep = Sweep(start: mark.offset) }
    }
    stored?.bytes += bytes
    sweep?.bytes += bytes
    switch progress {
    case .continues(let position): sweep?.position = position
    case .finished:
      guard let sweep, let mark else { preconditionFailure("a sweep needs a mark") }
      stored = Stored(start: sweep.start, last: mark, bytes: sweep.bytes, sweptBytes: sweep.bytes)
      self.sweep = nil
    case nil: break
    }
    checkInvariants()
  }

  /// How to bring a state file up to date.
  enum Recovery: Equatable {
    case current
    /// Replay the groups after this one, provided that the journal has it.
    case replay(after: StateMark)
    /// Replay all state into the file, which is empty.
    case rebuild(from: Offset)
    /// The file does not belong to the journal, or is too old. Replace it with an empty one.
    case discard
  }

  func recovery(ofFileAt mark: StateMark?) -> Recovery {
    guard mark != stored?.last else { return .current }
    guard let stored else { return .discard }
    guard let mark else { return .rebuild(from: stored.start) }
    return (stored.start..<stored.last.offset).contains(mark.offset)
      ? .replay(after: mark) : .discard
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    guard let stored else { return precondition(sweep == nil, "a sweep needs state") }
    let start = sweep?.start ?? stored.start
    precondition(stored.start <= start && start <= stored.last.offset, "\(self)")
  }
}
