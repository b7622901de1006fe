// Reads the records of one stream for one pass of a SQL statement.
import Wire

/// A stream and the tails that its shards had when a statement opened it.
struct StreamSnapshot {
  let stream: Stream
  let tails: [Offset]

  init(_ stream: Stream) {
    self.stream = stream
    tails = stream.shards.map(\.tail)
  }
}

/// Narrows a `TableScan` with the shard, offset, time and key indexes, and then reads one shard after another, one
/// batch for each call of `next`. Must be used only on the hub's event loop.
final class StreamScan: HistoryConsumer {
  typealias Reply = (Result<ScanBatch?, Problem>) -> Void

  /// The last millisecond of the year 9999. Larger bounds would overflow in a time search.
  private static let timeMax: Int64 = 253_402_300_799_999
  /// Appends on the same event loop wait while a batch is sent to the worker, so batches are smaller than for reads.
  private static let batchBytesMax = 256 << 10

  private let hub: TailHub
  private let key: [UInt8]?
  private var newestCount: Int?
  private var shards: [Shard] = []
  private var starts: [Offset] = []
  private var stops: [Offset] = []
  /// With `newestCount`: the slots in which no record has been found yet, and where their unread offsets end.
  private var unreadEnds: [Int: Offset] = [:]
  /// The time searches in flight, plus one while they are being started.
  private var pendingSearches = 1
  private var failure: Problem?
  private var history: HistoryReader?
  private var reply: Reply?
  /// The number of records that retention or a trim removed before the scan reached them.
  private(set) var trimmedCount = 0

  init(_ scan: TableScan, of snapshot: StreamSnapshot, on hub: TailHub) {
    self.hub = hub
    key = scan.key
    newestCount = scan.newestCount.map { max($0, 1) }
    let times = scan.timesMilliseconds
    if scan.offsets.upperBound >= 0, times.upperBound >= 0, times.lowerBound <= Self.timeMax {
      for shard in snapshot.stream.shards where scan.shards.contains(Int64(shard.index)) {
        let start = max(shard.earliest, Offset(UInt64(max(0, scan.offsets.lowerBound))))
        let stop = min(snapshot.tails[shard.index], Offset(UInt64(scan.offsets.upperBound) + 1))
        guard start < stop else { continue }
        shards.append(shard)
        starts.append(start)
        stops.append(stop)
      }
    }
    if times.lowerBound > 0 {
      search(for: times.lowerBound) { $0.starts[$1] = max($0.starts[$1], $2) }
    }
    if times.upperBound < Self.timeMax {
      search(for: times.upperBound + 1) { $0.stops[$1] = min($0.stops[$1], $2) }
    }
    finishSearch()
  }

  /// The number of records that the scan has not reached yet.
  var remainingCount: Int {
    guard let scan = history?.scan else { return 0 }
    return zip(scan.offsets, scan.stops).reduce(0) { $0 + max($1.0, $1.1).distance(from: $1.0) }
  }

  /// Calls `reply` with the next batch, or with nil at the end, possibly before returning.
  func next(_ reply: @escaping Reply) {
    self.reply = reply
    proceed()
  }

  func end() {
    reply = nil
    history?.end()
  }

  private func search(for milliseconds: Int64, found: @escaping (StreamScan, Int, Offset) -> Void) {
    let confined = Confined((self, found), to: hub.executor)
    for (slot, shard) in shards.enumerated() {
      pendingSearches += 1
      hub.source.find(Timestamp(milliseconds: milliseconds), in: shard, on: hub.executor) {
        result in
        let (scan, found) = confined.value
        switch result {
        case .success(let offset): found(scan, slot, offset)
        case .failure(let error): scan.failure = Problem(error)
        }
        scan.finishSearch()
      }
    }
  }

  private func finishSearch() {
    pendingSearches -= 1
    guard pendingSearches == 0 else { return }
    startReading()
  }

  private func startReading() {
    var starts = starts
    unreadEnds = [:]
    if let newestCount {
      for slot in shards.indices
      where starts[slot] < stops[slot] && stops[slot].distance(from: starts[slot]) > newestCount {
        starts[slot] = Offset(stops[slot].rawValue - UInt64(newestCount))
        unreadEnds[slot] = starts[slot]
      }
    }
    if failure == nil, !shards.isEmpty {
      history = HistoryReader(shards, HistoryScan(from: starts, to: stops), key: key, on: hub)
      history?.consumer = self
    }
    proceed()
  }

  private func proceed() {
    guard pendingSearches == 0 else { return }
    if let failure { return deliver(.failure(failure)) }
    guard let history else { return deliver(.success(nil)) }
    history.pump()
  }

  private func deliver(_ result: Result<ScanBatch?, Problem>) {
    let reply = reply
    self.reply = nil
    reply?(result)
  }

  // MARK: HistoryConsumer

  var isReady: Bool { reply != nil }
  var readBytesMax: Int { min(hub.historyBytesMax, Self.batchBytesMax) }
  var earlyEnd: EarlyEndPolicy { .fail }

  func fail(_ problem: Problem) { deliver(.failure(problem)) }

  func reachedStops() -> Bool {
    guard let count = newestCount, !unreadEnds.isEmpty else {
      deliver(.success(nil))
      return false
    }
    // The newest records are erased. Look further back, because the worker takes an empty result for the shard's start.
    stops = shards.indices.map { unreadEnds[$0] ?? starts[$0] }
    newestCount = min(count, 1 << 40) * 4
    history?.end()
    startReading()
    return false
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    guard let history else { return }
    let range = history.scan.offsets[slot]..<min(chunk.end, history.scan.stops[slot])
    history.scan.move(slot, to: range.upperBound)
    if unreadEnds[slot] != nil {
      let first = chunk.consumeRecords(from: range.lowerBound) { _ in false }
      if range.contains(first) { unreadEnds[slot] = nil }
    }
    history.readAhead()
    deliver(.success(ScanBatch(shard: shards[slot].index, chunk: chunk, range: range)))
  }

  func trimmed(_ slot: Int, _ earliest: Offset) {
    guard let history else { return }
    let start = history.scan.offsets[slot]
    let end = max(start, min(earliest, history.scan.stops[slot]))
    unreadEnds[slot] = nil
    trimmedCount += end.distance(from: start)
    history.scan.move(slot, to: end)
  }
}
