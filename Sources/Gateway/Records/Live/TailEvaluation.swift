// Evaluates a SQL filter over the commits of a tail's next round, once for all of its readers.
import StorageCore
import Wire

/// At most one round is evaluated at a time. Commits that arrive meanwhile form the next round, so the number of calls
/// to the worker adapts to the load.
final class TailEvaluation {
  /// The outcome for the commits that were passed to `begin`.
  struct Round {
    let commitCount: Int
    /// One chunk for each shard that had commits, with its selection.
    let chunks: [TailChunk]

    /// The frames that contain unevaluated records, because an evaluation stopped early.
    var remainder: [TailChunk] {
      chunks.filter { $0.end < $0.chunk.end }.map {
        TailChunk(slot: $0.slot, chunk: $0.chunk.part(from: $0.end, bytesMax: .max))
      }
    }
  }

  let filter: SQLFilter
  private let scope: ReadScope
  private let executor: any Executor
  private var pendingCalls = 0
  private var result: Result<Round, SQLError>?
  private var observations = FieldObservations()
  private var publishedWarnings: [String] = []

  init(_ filter: SQLFilter, _ scope: ReadScope, on executor: any Executor) {
    self.filter = filter
    self.scope = scope
    self.executor = executor
  }

  var isRunning: Bool { pendingCalls > 0 }

  /// Evaluates the records of `commits` from `offsets` onwards. Calls `done` when `takeResult` has the outcome.
  func begin(_ commits: [TailChunk], from offsets: [Offset], done: @escaping () -> Void) {
    precondition(!isRunning && result == nil && !commits.isEmpty)
    var bySlot = offsets.map(FrameChunk.init(emptyAt:))
    for commit in commits { bySlot[commit.slot].append(commit.chunk) }
    var chunks = bySlot.enumerated().filter { !$1.isEmpty }.map { TailChunk(slot: $0, chunk: $1) }
    var failure: SQLError?
    pendingCalls = chunks.count
    for (index, item) in chunks.enumerated() {
      let range = offsets[item.slot]..<item.chunk.end
      filter.evaluate(item.chunk, range, shard: scope.shardIndex(of: item.slot), on: executor) {
        [self] outcome in
        switch outcome {
        case .success(let selection):
          chunks[index].selection = selection
          observations.merge(selection.result.fields)
        case .failure(let error): failure = error
        }
        pendingCalls -= 1
        guard pendingCalls == 0 else { return }
        result =
          failure.map { .failure($0) }
          ?? .success(Round(commitCount: commits.count, chunks: chunks))
        done()
      }
    }
  }

  func takeResult() -> Result<Round, SQLError>? { result.take() }

  /// Adds what a joining reader saw in the log, so that a field that occurred there is not reported as missing.
  /// - Returns: The current warnings.
  func warnings(after history: FieldObservations) -> [String] {
    observations.merge(history)
    return observations.warnings
  }

  /// Returns the warnings if they have changed since the last call.
  func takeChangedWarnings() -> [String]? {
    let warnings = observations.warnings
    guard warnings != publishedWarnings else { return nil }
    publishedWarnings = warnings
    return warnings
  }
}
