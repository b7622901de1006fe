// Shows a statement the source records of a step, one at a time.
import Wire

final class SourceFeed: TableSource, RowSupply {
  let acceptsConstraints = false
  private let buffer = RowBuffer()
  private let includesHeaders: Bool
  private let current = UnsafeMutablePointer<RecordRow>.allocate(capacity: 1)
  private var isUnread = false
  /// The input of the record that `forEachRecord` is showing.
  private(set) var input = 0
  /// Whether `forEachRecord` has met a `null` value with a key.
  private(set) var hasShownTombstone = false

  init(includesHeaders: Bool) {
    self.includesHeaders = includesHeaders
    show(RecordRow(value: .empty, offset: 0, timeMilliseconds: 0, shard: 0, form: .opaque))
  }

  /// Becomes the source of the statement's first table.
  convenience init(for statement: ContinuousStatement) {
    self.init(includesHeaders: statement.compiled.usesHeaders)
    statement.tables[0].source = self
  }

  deinit { current.deallocate() }

  /// Makes `row` the table's only row, or the next row of a scan that `RecordRun` has left open. Its bytes must stay
  /// valid while the statement runs.
  func show(_ row: RecordRow) {
    current.initialize(to: row)
    isUnread = true
  }

  /// Shows each record of the inputs and calls `body`, until the output is full or `body` returns false. Records
  /// the progress, and rejects a record for which `body` fails. `body` must then have had no effect.
  ///
  /// A limit on time or memory fails the step instead, because the record is not necessarily at fault.
  func forEachRecord(
    of step: ContinuousStep, inputs: Range<Int> = 0..<1, output: StepOutput,
    _ body: (RecordRow) throws(SQLError) -> Bool
  ) throws(SQLError) {
    var continues = true
    for (index, batch) in step.batches.enumerated() where inputs.contains(batch.input) {
      input = batch.input
      try buffer.forEachRow(of: batch.records, includingHeaders: includesHeaders) {
        row throws(SQLError) in
        guard continues else {
          output.result.hasMore = true
          return false
        }
        show(row)
        if row.isTombstone, row.key != nil { hasShownTombstone = true }
        do throws(SQLError) {
          continues = try body(row) && !output.isFull
        } catch {
          let isSkipped = error.kind == .limitExceeded && step.skipsFailedWindow
          guard error.isCausedByRecord || isSkipped else { throw error }
          output.reject(row, ofInput: input, .error, error.message)
          continues = !isSkipped && !output.isFull
        }
        output.result.progress[index].end = Offset(UInt64(truncatingIfNeeded: row.offset) + 1)
        return true
      }
      if !output.result.hasMore {
        output.result.progress[index].end = batch.records.range.upperBound
      }
    }
  }

  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) -> any RowSupply {
    isUnread = true
    return self
  }

  /// A scan fetches its first row as soon as it is opened, so one flag serves all scans.
  func nextRows() -> UnsafeBufferPointer<RecordRow> {
    defer { isUnread = false }
    return UnsafeBufferPointer(start: current, count: isUnread ? 1 : 0)
  }

  func close(at index: Int) {}
}

extension RowBuffer {
  /// Visits the batch's records in order, until `body` returns false.
  func forEachRow(
    of batch: ScanBatch, includingHeaders: Bool, _ body: (RecordRow) throws(SQLError) -> Bool
  ) throws(SQLError) {
    var rest = batch
    while !rest.range.isEmpty {
      rest.range = load(rest, includingHeaders: includingHeaders)..<rest.range.upperBound
      for row in rows { guard try body(row) else { return } }
    }
  }
}

extension SQLError {
  /// Whether the statement raised the error for the values that it was given, and would always do so.
  var isCausedByRecord: Bool { kind == .failed || kind == .invalid }
}
