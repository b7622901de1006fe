// Reads one page of records, and waits for the first record if the read is a long poll.
import GatewayCore
import NIOCore
import Wire

struct RecordPage {
  let plan: ReadPlan
  let body: [ByteBuffer]
  var byteCount: Int { body.reduce(0) { $0 + $1.readableBytes } }
  let recordCount: Int
  /// The position after the page.
  let cursor: Cursor
  let isUpToDate: Bool
  /// Whether the stream is closed and has no records after the page.
  let isClosed: Bool
  /// Nil if later appends could change the page.
  let entityTag: String?
  /// The page has no record that this erasure or an earlier one removed.
  let erasureGeneration: UInt64
  /// The headers that report skipped records and warnings, if the body cannot.
  let reportHeaders: [(name: String, value: String)]
}

/// Shards are read in round-robin order, each for an equal quantum of the page. A page that ends before the tail
/// therefore depends only on its start, changes only through an erasure, and can have an ETag.
///
/// The request supplies the client's deadline, quotas and connection state. The caller sends the response.
final class PageReader: HistoryConsumer {
  /// Called once, unless the client disconnects first. It receives the request, so that it need not capture anything.
  typealias Completion = (Request, Result<RecordPage, Problem>) -> Void

  /// The maximum bytes of frames scanned for one page, so that a selective filter gives short pages instead of slow
  /// ones.
  private static let scanBytesMax = 32 << 20
  /// The same limit for a SQL filter. With the batches that are read ahead, a page stays within 64 MiB.
  private static let evaluatedBytesMax = 48 << 20
  /// The time after which a page with a slow SQL filter is returned with what it has.
  static let evaluationTimeMax = Duration.seconds(5)
  /// The memory to reserve for the batches of a SQL filter.
  private static let evaluationBytes = 2 << 20
  /// The milliseconds after which encoding yields to other work. Records with many headers are slow to encode.
  private static let yieldAfter: Int64 = 5
  /// Some clients decode each page separately, so a small page of text waits for the rest of its last character. These
  /// limit the writer's pause, the total wait beyond the request's own, and the memory that is held meanwhile.
  private static let characterWait = (
    pause: Duration.seconds(2), total: Duration.seconds(5), bytes: 128 << 10
  )

  private let request: Request
  private let exchange: any Exchange
  private let tails: TailHub
  private let plan: ReadPlan
  private let shards: [Shard]
  private let history: HistoryReader
  private var isFinished = false
  private let completion: Completion
  private let deadline: Duration
  private let erasureGeneration: UInt64
  private var page: PageBody
  private var scannedBytes = 0
  /// When the current scan began, and what the SQL filter had evaluated by then. Nil without a SQL filter.
  private var evaluationStart: (time: Duration, bytes: Int)?
  private var quantumRecords = 0
  private var quantumBytes = 0
  /// The bytes reserved with the `PageLimiter`, or nil while the page is waiting.
  private var reservedBytes: Int?
  private var waiting: (tail: StreamTail, poller: TailPoller, timer: ScheduledJob)?

  init(_ plan: ReadPlan, for request: Request, then completion: @escaping Completion) {
    self.request = request
    self.plan = plan
    exchange = request.exchange
    tails = request.loop.tails
    shards = plan.target.shards
    self.completion = completion
    erasureGeneration = plan.target.stream.erasureGeneration
    page = PageBody(plan.query, shardCount: shards.count)
    let end = request.arrivalTime + (plan.query.wait ?? .zero)
    deadline = min(end, request.deadline ?? end)
    // A read up to a time must see the first later record, whatever its key, so it cannot use the key index.
    var key = plan.query.filter.indexKey
    if case .time = plan.query.filter.until { key = nil }
    history = plan.historyReader(key: key, meter: request.metered, on: tails)
  }

  func start() {
    history.consumer = self
    if !request.isHead { plan.target.stream.markUsed() }
    exchange.onClose = { [self] in close() }
    history.scan.stopFinishedShards(until: plan.query.filter.until)
    readWhenAdmitted()
  }

  /// Continues reading once the `PageLimiter` admits the page.
  private func readWhenAdmitted() {
    let bytes = page.bytesLeft + (hasSQL ? Self.evaluationBytes : 0)
    limiter.acquire(bytes: bytes) { [self] in
      reservedBytes = bytes
      if hasSQL { evaluationStart = (tails.clock.monotonic, history.evaluatedBytes) }
      if isFinished {
        releaseReservation()
      } else if let problem = exchange.refusal {
        fail(Problem(problem))
      } else {
        history.pump()
      }
    }
  }

  private func releaseReservation() {
    guard let bytes = reservedBytes else { return }
    reservedBytes = nil
    limiter.release(bytes: bytes)
  }

  private var hasSQL: Bool { plan.query.filter.sql != nil }
  private var isUnfiltered: Bool { plan.query.filter.allowsFrameCopy }
  private lazy var limiter = isCold ? tails.coldPages : hasSQL ? tails.filteredPages : tails.pages

  /// Whether the page starts at a record that is only in object storage.
  private var isCold: Bool {
    guard plan.target.stream.spec.tier != nil,
      let store = request.engine.services.log as? any LayeredStore
    else { return false }
    return zip(plan.range.start, shards).contains { $0 < store.localStart(of: $1.id) }
  }

  var isReady: Bool { !isFinished }
  var earlyEnd: EarlyEndPolicy { .stopAtTail }

  /// Reads less from storage when the page needs only a few records from a shard.
  var readBytesMax: Int {
    if hasSQL { return tails.historyBytesMax }
    let records = min(page.recordsLeft, isUnfiltered ? page.quantumRecordsMax : .max)
    let estimate = min(page.bytesLeft, records.multipliedReportingOverflow(by: 2048).0)
    return min(tails.historyBytesMax, max(16 << 10, estimate))
  }

  func cachedFrames(_ slot: Int) -> FrameChunk? {
    tails.pageCache.takeUnread(of: shards[slot], from: history.scan.offsets[slot])
  }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    self.scannedBytes += scannedBytes
    history.scan.stopFinishedShards(until: plan.query.filter.until)
    completeIfFull()
  }

  func reachedStops() -> Bool {
    if mayWait {
      if wait() { return false }
      // Records arrived in the meantime.
      history.scan.setStops(shards.map(\.tail))
      if !history.scan.isAtStops { return true }
    }
    complete()
    return false
  }

  private func completeIfFull() {
    if !isFinished, page.isFull || scannedBytes > Self.scanBytesMax || isEvaluationOver {
      complete()
    }
  }

  /// Whether a SQL filter has used up the page's bytes or time, or the token's byte rate, with records left to scan.
  private var isEvaluationOver: Bool {
    guard let start = evaluationStart, !history.scan.isAtStops else { return false }
    return history.evaluatedBytes - start.bytes > Self.evaluatedBytesMax
      || tails.clock.monotonic - start.time > Self.evaluationTimeMax || request.timeLeft == .zero
      || request.metered?.isThrottled == true
  }

  func filterFailed(_ problem: Problem) {
    // Return the records read so far. The request for the next page gets the error, unless it was transient.
    if page.isEmpty { fail(problem) } else { complete() }
  }

  func readFailed(_ error: LogError, _ slot: Int) { filterFailed(Problem(error)) }

  /// How far the page got in one chunk.
  private struct Progress {
    var end: Offset
    /// Whether it stopped at a value that cannot be sent as a line.
    var isOpaque = false
    var mustYield = false
  }

  private var isQuantumUsed: Bool {
    quantumRecords >= page.quantumRecordsMax || quantumBytes >= page.quantumBytesMax
  }

  /// Whether the body consists of the stored bytes.
  private var isVerbatim: Bool {
    plan.query.format == .raw(.newline) && isUnfiltered && plan.query.filter.until == nil
  }

  private func sliceLines(_ chunk: FrameChunk, _ slot: Int) -> Progress {
    let stop = history.scan.stops[slot]
    let (recordsMax, bytesMax) = (page.quantumRecordsMax, page.quantumBytesMax)
    var isOpaque = false
    let (end, next) = page.appendLines(chunk, from: history.scan.offsets[slot]) { record in
      guard record.offset < stop, quantumRecords < recordsMax, quantumBytes < bytesMax else {
        return false
      }
      quantumRecords += 1
      quantumBytes += record.value.count + 64
      isOpaque = record.contentType != nil
      return !isOpaque
    }
    return Progress(end: skipErased(from: end, to: min(next, stop)), isOpaque: isOpaque)
  }

  /// Returns the offset after the erased records in the range. A full page or quantum ends before them, so that its
  /// cursor does not depend on where a chunk ends.
  private func skipErased(from start: Offset, to end: Offset) -> Offset {
    page.isFull || isQuantumUsed ? start : max(start, plan.query.filter.clamp(end))
  }

  private func encode(_ chunk: FrameChunk, _ slot: Int) -> Progress {
    let isForLines = plan.query.format == .raw(.newline)
    let filter = plan.query.filter
    var isOpaque = false
    var start = StallMonitor.now
    var mustYield = false
    var offset = history.scan.offsets[slot]
    let first = offset
    var selection = SelectionCursor(history.selection)
    let stop = min(history.scan.stops[slot], selection.end)
    var encoder = RecordEncoder(shard: shards[slot].index)
    if page.isEmpty, isUnfiltered { reserveBody(forRecordsLike: chunk) }
    // Locals avoid an exclusivity check for each record.
    let (recordsMax, bytesMax) = (page.quantumRecordsMax, page.quantumBytesMax)
    var (records, bytes) = (quantumRecords, quantumBytes)
    let next = chunk.consumeRecords(from: offset) { record in
      if record.offset >= stop || records >= recordsMax || bytes >= bytesMax || mustYield
        || page.isFull
      {
        return false
      }
      // Skipping into a large frame is repeated after each yield, so that time does not count.
      if offset == first { start = StallMonitor.now }
      if filter.isPast(record) {
        history.scan.finish(slot)
        return false
      }
      switch filter.verdict(for: record, &selection) {
      case .match:
        let projection = selection.projection
        if isForLines, record.contentType != nil, projection == nil {
          isOpaque = true
          return false
        }
        guard page.append(record, projection, &encoder) else { return false }
        records += 1
      case .failure: page.append(selection.skippedRecord(shard: shards[slot].index))
      case .noMatch: break
      }
      offset = record.offset + 1
      bytes += record.value.count + 64
      // Yield to other work on the event loop. The remainder of the chunk is read again from the cache.
      mustYield = offset.rawValue & 31 == 0 && StallMonitor.now - start > Self.yieldAfter
      return true
    }
    (quantumRecords, quantumBytes) = (records, bytes)
    offset = skipErased(from: offset, to: min(next, stop))
    return Progress(end: offset, isOpaque: isOpaque, mustYield: mustYield)
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    let first = history.scan.offsets[slot]
    let progress = isVerbatim ? sliceLines(chunk, slot) : encode(chunk, slot)
    let (offset, mustYield) = (progress.end, progress.mustYield)
    if !hasSQL {
      scannedBytes +=
        mustYield
        ? chunk.byteCount * offset.distance(from: first) / chunk.end.distance(from: chunk.start)
        : chunk.byteCount
    }
    history.scan.move(slot, to: offset)
    if isUnfiltered, !mustYield {
      tails.pageCache.keepUnread(chunk, of: shards[slot], from: offset, asOf: erasureGeneration)
    }
    // Return the records before the non-JSON value. The request for the next page gets the error.
    if progress.isOpaque { return page.isEmpty ? fail(RawEncoder.opaque) : complete() }
    history.scan.stopFinishedShards(until: plan.query.filter.until)
    if isQuantumUsed || offset >= history.scan.stops[slot] {
      quantumRecords = 0
      quantumBytes = 0
      history.scan.advanceShard(of: slot)
    }
    completeIfFull()
  }

  private func reserveBody(forRecordsLike chunk: FrameChunk) {
    let available = zip(history.scan.offsets, history.scan.stops).reduce(0) { sum, range in
      sum + max(range.0, range.1).distance(from: range.0)
    }
    let storedBytes = chunk.byteCount / max(1, chunk.end.distance(from: chunk.start))
    page.reserve(records: available, storedBytesEach: storedBytes, from: tails.pageCache)
  }

  func trimmed(_ slot: Int, _ earliest: Offset) {
    if !page.isEmpty {
      // Return the records read so far. The request for the next page gets the error.
      complete()
    } else if plan.range.isFixed || history.scan.offsets[slot] > plan.range.start[slot] {
      fail(
        ReadProblem.trimmed(
          plan.target, slot: slot, offsets: history.scan.offsets, earliest: earliest))
    } else {
      history.scan.move(slot, to: max(history.scan.offsets[slot], earliest))
    }
  }

  // MARK: Waiting

  /// How much longer the page can wait for a record.
  private var waitLeft: Duration {
    let (now, limit) = (tails.clock.monotonic, Self.characterWait)
    guard page.records > 0 else { return deadline - now }
    guard let appendedAt = page.splitCharacterAt, page.byteCount <= limit.bytes else {
      return .zero
    }
    let left = min(limit.pause - (tails.clock.now - appendedAt), deadline + limit.total - now)
    return min(left, request.timeLeft ?? left)
  }

  private var mayWait: Bool {
    waitLeft > .zero && !request.isHead && !tails.isDraining
      && !history.scan.isFinished && !shards.areExhausted(at: history.scan.offsets)
  }

  /// Starts waiting for a record. Returns false if one is already available.
  private func wait() -> Bool {
    do throws(Problem) {
      try request.countLive()
    } catch {
      if page.records == 0 { fail(error) } else { complete() }
      return true
    }
    let tail = tails.tail(of: plan.target.stream, shardIndex: plan.target.shardIndex)
    let poller = TailPoller(offsets: history.scan.offsets) { [self] in woken() }
    guard tail.add(poller) else { return false }
    let reader = Confined(self, to: tails.executor)
    let timer = tails.executor.schedule(after: waitLeft) {
      reader.value.timedOut()
    }
    waiting = (tail, poller, timer)
    request.staysOpen()
    // A client that half-closes has almost always left, and would use one of its token's live connections until the
    // timeout.
    if request.metered != nil { exchange.onInputEnd = { [self] in timedOut() } }
    tails.metrics.countLive(.poll, 1)
    plan.target.stream.beginUse()
    releaseReservation()
    return true
  }

  private func woken() {
    stopWaiting()
    guard !isFinished else { return }
    if shards.contains(where: \.isRemoved) { return fail(Problem(LogError.gone)) }
    history.scan.setStops(shards.map(\.tail))
    scannedBytes = 0
    readWhenAdmitted()
  }

  private func timedOut() {
    guard waiting != nil, !isFinished else { return }
    complete()
  }

  private func stopWaiting() {
    guard let (tail, poller, timer) = waiting else { return }
    waiting = nil
    tails.metrics.countLive(.poll, -1)
    plan.target.stream.endUse()
    timer.cancel()
    tail.remove(poller)
  }

  // MARK: Completion

  /// Whether the page's own limits ended it before the tail of every shard, so that later appends cannot change it.
  private var isBelowTail: Bool {
    (page.isFull || history.scan.isFinished)
      && shards.indices.allSatisfy {
        history.scan.isFinished($0) || history.scan.offsets[$0] < history.scan.stops[$0]
      }
  }

  private func complete() {
    close()
    let cursor = plan.target.scope.cursor(at: history.scan.offsets)
    let isUpToDate = history.scan.isAtStops
    // A page with an ETag must not depend on whether the stream was closed later.
    let isClosed = !isBelowTail && shards.areExhausted(at: history.scan.offsets)
    let warnings = history.observations.warnings
    var reportHeaders: [(name: String, value: String)] = []
    if case .raw = plan.query.format { reportHeaders = page.report.fields(warnings: warnings) }
    let result = RecordPage(
      plan: plan,
      body: page.finish(cursor, isUpToDate: isUpToDate, isClosed: isClosed, warnings: warnings),
      recordCount: page.records,
      cursor: cursor, isUpToDate: isUpToDate, isClosed: isClosed,
      entityTag: isBelowTail ? entityTag(warnings) : nil, erasureGeneration: erasureGeneration,
      reportHeaders: reportHeaders)
    if isUnfiltered, !isVerbatim { tails.pageCache.keepBody(result.body[0]) }
    completion(request, .success(result))
  }

  /// The offset range, the erasures, the format and the filter determine the records. Warnings also depend on
  /// how far a SQL filter had read ahead.
  private func entityTag(_ warnings: [String]) -> String {
    var seed = ByteBuffer()
    if erasureGeneration > 0 { seed.writeInteger(erasureGeneration) }
    for warning in warnings { seed.writeString(warning) }
    plan.target.scope.cursor(at: plan.range.start).write(into: &seed)
    seed.writeStaticString(" ")
    plan.target.scope.cursor(at: history.scan.offsets).write(into: &seed)
    seed.writeString(" \(plan.query.format.contentType) ")
    plan.query.filter.writeETagInput(into: &seed)
    let tag = seed.withUnsafeReadableBytes { bytes in
      [KeyHash.xxh64(bytes), KeyHash.xxh64(bytes, seed: 1)]
    }
    return tag.withUnsafeBytes { "\"\(Base64.encode($0, .url))\"" }
  }

  func fail(_ problem: Problem) {
    close()
    completion(request, .failure(problem))
  }

  private func close() {
    guard !isFinished else { return }
    isFinished = true
    history.end()
    releaseReservation()
    stopWaiting()
    exchange.onClose = nil
  }
}
