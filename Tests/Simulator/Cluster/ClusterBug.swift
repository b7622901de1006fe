// Bugs that can be planted between cluster nodes and their stores, to prove that the simulator detects them.
import Engine

package enum ClusterBug: String, CaseIterable, Codable, Sendable {
  /// Fencing is disabled, so a former owner keeps writing to its shard.
  case twoOwners
  /// A message that may have been appended is retried with a different message ID.
  case retryRenamed
  /// Two nodes write under the same epoch.
  case epochGivenTwice
  /// A subscription's snapshot marks one record too many as settled.
  case floorOneTooFar
  /// A worker writes each step to the state file before the journal has it.
  case stepCommittedEarly
  /// A tier entry is written without compare-and-set, so a former owner overwrites its successor's commits.
  case tierCommitUnconditional

  /// The part of the bug that sits between the store and the replicated logs.
  var inLogs: LogBug? {
    switch self {
    case .twoOwners: .noExpectation
    case .retryRenamed: .renamedRetries
    case .epochGivenTwice, .floorOneTooFar, .stepCommittedEarly, .tierCommitUnconditional: nil
    }
  }

  /// The part of the bug that sits between the Engine and its stores.
  var inStores: PlantedBug? {
    switch self {
    case .epochGivenTwice: .epochNotClaimed
    case .floorOneTooFar: .floorOneTooFar
    case .twoOwners, .retryRenamed, .stepCommittedEarly, .tierCommitUnconditional: nil
    }
  }
}
