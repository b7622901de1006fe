// Moves a shard's records to the bucket: decides when to upload, and evicts the records that are committed there.
import StorageCore
import Wire

/// A tiered shard's settings, and the one thing that the tier needs from its owner.
package struct TierAssignment {
  /// Sends an empty trim, which proves that this node still owns the log. Replies on the shard's executor.
  package typealias Confirm = (@escaping @Sendable (Result<Void, LogError>) -> Void) -> Void

  let stream: String
  let policy: TierPolicy
  /// The shard's share of the stream's retention.
  let retention: Retention
  let confirm: Confirm
  /// Returns whether objects may be merged now.
  let mayMerge: () -> Bool

  package init(
    stream: String, policy: TierPolicy, retention: Retention, confirm: @escaping Confirm,
    mayMerge: @escaping () -> Bool
  ) {
    self.stream = stream
    self.policy = policy
    self.retention = retention
    self.confirm = confirm
    self.mayMerge = mayMerge
  }

  /// Retention removes whole objects, so they are kept small and short enough to exceed its limits only slightly.
  func objectBytesMax(_ options: TierOptions) -> Int {
    min(options.objectBytes, max((retention.bytes ?? .max) / 4, 64 << 10))
  }

  var objectTimeMax: Duration? { retention.age.map { $0 / 8 } }
}

/// Confined to the shard's executor. Each step follows from the entry and the log alone, so any owner can continue.
///
/// Invariant: only records before the entry's `end` are evicted.
final class ShardUploader {
  private enum Step {
    /// Creates the entry, or brings it up to date with the log.
    case record
    /// Evicts records, and gives the owner the shard's size.
    case evict(before: Offset)
    case readOldest(Offset)
    case upload(TierEntry)
  }

  var assignment: TierAssignment
  private let shard: TieredShard
  private let objects: ShardObjects
  private var isRunning = false
  private var failures = 0
  private var retryAt: Duration?
  /// The first record that is not uploaded.
  private var oldest: (offset: Offset, time: Timestamp)?
  /// Whether a trim has passed the log's fence since the entry exists. No earlier trim can then be in flight, and every
  /// later owner knows the entry. Otherwise, an upload could bring back records that were trimmed only in the log.
  private var isConfirmed = false

  private var context: TierContext { objects.context }

  /// `TieredStore` breaks the reference cycle when it forgets the shard.
  init(_ shard: TieredShard, _ assignment: TierAssignment) {
    self.shard = shard
    self.assignment = assignment
    objects = shard.objects
  }

  /// Whether `run` has something to do. That needs an open log.
  var hasWork: Bool {
    guard !isRunning, retryAt.map({ $0 <= context.time.monotonic }) ?? true else { return false }
    guard nextStep == nil else { return true }
    context.health.clear(.upload, of: shard.id)
    return false
  }

  /// Takes steps until none is left or one fails.
  func run() {
    guard shard.isOpen, hasWork else { return }
    isRunning = true
    objects.runJob(takeStep) { [self] result in
      isRunning = false
      guard shard.uploader === self else { return }
      if case .failure(let error) = result {
        failures += 1
        retryAt = context.time.monotonic + context.options.backoff.delay(afterFailures: failures)
        return objects.report(error, as: .upload)
      }
      failures = 0
      context.health.clear(.upload, of: shard.id)
      shard.collector.runIfDue { self.run() }
      run()
    }
  }

  private var nextStep: Step? {
    let (local, window, now) = (shard.local, assignment.policy.local, context.time.now)
    guard let entry = objects.entry else {
      return window != nil && local.tail > local.earliest ? .record : nil
    }
    let cut = min(evictable(entry, now: now), local.tail)
    if Invariants.isEnabled {
      precondition(
        cut <= max(entry.end, local.earliest), "records would be evicted before their upload")
    }
    if cut > local.earliest || shard.bytes != shard.reportedBytes || !isConfirmed {
      return .evict(before: cut)
    }
    var recorded = entry
    record(in: &recorded)
    if recorded != entry { return .record }
    guard let window, local.tail > entry.end, !context.options.isReadOnly else { return nil }
    if shard.waitingBytes >= objectBytesMax { return .upload(entry) }
    guard let oldest, oldest.offset == entry.end else { return .readOldest(entry.end) }
    let interval = context.options.uploadDelay(forLocal: window)
    return oldest.time <= now.earlier(by: interval) || oldest.time.isFarAhead(of: now)
      ? .upload(entry) : nil
  }

  private var objectBytesMax: Int { assignment.objectBytesMax(context.options) }

  private func evictable(_ entry: TierEntry, now: Timestamp) -> Offset {
    let start = max(shard.local.earliest, entry.earliest)
    guard let window = assignment.policy.local, let index = objects.current,
      context.evictionPauses.load(ordering: .acquiring) == 0
    else { return start }
    let cut = index.expired(
      Retention(age: window, bytes: nil), from: start, waitingBytes: 0, now: now)
    return min(cut, entry.end, index.gaps.first { $0.upperBound > start }?.lowerBound ?? cut)
  }

  private func record(in entry: inout TierEntry) {
    let local = shard.local
    // A former owner leaves the entry to the node that has appended or evicted since.
    guard entry.end <= local.tail, !context.options.isShared || entry.evicted <= local.earliest
    else { return }
    entry.trim(before: entry.earliest(withLogFrom: local.earliest))
    entry.stores[context.options.storeID] = entry.stores[context.options.storeID] ?? .zero
    entry.evicted = local.earliest
    entry.overlapBytes = local.bytes - shard.waitingBytes
    if let index = objects.current, index.isCurrent(for: entry) {
      (entry.bytes, entry.storedBytes) = index.sizes(from: entry.earliest)
    }
  }

  private func takeStep(_ reply: @escaping Reply<Void>) {
    guard shard.isOpen, let step = nextStep else { return reply(.success(())) }
    switch step {
    case .record:
      let initial = TierEntry(stream: assignment.stream, emptyAt: shard.local.earliest)
      context.table.update(shard.id, initial: initial, on: objects.executor, record) {
        reply($0.map { _ in })
      }
    case .evict(let cut):
      shard.evictBefore = max(shard.evictBefore, cut)
      let confirmed: Reply<Void> = onLocalSuccess(else: reply) { [self] in
        isConfirmed = true
        reply(.success(()))
      }
      assignment.confirm(objects.executor.confine(confirmed))
    case .readOldest(let offset):
      read(from: offset, bytesMax: 1, reply) { [self] chunk in
        chunk.part(from: offset, bytesMax: 1).forEachFrame { header, _ in
          oldest = (offset, header.timestamp)
        }
        reply(.success(()))
      }
    case .upload(let entry): upload(after: entry, reply)
    }
  }

  private func upload(after entry: TierEntry, _ reply: @escaping Reply<Void>) {
    let (tail, appended) = (shard.local.tail, shard.appendedBytes)
    let draft = TierObject(
      store: context.options.storeID, shard: shard.id, base: entry.end, end: entry.end,
      id: context.newObjectID(), previous: entry.head)
    let writer = ObjectWriter(draft, blockBytes: context.options.blockBytes)
    fill(writer, with: entry.end..<tail, reply) { [self] encoded in
      let object = encoded.object
      let committed: Reply<Bool> = onLocalSuccess(else: reply) { [shard] isCommitted in
        // This corrects the estimate, which includes trimmed frames that the log still holds.
        if isCommitted, object.end == tail { shard.waitingBytes = shard.appendedBytes - appended }
        reply(.success(()))
      }
      objects.put(
        object, encoded.body,
        reply: onLocalSuccess(else: reply) {
          self.objects.commit(object, after: entry, reply: committed)
        })
    }
  }

  /// Compresses the records in `offsets` until the object is full.
  private func fill(
    _ writer: ObjectWriter, with offsets: Range<Offset>, _ reply: @escaping Reply<Void>,
    then: @escaping (ObjectWriter.Output) -> Void
  ) {
    let (bytesMax, timeMax) = (objectBytesMax, assignment.objectTimeMax)
    read(from: offsets.lowerBound, bytesMax: 1 << 20, reply) { [self] chunk in
      let resume = objects.executor.confine {
        [self, end = chunk.end] (output: ObjectWriter.Output?) in
        if let output { return then(output) }
        fill(writer, with: end..<offsets.upperBound, reply, then: then)
      }
      context.compressor.execute { [executor = objects.executor] in
        var isFull = false
        chunk.forEachFrame { header, bytes in
          guard !isFull, offsets.overlaps(header.baseOffset..<header.endOffset) else { return }
          isFull = !writer.accepts(header, bytesMax: bytesMax, timeMax: timeMax)
          if !isFull { writer.add(header, bytes) }
        }
        let output = isFull || chunk.end >= offsets.upperBound ? writer.finish() : nil
        executor.execute { resume(output) }
      }
    }
  }

  private func read(
    from: Offset, bytesMax: Int, _ reply: @escaping Reply<Void>,
    then: @escaping (FrameChunk) -> Void
  ) {
    guard shard.isOpen, context.table.isOpen else { return reply(.failure(.gone)) }
    let received = objects.executor.confine { (outcome: ReadOutcome) in
      do throws(LogError) {
        // Without a chunk, the records were trimmed or deleted meanwhile.
        guard let chunk = try outcome.chunk() else { throw .gone }
        then(chunk)
      } catch {
        reply(.failure(error))
      }
    }
    context.inner.read(
      shard.id, from: from, bytesMax: bytesMax, on: objects.executor, reply: received)
  }
}
