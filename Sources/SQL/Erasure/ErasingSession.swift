// The interface through which the server erases keys from the state of a query, view or table.
import Wire

/// What an erasure achieves for one input of a statement.
package struct InputTrace: Sendable, Equatable {
  /// A sentence that says why something of an erased key can remain, or nil if nothing does.
  package var gap: String?
  /// Whether every result that has data of a record also has that record's key.
  package var keepsKey: Bool
  /// Where the keys of a view's rows have the record key, if they do.
  package var rowKey: RowKeyLayout?
  /// Whether the state loses the key, but any earlier change in a view's stream can have its data.
  package var replacesHistory = false

  package init(gap: String? = nil, keepsKey: Bool = false, replacesHistory: Bool = false) {
    (self.gap, self.keepsKey, self.replacesHistory) = (gap, keepsKey, replacesHistory)
  }

  /// Creates the trace of a view that keeps the data of a record only in the rows which have its key.
  package init(rowKey: RowKeyLayout) {
    (self.rowKey, keepsKey) = (rowKey, rowKey.positions.isEmpty)
  }
}

package struct StatementTrace: Sendable {
  /// Indexed like `ContinuousPlan.inputs`.
  package var inputs: [InputTrace] = []
  package var isStateless = false
  /// Whether a view computes its rows from records that it stores, so that a row cannot be erased by itself.
  package var recomputesRows = false

  package init() {}
}

package struct StateErasureRequest: Sendable {
  package var keys: [ErasedKey]
  /// The inputs whose records have these keys, as indices into `ContinuousPlan.inputs`. Nil if the keys are those of
  /// a view's rows.
  package var inputs: [Int]?
  /// For each shard of these inputs, the offset from which records of the keys are kept.
  package var ends: [Offset]

  package init(keys: [ErasedKey], inputs: [Int]?, ends: [Offset]) {
    (self.keys, self.inputs, self.ends) = (keys, inputs, ends)
  }
}

package enum StateSearchProgress: UInt8, Sendable {
  case continues, finished
  /// A commit or a window is partly published. Nothing has changed, and the caller tries again after a step.
  case postponed
}

package struct RetractionResult: Sendable {
  /// Has only `output`, `changes` and `size`.
  package var step = StepResult()
  /// The part of the output that removes the keys. The results of their later records follow it.
  package var removals = 0..<0
  /// Whether the step has removed something that can have included later records of the keys.
  package var neededLaterRecords = false

  package init() {}
}

/// An erasure is one step: `search` until it has finished, then `retract`, and then `commit`. These methods follow the
/// rules of `ContinuousSession.step`, so a failure closes the session.
package protocol ErasingSession: ContinuousSession {
  /// Searches a part of the state for the keys.
  /// - Parameter request: Nil continues the search.
  func search(
    _ request: StateErasureRequest?,
    reply: @escaping @Sendable (Result<StateSearchProgress, SQLError>) -> Void)

  /// Removes what the search has found.
  /// - Parameter later: Has the records of the keys from `ends` on that earlier steps have taken in. The parts of the
  ///   state that have no offsets take them in again.
  func retract(
    keeping later: ContinuousStep,
    reply: @escaping @Sendable (Result<RetractionResult, SQLError>) -> Void)

  /// Runs a step that only restates a part of the state, and evaluates nothing.
  func sweep(
    _ sweep: ContinuousStep.Sweep, reply: @escaping @Sendable (Result<StepResult, SQLError>) -> Void
  )
}

package protocol ErasingRunner: ContinuousRunner {
  /// Analyzes a definition that validation has accepted.
  func trace(
    _ definition: ContinuousDefinition,
    reply: @escaping @Sendable (Result<StatementTrace, SQLError>) -> Void)
}
