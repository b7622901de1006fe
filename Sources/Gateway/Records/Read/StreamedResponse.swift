// Streams NDJSON or raw values up to the tail at the time of the request, as fast as the client reads them.
import GatewayCore
import NIOCore
import Wire

/// The end is known in advance and is sent in the `Millrace-Cursor` header. If the end cannot be reached, because of a
/// trim or a disk error, the connection is aborted so that the client notices.
///
/// Raw values can report the records that a SQL filter skipped only in the headers. Their first bytes are therefore
/// held back, and a record that raises an error after that aborts the response.
final class StreamedResponse: HistoryConsumer, ResponseProducer {
  private static let heldBytesMax = 1 << 20

  private let request: Request
  let exchange: any Exchange
  private let tails: TailHub
  private let plan: ReadPlan
  private let shards: [Shard]
  private let history: HistoryReader
  private var isFinished = false
  private var isStarted = false
  /// Whether the client has finished sending. Only a write reveals whether it has disconnected.
  private var isInputEnded = false
  private var records = 0
  /// The raw values that wait for the headers.
  private var held: [BodyChunk] = []
  private var heldBytes = 0
  private var report = FilterReportHeaders()
  private var lastWriteTime: Duration
  private var heartbeatTimer: ScheduledJob?

  init(_ request: Request, _ plan: ReadPlan) {
    self.request = request
    self.plan = plan
    exchange = request.exchange
    tails = request.loop.tails
    shards = plan.target.shards
    history = plan.historyReader(key: plan.query.filter.indexKey, meter: request.metered, on: tails)
    lastWriteTime = request.arrivalTime
  }

  func start() {
    request.compressing?.compressesStream = true
    if request.isHead { return request.respondHead(200, headers) }
    tails.streamedResponseCount += 1
    plan.target.stream.beginUse()
    history.consumer = self
    listen()
    if hasSQL {
      // A long scan may write nothing, but must still notice a revoked token or a client that has left.
      request.staysOpen()
      exchange.onInputEnd = { [self] in isInputEnded = true }
      isInputEnded = exchange.hasHungUp
      if !isRaw, request.metered != nil { scheduleHeartbeat() }
    }
    history.pump()
  }

  func pump() { history.pump() }

  var settings: TailSettings { tails.settings }
  private var hasSQL: Bool { plan.query.filter.sql != nil }
  private var isRaw: Bool { plan.query.format != .lines }

  private var headers: Headers {
    let ends = history.scan.offsets.indices.map {
      max(history.scan.offsets[$0], history.scan.stops[$0])
    }
    var headers = Headers([
      ("content-type", plan.query.format.contentType), ("cache-control", "no-store"),
      ("vary", "Accept"),
      (ReadHeader.cursor, plan.target.scope.cursor(at: ends).encoded()),
      (ReadHeader.upToDate, "true"),
    ])
    if shards.areExhausted(at: ends) { headers.fields.append((ReadHeader.closed, "true")) }
    headers.fields += plan.sandboxHeaders
    if hasSQL, isRaw { headers.fields += report.fields(warnings: history.observations.warnings) }
    return headers
  }

  var isReady: Bool { !isFinished && !isSlow }
  var readBytesMax: Int { tails.historyBytesMax }
  var earlyEnd: EarlyEndPolicy { .fail }

  func reachedStops() -> Bool {
    finish()
    return false
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    let start = history.scan.offsets[slot]
    var end = min(chunk.end, history.scan.stops[slot], history.selection?.end ?? chunk.end)
    if !isRaw { end = min(end, start + LiveWriter.chunkRecordsMax) }
    if plan.query.format == .raw(.newline), chunk.hasOpaque, hasOpaque(chunk, from: start, to: end)
    {
      return fail(RawEncoder.opaque)
    }
    history.scan.move(slot, to: end)
    history.scan.advanceShard(of: slot)
    // Overlap the next read with encoding and sending this chunk.
    if tails.mayReadAhead { history.readAhead() }
    let (reportedCount, earlierRecords) = (report.skippedCount, records)
    let encoded = encode(chunk, slot, from: start, to: end)
    if isStarted, report.skippedCount > reportedCount {
      close()
      return exchange.abort()
    }
    request.loop.metrics.countServed(
      records: records - earlierRecords, bytes: encoded.reduce(0) { $0 + $1.bytes.readableBytes })
    for part in encoded { write(part) }
    guard hasSQL, !isFinished else { return }
    // Finish here, because a throttled response would otherwise wait although nothing is left to scan.
    if history.scan.isAtStops { finish() } else { keepAlive(hasWritten: !encoded.isEmpty) }
  }

  private func write(_ chunk: BodyChunk) {
    if hasSQL, isRaw, !isStarted, heldBytes + chunk.bytes.readableBytes <= Self.heldBytesMax {
      heldBytes += chunk.bytes.readableBytes
      return held.append(chunk)
    }
    begin()
    exchange.write(chunk)
  }

  private func begin() {
    guard !isStarted else { return }
    isStarted = true
    request.start(200, headers)
    for chunk in held { exchange.write(chunk) }
    held = []
  }

  /// Writes something during a scan without matches, so that proxies keep waiting and a disconnect is detected.
  private func keepAlive(hasWritten: Bool) {
    let now = tails.clock.monotonic
    if hasWritten { lastWriteTime = now }
    if isInputEnded { begin() }
    guard !isRaw, now - lastWriteTime > settings.heartbeatInterval else { return }
    lastWriteTime = now
    write(LiveEventEncoder.heartbeat(.lines))
  }

  /// Keeps the response alive while the token's byte rate pauses the scan, which can take minutes for one batch.
  private func scheduleHeartbeat() {
    let confined = Confined(self, to: tails.executor)
    heartbeatTimer = tails.executor.schedule(after: settings.heartbeatInterval / 4) {
      let response = confined.value
      guard !response.isFinished else { return }
      response.scheduleHeartbeat()
      if response.request.metered?.bufferedBytes == 0 { response.keepAlive(hasWritten: false) }
    }
  }

  /// Whether a matching record in the range has a non-JSON value, which may contain line feeds.
  private func hasOpaque(_ chunk: FrameChunk, from start: Offset, to end: Offset) -> Bool {
    let filter = plan.query.filter
    var selection = SelectionCursor(history.selection)
    var isFound = false
    chunk.forEachRecord(from: start) { record in
      guard record.offset < end, !isFound else { return false }
      isFound =
        record.contentType != nil && filter.verdict(for: record, &selection) == .match
        && selection.projection == nil
      return true
    }
    return isFound
  }

  private func encode(
    _ chunk: FrameChunk, _ slot: Int, from start: Offset, to end: Offset
  ) -> [BodyChunk] {
    let filter = plan.query.filter
    if history.selection?.isEmpty == true { return [] }
    if plan.query.format == .raw(.newline), filter.allowsFrameCopy {
      var lines = LineSlices()
      lines.append(chunk, start..<end)
      records += end.distance(from: start) - lines.erasedCount
      return lines.parts.map(BodyChunk.init(unframed:))
    }
    var encoder = RecordEncoder(shard: shards[slot].index)
    var selection = SelectionCursor(history.selection)
    let bytesHint = filter.allowsFrameCopy ? chunk.byteCount + chunk.byteCount / 4 : 4096
    let encoded = BodyChunk.unlessEmpty(bytesHint: bytesHint) { buffer in
      chunk.forEachRecord(from: start) { record in
        guard record.offset < end else { return false }
        switch filter.verdict(for: record, &selection) {
        case .noMatch: break
        case .failure:
          let skipped = selection.skippedRecord(shard: shards[slot].index)
          if isRaw { report.add(skipped) } else { FilterReport.writeLine(skipped, into: &buffer) }
        case .match:
          records += 1
          if case .raw(let framing) = plan.query.format {
            RawEncoder.write(record, selection.projection, framing, into: &buffer)
          } else {
            encoder.write(record, selection.projection, into: &buffer)
            buffer.writeInteger(UInt8(ascii: "\n"))
          }
        }
        return true
      }
    }
    return encoded.map { [$0] } ?? []
  }

  /// Skips trimmed records if nothing was sent yet and the client asked for no specific offset. Otherwise fails.
  func trimmed(_ slot: Int, _ earliest: Offset) {
    if !isStarted, held.isEmpty, !plan.range.isFixed {
      history.scan.move(slot, to: max(history.scan.offsets[slot], earliest))
    } else {
      fail(
        ReadProblem.trimmed(
          plan.target, slot: slot, offsets: history.scan.offsets, earliest: earliest))
    }
  }

  private func finish() {
    close()
    if !held.isEmpty { begin() }
    if hasSQL, !isRaw {
      let warnings = history.observations.warnings
      let lines = BodyChunk.unlessEmpty {
        FilterReport.write(warnings: warnings, .lines, into: &$0)
      }
      if let lines { write(lines) }
    }
    if isStarted { exchange.finish() } else { request.respond(200, headers, ByteBuffer()) }
  }

  func fail(_ problem: Problem) {
    close()
    guard isStarted else { return request.fail(problem) }
    if hasSQL, !isRaw { interrupt(problem, as: .lines) } else { exchange.abort() }
  }

  func close() {
    guard !isFinished else { return }
    isFinished = true
    history.end()
    heartbeatTimer?.cancel()
    heartbeatTimer = nil
    tails.streamedResponseCount -= 1
    plan.target.stream.endUse()
    exchange.removeCallbacks()
    request.loop.metrics.countRead(records: records)
  }
}
