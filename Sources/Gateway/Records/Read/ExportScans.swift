// Supplies the records of a read to the SQL statement that encodes them as CSV.
import GatewayCore
import NIOCore
import Wire

/// The statement scans the records once to find their columns, and a second time if they do not fit in its memory.
/// Must be used only on the request's event loop.
///
/// Invariant: after one scan has ended, `summary` is set and later scans stop where that scan stopped.
package final class ExportScans {
  package typealias Reply = (Result<ScanBatch?, Problem>) -> Void

  /// The outcome of the first complete scan.
  private struct Summary {
    var ends: [Offset]
    var report: FilterReportHeaders
    var warnings: [String]
  }

  private let request: Request
  private let plan: ReadPlan
  private let stops: [Offset]
  private var scans: [Int: Scan] = [:]
  private var summary: Summary?
  /// Runs a step as soon as the client's byte rate allows it. A scan waits in this way after a batch without matches.
  package var whenAllowed: (@escaping () -> Void) -> Void = { $0() }

  init(_ request: Request, _ plan: ReadPlan) {
    self.request = request
    self.plan = plan
    stops = plan.range.stops ?? plan.target.tails
    plan.target.stream.markUsed()
  }

  /// The response headers with the cursor and the filter's reports, which are known before the first row.
  package var headers: [(name: String, value: String)] {
    guard let summary else { return [] }
    return [(ReadHeader.cursor, plan.target.scope.cursor(at: summary.ends).encoded())]
      + summary.report.fields(warnings: summary.warnings)
  }

  /// Calls `reply` with the next records of the scan `id`, or with nil at its end, possibly before returning.
  package func next(scan id: Int, reply: @escaping Reply) {
    let scan =
      scans[id] ?? Scan(request, plan, to: summary?.ends ?? stops, whenAllowed: whenAllowed)
    scans[id] = scan
    scan.next { [self] result in
      if case .success(nil) = result, summary == nil {
        summary = Summary(
          ends: scan.history.scan.offsets, report: scan.report,
          warnings: scan.history.observations.warnings)
        request.loop.metrics.countRead(records: scan.recordCount)
      }
      reply(result)
    }
  }

  package func close(scan id: Int) { scans.removeValue(forKey: id)?.end() }

  package func release() {
    for scan in scans.values { scan.end() }
    scans = [:]
  }
}

/// Reads the records once, and delivers one batch for each call of `next`.
private final class Scan: HistoryConsumer {
  /// Appends on the same event loop wait while a batch is sent to the worker, so batches are smaller than for reads.
  private static let batchBytesMax = 256 << 10

  let history: HistoryReader
  private(set) var report = FilterReportHeaders()
  private(set) var recordCount = 0
  private let request: Request
  private let plan: ReadPlan
  /// The slots of which frames have been consumed, so that skipping trimmed records would leave a gap.
  private var startedSlots: Set<Int> = []
  private let whenAllowed: (@escaping () -> Void) -> Void
  private var reply: ExportScans.Reply?

  init(
    _ request: Request, _ plan: ReadPlan, to stops: [Offset],
    whenAllowed: @escaping (@escaping () -> Void) -> Void
  ) {
    self.whenAllowed = whenAllowed
    self.request = request
    self.plan = plan
    history = HistoryReader(
      plan.target.shards, HistoryScan(from: plan.range.start, to: stops),
      key: plan.query.filter.indexKey, sql: plan.query.filter.sql, meter: request.metered,
      on: request.loop.tails)
    history.consumer = self
  }

  func next(_ reply: @escaping ExportScans.Reply) {
    guard !isAtLimit else { return reply(.success(nil)) }
    self.reply = reply
    history.pump()
  }

  func end() {
    reply = nil
    history.end()
  }

  private var isAtLimit: Bool { recordCount == plan.query.filter.remaining }

  private func deliver(_ result: Result<ScanBatch?, Problem>) { reply.take()?(result) }

  // MARK: HistoryConsumer

  var isReady: Bool { reply != nil }
  var readBytesMax: Int { min(request.loop.tails.historyBytesMax, Self.batchBytesMax) }
  var earlyEnd: EarlyEndPolicy { .fail }

  func fail(_ problem: Problem) { deliver(.failure(problem)) }

  func reachedStops() -> Bool {
    deliver(.success(nil))
    return false
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    let (filter, shard) = (plan.query.filter, plan.target.shards[slot].index)
    let start = history.scan.offsets[slot]
    var end = min(chunk.end, history.scan.stops[slot], history.selection?.end ?? chunk.end)
    let batch: ScanBatch?
    if filter.allowsFrameCopy, !chunk.hasPlaceholders {
      if let limit = filter.remaining { end = min(end, start + (limit - recordCount)) }
      recordCount += end.distance(from: start)
      batch = ScanBatch(shard: shard, chunk: chunk, range: start..<end)
    } else {
      batch = matches(in: chunk, shard: shard, from: start, to: &end)
    }
    // A SQL filter charges for the bytes that it scans.
    if filter.sql == nil { request.metered?.countScanned(chunk.byteCount) }
    startedSlots.insert(slot)
    history.scan.move(slot, to: end)
    history.scan.advanceShard(of: slot)
    if let batch { return deliver(.success(batch)) }
    if let waiting = reply.take() { whenAllowed { [self] in next(waiting) } }
  }

  /// Copies the matching values into a new frame, or returns nil if there are none. Lowers `end` if the limit is
  /// reached before it.
  private func matches(in chunk: FrameChunk, shard: Int, from start: Offset, to end: inout Offset)
    -> ScanBatch?
  {
    var selection = SelectionCursor(history.selection)
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 4096)
    let earlierCount = recordCount
    chunk.forEachRecord(from: start) { record in
      guard record.offset < end else { return false }
      switch plan.query.filter.verdict(for: record, &selection) {
      case .noMatch: break
      case .failure: report.add(selection.skippedRecord(shard: shard))
      case .match:
        if let projection = selection.projection {
          projection.withUnsafeReadableBytes { builder.append($0, RecordAttributes()) }
        } else {
          builder.append(record.value, RecordAttributes(of: record))
        }
        recordCount += 1
        if isAtLimit { end = record.offset + 1 }
      }
      return true
    }
    guard recordCount > earlierCount else { return nil }
    let frame = builder.finish().seal(
      shard: ShardID(0), baseOffset: start, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
    return ScanBatch(
      shard: shard, chunk: FrameChunk([frame]), range: start..<start + (recordCount - earlierCount))
  }

  /// Skips the oldest records of a shard if the client asked for no specific offset. Otherwise fails.
  func trimmed(_ slot: Int, _ earliest: Offset) {
    let offsets = history.scan.offsets
    guard plan.range.isFixed || startedSlots.contains(slot) else {
      return history.scan.move(slot, to: max(offsets[slot], earliest))
    }
    fail(ReadProblem.trimmed(plan.target, slot: slot, offsets: offsets, earliest: earliest))
  }
}
