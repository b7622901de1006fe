// Applies a sink's `where` and `select`, and turns the records that remove a row into deletes.
import EngineCore
import NIOCore
import Wire

/// Records of one shard, or rows of a view, in the form in which the destination receives them.
struct SinkBatch {
  /// The original records that the batch covers.
  var source: ScanBatch
  var output: [FrameChunk]
  /// Whether these are a view's initial rows, whose offsets are not positions in the stream.
  var isSnapshot = false
  var failures: [FilterResult.Failure] = []
  var fields = FieldObservations()
  /// The number of deletes in `output` that stand for unmatched records.
  var removals = 0
  /// Whether a record matched and, if rows have a primary key, has a value in it.
  var hasMatch = false
  /// Whether a row may have to be removed, but no delete can be sent to the destination.
  var hasUnsentDelete = false
}

/// Confined to one executor.
package final class SinkFilter {
  /// Which records delete their row if they do not match. Deletes themselves pass in every case.
  package enum Removal { case none, changeRecords, all }

  /// Every delete that the filter builds starts with these bytes.
  static let deletePrefix = Array("{\"_ab_cdc_deleted_at\":".utf8)

  private let spec: FilterSpec
  /// The fields of the primary key. Empty unless records replace rows.
  private let key: [(name: String, pointer: JSONPointer)]
  private let removal: Removal
  private let sendsDeletes: Bool
  /// Whether the destination knows the primary key of each record key.
  private let deletesByRecordKey: Bool
  private let runner: FilterRunner
  /// The reason why the filter must be changed before it can evaluate the next record.
  private(set) var obstacle: String?

  /// Returns nil if the plan has no filter.
  package init?(
    _ plan: SinkPlan, of stream: Stream, removal: Removal, sendsDeletes: Bool,
    deletesByRecordKey: Bool,
    _ services: RunServices
  ) {
    guard let spec = plan.filter else { return nil }
    (self.spec, self.removal, self.sendsDeletes) = (spec, removal, sendsDeletes)
    key =
      plan.mode == .appendDedup
      ? plan.primaryKey.compactMap(\.first).map { ($0, JSONPointer(tokens: [$0])) } : []
    self.deletesByRecordKey = deletesByRecordKey
    runner = FilterRunner(
      services.engine, on: services.executor, reading: stream, stopsAtFormerColumns: true)
  }

  /// Replies with a batch for a prefix of the records. After an error, the caller must try them again.
  func apply(to records: ScanBatch, reply: @escaping (Result<SinkBatch, SQLError>) -> Void) {
    let (chunk, start) = (records.chunk, records.range.lowerBound)
    runner.evaluate(spec, chunk: chunk, range: records.range, shard: records.shard) {
      [self] outcome in
      obstacle = outcome.failure.flatMap { $0.kind == .invalid ? $0.message : nil }
      // The primary key refers to the selected values, also for the records that do not match.
      guard case .success(let result) = outcome, !key.isEmpty, sendsDeletes, !deletesByRecordKey,
        spec.condition != nil,
        result.matches.count < result.end.distance(from: start),
        let projection = FilterSpec(condition: nil, projection: spec.projection)
      else { return reply(outcome.map { batch(records, $0, projected: $0) }) }
      runner.evaluate(projection, chunk: chunk, range: start..<result.end, shard: records.shard) {
        [self] in
        reply($0.map { batch(records, result, projected: $0) })
      }
    }
  }

  private func batch(_ records: ScanBatch, _ result: FilterResult, projected: FilterResult)
    -> SinkBatch
  {
    var batch = SinkBatch(source: records, output: [], fields: result.fields)
    batch.source.range = records.range.lowerBound..<projected.end
    guard !key.isEmpty else {
      (batch.output, batch.failures) = (records.chunk.copy(result.matches), result.failures)
      batch.hasMatch = !result.matches.isEmpty
      return batch
    }
    var (matches, failures, rows) = (
      result.matches[...], result.failures[...], projected.matches[...]
    )
    var output: [FilterResult.Match] = []
    records.chunk.forEachRecord(from: records.range.lowerBound) { record in
      guard record.offset < projected.end else { return false }
      let match = matches.first?.offset == record.offset ? matches.popFirst() : nil
      let failure = failures.first?.offset == record.offset ? failures.popFirst() : nil
      let row = rows.first?.offset == record.offset ? rows.popFirst()?.value : nil
      let marker = record.deleteMarker
      let isDelete = record.isTombstone || marker == true
      let isRemoved =
        match == nil && failure == nil
        && (removal == .all || removal == .changeRecords && marker != nil)
      if sendsDeletes, isDelete || isRemoved,
        let value = delete(for: record, row, isChange: isDelete || marker != nil)
      {
        output.append(.init(offset: record.offset, value: value))
        if !isDelete { batch.removals += 1 }
      } else {
        if let match { output.append(match) }
        if let match, !batch.hasMatch {
          batch.hasMatch =
            match.value?.withUnsafeReadableBytes { delete(row: $0, at: record.timestamp) != nil }
            ?? true
        }
        if let failure { batch.failures.append(failure) }
        if isDelete && (match == nil || spec.projection != nil) || isRemoved && !sendsDeletes {
          batch.hasUnsentDelete = true
        }
      }
      return true
    }
    batch.output = records.chunk.copy(output)
    return batch
  }

  /// Returns nil if the record identifies no row. A change without its primary key deletes by its record key.
  private func delete(for record: RecordView, _ projected: ByteBuffer?, isChange: Bool)
    -> ByteBuffer?
  {
    if deletesByRecordKey, record.key != nil { return ByteBuffer(staticString: "null") }
    var value: ByteBuffer?
    if !record.isTombstone, spec.projection != nil {
      value = projected?.withUnsafeReadableBytes { delete(row: $0, at: record.timestamp) }
    } else if record.contentType == nil {
      value = delete(row: record.value, at: record.timestamp)
    }
    return value ?? (isChange && record.key != nil ? ByteBuffer(staticString: "null") : nil)
  }

  private func delete(row: UnsafeRawBufferPointer, at time: Timestamp) -> ByteBuffer? {
    // `select` turns a missing field into null.
    var (value, hasKey) = (ByteBuffer(bytes: Self.deletePrefix), spec.projection == nil)
    JSONText.writeEscapedString(RFC3339.text(time), into: &value)
    for (name, pointer) in key {
      guard let range = JSONScanner.locate(pointer, in: row) else { return nil }
      hasKey = hasKey || row[range.lowerBound] != UInt8(ascii: "n")
      value.writeStaticString(",")
      JSONText.writeEscapedString(name, into: &value)
      value.writeStaticString(":")
      value.writeBytes(row[range])
    }
    value.writeStaticString("}")
    return hasKey ? value : nil
  }
}
