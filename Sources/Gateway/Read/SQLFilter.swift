// Evaluates the SQL expressions of a read in a worker, and returns the results on the reader's event loop.
import Engine
import NIOCore
import Wire

/// The SQL expressions of a read. Two filters are equal only if their texts have the same bytes, because SQL
/// distinguishes strings that Swift considers equivalent.
struct SQLFilter: Hashable, Sendable {
  let spec: FilterSpec
  /// An unambiguous encoding of `spec`. Its first byte never occurs in UTF-8.
  let identity: [UInt8]
  private let evaluator: any FilterEvaluator

  /// A busy evaluator is retried for about five seconds, so that a burst does not end responses.
  private static let backoff = Backoff(from: .milliseconds(5), upTo: .milliseconds(500))
  private static let attemptsMax = 16

  init(_ spec: FilterSpec, _ evaluator: any FilterEvaluator) {
    self.spec = spec
    self.evaluator = evaluator
    var bytes = ByteBuffer(bytes: [0xff])
    for text in [spec.pinned, spec.condition, spec.projection] {
      bytes.writeInteger(Int32(text?.utf8.count ?? -1))
      bytes.writeString(text ?? "")
    }
    identity = Array(bytes.readableBytesView)
  }

  static func == (left: Self, right: Self) -> Bool { left.identity == right.identity }
  func hash(into hasher: inout Hasher) { identity.withUnsafeBytes { hasher.combine(bytes: $0) } }

  /// Checks the expressions without reading a record. Calls `done` on `executor`, and never within this call.
  func check(on executor: any Executor, done: @escaping (Problem?) -> Void) {
    let done = Confined(done, to: executor)
    evaluator.check(spec) { [spec] error in
      executor.execute { done.value(error.map { Problem($0, in: spec) }) }
    }
  }

  /// Evaluates the records of `chunk` in `range`. The selection may end before the range does. Calls `done` on
  /// `executor`, and never within this call.
  func evaluate(
    _ chunk: FrameChunk, _ range: Range<Offset>, shard: Int, on executor: any Executor,
    attempt: Int = 1, done: @escaping (Result<Selection, SQLError>) -> Void
  ) {
    let done = Confined(done, to: executor)
    evaluator.evaluate(spec, chunk: chunk, range: range, shard: shard) { result in
      if case .failure(let error) = result, error.kind == .busy, attempt < Self.attemptsMax {
        executor.execute {
          executor.schedule(after: Self.backoff.delay(afterFailures: attempt)) {
            evaluate(
              chunk, range, shard: shard, on: executor, attempt: attempt + 1, done: done.value)
          }
        }
        return
      }
      executor.execute {
        done.value(result.map { Selection($0, of: chunk, from: range.lowerBound) })
      }
    }
  }
}
