// Evaluates the expressions of a filter over batches of records.
import CSQLite
import NIOCore
import Wire

/// Each expression is a separate statement that sees only the records that passed the previous one. So the caller's
/// expressions cannot observe what a pinned condition hides, and an alias in `select` cannot change `where`.
package final class CompiledFilter {
  /// The size limit of each expression.
  package static let textBytesMax = 4096

  /// The number of records for which the pinned condition raised an error in the last evaluation. This is not part of
  /// the result, because only the operator may learn it.
  package private(set) var pinnedFailureCount = 0

  private let stages: [FilterStage]
  private let usesHeaders: Bool

  package init(_ spec: FilterSpec) throws(SQLError) {
    let texts: [(String?, SQLError.Clause)] = [
      (spec.pinned, .pinned), (spec.condition, .condition), (spec.projection, .projection),
    ]
    var stages: [FilterStage] = []
    for case (let text?, let clause) in texts {
      stages.append(try FilterStage(text, clause, of: spec.table))
    }
    self.stages = stages
    usesHeaders = stages.contains(where: \.statement.usesHeaders)
  }

  /// Evaluates the records in `range`, or as many of them as the limits allow, but at least one. A record that alone
  /// exceeds the limit on time or memory is a failure.
  /// - Parameter timeLimit: The CPU time of this thread, which the expressions share equally.
  package func evaluate(
    _ chunk: FrameChunk, range: Range<Offset>, shard: Int, timeLimit: Duration, outputBytesMax: Int
  ) throws(SQLError) -> FilterResult {
    let buffer = RowBuffer()
    defer { withExtendedLifetime(buffer) {} }
    let batch = ScanBatch(shard: shard, chunk: chunk, range: range)
    var result = FilterResult(end: buffer.load(batch, includingHeaders: usesHeaders))
    var rows = buffer.rows
    var values: [ByteBuffer] = []
    var pinnedFailures: [FilterResult.Failure] = []
    for stage in stages where !rows.isEmpty {
      let hasOnlyDeletes = rows.allSatisfy(\.isDelete)
      let outcome = stage.run(
        over: rows, timeLimit: timeLimit / stages.count, outputBytesMax: outputBytesMax)
      rows = UnsafeMutableBufferPointer(rebasing: rows[..<outcome.matchCount])
      result.end = outcome.earlyEnd ?? result.end
      values = outcome.values
      var observations = stage.statement.takeObservations()
      guard stage.clause != .pinned else {
        pinnedFailures = outcome.failures
        continue
      }
      result.failures += outcome.failures
      // A delete need not have the fields of its row, so it is no evidence of a misspelled name.
      if hasOnlyDeletes { observations.fields = observations.fields.filter(\.value.occurred) }
      // The projection sees a subset of the condition's records.
      observations.records = max(0, observations.records - result.fields.records)
      result.fields.merge(observations)
    }
    pinnedFailureCount = pinnedFailures.count { $0.offset < result.end }
    result.failures = result.failures.filter { $0.offset < result.end }.sorted {
      $0.offset < $1.offset
    }
    result.matches = rows.indices.map {
      .init(offset: rows[$0].streamOffset, value: values.isEmpty ? nil : values[$0])
    }
    return result
  }
}

extension SQLText {
  /// The name of the table that holds the records of a filter.
  static let filterTable = "_record"

  /// Wraps one expression of a filter in a statement, and rejects what a filter cannot contain.
  static func filter(_ expression: String, in clause: SQLError.Clause, of table: DeclaredTable?)
    throws(SQLError) -> SyntaxTree
  {
    guard expression.utf8.count <= CompiledFilter.textBytesMax else {
      throw SQLError(
        .invalid,
        "The expression has \(expression.utf8.count) bytes. The limit is "
          + "\(CompiledFilter.textBytesMax).", in: clause)
    }
    // The line break ends a trailing comment. The first column identifies the row.
    let written =
      clause == .projection
      ? SQLText(
        expression, in: clause, prefix: "SELECT \(Self.filterTable)._offset, ",
        suffix: "\nFROM \(Self.filterTable)")
      : SQLText(
        expression, in: clause, prefix: "SELECT _offset FROM \(Self.filterTable) WHERE (",
        suffix: "\n)")
    return try written.boundAsFilter(of: table)
  }
}

/// One expression of a filter, as a statement over a table that holds the rows of the current batch.
private final class FilterStage {
  struct Outcome {
    /// The matches are moved to the start of the rows.
    var matchCount = 0
    /// The projected value of each match.
    var values: [ByteBuffer] = []
    var failures: [FilterResult.Failure] = []
    /// The offset of the first row that was not evaluated, if a limit was reached.
    var earlyEnd: Offset?
  }

  let clause: SQLError.Clause
  let statement: CompiledStatement
  private let source = BatchSource()
  private let encoder: RowEncoder?

  /// The output that a failure counts as, in addition to its message.
  private static let failureBytes = 16

  init(_ expression: String, _ clause: SQLError.Clause, of table: DeclaredTable?) throws(SQLError) {
    let text = try SQLText.filter(expression, in: clause, of: table)
    self.clause = clause
    let connection = try SQLConnection(isDeterministic: true)
    connection.isTicket = clause == .pinned
    statement = try CompiledStatement(text, on: connection, source: source) { _ in
      table?.columns ?? []
    }
    encoder = clause == .projection ? RowEncoder(projection: statement) : nil
  }

  func run(
    over rows: UnsafeMutableBufferPointer<RecordRow>, timeLimit: Duration, outputBytesMax: Int
  ) -> Outcome {
    statement.connection.deadline = .cpuTime(timeLimit)
    var outcome = Outcome()
    var output = ByteBuffer()
    var valueEnds: [Int] = []
    var failureBytes = 0
    // The first row that has no outcome yet.
    var next = 0
    var isStopped = false
    while next < rows.count, !isStopped {
      let start = next
      source.start(UnsafeBufferPointer(rebasing: rows[start...]))
      do throws(SQLError) {
        while !isStopped {
          guard try statement.step() else {
            next = rows.count
            break
          }
          let offset = sqlite3_column_int64(statement.handle, 0)
          while rows[next].offset != offset { next += 1 }
          if let encoder {
            try encoder.writeObject(into: &output)
            valueEnds.append(output.writerIndex)
            isStopped = output.writerIndex + failureBytes >= outputBytesMax
          }
          // The cursor has finished with the rows before this one.
          rows[outcome.matchCount] = rows[next]
          outcome.matchCount += 1
          next += 1
        }
        statement.reset()
      } catch {
        statement.reset()
        output.moveWriterIndex(to: valueEnds.last ?? 0)
        next = max(next, start + source.position)
        // A row is blamed for the time only if it had all of it.
        if next < rows.count, error != .interrupted || next == 0 {
          let message = error == .interrupted ? Self.explainTimeout(timeLimit) : error.message
          outcome.failures.append(.init(offset: rows[next].streamOffset, message: message))
          failureBytes += Self.failureBytes + message.utf8.count
          next += 1
        }
        isStopped =
          error == .interrupted || statement.connection.deadline.hasPassed()
          || output.writerIndex + failureBytes >= outputBytesMax
      }
    }
    if next < rows.count { outcome.earlyEnd = rows[next].streamOffset }
    outcome.values = valueEnds.compactMap { output.readSlice(length: $0 - output.readerIndex) }
    return outcome
  }

  private static func explainTimeout(_ limit: Duration) -> String {
    let text = SQLEngine.limitTexts.withLock { $0?.time } ?? DurationText.format(limit)
    return "The expression exceeded the time limit of \(text) for this record."
  }
}

/// Supplies one run of rows, and remembers where the cursor stopped.
private final class BatchSource: TableSource, RowSupply {
  /// The index of the row at which the latest pass was closed.
  private(set) var position = 0
  let acceptsConstraints = false
  private var rows = UnsafeBufferPointer<RecordRow>(start: nil, count: 0)
  private var requests = 0

  func start(_ rows: UnsafeBufferPointer<RecordRow>) { (self.rows, position) = (rows, 0) }

  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) -> any RowSupply {
    requests = 0
    return self
  }

  func nextRows() -> UnsafeBufferPointer<RecordRow> {
    requests += 1
    return requests == 1 ? rows : UnsafeBufferPointer(start: nil, count: 0)
  }

  func close(at index: Int) { position = requests > 1 ? rows.count : index }
}
