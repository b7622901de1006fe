// A lane's state for one shard: its durable records, their locations and its queued frames.
import NIOCore
import StorageCore
import Wire

/// The location in the log of a committed frame that is not in a segment yet.
package struct FrameEntry {
  struct Marks: OptionSet {
    let rawValue: UInt32
    static let stamped = Marks(rawValue: 1)
    static let opaque = Marks(rawValue: 2)
  }
  package var base: Offset
  var timestamp: Timestamp
  var address: WALAddress
  package var byteCount: UInt32
  var marks: Marks

  init(
    base: Offset, timestamp: Timestamp, flags: FrameFlags, address: WALAddress, byteCount: Int
  ) {
    self.base = base
    self.timestamp = timestamp
    self.address = address
    self.byteCount = UInt32(byteCount)
    var marks: Marks = []
    if !flags.isDisjoint(with: [.producer, .idempotency]) { marks.insert(.stamped) }
    if flags.contains(.opaque) { marks.insert(.opaque) }
    self.marks = marks
  }

  var addressEnd: WALAddress { address + Int(byteCount) }
}

/// Confined to its lane's executor. An idle shard is cheap, because empty arrays allocate nothing.
package final class ShardLog {
  package let id: ShardID
  var epoch: Epoch
  var client: (any LogClient)?

  // These four values describe only durable frames.
  package var earliest: Offset
  package var tail: Offset
  package var lastTimestamp: Timestamp
  package var writeState: WriteState
  /// Contiguous and sorted by base offset. The last segment may still grow.
  package var segments: [SegmentCheckpoint]
  /// Trimmed segments whose files and rows have yet to be deleted.
  var trimmedSegments: [SegmentCheckpoint] = []
  /// The frames that the running checkpoint is writing. They follow `segments`.
  var flushing: [FrameEntry] = []
  /// The frames for the next checkpoint. They follow `flushing`.
  package var recent: [FrameEntry] = []
  /// Frames that were trimmed before a checkpoint, but whose deduplication metadata must still be stored.
  /// `trimmedFlushing` precedes `flushing`, and `trimmed` precedes `recent`.
  private var trimmedFlushing: [FrameEntry] = []
  private var trimmed: [FrameEntry] = []
  private(set) var segmentBytes: Int
  /// Excludes frames that have been trimmed.
  private(set) var flushingBytes = 0
  private var trimmedOfFlushing = 0
  package private(set) var recentBytes = 0

  // These two values include frames that are not durable yet.
  var stagedTail: Offset
  var stagedTimestamp: Timestamp
  /// The number of staged and in-flight frames, including trims.
  var queued = 0
  /// Why frames were dropped. The client is notified after the outcome of all earlier frames.
  var rejection: LogError?
  /// Jobs to run once no frame is queued and no rejection is pending.
  var whenSettled: [() -> Void] = []
  /// The frames of the group that was just committed, collected for a single call to the client.
  var justCommitted: [Frame] = []
  var wasJustTrimmed = false
  var isTouched = false

  var isDirty = false
  var isRemoved = false
  /// Whether the checkpoint store has deduplication metadata for this shard.
  package var hasStoredStamps: Bool
  /// The policy of the shard's owner, which determines the segment limits.
  var retention = Retention(age: nil, bytes: nil)
  /// How long the records of a tiered shard stay in its segments.
  var evictionMilliseconds: Int64?

  init(_ row: ShardCheckpoint, segments: [SegmentCheckpoint], hasStoredStamps: Bool) {
    id = row.shard
    epoch = row.epoch
    earliest = row.earliest
    tail = row.tail
    lastTimestamp = row.lastTimestamp
    writeState = row.writeState
    stagedTail = row.tail
    stagedTimestamp = row.lastTimestamp
    self.segments = segments
    segmentBytes = segments.reduce(0) { $0 + $1.bytes }
    self.hasStoredStamps = hasStoredStamps
    retireTrimmedSegments()
  }

  /// Creates an empty shard.
  convenience init(new id: ShardID) {
    let row = ShardCheckpoint(
      shard: id, earliest: .zero, tail: .zero, lastTimestamp: Timestamp(milliseconds: .min),
      epoch: Epoch(0))
    self.init(row, segments: [], hasStoredStamps: false)
  }

  /// The size of the retained frames.
  package var bytes: Int { segmentBytes + flushingBytes + recentBytes }

  /// The frames whose deduplication metadata is not in the checkpoint store yet, in offset order.
  package var stamped: [FrameEntry] {
    (trimmedFlushing + flushing + trimmed + recent).filter { $0.marks.contains(.stamped) }
  }

  var summary: ShardSummary {
    var summary = ShardSummary(earliest: earliest, tail: tail, bytes: bytes)
    summary.isClosed = writeState.isClosed
    return summary
  }

  var row: ShardCheckpoint {
    var row = ShardCheckpoint(
      shard: id, earliest: earliest, tail: tail, lastTimestamp: lastTimestamp, epoch: epoch)
    row.writeState = writeState
    return row
  }

  func commitRecords(_ entry: FrameEntry, end: Offset) {
    precondition(entry.base == tail, "shard \(id): frame at \(entry.base), tail \(tail)")
    // A close without records is kept only in the checkpoint, not in a segment.
    guard end > tail else { return }
    recent.append(entry)
    recentBytes += Int(entry.byteCount)
    tail = end
    lastTimestamp = entry.timestamp
  }

  func commitTrim(before: Offset) {
    guard before > earliest else { return }
    earliest = before
    retireTrimmedSegments()
    discountTrimmedFlushing()
    dropTrimmedEntries()
  }

  /// The running checkpoint still writes these frames, but they stop counting towards the shard's size at once.
  private func discountTrimmedFlushing() {
    while trimmedOfFlushing < flushing.count {
      let next = trimmedOfFlushing + 1
      let end = next < flushing.count ? flushing[next].base : recent.first?.base ?? tail
      guard end <= earliest else { return }
      flushingBytes -= Int(flushing[trimmedOfFlushing].byteCount)
      trimmedOfFlushing = next
    }
  }

  /// Resets the staged state to the durable tail.
  func resetStaged() {
    queued = 0
    stagedTail = tail
    stagedTimestamp = lastTimestamp
  }

  /// Moves the recent frames to `flushing`, and returns the shard's part of the checkpoint plan.
  func beginFlush(_ options: StoreOptions) -> CheckpointPlan.Shard {
    precondition(flushing.isEmpty, "shard \(id): one checkpoint at a time")
    swap(&flushing, &recent)
    swap(&flushingBytes, &recentBytes)
    swap(&trimmedFlushing, &trimmed)
    trimmedOfFlushing = 0
    let limits = retention.segmentLimits(options)
    return CheckpointPlan.Shard(
      row: row, open: segments.last.flatMap { $0.isLost ? nil : $0 },
      lost: segments.first.flatMap { $0.isLost ? $0 : nil },
      trimmed: trimmedFlushing, entries: flushing, removed: trimmedSegments,
      segmentBytesMax: limits.bytes, segmentMillisecondsMax: limits.milliseconds,
      evictedSegmentMillisecondsMax: evictedSegmentMillisecondsMax)
  }

  /// A quarter of the eviction period. It doubles with every 16 segments, so that the number of files grows only
  /// logarithmically while the bucket is down.
  private var evictedSegmentMillisecondsMax: Int64 {
    guard let evictionMilliseconds else { return .max }
    let factor = Int64(1) << min(segments.count / 16, 30)
    let (limit, overflows) = max(evictionMilliseconds / 4, 1).multipliedReportingOverflow(
      by: factor)
    return overflows ? .max : limit
  }

  /// Applies a successful checkpoint, which wrote the segments `written` and deleted the segments `removed`.
  func endFlush(written: [SegmentCheckpoint], removed: [SegmentCheckpoint]) {
    flushing = []
    flushingBytes = 0
    trimmedFlushing = []
    trimmedSegments.removeAll { old in removed.contains { $0.baseOffset == old.baseOffset } }
    for segment in written {
      // A trim may have marked a segment for deletion while this checkpoint was adding live records to it.
      trimmedSegments.removeAll { $0.baseOffset == segment.baseOffset }
      if let last = segments.last, last.baseOffset == segment.baseOffset {
        segmentBytes -= last.bytes
        segments.removeLast()
      }
      segments.append(segment)
      segmentBytes += segment.bytes
    }
    retireTrimmedSegments()
  }

  func undoFlush() {
    recent = flushing + recent
    recentBytes += flushing.reduce(0) { $0 + Int($1.byteCount) }
    flushing = []
    flushingBytes = 0
    let later = trimmed
    trimmed = trimmedFlushing
    trimmedFlushing = []
    dropTrimmedEntries()
    trimmed += later
  }

  private func retireTrimmedSegments() {
    let count = segments.prefix { $0.endOffset <= earliest }.count
    guard count > 0 else { return }
    trimmedSegments += segments[..<count]
    segmentBytes -= segments[..<count].reduce(0) { $0 + $1.bytes }
    segments.removeFirst(count)
  }

  /// Drops the recent frames that end at or before `earliest`, and keeps those with deduplication metadata aside.
  private func dropTrimmedEntries() {
    var count = 0
    while count < recent.count {
      let entryEnd = count + 1 < recent.count ? recent[count + 1].base : tail
      guard entryEnd <= earliest else { break }
      recentBytes -= Int(recent[count].byteCount)
      if recent[count].marks.contains(.stamped) { trimmed.append(recent[count]) }
      count += 1
    }
    if count > 0 { recent.removeFirst(count) }
  }

  /// The offset below which `policy` has expired whole segments, or nil.
  func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    retention = policy
    var cut = earliest
    var bytesLeft = bytes
    for segment in segments {
      let isOld =
        policy.age.map { now.milliseconds - segment.lastTimestamp.milliseconds > $0.milliseconds }
        ?? false
      let isSurplus = policy.bytes.map { bytesLeft - segment.bytes >= $0 } ?? false
      bytesLeft -= segment.bytes
      if isOld || isSurplus {
        cut = segment.endOffset
      } else if !segment.lastTimestamp.isFarAhead(of: now) {
        // A segment with future timestamps expires together with the next one.
        break
      }
    }
    return cut > earliest ? cut : nil
  }
}

extension Retention {
  /// Keeps segments small enough that retention, which deletes whole segments, exceeds its limits only slightly.
  package func segmentLimits(_ options: StoreOptions) -> (bytes: Int, milliseconds: Int64) {
    let bytes = bytes.map { max($0 / 4, options.indexEveryBytes) } ?? .max
    let age = age.map { max($0.milliseconds / 8, 1) } ?? .max
    return (min(bytes, options.segmentBytes), age)
  }
}

extension SegmentCheckpoint {
  /// Represents lost records as a segment without a file, which is reported like any other missing segment.
  package init(lost offsets: Range<Offset>, of shard: ShardID, at time: Timestamp) {
    self.init(
      shard: shard, baseOffset: offsets.lowerBound, endOffset: offsets.upperBound, bytes: 1,
      firstTimestamp: time, lastTimestamp: time)
  }

  /// Whether `init(lost:of:at:)` created this segment. No frame is that small.
  var isLost: Bool { bytes == 1 }

  /// Whether a frame can continue this segment. Searches by time require that timestamps never decrease within one.
  package func fits(_ frameBytes: Int, at time: Timestamp, bytesMax: Int, millisecondsMax: Int64)
    -> Bool
  {
    bytes + frameBytes <= bytesMax && time >= lastTimestamp
      && time.milliseconds - firstTimestamp.milliseconds <= millisecondsMax
  }
}
