// Handles `GET /v1/streams/{stream}/keys/{key}`, which returns the last record of a key.
import GatewayCore
import NIOCore
import Wire

package enum LastRecordHandler {
  package static func get(_ request: Request) throws(Problem) {
    let query = try request.query(["shard"])
    guard let key = PercentCoding.decoded(request.rawSecondParameter, plusIsSpace: false) else {
      throw Query.invalid(
        "key", "The key has invalid percent-encoding or is not valid UTF-8. Write % as %25.")
    }
    let stream = try request.stream()
    let index = try query.integer("shard", in: 0...(stream.shards.count - 1))
    let shard = index.map { stream.shards[$0] } ?? stream.shard(forKeyHash: KeyHash.xxh64(key))
    if !request.isHead { stream.markUsed() }
    let search = Confined(LastRecordSearch(key, stream, shard, request), to: request.executor)
    request.engine.refresh([shard], on: request.executor) { search.value.start(after: $0) }
  }
}

/// Searches ever larger windows, going back from the tail. The key index only seeks forward, so each window is read
/// forward and its last match wins. The work is proportional to the record's distance from the tail.
private final class LastRecordSearch: HistoryConsumer {
  private let key: String
  private let stream: Stream
  private let shard: Shard
  private let request: Request
  private var history: HistoryReader?
  private var window = Offset.zero..<Offset.zero
  private var windowSize: UInt64 = 64
  private var found: ByteBuffer?

  /// Bounds the search in a cluster, which has no key index.
  private static let timeMax = Duration.seconds(30)

  let isReady = true
  let readBytesMax = 256 << 10
  let earlyEnd = EarlyEndPolicy.stop

  init(_ key: String, _ stream: Stream, _ shard: Shard, _ request: Request) {
    self.key = key
    self.stream = stream
    self.shard = shard
    self.request = request
  }

  func start(after error: AppendError?) {
    if let error { return request.fail(Problem(LogError(error))) }
    request.exchange.onClose = { [self] in stop() }
    search(before: shard.tail)
  }

  private func search(before end: Offset) {
    let earliest = shard.earliest
    guard end > earliest else {
      let advice =
        stream.table == nil
        ? "" : " A table keeps its rows longer, at /v1/views/\(stream.name)/rows/KEY."
      return fail(
        Problem(
          .recordNotFound,
          "Shard \(shard.index) of the stream \"\(stream.name)\" has no record with the key "
            + "\"\(key)\"." + advice,
          facts: [("shard", .number(shard.index))]))
    }
    window = max(earliest, Offset(end.rawValue - min(windowSize, end.rawValue)))..<end
    windowSize = min(windowSize * 4, 1 << 40)
    let reader = HistoryReader(
      [shard], HistoryScan(from: [window.lowerBound], to: [end]), key: Array(key.utf8),
      on: request.loop.tails)
    reader.consumer = self
    history = reader
    reader.pump()
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    guard let history else { return }
    keepLastMatch(in: chunk, from: history.scan.offsets[0])
    history.scan.move(0, to: chunk.end)
    skipped(scannedBytes: chunk.byteCount, hasMoved: true)
  }

  func trimmed(_ slot: Int, _ earliest: Offset) {
    found = nil
    history?.scan.move(0, to: earliest)
  }

  private func keepLastMatch(in chunk: FrameChunk, from start: Offset) {
    var last: Offset?
    chunk.forEachRecord(from: start) { record in
      if record.key?.elementsEqual(key.utf8) == true { last = record.offset }
      return true
    }
    guard let last else { return }
    var (encoder, buffer) = (RecordEncoder(shard: shard.index), ByteBuffer())
    chunk.forEachRecord(from: last) { record in
      encoder.write(record, into: &buffer)
      return false
    }
    found = buffer
  }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    request.metered?.countScanned(scannedBytes)
    guard request.loop.gateway.clock.monotonic - request.arrivalTime > Self.timeMax else { return }
    fail(
      Problem(
        .deadlineExceeded,
        "The search for the key \"\(key)\" did not finish within "
          + "\(DurationText.format(Self.timeMax)). Page backward with "
          + "/v1/streams/\(stream.name)/records:browse?key=KEY instead."))
  }

  func reachedStops() -> Bool {
    guard let found else {
      history?.end()
      search(before: window.lowerBound)
      return false
    }
    stop()
    request.loop.metrics.countRead(records: 1)
    request.loop.metrics.countServed(records: 1, bytes: found.readableBytes)
    request.respondJSON(headers: Request.noStore, bytesHint: found.readableBytes + 1) {
      $0.writeImmutableBuffer(found)
    }
    return false
  }

  func fail(_ problem: Problem) {
    stop()
    request.fail(problem)
  }

  private func stop() {
    history?.end()
    history = nil
    request.exchange.onClose = nil
  }
}
