// Applies `where`, `select` and the condition of a ticket to the rows of a view or table.
import GatewayCore
import NIOCore
import Wire

/// The ticket's condition runs in calls of its own, whose errors and warnings are discarded. A call with the client's
/// expressions therefore contains only rows that the client may see, and everything about it can be reported.
///
/// Must be used only on the request's event loop.
package final class RowFilter {
  struct Outcome {
    /// For each row, the value to show, or nil if the row does not match.
    var values: [ByteBuffer?]
    /// In the order of the rows.
    var failures: [Failure] = []
    var fields = FieldObservations()
  }

  /// A row for which the client's expressions raised an error.
  struct Failure {
    let key: ByteBuffer
    let message: String

    var warning: String {
      "The row \(JSONValue.string(String(buffer: key)).text()) was left out, because an expression "
        + "raised an error: \(message)"
    }
  }

  static let parameters = ["where", "select", "params"]
  static let warningsMax = 10
  private static let batchRowsMax = 2000

  let sql: SQLFilter
  private let evaluator: any FilterEvaluator
  private let runner: FilterRunner
  private let executor: any Executor
  private var isPrepared = false
  private var pinned: RowCondition?
  private var condition: RowCondition?
  private var sentWarnings: Set<String> = []

  /// Returns nil if the request has neither `where`, `select` nor a ticket with a condition.
  init?(_ query: Query, of request: Request) throws(Problem) {
    if query["params"] != nil, query["where"] == nil, query["select"] == nil {
      throw Query.invalid("params", "This parameter requires `where` or `select`.")
    }
    guard var spec = try ReadQuery.sqlFilter(query, of: request)?.spec else { return nil }
    do throws(FilterParameters.Fault) {
      let parameters = try FilterParameters(json: query["params"])
      if let text = spec.condition { spec.condition = try FilterText(text).inserting(parameters) }
      if let text = spec.projection { spec.projection = try FilterText(text).inserting(parameters) }
    } catch {
      throw Query.invalid("params", error.message)
    }
    for (name, text) in [("where", spec.condition), ("select", spec.projection)] {
      if let reason = text.flatMap(Self.unavailableColumn) { throw Query.invalid(name, reason) }
    }
    let evaluator = try request.filters()
    self.evaluator = evaluator
    sql = SQLFilter(spec, evaluator)
    executor = request.executor
    runner = FilterRunner(request.engine, on: request.executor)
  }

  /// Returns an explanation if the expression uses a column that only records have.
  package static func unavailableColumn(in expression: String) -> String? {
    FilterText(expression).firstColumn(of: ["_time", "_offset", "_shard", "_headers"]).map {
      "Rows have no \($0). For a field with this name, write _value->>'\($0)'."
    }
  }

  /// Whether a ticket hides the other rows from the client.
  var isPinned: Bool { sql.spec.pinned != nil }

  private func part(pinned: String? = nil, condition: String? = nil, projection: String? = nil)
    -> FilterSpec?
  {
    FilterSpec(pinned: pinned, condition: condition, projection: projection, table: sql.spec.table)
  }

  // MARK: Equalities

  /// Checks the client's expressions and finds the equalities. Must succeed before the members below are used.
  func prepare(done: @escaping (Problem?) -> Void) {
    guard !isPrepared else { return done(nil) }
    check { [self] error in
      if let error { return done(Problem(error, in: sql.spec)) }
      analyze(sql.spec.pinned, isTicket: true) { [self] first in
        analyze(sql.spec.condition, isTicket: false) { [self] second in
          do throws(SQLError) {
            pinned = try first.get()
            condition = try second.get()
          } catch {
            return done(Problem(error, in: sql.spec))
          }
          isPrepared = true
          done(nil)
        }
      }
    }
  }

  private func check(done: @escaping (SQLError?) -> Void) {
    guard let spec = part(condition: sql.spec.condition, projection: sql.spec.projection) else {
      return done(nil)
    }
    SQLFilter.retryWhileBusy(on: executor) { [evaluator] reply in
      evaluator.check(spec) { error in reply(error.map { .failure($0) } ?? .success(true)) }
    } done: { (result: Result<Bool, SQLError>) in
      if case .failure(let error) = result { done(error) } else { done(nil) }
    }
  }

  private func analyze(
    _ text: String?, isTicket: Bool, done: @escaping (Result<RowCondition?, SQLError>) -> Void
  ) {
    guard let text, let spec = isTicket ? part(pinned: text) : part(condition: text) else {
      return done(.success(nil))
    }
    SQLFilter.retryWhileBusy(on: executor) { [evaluator] reply in
      evaluator.findEqualities(in: spec, reply: reply)
    } done: { (result: Result<FilterEqualities, SQLError>) in
      done(result.map { RowCondition(text, $0, isTicket: isTicket) })
    }
  }

  /// The equalities of both conditions.
  var equalities: FilterEqualities {
    (pinned?.equalities ?? [:]).merging(condition?.equalities ?? [:]) { $0.intersection($1) }
  }

  /// The equalities by which a live reader is found. The ticket's take precedence, so that its holders share an index.
  var indexedEqualities: FilterEqualities {
    if let pinned, !pinned.equalities.isEmpty { pinned.equalities } else { equalities }
  }

  /// Returns false if the row is a deletion, or if the equalities rule it out.
  func mayMatch(_ row: OutputRecord) -> Bool {
    !row.isDeletion && pinned?.matches(row) != false && condition?.matches(row) != false
  }

  // MARK: Evaluation

  /// Evaluates rows or changes. A deletion never matches. Calls `done` within this call if no worker is needed.
  /// - Parameter observesFields: Whether `where` must run in a worker, which notices misspelled fields and wrong types.
  func evaluate(
    _ rows: [OutputRecord], observesFields: Bool = false,
    done: @escaping (Result<Outcome, Problem>) -> Void
  ) {
    var permitted: [Int] = []
    var undecided: [Int] = []
    for (index, row) in rows.enumerated() where !row.isDeletion {
      let verdict: Bool? = if let pinned { pinned.matches(row) } else { true }
      if verdict == nil {
        undecided.append(index)
      } else if verdict == true {
        permitted.append(index)
      }
    }
    guard !undecided.isEmpty, let spec = part(pinned: sql.spec.pinned)
    else { return select(permitted, of: rows, observesFields: observesFields, done: done) }
    run(spec, over: undecided[...], of: rows) { result, indices in
      permitted += result.matches.map { indices[$0.offset.distance(from: .zero)] }
    } done: { [self] error in
      if let error { return done(.failure(Problem(error, in: spec))) }
      select(permitted.ordered(), of: rows, observesFields: observesFields, done: done)
    }
  }

  /// Applies the client's expressions to the rows at the indices `permitted`.
  private func select(
    _ permitted: [Int], of rows: [OutputRecord], observesFields: Bool,
    done: @escaping (Result<Outcome, Problem>) -> Void
  ) {
    var (candidates, text) = (permitted, sql.spec.condition)
    if let condition, !observesFields {
      let verdicts = permitted.map { condition.matches(rows[$0]) }
      candidates = zip(permitted, verdicts).filter { $0.1 != false }.map { $0.0 }
      if !verdicts.contains(nil) { text = nil }
    }
    var outcome = Outcome(values: Array(repeating: nil, count: rows.count))
    guard let spec = part(condition: text, projection: sql.spec.projection) else {
      for index in candidates { outcome.values[index] = rows[index].value }
      return done(.success(outcome))
    }
    run(spec, over: candidates[...], of: rows) { result, indices in
      for match in result.matches {
        let index = indices[match.offset.distance(from: .zero)]
        outcome.values[index] = match.value ?? rows[index].value
      }
      for failure in result.failures {
        let key = rows[indices[failure.offset.distance(from: .zero)]].key ?? ByteBuffer()
        outcome.failures.append(Failure(key: key, message: failure.message))
      }
      outcome.fields.merge(result.fields)
    } done: { error in
      done(error.map { .failure(Problem($0, in: spec)) } ?? .success(outcome))
    }
  }

  /// Evaluates the rows at `indices` in batches. `collect` receives a result, and the index of the row at each offset.
  private func run(
    _ spec: FilterSpec, over indices: ArraySlice<Int>, of rows: [OutputRecord],
    collect: @escaping (FilterResult, [Int]) -> Void, done: @escaping (SQLError?) -> Void
  ) {
    let chosen = Array(indices.prefix(Self.batchRowsMax))
    guard
      let batch = ScanBatch(
        rows: chosen.map { rows[$0] }, startingAt: .zero, time: Timestamp(milliseconds: 0))
    else { return done(nil) }
    SQLFilter.retryWhileBusy(on: executor) { [evaluator, runner] reply in
      if spec.pinned == nil {
        evaluator.evaluate(spec, chunk: batch.chunk, range: batch.range, shard: 0, reply: reply)
      } else {
        // The runner isolates a row that makes the worker fail, which may be a row that the client must not notice.
        runner.evaluate(spec, chunk: batch.chunk, range: batch.range, shard: 0, reply: reply)
      }
    } done: { [self] (outcome: Result<FilterResult, SQLError>) in
      switch outcome {
      case .failure(let error): done(error)
      case .success(let result):
        collect(result, chosen)
        let rest = indices.dropFirst(result.end.distance(from: .zero))
        run(spec, over: rest, of: rows, collect: collect, done: done)
      }
    }
  }

  // MARK: Reports

  /// Returns the warnings that the response has not had yet, and marks them as sent.
  func takeUnsent(_ warnings: [String]) -> [String] {
    warnings.compactMap { warning in
      guard sentWarnings.count <= Self.warningsMax, sentWarnings.insert(warning).inserted else {
        return nil
      }
      return sentWarnings.count <= Self.warningsMax
        ? warning : "Further warnings about `where` and `select` are omitted."
    }
  }

  /// Reports the columns that the ticket's condition compares and the view lacks. This depends on no row.
  func ticketWarnings(forViewWith columns: [String]) -> [String] {
    guard let pinned, !columns.isEmpty, !columns.contains(where: { $0.hasSuffix("*") }) else {
      return []
    }
    var warnings: [String] = []
    for case .member(let path) in pinned.equalities.keys where !columns.contains(path[0]) {
      warnings.append(
        "No row matches, because the ticket's condition uses the column \(path[0]), which the view "
          + "does not have. Correct the condition where the ticket is created.")
    }
    return warnings.ordered()
  }

  /// Removes the cause from an error of a view, which can quote any of its input, if the client holds a ticket.
  func redacting(_ problem: Problem) -> Problem {
    guard isPinned, problem.errorCode != .viewNotFound else { return problem }
    var redacted = problem
    redacted.detail = "The rows are not available or not up to date. Retry later."
    return redacted
  }
}

extension OutputRecord {
  /// Whether this change removes a row.
  var isDeletion: Bool { value.readableBytesView.first == UInt8(ascii: "n") }
}
