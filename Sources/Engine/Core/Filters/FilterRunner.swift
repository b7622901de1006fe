// Evaluates a filter for a consumer that must not skip records, and isolates a record that exceeds a limit.
import Wire

/// Confined to one executor. If a worker fails because of the records that it was given, the runner retries with
/// smaller ranges until it has found the record that fails by itself.
package final class FilterRunner {
  package typealias Reply = (Result<FilterResult, SQLError>) -> Void

  /// The size of one evaluation, unless a single frame is larger.
  private static let bytesMax = 1 << 20
  private static let unlimitedRecords = 1 << 20

  private let engine: Engine
  private let executor: any Executor
  private let stream: Stream?
  private let stopsAtFormerColumns: Bool
  /// Shrinks after a failure and grows again with each success, so that a run of slow records is not bisected again
  /// for each of them.
  private var recordsMax = unlimitedRecords

  /// - Parameters:
  ///   - stream: If set, its current columns take the place of `FilterSpec.table`.
  ///   - stopsAtFormerColumns: Whether evaluations stop at a record that lacks a `FormerColumns` name which they read.
  package init(
    _ engine: Engine, on executor: any Executor, reading stream: Stream? = nil,
    stopsAtFormerColumns: Bool = false
  ) {
    (self.engine, self.executor, self.stream) = (engine, executor, stream)
    self.stopsAtFormerColumns = stopsAtFormerColumns
  }

  /// A stored filter may name a column that only earlier records have.
  private func typed(_ original: FilterSpec) -> FilterSpec {
    guard let stream else { return original }
    var spec = original
    spec.table = engine.stream(of: stream.use)?.filterTable
    spec.table?.isComplete = false
    return spec
  }

  private var evaluator: (any FilterEvaluator)? { engine.settings.filters }

  /// Calls `FilterEvaluator.findEqualities`, and replies later on the executor.
  package func findEqualities(
    in spec: FilterSpec, reply: @escaping (Result<FilterEqualities, SQLError>) -> Void
  ) {
    let reply = Confined(reply, to: executor)
    guard let evaluator else { return executor.execute { reply.value(.success([:])) } }
    evaluator.findEqualities(in: typed(spec)) { outcome in
      reply.executor.execute { reply.value(outcome) }
    }
  }

  /// Evaluates a non-empty prefix of `range`, which `chunk` must contain. Replies later on the executor. An error is
  /// not caused by a record, so the caller must try the same records again.
  package func evaluate(
    _ spec: FilterSpec, chunk: FrameChunk, range: Range<Offset>, shard: Int,
    reply: @escaping Reply
  ) {
    let guarded: Reply = { [self] outcome in
      guard let stream, stopsAtFormerColumns else { return reply(outcome) }
      let former = FormerColumns(of: stream, in: engine)
      reply(outcome.flatMap { former.limit($0, of: chunk, from: range.lowerBound) })
    }
    evaluate(
      typed(spec), chunk, range, shard, hasFailedAlone: false, Confined(guarded, to: executor))
  }

  private func evaluate(
    _ spec: FilterSpec, _ chunk: FrameChunk, _ range: Range<Offset>, _ shard: Int,
    hasFailedAlone: Bool, _ reply: Confined<Reply>
  ) {
    guard let evaluator else {
      let error = SQLError(.unavailable, "This server was started without SQL workers.")
      return executor.execute { reply.value(.failure(error)) }
    }
    let (runner, start) = (Confined(self, to: executor), range.lowerBound)
    let part = chunk.part(from: start, bytesMax: Self.bytesMax)
    let range = start..<min(range.upperBound, part.end, start + recordsMax)
    evaluator.evaluate(spec, chunk: part, range: range, shard: shard) { outcome in
      runner.executor.execute {
        let (runner, count) = (runner.value, range.upperBound.distance(from: start))
        guard case .failure(let error) = outcome else {
          runner.recordsMax = min(2 * runner.recordsMax, Self.unlimitedRecords)
          return reply.value(outcome)
        }
        guard error.kind == .limitExceeded || error.kind == .failed else {
          return reply.value(outcome)
        }
        // A record gets a second attempt, because a limit can also be reached on an overloaded machine.
        guard hasFailedAlone else {
          runner.recordsMax = max(1, count / 8)
          return runner.evaluate(spec, part, range, shard, hasFailedAlone: count == 1, reply)
        }
        var result = FilterResult(end: range.upperBound)
        result.failures = [FilterResult.Failure(offset: start, message: error.message)]
        reply.value(.success(result))
      }
    }
  }
}
