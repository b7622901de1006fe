// Streams NDJSON or raw values up to the tail at the time of the request, as fast as the client reads them.
import Engine
import NIOCore
import Wire

/// The end is known in advance and is sent in the `Millrace-Cursor` header. If the end cannot be reached, because of a
/// trim or a disk error, the connection is aborted so that the client notices.
final class StreamedResponse: HistoryConsumer {
  private let request: Request
  private let exchange: any Exchange
  private let tails: TailHub
  private let plan: ReadPlan
  private let shards: [Shard]
  private let history: HistoryReader
  private var isFinished = false
  private var isStarted = false
  private var records = 0

  init(_ request: Request, _ plan: ReadPlan) {
    self.request = request
    self.plan = plan
    exchange = request.exchange
    tails = request.loop.tails
    shards = plan.target.shards
    history = plan.historyReader(key: plan.query.filter.indexKey, on: tails)
  }

  func start() {
    if request.isHead { return request.respondHead(200, headers) }
    tails.streamedResponseCount += 1
    history.consumer = self
    exchange.onDrain = { [self] in history.pump() }
    exchange.onClose = { [self] in close() }
    history.pump()
  }

  private var headers: Headers {
    let ends = history.scan.offsets.indices.map {
      max(history.scan.offsets[$0], history.scan.stops[$0])
    }
    return Headers([
      ("content-type", plan.query.format.contentType), ("cache-control", "no-store"),
      ("vary", "Accept"),
      (ReadHeader.cursor, plan.target.scope.cursor(at: ends).encoded()),
      (ReadHeader.upToDate, "true"),
    ])
  }

  var isReady: Bool { !isFinished && exchange.unsentBytes <= tails.settings.unsentBytesMax }
  var readBytesMax: Int { tails.historyBytesMax }

  func skipped(scannedBytes: Int, hasMoved: Bool) {}

  func reachedStops() -> Bool {
    finish()
    return false
  }

  func handle(_ outcome: ReadOutcome, _ slot: Int) {
    switch outcome {
    case .frames(let chunk): send(chunk, slot)
    case .trimmed(let earliest): trimmed(slot, earliest)
    case .atTail, .beyondTail:
      // The stop was at or before the tail when the response began, and the tail never decreases.
      fail(Problem(.internalError, "The log of shard \(shards[slot].index) ended unexpectedly."))
    case .failed(let error): fail(Problem(error))
    }
  }

  private func send(_ chunk: FrameChunk, _ slot: Int) {
    let start = history.scan.offsets[slot]
    let end = min(chunk.end, history.scan.stops[slot])
    if plan.query.format == .raw(.newline), chunk.hasOpaque, hasOpaque(chunk, from: start, to: end)
    {
      return fail(RawEncoder.opaque)
    }
    history.scan.move(slot, to: end)
    history.scan.advanceShard(of: slot)
    // Overlap the next read with encoding and sending this chunk.
    if tails.mayReadAhead { history.readAhead() }
    let earlierRecords = records
    guard let encoded = encode(chunk, slot, from: start, to: end) else { return }
    request.loop.metrics.countServed(
      records: records - earlierRecords, bytes: encoded.bytes.readableBytes)
    if !isStarted {
      isStarted = true
      request.start(200, headers)
    }
    exchange.write(encoded)
  }

  /// Whether a matching record in the range has a non-JSON value, which may contain line feeds.
  private func hasOpaque(_ chunk: FrameChunk, from start: Offset, to end: Offset) -> Bool {
    let filter = plan.query.filter
    var isFound = false
    chunk.forEachRecord(from: start) { record in
      guard record.offset < end, !isFound else { return false }
      isFound = record.contentType != nil && filter.matches(record)
      return true
    }
    return isFound
  }

  private func encode(
    _ chunk: FrameChunk, _ slot: Int, from start: Offset, to end: Offset
  ) -> BodyChunk? {
    let filter = plan.query.filter
    switch plan.query.format {
    case .raw(let framing) where filter.allowsFrameCopy:
      records += end.distance(from: start)
      return BodyChunk.unlessEmpty(bytesHint: RawEncoder.bytesHint(chunk, framing)) { buffer in
        RawEncoder.write(chunk, from: start, to: end, framing, into: &buffer)
      }
    default:
      var encoder = RecordEncoder(shard: shards[slot].index)
      let bytesHint = filter.allowsFrameCopy ? chunk.byteCount + chunk.byteCount / 4 : 4096
      return BodyChunk.unlessEmpty(bytesHint: bytesHint) { buffer in
        chunk.forEachRecord(from: start) { record in
          guard record.offset < end else { return false }
          guard filter.matches(record) else { return true }
          records += 1
          if case .raw(let framing) = plan.query.format {
            RawEncoder.write(record.value, framing, into: &buffer)
          } else {
            encoder.write(record, into: &buffer)
            buffer.writeInteger(UInt8(ascii: "\n"))
          }
          return true
        }
      }
    }
  }

  /// Skips trimmed records if nothing was sent yet and the client asked for no specific offset. Otherwise fails.
  private func trimmed(_ slot: Int, _ earliest: Offset) {
    if !isStarted, !plan.range.isFixed {
      history.scan.move(slot, to: max(history.scan.offsets[slot], earliest))
    } else {
      fail(
        ReadProblem.trimmed(
          plan.target, slot: slot, offsets: history.scan.offsets, earliest: earliest))
    }
  }

  private func finish() {
    close()
    if isStarted { exchange.finish() } else { request.respond(200, headers, ByteBuffer()) }
  }

  private func fail(_ problem: Problem) {
    close()
    if isStarted { exchange.abort() } else { request.fail(problem) }
  }

  private func close() {
    guard !isFinished else { return }
    isFinished = true
    history.end()
    tails.streamedResponseCount -= 1
    exchange.onDrain = nil
    exchange.onClose = nil
    request.loop.metrics.countRead(records: records)
  }
}
