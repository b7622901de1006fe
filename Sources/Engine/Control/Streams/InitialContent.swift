// Writes the records of a new stream before its catalog entry exists, so that it is never visible without them.
import Synchronization
import Wire

/// The content of one request to create a stream. Each attempt after a conflict in the catalog fills a new shard.
final class InitialContent: Sendable {
  private let drafts: [FrameDraft]
  /// The timestamps of the first frames.
  private let timestamps: [Timestamp]
  private let engine: Engine
  private let executor: any Executor
  private let filled = Mutex<[ShardID]>([])

  init(_ drafts: [FrameDraft], _ timestamps: [Timestamp], engine: Engine, on executor: any Executor)
  {
    precondition(
      drafts.dropLast().allSatisfy { !$0.flags.contains(.closes) }, "a frame follows the close")
    self.drafts = drafts
    self.timestamps = timestamps
    self.engine = engine
    self.executor = executor
  }

  /// Writes the content to the only shard of `document`, and then replies with the document.
  func write(for document: StoredStream, reply: @escaping Catalog.Reply<StoredStream>) {
    guard document.shards.count == 1 else {
      return reply(
        .failure(.invalid(field: "shards", reason: "a stream with initial content has one shard.")))
    }
    guard !engine.replacement.hasHappened else { return reply(.failure(.storeReplaced)) }
    let bytesMax = engine.frameBytesMax
    if let large = drafts.first(where: { $0.byteCount > bytesMax }) {
      return reply(
        .failure(.limit("\(AppendError.tooLarge(bytes: large.byteCount, bytesMax: bytesMax))")))
    }
    fill(document.shards[0]) { error in
      reply(
        error.map { .failure(.failed("the records cannot be stored: \($0)", applied: .no)) }
          ?? .success(document))
    }
  }

  private func fill(_ shard: ShardID, then: @escaping @Sendable (AppendError?) -> Void) {
    filled.withLock { $0.append(shard) }
    let services = engine.services
    services.mailboxes.post(to: services.log.executor(of: shard)) { [self] in
      ShardFiller(shard, drafts, timestamps, services) { [self] result in
        if case .success(let summary) = result { engine.catalog.prefilled.add(summary, of: shard) }
        services.mailboxes.post(to: executor) { then(result.failure) }
      }.start()
    }
  }

  /// Deletes the logs that no entry names. A single server also deletes them at startup, which covers a crash.
  func finish(_ result: Result<Ensured<Stream>, CatalogError>) {
    let services = engine.services
    var unused = filled.withLock { $0 }
    switch result {
    case .success(.created(let stream)):
      unused.removeAll { $0 == stream.shards[0].id }
      services.meters.records.wrappingAdd(drafts.reduce(0) { $0 + $1.count }, ordering: .relaxed)
      if drafts.last?.flags.contains(.closes) == true {
        services.meters.shardsClosed.wrappingAdd(1, ordering: .relaxed)
      }
      if stream.shards[0].tail > .zero {
        let inherited = timestamps.count == drafts.count ? timestamps.last : nil
        stream.shards[0].activity.setLastRecord(at: inherited ?? stream.createdAt)
      }
      services.meters.activity.resized(stream.shards[0])
    // The entry of the last attempt may have been stored.
    case .failure(.failed(_, .maybe)): _ = unused.popLast()
    case .success(.exists), .failure: break
    }
    for shard in unused {
      _ = engine.catalog.prefilled.take(shard)
      services.mailboxes.post(to: services.log.executor(of: shard)) { services.log.remove(shard) }
    }
  }
}

/// Appends frames to a new log and releases it for its owner. Confined to the shard's executor.
private final class ShardFiller: LogClient {
  private static let queuedBytesMax = 4 << 20

  private let shard: ShardID
  private let services: OwnerServices
  private let epoch: Epoch
  private var drafts: ArraySlice<FrameDraft>
  private var timestamps: ArraySlice<Timestamp>
  private var lastTimestamp: Timestamp?
  private var queuedBytes = 0
  /// Includes the queued frames.
  private var summary = ShardSummary(earliest: .zero, tail: .zero, bytes: 0)
  private var reply: (@Sendable (Result<ShardSummary, AppendError>) -> Void)?

  init(
    _ shard: ShardID, _ drafts: [FrameDraft], _ timestamps: [Timestamp], _ services: OwnerServices,
    reply: @escaping @Sendable (Result<ShardSummary, AppendError>) -> Void
  ) {
    self.shard = shard
    self.drafts = drafts[...]
    self.timestamps = timestamps[...]
    self.services = services
    self.reply = reply
    epoch = services.cluster?.epochs.current ?? services.epoch
  }

  func start() {
    let filler = Confined(self, to: services.log.executor(of: shard))
    services.log.open(shard, epoch: epoch, client: self) { result in
      if let error = result.failure { return filler.value.fail(AppendError(error, applied: .no)) }
      guard filler.value.services.log.room(for: filler.value.shard) > 0 else {
        return filler.value.fail(.busy)
      }
      filler.value.queueFrames()
    }
  }

  private func queueFrames() {
    let now = services.time.now
    while queuedBytes < Self.queuedBytesMax, let draft = drafts.popFirst() {
      do { try draft.check() } catch { return fail(.device("\(error)", applied: .no)) }
      // As in `ShardCore`, small clock skew must not make timestamps decrease.
      let current = lastTimestamp.map { $0.isFarAhead(of: now) ? now : max($0, now) } ?? now
      let timestamp = timestamps.popFirst() ?? current
      lastTimestamp = timestamp
      let frame = draft.reopened().seal(
        shard: shard, baseOffset: summary.tail, epoch: epoch, timestamp: timestamp)
      summary.tail = frame.endOffset
      summary.isClosed = frame.flags.contains(.closes)
      if frame.count > 0 { summary.bytes += frame.byteCount }
      queuedBytes += frame.byteCount
      services.log.append(frame)
    }
  }

  private func fail(_ error: AppendError) {
    drafts = []
    reply.take()?(.failure(error))
  }

  func log(_ shard: ShardID, committed frames: [Frame]) {
    queuedBytes -= frames.reduce(0) { $0 + $1.byteCount }
    queueFrames()
    guard queuedBytes == 0, let reply = reply.take() else { return }
    // The store may retain its client, which must not keep the content in memory.
    (drafts, timestamps) = ([], [])
    services.log.release(shard) { [summary] in reply(.success(summary)) }
  }

  func log(_ shard: ShardID, undecided error: LogError) { fail(AppendError(error, applied: .no)) }
  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {}
}
