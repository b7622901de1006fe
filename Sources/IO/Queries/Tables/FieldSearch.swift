// Finds out which top-level fields the inputs of a view have, so that its unqualified names can be bound.
import EngineCore
import RunJournals
import Wire

/// Reads each input once, and only until every field in question has occurred. As for an ad-hoc statement, a field is
/// absent only if no record has it. Confined to one executor.
final class FieldSearch {
  typealias Field = ContinuousDefinition.InputField

  private enum Remainder {
    case records([(shard: Shard, unread: Range<Offset>)])
    case rows(of: ContinuousQuery, after: OutputRecord?)
  }

  private struct Scan {
    /// Nil at the end of the input.
    var remainder: Remainder?
    var found: Set<String>
    var hasRecords: Bool
  }

  /// Requests on the same event loop wait while a batch is examined.
  private static let batchBytesMax = 256 << 10

  private let queries: Queries
  private let executor: any Executor
  private let didRead: (_ bytes: Int) -> Void
  private let timeMax: Duration
  private let deadline: Duration

  init(
    _ queries: Queries, within timeMax: Duration, on executor: any Executor,
    didRead: @escaping (Int) -> Void
  ) {
    (self.queries, self.executor, self.didRead, self.timeMax) = (
      queries, executor, didRead, timeMax
    )
    deadline = queries.services.clock.monotonic + timeMax
  }

  /// Replies with `fields` and the presence of each in the inputs of `plan`, possibly within this call.
  func answer(
    _ fields: [Field], of plan: ContinuousPlan, reply: @escaping (Result<[Field], SQLError>) -> Void
  ) {
    var answers = fields
    func search(_ inputs: ArraySlice<ContinuousPlan.Input>) {
      guard let input = inputs.first else { return reply(.success(answers)) }
      let asked = answers.indices.filter { answers[$0].table == input.table }
      guard !asked.isEmpty else { return search(inputs.dropFirst()) }
      find(Set(asked.map { answers[$0].name }), in: input) { result in
        switch result {
        case .failure(let error): reply(.failure(error))
        case .success(let scan):
          for index in asked where scan.hasRecords {
            answers[index].isPresent = scan.found.contains(answers[index].name)
          }
          search(inputs.dropFirst())
        }
      }
    }
    var seen: Set<String> = []
    search(plan.inputs.filter { seen.insert($0.table).inserted }[...])
  }

  private func find(
    _ names: Set<String>, in input: ContinuousPlan.Input,
    reply: @escaping (Result<Scan, SQLError>) -> Void
  ) {
    guard let stream = queries.engine.stream(named: input.stream) else {
      return reply(
        .failure(SQLError(.unknownStream, "The stream \"\(input.stream)\" does not exist.")))
    }
    // Declared columns describe the records that an empty stream will have.
    let declared = stream.spec.columns?.declared.map(\.name) ?? []
    var scan = Scan(found: names.intersection(declared), hasRecords: !declared.isEmpty)
    if let view = stream.rows, !input.table.hasSuffix(HistoryName.suffix) {
      scan.remainder = .rows(of: view, after: nil)
      return proceed(scan, names, in: stream, reply: reply)
    }
    queries.engine.refresh(
      stream.shards, on: executor,
      then: executor.confine { [self] error in
        if let error { return reply(.failure(Self.unreadable(stream, "\(error)."))) }
        scan.remainder = .records(stream.shards.map { ($0, min($0.earliest, $0.tail)..<$0.tail) })
        proceed(scan, names, in: stream, reply: reply)
      })
  }

  private func proceed(
    _ before: Scan, _ names: Set<String>, in stream: Stream,
    reply: @escaping (Result<Scan, SQLError>) -> Void
  ) {
    guard let remainder = before.remainder,
      let missing = names.subtracting(before.found).min()
    else { return reply(.success(before)) }
    guard queries.services.clock.monotonic < deadline else {
      let message =
        "The stream \"\(stream.name)\" could not be searched for the field \(missing) within "
        + "\(DurationText.format(timeMax)). Write each field with the name or alias of its "
        + "input, as in orders.total."
      return reply(.failure(SQLError(.limitExceeded, message)))
    }
    var scan = before
    func examine(_ value: UnsafeRawBufferPointer) {
      scan.hasRecords = true
      JSONScanner.forEachMember(in: value) { name, _ in
        if names.contains(name) { scan.found.insert(name) }
        return true
      }
    }
    // A read can reply within the call, so a new job keeps the stack shallow.
    func next(afterBytes bytes: Int) {
      didRead(bytes)
      executor.deliver(()) { [self] in proceed(scan, names, in: stream, reply: reply) }
    }
    switch remainder {
    case .rows(let view, let last):
      let page = RowsRequest.Selection.page(
        after: last?.key, rowsMax: 10_000, bytesMax: Self.batchBytesMax)
      read(RowsRequest(page), of: view, fresh: last == nil) { result in
        switch result {
        case .failure(let failure): reply(.failure(Self.unreadable(stream, failure.message)))
        case .success(let page):
          for row in page.rows { row.value.withUnsafeReadableBytes(examine) }
          scan.remainder = page.hasMore ? .rows(of: view, after: page.rows.last) : nil
          next(afterBytes: page.rows.reduce(0) { $0 + $1.value.readableBytes })
        }
      }
    case .records(let all):
      var shards = all.filter { !$0.unread.isEmpty }
      guard let (shard, unread) = shards.first else { return reply(.success(scan)) }
      queries.engine.read(
        shard, from: unread.lowerBound, bytesMax: Self.batchBytesMax, on: executor,
        reply: executor.confine { (outcome: ReadOutcome) in
          var (end, bytes) = (unread.upperBound, 0)
          switch outcome {
          case .frames(let chunk):
            chunk.forEachRecord(from: unread.lowerBound) { record in
              if record.contentType == nil {
                examine(record.value)
              } else if let object = record.labelledObject {
                examine(object)
              }
              return scan.found.count < names.count
            }
            (end, bytes) = (chunk.end, chunk.byteCount)
          case .trimmed(let earliest): end = earliest
          case .atTail, .beyondTail: break
          case .failed(let error): return reply(.failure(Self.unreadable(stream, "\(error).")))
          }
          shards[0].unread = min(end, unread.upperBound)..<unread.upperBound
          scan.remainder = .records(shards)
          next(afterBytes: bytes)
        })
    }
  }

  /// A view that cannot catch up is read as it is.
  private func read(
    _ request: RowsRequest, of view: ContinuousQuery, fresh: Bool,
    reply: @escaping (Result<ViewRows, RowsFailure>) -> Void
  ) {
    queries.rows(
      of: view, request, fresh: fresh, on: executor,
      reply: executor.confine { [self] (result: Result<ViewRows, RowsFailure>) in
        guard fresh, case .failure(.stopped) = result else { return reply(result) }
        read(request, of: view, fresh: false, reply: reply)
      })
  }

  private static func unreadable(_ stream: Stream, _ reason: String) -> SQLError {
    SQLError(.unavailable, "The fields of \"\(stream.name)\" cannot be read: \(reason)")
  }
}
