// Runs a query's statement once for each source record.
import NIOCore
import SQLErasure
import Wire

/// If the source is a table, so is the output: a record that is a delete, or has no result, becomes `null`.
final class PerRecordOperator: ContinuousOperator {
  private let feed: SourceFeed
  private let recordRun: RecordRun
  private let writer: QueryOutputWriter
  private lazy var buffer = RowBuffer()
  private let source: ContinuousPlan.Input
  private let connection: SQLConnection
  /// Whether the result is just the source record, under its own key.
  private let copiesRecords: Bool
  private let keepsKeys: Bool
  private var outputTime: RecordExpression?
  /// Whether the last result that was examined had the event time of its source record.
  private var keepsTime = false

  init(_ statement: ContinuousStatement) throws(SQLError) {
    try statement.checkSourceUse(allowsAggregates: false)
    recordRun = RecordRun(statement.compiled, of: statement)
    writer = try QueryOutputWriter(statement, run: recordRun)
    feed = SourceFeed(for: statement)
    (source, connection) = (statement.inputs[0], statement.connection)
    copiesRecords =
      RowEncoder(statement.compiled).columns.map(\.isStar) == [true]
      && statement.definition.key == nil
    keepsKeys = statement.definition.key == nil
  }

  func trace(ofInput input: Int) -> InputTrace { InputTrace(keepsKey: keepsKeys) }

  func retractor(of target: ErasureTarget) -> Retractor { Retractor() }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    let (isTable, tracksTime) = (source.isTable, step.outputTime != nil)
    if outputTime?.text != step.outputTime {
      outputTime = step.outputTime.flatMap {
        try? RecordExpression($0, option: "time", owner: connection)
      }
    }
    var lastOutputs: [Int32: StepOutput.Mark] = [:]
    defer { recordRun.end() }
    try feed.forEachRecord(of: step, output: output) { row throws(SQLError) in
      let mark = output.mark
      if isTable {
        try writeChange(row, to: output)
      } else {
        try writer.writeRows(defaultKey: row.key, to: output)
        if row.isTombstone { passTombstone(row, writtenAt: mark, to: output) }
      }
      if tracksTime, output.count(since: mark) > 0,
        lastOutputs.updateValue(mark, forKey: row.shard) == nil
      {
        keepsTime = time(of: row) == time(ofResult: mark, step, output)
      }
      return true
    }
    if tracksTime { try reportTimes(of: lastOutputs, step, output) }
  }

  private func writeChange(_ row: RecordRow, to output: StepOutput) throws(SQLError) {
    guard let key = row.key else {
      throw SQLError(.failed, ChangeData.explainMissingKey(in: source.table))
    }
    let mark = output.mark
    if !row.isDelete { try writer.writeRows(defaultKey: key, to: output) }
    if output.count(since: mark) == 0 { output.append(key: key, value: RawBytes(literal: "null")) }
    guard output.count(since: mark) > 1 else { return }
    output.rollBack(to: mark)
    throw SQLError(
      .failed,
      "The record has several result rows, but a table has one row for each key. Create a view "
        + "instead.")
  }

  private func passTombstone(
    _ row: RecordRow, writtenAt mark: StepOutput.Mark, to output: StepOutput
  ) {
    if copiesRecords, output.count(since: mark) == 1,
      output.value(at: mark).hasSameBytes(as: RawBytes(literal: "{\"_value\":null}"))
    {
      output.rollBack(to: mark)
      output.append(key: row.key, value: RawBytes(literal: "null"))
    } else if row.key != nil {
      connection.notes.insert(source.undeclaredTableWarning("deletes keys with null"))
    }
  }

  /// Reports the event time of each batch's last result, or of its last record, so that a filter holds no reader back.
  private func reportTimes(
    of lastOutputs: [Int32: StepOutput.Mark], _ step: ContinuousStep, _ output: StepOutput
  ) throws(SQLError) {
    for (index, batch) in step.batches.enumerated() where batch.input == 0 {
      var highest = lastOutputs[Int32(batch.records.shard)].flatMap {
        time(ofResult: $0, step, output)
      }
      if keepsTime || copiesRecords, case let end = output.result.progress[index].end,
        end > batch.records.range.lowerBound
      {
        var last = batch.records
        var start = Offset(end.rawValue - 1)
        for erased in last.chunk.erasedOffsets(in: (last.range.lowerBound + 1)..<end).reversed()
        where erased == start {
          start = Offset(start.rawValue - 1)
        }
        last.range = start..<end
        try buffer.forEachRow(of: last, includingHeaders: false) { row in
          highest = [highest, time(of: row)].compactMap { $0 }.max()
          return false
        }
      }
      output.result.progress[index].highestTimeMilliseconds = highest
    }
  }

  private func time(ofResult mark: StepOutput.Mark, _ step: ContinuousStep, _ output: StepOutput)
    -> Int64?
  {
    time(
      of: RecordRow(
        value: output.value(at: mark), offset: 0, timeMilliseconds: step.nowMilliseconds, shard: 0,
        form: .json))
  }

  private func time(of row: RecordRow) -> Int64? {
    guard let outputTime,
      case .valid(let time) = try? outputTime.evaluate(
        for: row, { EventTime($0, of: row, expression: outputTime.text) })
    else { return nil }
    return time
  }
}
