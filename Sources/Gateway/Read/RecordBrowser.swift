// Reads one page of records from several shards, merged by timestamp, backward or forward from a position.
import DequeModule
import Engine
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
  }

  /// One matching record, or a run of records that the filter rejected.
  private struct Step {
    /// The shard's position after this step.
    var position: Offset
    var timestamp: Timestamp
    var record: ByteBuffer?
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
  private let reply: (Result<Page, Problem>) -> Void
  /// The offset at which each shard ends in the direction of travel.
  private var ends: [Offset]
  /// The steps that follow each shard's position, nearest first.
  private var windows: [Deque<Step>]
  private var page: Page
  private var pageBytes = 0
  private var scannedBytes = 0
  private var hasAdvanced = false

  /// - Parameter start: An offset in each of `shards`, which must not be beyond its tail.
  init(
    _ shards: [Shard], from start: [Offset], isBackward: Bool, filter: RecordFilter, limit: Int,
    _ engine: Engine, on executor: any Executor, reply: @escaping (Result<Page, Problem>) -> Void
  ) {
    self.shards = shards
    self.isBackward = isBackward
    self.filter = filter
    self.limit = limit
    self.engine = engine
    self.executor = executor
    self.reply = reply
    ends = shards.map { isBackward ? $0.earliest : $0.tail }
    windows = Array(repeating: [], count: shards.count)
    page = Page(positions: zip(start, shards).map { max($0, $1.earliest) })
  }

  /// Takes records until the page is complete or a window must be loaded.
  func run() {
    while page.records.count < limit, pageBytes < Self.pageBytesMax {
      if let slot = shards.indices.first(where: { windows[$0].isEmpty && remaining(in: $0) > 0 }) {
        if hasAdvanced, scannedBytes >= Self.scanBytesMax { break }
        return load(slot, count: windowCount(of: slot))
      }
      guard let slot = nearestSlot() else { break }
      take(from: slot)
    }
    // Passing rejected records now saves the next request from scanning them again.
    for slot in shards.indices where windows[slot].first.map({ $0.record == nil }) == true {
      take(from: slot)
    }
    reply(.success(page))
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
    guard let record = step.record else { return }
    page.records.append(record)
    pageBytes += record.readableBytes
  }

  // MARK: Loading

  /// The number of records to load, estimated from the average size of the shard's records.
  private func windowCount(of slot: Int) -> Int {
    let fitting = Self.windowBytes / averageBytes(in: slot)
    let wanted = filter.allowsFrameCopy ? limit - page.records.count : fitting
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
        // The chunk does not reach the position, so try again with only as many records as it had.
        let unread = offsets.upperBound.distance(from: chunk.end)
        return load(slot, count: min(unread, max(1, chunk.end.distance(from: offsets.lowerBound))))
      }
      windows[slot] = steps(in: chunk, offsets, of: shards[slot])
    case .trimmed(let earliest):
      if isBackward { ends[slot] = earliest } else { page.positions[slot] = earliest }
    case .atTail, .beyondTail:
      return reply(
        .failure(
          Problem(.internalError, "The log of shard \(shards[slot].index) ended unexpectedly.")))
    case .failed(let error): return reply(.failure(Problem(error)))
    }
    run()
  }

  /// Returns the steps through `offsets`, nearest first. Their encoded size is limited to about `windowBytes`.
  private func steps(in chunk: FrameChunk, _ offsets: Range<Offset>, of shard: Shard) -> Deque<Step>
  {
    var steps: Deque<Step> = []
    var bytes = 0
    var selection = SelectionCursor(nil)
    var encoder = RecordEncoder(shard: shard.index)
    chunk.forEachRecord(from: offsets.lowerBound) { record in
      guard record.offset < offsets.upperBound else { return false }
      var step = Step(
        position: isBackward ? record.offset : record.offset + 1, timestamp: record.timestamp)
      if filter.verdict(for: record, &selection) == .match {
        var buffer = ByteBuffer()
        encoder.write(record, into: &buffer)
        bytes += buffer.readableBytes
        step.record = buffer
      } else if let last = steps.last, last.record == nil {
        // A run is represented by its farthest record.
        if !isBackward { steps[steps.count - 1] = step }
        return true
      }
      steps.append(step)
      while isBackward, bytes > Self.windowBytes, steps.count > 1 {
        bytes -= steps.removeFirst().record?.readableBytes ?? 0
      }
      return isBackward || bytes <= Self.windowBytes
    }
    return isBackward ? Deque(steps.reversed()) : steps
  }
}
