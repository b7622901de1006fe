// Stands between a shard's owner and its local log, and hides the trims that only evict uploaded records.
import StorageCore
import Wire

/// Confined to the shard's executor.
///
/// Invariants: an eviction never takes the log beyond the entry's `end`. A real trim changes the entry before the log.
final class TieredShard: LogClient {
  let id: ShardID
  private let context: TierContext
  private var client: (any LogClient)?
  /// The local log, as of when it was last open on this node.
  private(set) var local: ShardSummary
  private(set) var isOpen = false
  /// Changes whenever the owner stops waiting for the open or trim in progress.
  private var attempt = 0
  /// What the entry's `totalBytes` will be once all records are uploaded.
  private var totalBytes = 0
  /// The size of all frames that were committed on this node.
  private(set) var appendedBytes = 0
  /// The size of the shard that the owner knows.
  private(set) var reportedBytes = 0
  /// The owner's next trim also evicts the records before this offset.
  var evictBefore = Offset.zero

  // A shard that is not tiered has none of these.
  private(set) lazy var objects = ShardObjects(id, context, on: executor)
  private(set) lazy var collector = ObjectCollector(objects)
  private(set) lazy var merger = ObjectMerger(objects)
  private(set) lazy var scrubber = ObjectScrubber(objects)
  var uploader: ShardUploader?

  private var executor: any Executor { context.inner.executor(of: id) }
  private var entry: TierEntry? { context.table[id] }

  init(_ id: ShardID, _ context: TierContext, recovered: ShardSummary?) {
    self.id = id
    self.context = context
    local = recovered ?? ShardSummary(earliest: .zero, tail: .zero, bytes: 0)
  }

  /// The size of the records that are not uploaded. It follows the entry, so it also reflects a commit whose reply was
  /// lost or that a former owner made.
  var waitingBytes: Int {
    get {
      entry.map { local.tail <= $0.end ? 0 : max(0, totalBytes - $0.totalBytes) } ?? totalBytes
    }
    set { totalBytes = newValue + (entry?.totalBytes ?? 0) }
  }

  /// The uncompressed size of both tiers, in which each record counts once.
  var bytes: Int { (entry?.bytes ?? 0) + waitingBytes }

  var retention: Retention { client?.retention ?? Retention(age: nil, bytes: nil) }

  func open(epoch: Epoch, client: any LogClient, reply: @escaping Reply<ShardRecovery>) {
    close()
    self.client = client
    let opened: Reply<ShardRecovery> = onLocalSuccess(else: reply) { [self] recovery in
      attempt += 1
      loadEntry(tail: recovery.summary.tail) { [self, attempt] result in
        guard attempt == self.attempt else { return }
        reply(result.flatMap { finishOpening(recovery) })
      }
    }
    context.inner.open(id, epoch: epoch, client: self, reply: executor.confine(opened))
  }

  private func loadEntry(tail: Offset, reply: @escaping Reply<Void>) {
    if context.options.isShared, tail > .zero {
      context.table.refresh(id, on: executor, reply: reply)
    } else if !context.options.isShared, let entry, entry.end > tail {
      objects.update({ $0.truncate(at: tail) }, reply: { reply($0.map { _ in }) })
    } else {
      reply(.success(()))
    }
  }

  private func finishOpening(_ recovery: ShardRecovery) -> Result<ShardRecovery, LogError> {
    var recovery = recovery
    (local, waitingBytes) = (recovery.summary, recovery.summary.bytes)
    if let entry {
      // A newer owner may have uploaded meanwhile, so a node of a cluster must never truncate the entry.
      guard entry.end <= local.tail else {
        return .failure(
          .lost(
            "the log ends at offset \(local.tail), but the bucket has records up to \(entry.end)"))
      }
      recovery.summary = entry.combined(with: local)
      waitingBytes = entry.waitingBytes(in: local)
    }
    (reportedBytes, isOpen) = (recovery.summary.bytes, true)
    return .success(recovery)
  }

  func release(reply: @escaping @Sendable () -> Void) {
    close()
    let released = executor.confine { [self] (attempt: Int) in
      if attempt == self.attempt { client = nil }
      reply()
    }
    context.inner.release(id) { [attempt] in released(attempt) }
  }

  /// Records that the log is no longer open.
  func close() {
    attempt += 1
    isOpen = false
  }

  func trim(before: Offset, epoch: Epoch) {
    guard let entry, before > entry.earliest(withLogFrom: local.earliest) else {
      return trimLog(before: before, epoch: epoch)
    }
    objects.update { [objects] entry in
      entry.trim(before: before)
      guard let index = objects.current, index.isCurrent(for: entry) else { return }
      (entry.bytes, entry.storedBytes) = index.sizes(from: entry.earliest)
    } reply: { [self, attempt] result in
      guard attempt == self.attempt, context.table.isOpen else { return }
      switch result {
      case .success: trimLog(before: before, epoch: epoch)
      case .failure(let error): (client as? any TrimClient)?.log(id, trimFailed: error)
      }
    }
  }

  private func trimLog(before: Offset, epoch: Epoch) {
    // A former owner can learn of offsets beyond its own tail. The log rejects its trim anyway.
    let hidden = min(max(evictBefore, entry?.earliest ?? .zero, local.earliest), local.tail)
    context.inner.trim(id, before: max(before, hidden), epoch: epoch)
  }

  func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    guard let entry else { return nil }
    return objects.current?.expired(
      policy, from: entry.earliest, waitingBytes: waitingBytes, now: now)
      ?? entry.earliest
  }

  // MARK: Log events

  func log(_ shard: ShardID, committed frames: [Frame]) {
    let bytes = frames.reduce(0) { $1.count > 0 ? $0 + $1.byteCount : $0 }
    local.tail = frames.last?.endOffset ?? local.tail
    local.bytes += bytes
    totalBytes += bytes
    appendedBytes += bytes
    reportedBytes += bytes
    client?.log(shard, committed: frames)
  }

  func log(_ shard: ShardID, undecided error: LogError) {
    switch error {
    case .fenced, .lost, .bucket, .gone: close()
    case .full, .device, .damaged: attempt += 1
    }
    client?.log(shard, undecided: error)
  }

  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
    (local.earliest, local.bytes) = (earliest, bytes)
    waitingBytes = entry == nil ? bytes : min(waitingBytes, bytes)
    reportedBytes = self.bytes
    let earliest = min(entry?.earliest(withLogFrom: earliest) ?? earliest, local.tail)
    client?.log(shard, trimmed: earliest, bytes: reportedBytes)
  }

}
