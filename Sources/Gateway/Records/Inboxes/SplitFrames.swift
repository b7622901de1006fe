// Packs the events of a request to an inbox into frames.
import GatewayCore
import NIOCore
import Wire

/// One event, ready to be added to a frame.
struct InboxRecord {
  let value: ByteBuffer
  let parts: RecordParts
  let key: String?
  let extras: FrameExtras

  var byteCount: Int { value.readableBytes + parts.byteCount }

  fileprivate func add(to partitioner: inout RecordPartitioner) throws(Problem) {
    try value.withUnsafeReadableBytes { bytes throws(Problem) in try partitioner.add(bytes, parts) }
  }
}

extension AppendTarget {
  /// Builds a batch with one frame.
  func batch(of record: InboxRecord) throws(Problem) -> AppendBatch {
    let batch = try batch(
      key: record.key, extras: record.extras, bytesHint: record.byteCount, record.add)
    // A retry has the same record key and so reaches the same shard. No claim across shards is needed.
    return AppendBatch(
      drafts: batch.drafts, condition: batch.condition, keyToClaim: nil, producerToOrder: nil)
  }
}

/// A frame has one delivery ID, so events that are deduplicated get a frame each. Other events share frames, which
/// makes a backlog of log lines about as cheap as an append.
///
/// Invariant: `frames`, followed by `pending`, has the events of each shard in the order of the request.
struct SplitFrames {
  /// Each record repeats the request's headers. Together, the records can be this many times as large as the largest
  /// body.
  private static let growthMax = 8
  /// Limits the memory and the number of commits that one request needs.
  private static let separateEventsMax = 100_000
  /// Far below the smallest frame limit of a log, even with the overhead of each record.
  private static let sharedBytesMax = 512 << 10
  private static let sharedEventsMax = 8192

  private let target: AppendTarget
  private let deduplicates: Bool
  private var frames: [SplitAppend.Frame] = []
  private var pending: [InboxRecord] = []
  private var pendingBytes = 0
  private var flushedCount = 0
  private var totalBytes = 0
  private(set) var eventCount = 0

  init(_ target: AppendTarget, deduplicates: Bool) {
    (self.target, self.deduplicates) = (target, deduplicates)
  }

  /// - Throws: If the record or the request exceeds a limit.
  mutating func add(_ record: InboxRecord) throws(Problem) {
    try checkLimits(adding: record)
    totalBytes += record.byteCount
    eventCount += 1
    if deduplicates {
      let (shard, draft) = try Self.locating(eventCount - 1) { () throws(Problem) in
        try target.batch(of: record).drafts[0]
      }
      let sequence = record.key.map { SplitAppend.Frame.Sequence.key($0) }
      return frames.append(SplitAppend.Frame(shard: shard, draft: draft, sequence: sequence))
    }
    if pendingBytes + record.byteCount > Self.sharedBytesMax
      || pending.count == Self.sharedEventsMax
    {
      try flush()
    }
    pending.append(record)
    pendingBytes += record.byteCount
  }

  mutating func finish() throws(Problem) -> [SplitAppend.Frame] {
    try flush()
    return frames
  }

  private func checkLimits(adding record: InboxRecord) throws(Problem) {
    let limits = target.limits
    guard eventCount < limits.batchRecordsMax else { throw Problem(batchOver: limits) }
    guard record.byteCount <= limits.recordBytesMax else {
      throw Problem(
        recordOver: limits, bytes: record.byteCount, facts: [("record", .number(eventCount))])
    }
    guard !deduplicates || eventCount < Self.separateEventsMax else {
      throw Problem(
        .batchTooLarge,
        "A request can contain at most \(Self.separateEventsMax) events if they have delivery IDs. "
          + "Split it into smaller batches.",
        facts: Problem.limit("deduplicated_events_max", Self.separateEventsMax))
    }
    let bytesMax = Self.growthMax * limits.bodyBytesMax
    guard totalBytes + record.byteCount <= bytesMax else {
      throw Problem(
        .bodyTooLarge,
        "With their headers, the events exceed \(bytesMax) bytes. Send fewer events per request, "
          + "or raise --body-bytes-max.")
    }
  }

  private static func locating<Value>(_ index: Int, _ body: () throws(Problem) -> Value)
    throws(Problem) -> Value
  {
    do { return try body() } catch { throw AppendBody.Location.record(index).locating(error) }
  }

  private mutating func flush() throws(Problem) {
    if pending.isEmpty { return }
    let batch = try target.batch(bytesHint: pendingBytes) { partitioner throws(Problem) in
      for (index, record) in zip(flushedCount..., pending) {
        try Self.locating(index) { () throws(Problem) in try record.add(to: &partitioner) }
      }
    }
    for (shard, draft) in batch.drafts {
      frames.append(SplitAppend.Frame(shard: shard, draft: draft, sequence: .shard(shard.index)))
    }
    flushedCount += pending.count
    pending.removeAll(keepingCapacity: true)
    pendingBytes = 0
  }
}
