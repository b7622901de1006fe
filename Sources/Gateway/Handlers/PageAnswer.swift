// A read of a bounded size: one JSON document, or as many lines or raw values. Waits for the first record if asked to.
import Engine
import NIOCore
import Wire

/// Takes the shards in turns of an equal part of the page each, so that a page below the tail depends only on where it
/// begins: then it never changes and has an ETag.
final class PageAnswer: HistoryAnswer, HistoryConsumer {
  /// Frames looked at for one page: a key that is rare gives short pages, not long waits.
  private static let scanBytesMax = 32 << 20
  /// Milliseconds. Records with many headers take long to write.
  private static let restAfter: Int64 = 5

  private let deadline: Duration
  private var page: PageText
  private var scannedBytes = 0
  private var turnRecords = 0
  private var turnBytes = 0
  /// What this page was let in for; nil while it waits.
  private var turnTaken: Int?
  private var waiting: (tail: StreamTail, poller: TailPoller, timer: ScheduledJob)?

  init(
    _ request: Request, _ query: ReadQuery, _ target: ReadTarget, _ places: ReadPlaces
  ) {
    page = PageText(query, shardCount: target.shards.count)
    let end = request.arrived + (query.wait ?? .zero)
    deadline = min(end, request.deadline ?? end)
    // Whoever reads up to a time has to see the first record behind it.
    var sought = query.key
    if case .time = query.until { sought = nil }
    super.init(request, query, target, places, key: sought)
  }

  func start() {
    history.consumer = self
    exchange.onClose = { [self] in leave() }
    finishReached()
    make()
  }

  /// Goes on when it is this page's turn.
  private func make() {
    let bytes = page.bytesLeft
    tails.pages.enter(bytes: bytes) { [self] in
      turnTaken = bytes
      if isOver {
        rest()
      } else if let problem = exchange.refusal {
        fail(Problem(problem))
      } else {
        history.pump()
      }
    }
  }

  private func rest() {
    guard let bytes = turnTaken else { return }
    turnTaken = nil
    tails.pages.leave(bytes: bytes)
  }

  var isReady: Bool { !isOver }

  /// A page of few records does not need the whole of a read's size.
  var readBytesMax: Int {
    let wanted = min(page.bytesLeft, page.recordsLeft.multipliedReportingOverflow(by: 2048).0)
    return min(tails.historyBytesMax, max(16 << 10, wanted))
  }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    self.scannedBytes += scannedBytes
    finishReached()
    answerIfFull()
  }

  func reachedStops() -> Bool {
    if page.records == 0, mayWait {
      if wait() { return false }
      // Something has come meanwhile.
      history.walk.setStops(stopsNow)
      if !history.walk.isAtStops { return true }
    }
    answer()
    return false
  }

  private func answerIfFull() {
    if !isOver, page.isFull || scannedBytes > Self.scanBytesMax { answer() }
  }

  func handle(_ outcome: ReadOutcome, _ slot: Int) {
    switch outcome {
    case .frames(let chunk): add(chunk, slot)
    case .atTail: history.walk.stop(slot, at: history.walk.places[slot])
    case .trimmed(let earliest): trimmed(slot, earliest)
    case .beyondTail(let tail):
      fail(ReadProblem.beyondTail(history.walk.places[slot], tail: tail, shard: shards[slot].index))
    // What is here is given; the next page meets the fault.
    case .failed(let error): if page.records > 0 { answer() } else { fail(Problem(error)) }
    }
  }

  private func add(_ chunk: FrameChunk, _ slot: Int) {
    let isForLines = query.form == .raw(.newline)
    var isOpaque = false
    let start = LoopWatch.now
    var isResting = false
    var place = history.walk.places[slot]
    let first = place
    let stop = history.walk.stops[slot]
    var text = RecordText(shard: shards[slot].index)
    var isTurnOver = false
    chunk.forEachRecord(from: place) { record in
      if record.offset >= stop || isTurnOver || isResting || page.isFull { return false }
      if page.filter.isPast(record) {
        page.finishedSlots |= 1 << UInt64(slot)
        return false
      }
      if page.filter.wants(record) {
        if isForLines, record.contentType != nil {
          isOpaque = true
          return false
        }
        guard page.append(record, &text) else { return false }
        turnRecords += 1
      }
      place = record.offset + 1
      turnBytes += record.value.count + 64
      isTurnOver = turnRecords >= page.turnRecordsMax || turnBytes >= page.turnBytesMax
      // Others on the loop have their turn; the rest is read again, from memory.
      isResting = place.rawValue & 31 == 0 && LoopWatch.now - start > Self.restAfter
      return true
    }
    scannedBytes +=
      isResting
      ? chunk.byteCount * place.distance(from: first) / chunk.end.distance(from: chunk.start)
      : chunk.byteCount
    history.walk.move(slot, to: place)
    // What is before it is given; the next page meets it.
    if isOpaque { return page.records > 0 ? answer() : fail(RawText.opaque) }
    finishReached()
    if isTurnOver || place >= history.walk.stops[slot] {
      turnRecords = 0
      turnBytes = 0
      history.walk.endTurn(of: slot)
    }
    answerIfFull()
  }

  /// Shards that hold nothing more before `until` are not read on.
  private func finishReached() {
    for slot in shards.indices {
      if case .offset(let until) = query.until, history.walk.places[slot] >= until {
        page.finishedSlots |= 1 << UInt64(slot)
      }
      if page.isFinished(slot) { history.walk.stop(slot, at: history.walk.places[slot]) }
    }
  }

  private func trimmed(_ slot: Int, _ earliest: Offset) {
    if page.records > 0 {
      // What is here is given; the next page meets the gap.
      answer()
    } else if places.isFixed || history.walk.places[slot] > places.start[slot] {
      fail(ReadProblem.trimmed(target, slot: slot, places: history.walk.places, earliest: earliest))
    } else {
      history.walk.move(slot, to: max(history.walk.places[slot], earliest))
    }
  }

  // MARK: Waiting

  private var mayWait: Bool {
    deadline > tails.clock.monotonic && !request.isHead && !tails.isDraining
      && !shards.indices.allSatisfy(page.isFinished)
  }

  /// Waits for a record; false if there is one already.
  private func wait() -> Bool {
    do throws(Problem) {
      try request.countLive()
    } catch {
      fail(error)
      return true
    }
    let tail = tails.tail(of: target.stream, shardIndex: target.shardIndex)
    let poller = TailPoller(places: history.walk.places) { [self] in woken() }
    guard tail.add(poller) else { return false }
    let answer = Confined(self, to: tails.executor)
    let timer = tails.executor.schedule(after: deadline - tails.clock.monotonic) {
      answer.value.timedOut()
    }
    waiting = (tail, poller, timer)
    request.staysOpen()
    // Whoever says no more is nearly always gone, and would keep one of its token's places for the whole wait.
    if request.metered != nil { exchange.onInputEnd = { [self] in timedOut() } }
    tails.metrics.countLive(.poll, 1)
    rest()
    return true
  }

  private var stopsNow: [Offset] {
    shards.indices.map { page.isFinished($0) ? history.walk.places[$0] : shards[$0].tail }
  }

  private func woken() {
    stopWaiting()
    guard !isOver else { return }
    if shards.contains(where: \.isRemoved) { return fail(Problem(LogError.gone)) }
    history.walk.setStops(stopsNow)
    scannedBytes = 0
    make()
  }

  private func timedOut() {
    guard waiting != nil, !isOver else { return }
    answer()
  }

  private func stopWaiting() {
    guard let (tail, poller, timer) = waiting else { return }
    waiting = nil
    tails.metrics.countLive(.poll, -1)
    timer.cancel()
    tail.remove(poller)
  }

  // MARK: Answering

  /// Nothing that may still come could change this page: its own limits ended it before the tail of every shard.
  private var isBelowTail: Bool {
    (page.isFull || shards.indices.allSatisfy(page.isFinished))
      && shards.indices.allSatisfy {
        page.isFinished($0) || history.walk.places[$0] < history.walk.stops[$0]
      }
  }

  private func answer() {
    leave()
    let cursor = target.scope.cursor(at: history.walk.places)
    let isUpToDate = history.walk.isAtStops
    var headers: [(name: String, value: String)] = [
      ("content-type", query.form.contentType), ("vary", "Accept"),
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
    if query.form != .page {
      headers.append((ReadHeader.cursor, cursor.encoded()))
      headers.append((ReadHeader.upToDate, isUpToDate ? "true" : "false"))
    }
    request.loop.metrics.countRead(records: page.records)
    request.respond(200, Headers(headers), page.finish(cursor, isUpToDate: isUpToDate))
  }

  /// Records never change, so where the page begins and ends, and its form, say what is in it.
  private var entityTag: String {
    var seed = ByteBuffer()
    target.scope.cursor(at: places.start).write(into: &seed)
    seed.writeStaticString(" ")
    target.scope.cursor(at: history.walk.places).write(into: &seed)
    seed.writeString(" \(query.form.contentType) ")
    if let key = query.key { seed.writeBytes(key) }
    let tag = seed.withUnsafeReadableBytes { bytes in
      [KeyHash.xxh64(bytes), KeyHash.xxh64(bytes, seed: 1)]
    }
    return tag.withUnsafeBytes { "\"\(Base64.encode($0, .url))\"" }
  }

  private var cacheControl: String {
    guard query.incarnation != nil, places.isFixed else { return "no-cache" }
    // Whoever asks next may not be allowed it.
    let isPrivate =
      request.access.holder != nil || request.head.headers["authorization"] != nil
    return "\(isPrivate ? "private" : "public"), max-age=31536000, immutable"
  }

  private func fail(_ problem: Problem) {
    leave()
    request.fail(problem)
  }

  private func leave() {
    guard !isOver else { return }
    isOver = true
    history.end()
    rest()
    stopWaiting()
    exchange.onClose = nil
  }
}

// MARK: - Its text
//
// The body of a page while it grows, within its limits of records and bytes.

struct PageText {
  private let form: ReadForm
  private let recordsMax: Int
  private let bytesMax: Int
  let filter: RecordFilter
  private var buffer: ByteBuffer
  private(set) var records = 0
  private(set) var isFull = false
  /// A bit for each shard that holds nothing more before `until`.
  var finishedSlots: UInt64 = 0
  /// One shard's part of a turn.
  let turnRecordsMax: Int
  let turnBytesMax: Int

  init(_ query: ReadQuery, shardCount: Int) {
    form = query.form
    recordsMax = query.limit ?? ReadQuery.limitDefault
    bytesMax = query.bytesMax ?? ReadQuery.bytesMaxDefault
    filter = RecordFilter(key: query.key, remaining: nil, until: query.until, clock: query.clock)
    turnRecordsMax = max(1, recordsMax / shardCount)
    turnBytesMax = max(4096, bytesMax / shardCount)
    buffer = ByteBufferAllocator().buffer(capacity: 4096)
    if form == .page { buffer.writeStaticString("{\"records\":[") }
  }

  var recordsLeft: Int { recordsMax - records }
  var bytesLeft: Int { max(0, bytesMax - buffer.readableBytes) }
  func isFinished(_ slot: Int) -> Bool { finishedSlots & (1 << UInt64(slot)) != 0 }

  /// Adds `record`; false, and the page is full, if it has no room for it. The first one always has.
  mutating func append(_ record: RecordView, _ text: inout RecordText) -> Bool {
    let start = buffer.writerIndex
    switch form {
    case .raw(let framing): RawText.write(record.value, framing, into: &buffer)
    case .lines, .events:
      text.write(record, into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .page:
      if records > 0 { buffer.writeInteger(UInt8(ascii: ",")) }
      text.write(record, into: &buffer)
    }
    if buffer.writerIndex > bytesMax, records > 0 {
      buffer.moveWriterIndex(to: start)
      isFull = true
      return false
    }
    records += 1
    if records == recordsMax || buffer.writerIndex >= bytesMax { isFull = true }
    return true
  }

  mutating func finish(_ cursor: Cursor, isUpToDate: Bool) -> ByteBuffer {
    if form == .page {
      buffer.writeStaticString("],\"cursor\":\"")
      cursor.write(into: &buffer)
      buffer.writeStaticString(
        isUpToDate ? "\",\"up_to_date\":true}\n" : "\",\"up_to_date\":false}\n")
    }
    return buffer
  }
}

// MARK: - Raw values
//
// Values alone, as they lie in frames: the fastest way out.

enum RawText {
  /// Room for what `write` writes of `chunk`.
  static func bytesHint(_ chunk: FrameChunk, _ framing: RawFraming) -> Int {
    framing == .newline ? chunk.byteCount : chunk.byteCount + chunk.byteCount / 8
  }

  /// Writes the values of the records from `start` up to `end`. With newline framing a whole frame is one copy: its
  /// values lie there as they are wanted. `chunk` must then hold no opaque values.
  static func write(
    _ chunk: FrameChunk, from start: Offset, to end: Offset, _ framing: RawFraming,
    into buffer: inout ByteBuffer
  ) {
    chunk.forEachFrame { header, frame in
      guard header.endOffset > start, header.baseOffset < end else { return }
      if framing == .newline, header.baseOffset >= start, header.endOffset <= end {
        buffer.writeBytes(
          UnsafeRawBufferPointer(rebasing: frame[header.valuesStart..<header.metaStart]))
        return
      }
      _ = header.forEachRecord(in: frame, from: start) { record in
        guard record.offset < end else { return false }
        write(record.value, framing, into: &buffer)
        return true
      }
    }
  }

  @inline(__always)
  static func write(
    _ value: UnsafeRawBufferPointer, _ framing: RawFraming, into buffer: inout ByteBuffer
  ) {
    switch framing {
    case .newline:
      buffer.writeBytes(value)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .length:
      buffer.writeInteger(UInt32(value.count))
      buffer.writeBytes(value)
    }
  }

  static let opaque = Problem(
    .opaqueValues,
    "Newline framing supports only JSON values, and this range contains a non-JSON value. Request "
      + "\(ReadForm.octets);framing=length instead.")
}
