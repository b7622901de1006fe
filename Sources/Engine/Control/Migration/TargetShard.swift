// Writes one shard of the cluster's store during a migration, with a limit on the bytes in flight.
import NIOCore
import Wire

/// Tracks the writes that are not yet durable. Confined to the shard's executor.
private final class ShardIntake: LogClient {
  private let progress: MigrationProgress?
  private var queuedBytes = 0
  private var isTrimming = false
  /// The first write error. After an error, the shard must be reopened.
  private var failure: LogError?
  private var waiter: (bytesMax: Int, resume: () -> Void)?

  init(_ progress: MigrationProgress?) { self.progress = progress }

  func queue(_ frames: [Frame], in log: any LogStore) {
    guard failure == nil else { return }
    for frame in frames {
      queuedBytes += frame.byteCount
      log.append(frame)
    }
  }

  func trim(_ shard: ShardID, before: Offset, epoch: Epoch, in log: any LogStore) {
    guard failure == nil else { return }
    isTrimming = true
    log.trim(shard, before: before, epoch: epoch)
  }

  /// Calls `then` once at most `bytesMax` bytes and no trim are pending, or once a write has failed.
  func wait(bytesMax: Int, then: @escaping (LogError?) -> Void) {
    precondition(waiter == nil, "only one caller may wait at a time")
    waiter = (bytesMax, { [unowned self] in then(failure) })
    check()
  }

  private func check() {
    guard let waiting = waiter else { return }
    guard failure != nil || (queuedBytes <= waiting.bytesMax && !isTrimming) else { return }
    waiter = nil
    waiting.resume()
  }

  func log(_ shard: ShardID, committed frames: [Frame]) {
    let bytes = frames.reduce(0) { $0 + $1.byteCount }
    queuedBytes -= bytes
    progress?.wrote(shard, records: frames.reduce(0) { $0 + $1.count }, bytes: bytes)
    check()
  }

  func log(_ shard: ShardID, undecided error: LogError) {
    failure = failure ?? error
    check()
  }

  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
    isTrimming = false
    check()
  }
}

/// An async/await interface to one shard of a `LogStore`.
struct TargetShard: Sendable {
  let id: ShardID
  let epoch: Epoch
  private let log: any LogStore
  private let intake: Confined<ShardIntake>

  init(_ id: ShardID, epoch: Epoch, in log: any LogStore, _ progress: MigrationProgress?) {
    self.id = id
    self.epoch = epoch
    self.log = log
    intake = Confined(ShardIntake(progress), to: log.executor(of: id))
  }

  private var executor: any Executor { intake.executor }

  func open() async throws(LogError) -> ShardRecovery {
    let result = await withCheckedContinuation { continuation in
      executor.execute {
        log.open(id, epoch: epoch, client: intake.value) { continuation.resume(returning: $0) }
      }
    }
    return try result.get()
  }

  /// Appends `frames`, and returns once at most `bytesMax` bytes are not yet durable.
  func append(_ frames: [Frame], bytesMax: Int) async throws(LogError) {
    try await settle(bytesMax: bytesMax) { intake, log in intake.queue(frames, in: log) }
  }

  /// Raises the earliest offset, and returns once the trim and all earlier appends are durable.
  func trim(before: Offset) async throws(LogError) {
    let (id, epoch) = (id, epoch)
    try await settle(bytesMax: 0) { $0.trim(id, before: before, epoch: epoch, in: $1) }
  }

  /// Returns once all appends are durable.
  func finish() async throws(LogError) { try await settle(bytesMax: 0) { _, _ in } }

  private func settle(
    bytesMax: Int, _ job: @escaping @Sendable (ShardIntake, any LogStore) -> Void
  ) async throws(LogError) {
    let failure = await withCheckedContinuation { continuation in
      executor.execute {
        job(intake.value, log)
        intake.value.wait(bytesMax: bytesMax) { continuation.resume(returning: $0) }
      }
    }
    if let failure { throw failure }
  }

  func read(from offset: Offset, bytesMax: Int) async -> ReadOutcome {
    await withCheckedContinuation { continuation in
      executor.execute {
        log.read(id, from: offset, bytesMax: bytesMax, on: executor) {
          continuation.resume(returning: $0)
        }
      }
    }
  }

  /// Closes the shard and stores the state that its next owner needs.
  func release() async {
    await withCheckedContinuation { continuation in
      executor.execute { log.release(id) { continuation.resume() } }
    }
  }
}
