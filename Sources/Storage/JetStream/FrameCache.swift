// A least-recently-used cache of the frames of replicated shards.
import NIOCore
import Wire

struct FrameCache {
  /// Consecutive messages of one shard, with contiguous offsets.
  struct Run: Sendable {
    /// The records of each message. No element is empty.
    var messages: [FrameChunk]
    /// The sequence number of the message after the run.
    var next: UInt64
    fileprivate var bytes: Int
    fileprivate var lastUse: UInt64 = 0

    init(_ messages: [FrameChunk], next: UInt64) {
      self.messages = messages
      self.next = next
      bytes = messages.reduce(0) { $0 + $1.byteCount }
    }

    var start: Offset { messages[0].start }
    var end: Offset { messages[messages.count - 1].end }
  }

  let bytesMax: Int
  /// `append` starts a new run at this size, so that the cache can evict in small units.
  private static let growingBytesMax = 1 << 20
  private var runs: [ShardID: [Run]] = [:]
  private var uses: UInt64 = 0
  private(set) var byteCount = 0

  init(bytesMax: Int) { self.bytesMax = bytesMax }

  mutating func insert(_ run: Run, of shard: ShardID) {
    uses += 1
    var run = run
    run.lastUse = uses
    byteCount += run.bytes
    runs[shard, default: []].append(run)
    evict()
  }

  /// Adds a newly written message, and extends the shard's last run if it is contiguous.
  mutating func append(_ message: FrameChunk, at sequence: UInt64, of shard: ShardID) {
    guard let last = runs[shard]?.indices.last, runs[shard]![last].end == message.start,
      runs[shard]![last].bytes + message.byteCount <= Self.growingBytesMax
    else { return insert(Run([message], next: sequence + 1), of: shard) }
    uses += 1
    runs[shard]![last].messages.append(message)
    runs[shard]![last].next = sequence + 1
    runs[shard]![last].bytes += message.byteCount
    runs[shard]![last].lastUse = uses
    byteCount += message.byteCount
    evict()
  }

  mutating func drop(_ shard: ShardID) {
    byteCount -= runs.removeValue(forKey: shard)?.reduce(0) { $0 + $1.bytes } ?? 0
  }

  /// Never evicts the newest run, however large it is, because a reader is waiting for it.
  private mutating func evict() {
    guard byteCount > bytesMax else { return }
    let candidates = runs.flatMap { shard, runs in runs.map { (shard: shard, use: $0.lastUse) } }
    // Evicting a share of many small runs at once amortizes the cost of sorting them.
    for (count, oldest) in candidates.sorted(by: { $0.use < $1.use }).enumerated() {
      guard oldest.use < uses, byteCount > bytesMax || count < candidates.count / 16 else { return }
      let index = runs[oldest.shard]!.firstIndex { $0.lastUse == oldest.use }!
      byteCount -= runs[oldest.shard]!.remove(at: index).bytes
      if runs[oldest.shard]!.isEmpty { runs[oldest.shard] = nil }
    }
  }

  /// Returns frames starting with the one that contains `offset`, and the range of their run, or nil on a miss.
  mutating func chunk(
    _ shard: ShardID, from offset: Offset, bytesMax: Int
  ) -> (chunk: FrameChunk, run: Range<Offset>, next: UInt64)? {
    guard let runIndex = indexOfRun(containing: offset, in: shard) else { return nil }
    uses += 1
    runs[shard]![runIndex].lastUse = uses
    let run = runs[shard]![runIndex]
    var index = run.messages.partitionIndex { $0.end > offset }
    var chunk = run.messages[index].part(from: offset, bytesMax: bytesMax)
    while chunk.end == run.messages[index].end, index + 1 < run.messages.count,
      chunk.byteCount + run.messages[index + 1].byteCount <= bytesMax
    {
      index += 1
      chunk.append(run.messages[index])
    }
    return (chunk, run.start..<run.end, run.next)
  }

  func has(_ offset: Offset, of shard: ShardID) -> Bool {
    indexOfRun(containing: offset, in: shard) != nil
  }

  /// The closest end of a run at or before `offset`, and the sequence number at which a fetch continues from there.
  func end(before offset: Offset, of shard: ShardID) -> (offset: Offset, next: UInt64)? {
    let runs = (runs[shard] ?? []).filter { $0.end <= offset }
    return runs.max { $0.end < $1.end }.map { ($0.end, $0.next) }
  }

  private func indexOfRun(containing offset: Offset, in shard: ShardID) -> Int? {
    runs[shard]?.lastIndex { $0.start <= offset && offset < $0.end }
  }
}
