// Reads one page of records from several shards, merged by timestamp, backward or forward from a position.
import DequeModule
import GatewayCore
import NIOCore
import Wire

/// Records are ordered by timestamp, then by shard, and within a shard always by offset. The browser loads a window of
/// records from each shard, and repeatedly takes the nearest record of all windows. Confined to one event loop.
final class RecordBrowser {
  struct Page {
    /// The JSON of each record, in the direction of travel.
    var records: [ByteBuffer] = []
    /// The offset in each shard that divides the records that were passed from the others.
    var positions: [Offset]
    /// The passed records for which the SQL filter raised an error, in the direction of travel.
    var skipped: [SkippedRecord] = []
    /// The fields of all records that the SQL filter has evaluated.
    var observations = FieldObservations()
  }

  /// One matching record, one skipped record, or a run of records that are erased or that the filter rejected.
  private struct Step {
    /// The shard's position after this step.
    var position: Offset
    var timestamp: Timestamp
    var record: ByteBuffer?
    var skipped: SkippedRecord?

    var isRejected: Bool { record == nil && skipped == nil }
    /// The approximate size of this step in the response.
    var bytes: Int { record?.readableBytes ?? skipped.map { $0.message.utf8.count + 64 } ?? 0 }
  }

  private static let pageBytesMax = 1 << 20
  private static let windowBytes = 256 << 10
  /// The stored bytes that one request may read, once it has a window of every shard.
  private static let scanBytesMax = 16 << 20

  private let shards: [Shard]
  private let isBackward: Bool
  private let filter: RecordFilter
  private let limit: Int
  private let engine: Engine
  private let executor: any Executor
  private let meter: MeteredExchange?
  private let clock: any TimeSource
  private let evaluationDeadline: Duration
  private let reply: (Result<Page, Problem>) -> Void
  /// The offset at which each shard ends in the direction of travel.
  private var ends: [Offset]
  /// The steps that follow each shard's position, nearest first.
  private var windows: [Deque<Step>]
  private var page: Page
  private var pageBytes = 0
  private var scannedBytes = 0
  private var hasAdvanced = false
  /// Whether the page may need more offsets than records, as it does after an erasure even without a filter.
  private var hasPassedRejected = false
  /// The most records to give to the SQL filter at once. It starts small, so that a short page does little work, and
  /// then follows what the filter manages in one evaluation.
  private var evaluationCountMax = 256

  /// - Parameter start: An offset in each of `shards`, which must not be beyond its tail.
  init(
    _ shards: [Shard], from start: [Offset], isBackward: Bool, filter: RecordFilter, limit: Int,
    for request: Request, reply: @escaping (Result<Page, Problem>) -> Void
  ) {
    self.shards = shards
    self.isBackward = isBackward
    self.filter = filter
    self.limit = limit
    engine = request.engine
    executor = request.executor
    meter = request.metered
    clock = request.loop.gateway.clock
    evaluationDeadline = request.loop.gateway.clock.monotonic + PageReader.evaluationTimeMax
    self.reply = reply
    ends = shards.map { isBackward ? $0.earliest : $0.tail }
    windows = Array(repeating: [], count: shards.count)
    page = Page(positions: zip(start, shards).map { max($0, $1.earliest) })
  }

  /// Takes records until the page is complete or a window must be loaded.
  func run() {
    while page.records.count < limit, pageBytes < Self.pageBytesMax,
      page.skipped.count < PageBody.skippedMax
    {
      if let slot = shards.indices.first(where: { windows[$0].isEmpty && remaining(in: $0) > 0 }) {
        if hasAdvanced, scannedBytes >= Self.scanBytesMax || isEvaluationOver { break }
        return load(slot, count: windowCount(of: slot))
      }
      guard let slot = nearestSlot() else { break }
      take(from: slot)
    }
    // Passing rejected records now saves the next request from scanning them again.
    for slot in shards.indices where windows[slot].first?.isRejected == true {
      take(from: slot)
    }
    reply(.success(page))
  }

  /// Whether a SQL filter has used up the page's time or the token's byte rate.
  private var isEvaluationOver: Bool {
    filter.sql != nil && (meter?.isThrottled == true || clock.monotonic > evaluationDeadline)
  }

  private func remaining(in slot: Int) -> Int {
    let (position, end) = (page.positions[slot], ends[slot])
    let (low, high) = isBackward ? (end, position) : (position, end)
    return low < high ? high.distance(from: low) : 0
  }

  private func nearestSlot() -> Int? {
    let heads = shards.indices.lazy.compactMap { [windows] slot in
      windows[slot].first.map { (time: $0.timestamp, slot: slot) }
    }
    return (isBackward ? heads.max { $0 < $1 } : heads.min { $0 < $1 })?.slot
  }

  private func take(from slot: Int) {
    let step = windows[slot].removeFirst()
    page.positions[slot] = step.position
    hasAdvanced = true
    if step.isRejected { hasPassedRejected = true }
    pageBytes += step.bytes
    if let record = step.record { page.records.append(record) }
    if let skipped = step.skipped { page.skipped.append(skipped) }
  }

  // MARK: Loading

  /// The number of records to load, estimated from the average size of the shard's records.
  private func windowCount(of slot: Int) -> Int {
    let fitting = Self.windowBytes / averageBytes(in: slot)
    var wanted = filter.allowsFrameCopy && !hasPassedRejected ? limit - page.records.count : fitting
    if filter.sql != nil { wanted = evaluationCountMax }
    return max(1, min(wanted, fitting, remaining(in: slot)))
  }

  private func averageBytes(in slot: Int) -> Int {
    let shard = shards[slot]
    let earliest = shard.earliest
    return max(1, shard.bytes / max(1, max(earliest, shard.tail).distance(from: earliest)))
  }

  private func load(_ slot: Int, count: Int) {
    let position = page.positions[slot]
    let start = isBackward ? Offset(position.rawValue - UInt64(count)) : position
    let browser = Confined(self, to: executor)
    let bytesMax = min(Self.windowBytes, 2 * count * averageBytes(in: slot) + (16 << 10))
    engine.read(shards[slot], from: start, bytesMax: bytesMax, on: executor) {
      browser.value.loaded($0, slot, start..<(start + count))
    }
  }

  private func loaded(_ outcome: ReadOutcome, _ slot: Int, _ offsets: Range<Offset>) {
    switch outcome {
    case .frames(let chunk):
      scannedBytes += chunk.byteCount
      if isBackward, chunk.end < offsets.upperBound {
        return loadFewer(slot, offsets, reached: chunk.end)
      }
      if let sql = filter.sql {
        return evaluate(sql, chunk, slot, offsets.lowerBound..<min(offsets.upperBound, chunk.end))
      }
      windows[slot] = steps(in: chunk, offsets, nil, of: shards[slot])
    case .trimmed(let earliest):
      if isBackward { ends[slot] = earliest } else { page.positions[slot] = earliest }
    case .atTail, .beyondTail:
      return reply(.failure(ReadProblem.endedEarly(shard: shards[slot].index)))
    case .failed(let error): return reply(.failure(Problem(error)))
    }
    run()
  }

  /// A backward window must reach the position. This one ended at `end`, so try again with only as many records.
  private func loadFewer(_ slot: Int, _ offsets: Range<Offset>, reached end: Offset) {
    let unread = offsets.upperBound.distance(from: end)
    load(slot, count: min(unread, max(1, end.distance(from: offsets.lowerBound))))
  }

  private func evaluate(
    _ sql: SQLFilter, _ chunk: FrameChunk, _ slot: Int, _ offsets: Range<Offset>
  ) {
    sql.evaluate(chunk, offsets, shard: shards[slot].index, on: executor) { [self] result in
      switch result {
      case .failure(let error): reply(.failure(Problem(error, in: sql.spec)))
      case .success(let selection):
        meter?.countScanned(selection.scannedBytes)
        page.observations.merge(selection.result.fields)
        let count = selection.end.distance(from: offsets.lowerBound)
        let isComplete = selection.end >= offsets.upperBound
        evaluationCountMax = isComplete ? max(evaluationCountMax, 2 * count) : count
        if isBackward, !isComplete { return loadFewer(slot, offsets, reached: selection.end) }
        let evaluated = offsets.lowerBound..<min(offsets.upperBound, selection.end)
        windows[slot] = steps(in: chunk, evaluated, selection, of: shards[slot])
        run()
      }
    }
  }

  /// Returns the steps through `offsets`, nearest first. Their encoded size is limited to about `windowBytes`.
  private func steps(
    in chunk: FrameChunk, _ offsets: Range<Offset>, _ selection: Selection?, of shard: Shard
  ) -> Deque<Step> {
    var steps: Deque<Step> = []
    var bytes = 0
    var selection = SelectionCursor(selection)
    var encoder = RecordEncoder(shard: shard.index)
    chunk.forEachOffset(from: offsets.lowerBound) { offset, timestamp, record in
      guard offset < offsets.upperBound else { return false }
      var step = Step(position: isBackward ? offset : offset + 1, timestamp: timestamp)
      let verdict = record.map { filter.verdict(for: $0, &selection) }
      switch (record, verdict) {
      case (let record?, .match?):
        var buffer = ByteBuffer()
        encoder.write(record, selection.projection, into: &buffer)
        step.record = buffer
      case (_, .failure?): step.skipped = selection.skippedRecord(shard: shard.index)
      default:
        guard steps.last?.isRejected == true else { break }
        // A run is represented by its farthest record.
        if !isBackward { steps[steps.count - 1] = step }
        return true
      }
      bytes += step.bytes
      steps.append(step)
      while isBackward, bytes > Self.windowBytes, steps.count > 1 {
        bytes -= steps.removeFirst().bytes
      }
      return isBackward || bytes <= Self.windowBytes
    }
    return isBackward ? Deque(steps.reversed()) : steps
  }
}
