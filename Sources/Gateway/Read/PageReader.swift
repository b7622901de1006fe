// Reads one page of records, and waits for the first record if the read is a long poll.
import Engine
import NIOCore
import Wire

/// Shards are read in round-robin order, each for an equal quantum of the page. A page that ends before the tail
/// therefore depends only on its start, never changes, and can have an ETag.
final class PageReader: HistoryResponse, HistoryConsumer {
  /// The maximum bytes of frames scanned for one page, so that a selective filter gives short pages instead of slow
  /// ones.
  private static let scanBytesMax = 32 << 20
  /// The milliseconds after which encoding yields to other work. Records with many headers are slow to encode.
  private static let yieldAfter: Int64 = 5

  private let deadline: Duration
  private var page: PageBody
  private var scannedBytes = 0
  private var quantumRecords = 0
  private var quantumBytes = 0
  /// The bytes reserved with the `PageLimiter`, or nil while the page is waiting.
  private var reservedBytes: Int?
  private var waiting: (tail: StreamTail, poller: TailPoller, timer: ScheduledJob)?

  init(
    _ request: Request, _ query: ReadQuery, _ target: ReadTarget, _ range: ReadRange
  ) {
    page = PageBody(query, shardCount: target.shards.count)
    let end = request.arrivalTime + (query.wait ?? .zero)
    deadline = min(end, request.deadline ?? end)
    // A read up to a time must see the first later record, whatever its key, so it cannot use the key index.
    var sought = query.key
    if case .time = query.until { sought = nil }
    super.init(request, query, target, range, key: sought)
  }

  func start() {
    history.consumer = self
    exchange.onClose = { [self] in close() }
    finishReached()
    readWhenAdmitted()
  }

  /// Continues reading once the `PageLimiter` admits the page.
  private func readWhenAdmitted() {
    let bytes = page.bytesLeft
    tails.pages.acquire(bytes: bytes) { [self] in
      reservedBytes = bytes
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
    tails.pages.release(bytes: bytes)
  }

  var isReady: Bool { !isFinished }

  /// Reads less from storage when the page needs only a few records.
  var readBytesMax: Int {
    let estimate = min(page.bytesLeft, page.recordsLeft.multipliedReportingOverflow(by: 2048).0)
    return min(tails.historyBytesMax, max(16 << 10, estimate))
  }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    self.scannedBytes += scannedBytes
    finishReached()
    answerIfFull()
  }

  func reachedStops() -> Bool {
    if page.records == 0, mayWait {
      if wait() { return false }
      // Records arrived in the meantime.
      history.scan.setStops(stopsNow)
      if !history.scan.isAtStops { return true }
    }
    complete()
    return false
  }

  private func answerIfFull() {
    if !isFinished, page.isFull || scannedBytes > Self.scanBytesMax { complete() }
  }

  func handle(_ outcome: ReadOutcome, _ slot: Int) {
    switch outcome {
    case .frames(let chunk): add(chunk, slot)
    case .atTail: history.scan.stop(slot, at: history.scan.offsets[slot])
    case .trimmed(let earliest): trimmed(slot, earliest)
    case .beyondTail(let tail):
      fail(
        ReadProblem.beyondTail(history.scan.offsets[slot], tail: tail, shard: shards[slot].index))
    // Return the records read so far. The request for the next page gets the error.
    case .failed(let error): if page.records > 0 { complete() } else { fail(Problem(error)) }
    }
  }

  private func add(_ chunk: FrameChunk, _ slot: Int) {
    let isForLines = query.format == .raw(.newline)
    var isOpaque = false
    let start = LoopWatch.now
    var mustYield = false
    var offset = history.scan.offsets[slot]
    let first = offset
    let stop = history.scan.stops[slot]
    var encoder = RecordEncoder(shard: shards[slot].index)
    var isQuantumUsed = false
    chunk.forEachRecord(from: offset) { record in
      if record.offset >= stop || isQuantumUsed || mustYield || page.isFull { return false }
      if page.filter.isPast(record) {
        page.finishedSlots |= 1 << UInt64(slot)
        return false
      }
      if page.filter.matches(record) {
        if isForLines, record.contentType != nil {
          isOpaque = true
          return false
        }
        guard page.append(record, &encoder) else { return false }
        quantumRecords += 1
      }
      offset = record.offset + 1
      quantumBytes += record.value.count + 64
      isQuantumUsed =
        quantumRecords >= page.quantumRecordsMax || quantumBytes >= page.quantumBytesMax
      // Yield to other work on the event loop. The remainder of the chunk is read again from the cache.
      mustYield = offset.rawValue & 31 == 0 && LoopWatch.now - start > Self.yieldAfter
      return true
    }
    scannedBytes +=
      mustYield
      ? chunk.byteCount * offset.distance(from: first) / chunk.end.distance(from: chunk.start)
      : chunk.byteCount
    history.scan.move(slot, to: offset)
    // Return the records before the non-JSON value. The request for the next page gets the error.
    if isOpaque { return page.records > 0 ? complete() : fail(RawEncoder.opaque) }
    finishReached()
    if isQuantumUsed || offset >= history.scan.stops[slot] {
      quantumRecords = 0
      quantumBytes = 0
      history.scan.advanceShard(of: slot)
    }
    answerIfFull()
  }

  private func finishReached() {
    for slot in shards.indices {
      if case .offset(let until) = query.until, history.scan.offsets[slot] >= until {
        page.finishedSlots |= 1 << UInt64(slot)
      }
      if page.isFinished(slot) { history.scan.stop(slot, at: history.scan.offsets[slot]) }
    }
  }

  private func trimmed(_ slot: Int, _ earliest: Offset) {
    if page.records > 0 {
      // Return the records read so far. The request for the next page gets the error.
      complete()
    } else if range.isFixed || history.scan.offsets[slot] > range.start[slot] {
      fail(
        ReadProblem.trimmed(target, slot: slot, offsets: history.scan.offsets, earliest: earliest))
    } else {
      history.scan.move(slot, to: max(history.scan.offsets[slot], earliest))
    }
  }

  // MARK: Waiting

  private var mayWait: Bool {
    deadline > tails.clock.monotonic && !request.isHead && !tails.isDraining
      && !shards.indices.allSatisfy(page.isFinished)
  }

  /// Starts waiting for a record. Returns false if one is already available.
  private func wait() -> Bool {
    do throws(Problem) {
      try request.countLive()
    } catch {
      fail(error)
      return true
    }
    let tail = tails.tail(of: target.stream, shardIndex: target.shardIndex)
    let poller = TailPoller(offsets: history.scan.offsets) { [self] in woken() }
    guard tail.add(poller) else { return false }
    let reader = Confined(self, to: tails.executor)
    let timer = tails.executor.schedule(after: deadline - tails.clock.monotonic) {
      reader.value.timedOut()
    }
    waiting = (tail, poller, timer)
    request.staysOpen()
    // A client that half-closes has almost always left, and would use one of its token's live connections until the
    // timeout.
    if request.metered != nil { exchange.onInputEnd = { [self] in timedOut() } }
    tails.metrics.countLive(.poll, 1)
    releaseReservation()
    return true
  }

  private var stopsNow: [Offset] {
    shards.indices.map { page.isFinished($0) ? history.scan.offsets[$0] : shards[$0].tail }
  }

  private func woken() {
    stopWaiting()
    guard !isFinished else { return }
    if shards.contains(where: \.isRemoved) { return fail(Problem(LogError.gone)) }
    history.scan.setStops(stopsNow)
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
    timer.cancel()
    tail.remove(poller)
  }

  // MARK: Completion

  /// Whether the page's own limits ended it before the tail of every shard, so that later appends cannot change it.
  private var isBelowTail: Bool {
    (page.isFull || shards.indices.allSatisfy(page.isFinished))
      && shards.indices.allSatisfy {
        page.isFinished($0) || history.scan.offsets[$0] < history.scan.stops[$0]
      }
  }

  private func complete() {
    close()
    let cursor = target.scope.cursor(at: history.scan.offsets)
    let isUpToDate = history.scan.isAtStops
    var headers: [(name: String, value: String)] = [
      ("content-type", query.format.contentType), ("vary", "Accept"),
    ]
    if isBelowTail {
      let tag = entityTag
      headers.append(("etag", tag))
      headers.append(("cache-control", cacheControl))
      let known = request.head.headers.all("if-none-match").joined(separator: ",")
      if !known.isEmpty, EntityTags(known).matchesWeakly(tag) {
        return request.respond(304, Headers(headers), nil)
      }
    } else {
      headers.append(("cache-control", "no-cache"))
    }
    if query.format != .page {
      headers.append((ReadHeader.cursor, cursor.encoded()))
      headers.append((ReadHeader.upToDate, isUpToDate ? "true" : "false"))
    }
    request.loop.metrics.countRead(records: page.records)
    request.respond(200, Headers(headers), page.finish(cursor, isUpToDate: isUpToDate))
  }

  private var entityTag: String {
    var seed = ByteBuffer()
    target.scope.cursor(at: range.start).write(into: &seed)
    seed.writeStaticString(" ")
    target.scope.cursor(at: history.scan.offsets).write(into: &seed)
    seed.writeString(" \(query.format.contentType) ")
    if let key = query.key { seed.writeBytes(key) }
    let tag = seed.withUnsafeReadableBytes { bytes in
      [KeyHash.xxh64(bytes), KeyHash.xxh64(bytes, seed: 1)]
    }
    return tag.withUnsafeBytes { "\"\(Base64.encode($0, .url))\"" }
  }

  private var cacheControl: String {
    guard query.incarnation != nil, range.isFixed else { return "no-cache" }
    // A shared cache must not serve the page to a client that is not authorized to read it.
    let isPrivate =
      request.access.holder != nil || request.head.headers["authorization"] != nil
    return "\(isPrivate ? "private" : "public"), max-age=31536000, immutable"
  }

  private func fail(_ problem: Problem) {
    close()
    request.fail(problem)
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
