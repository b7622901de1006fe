// Evaluates the SQL expressions of a read in a worker, and returns the results on the reader's event loop.
import GatewayCore
import NIOCore
import Wire

/// The SQL expressions of a read, and the evaluator that runs them.
package struct SQLFilter: Sendable {
  let spec: FilterSpec
  private let evaluator: any FilterEvaluator

  /// A busy evaluator is retried for about five seconds, so that a burst does not end responses.
  private static let backoff = Backoff(from: .milliseconds(5), upTo: .milliseconds(500))
  private static let attemptsMax = 16

  package init(_ spec: FilterSpec, _ evaluator: any FilterEvaluator) {
    self.spec = spec
    self.evaluator = evaluator
  }

  /// Writes an unambiguous encoding of the expressions. Its first byte never occurs in UTF-8, and so in no `key`.
  func writeETagInput(into buffer: inout ByteBuffer) {
    buffer.writeInteger(UInt8.max)
    let types: [String?] = (spec.table?.columns ?? []).map {
      JSONValue.object([$0.name: .object($0.details)]).text()
    }
    for text in [spec.pinned, spec.condition, spec.projection] + types {
      buffer.writeInteger(Int32(text?.utf8.count ?? -1))
      buffer.writeString(text ?? "")
    }
  }

  /// Checks the expressions without reading a record. Calls `done` on `executor`, and never within this call.
  package func check(on executor: any Executor, done: @escaping (Problem?) -> Void) {
    let done = Confined(done, to: executor)
    evaluator.check(spec) { [spec] error in
      executor.execute { done.value(error.map { Problem($0, in: spec) }) }
    }
  }

  /// Evaluates the records of `chunk` in `range`. The selection may end before the range does. Calls `done` on
  /// `executor`, and never within this call.
  func evaluate(
    _ chunk: FrameChunk, _ range: Range<Offset>, shard: Int, on executor: any Executor,
    done: @escaping (Result<Selection, SQLError>) -> Void
  ) {
    Self.retryWhileBusy(on: executor) { reply in
      evaluator.evaluate(spec, chunk: chunk, range: range, shard: shard, reply: reply)
    } done: { (result: Result<FilterResult, SQLError>) in
      done(result.map { Selection($0, of: chunk, from: range.lowerBound) })
    }
  }

  /// Makes a call to an evaluator, and repeats it while that is busy. Calls `done` on `executor`, and never within this
  /// call.
  static func retryWhileBusy<Value: Sendable>(
    on executor: any Executor, attempt: Int = 1,
    call: @escaping (@escaping @Sendable (Result<Value, SQLError>) -> Void) -> Void,
    done: @escaping (Result<Value, SQLError>) -> Void
  ) {
    let job = Confined((call: call, done: done), to: executor)
    call { result in
      executor.execute {
        guard case .failure(let error) = result, error.kind == .busy, attempt < attemptsMax else {
          return job.value.done(result)
        }
        executor.schedule(after: backoff.delay(afterFailures: attempt)) {
          retryWhileBusy(
            on: executor, attempt: attempt + 1, call: job.value.call, done: job.value.done)
        }
      }
    }
  }
}
