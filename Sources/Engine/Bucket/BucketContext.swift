// Runs this module's tasks on an `Executor`, so that the simulator controls their order, time and random numbers.
import Engine
import Logging
import Synchronization
import Wire

/// An error for the operator.
package struct BucketFailure: Error, CustomStringConvertible {
  package var reason: String
  package var hint: String
  package var description: String { "\(reason)\n\(hint)" }
}

package final class BucketContext: TaskExecutor {
  let executor: any Executor
  let time: any TimeSource
  let logger: Logger
  private let meta: any MetaStore
  private let generator: Mutex<Random>
  private let hasStopped = Atomic(false)

  /// - Parameter seed: Must differ between processes.
  package init(
    meta: any MetaStore, on executor: any Executor, time: any TimeSource, seed: UInt64,
    logger: Logger
  ) {
    self.meta = meta
    self.executor = executor
    self.time = time
    self.logger = logger
    generator = Mutex(Random(seed: seed))
  }

  var isStopped: Bool { hasStopped.load(ordering: .relaxed) }

  /// Ends the background tasks and their access to the catalog.
  func stop() { hasStopped.store(true, ordering: .relaxed) }

  func nextRandom() -> UInt64 { generator.withLock { $0.next() } }

  // MARK: Tasks

  package func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    executor.execute { job.runSynchronously(on: self.asUnownedTaskExecutor()) }
  }

  package func spawn(_ work: @escaping @Sendable () async -> Void) {
    Task.detached(executorPreference: self) { await work() }
  }

  /// The continuation is unchecked, because a simulated crash drops it.
  func wait<Value: Sendable>(_ start: (@escaping @Sendable (Value) -> Void) -> Void) async -> Value
  {
    await withUnsafeContinuation { continuation in start { continuation.resume(returning: $0) } }
  }

  func sleep(_ delay: Duration) async {
    let _: Bool = await wait { wake in _ = executor.schedule(after: delay) { wake(true) } }
  }

  /// Returns nil if `work` takes longer than `limit`. It then continues in the background.
  func within<Value: Sendable>(_ limit: Duration, _ work: @escaping @Sendable () async -> Value?)
    async -> Value?
  {
    await wait { (reply: @escaping @Sendable (Value?) -> Void) in
      let hasReplied = Atomic(false)
      let finish: @Sendable (Value?) -> Void = {
        if !hasReplied.exchange(true, ordering: .relaxed) { reply($0) }
      }
      executor.schedule(after: limit) { finish(nil) }
      spawn { finish(await work()) }
    }
  }

  // MARK: The catalog

  /// Applies `change` to an entry's value by compare-and-set. It must be idempotent, because a write with an unknown
  /// outcome is retried. Nil stands for an absent entry.
  @discardableResult
  func update(_ bucket: String, _ key: String, _ change: (MetaRecord?) throws -> [UInt8]?)
    async throws -> MetaRecord?
  {
    for _ in 1..<8 {
      do { return try await attemptUpdate(bucket, key, change) } catch is MetaError {}
    }
    return try await attemptUpdate(bucket, key, change)
  }

  private func attemptUpdate(
    _ bucket: String, _ key: String, _ change: (MetaRecord?) throws -> [UInt8]?
  ) async throws -> MetaRecord? {
    let record: MetaRecord? = try await callCatalog {
      meta.get(bucket, key, on: executor, reply: $0)
    }
    let value = try change(record)
    guard value != record?.value else { return record }
    let condition: MetaCondition = record.map { .at($0.revision) } ?? .absent
    guard let value else {
      try await callCatalog { meta.delete(bucket, key, if: condition, on: executor, reply: $0) }
      return nil
    }
    let revision: Revision = try await callCatalog {
      meta.put(bucket, key, value, if: condition, on: executor, reply: $0)
    }
    return MetaRecord(key: key, value: value, revision: revision)
  }

  /// Blocks.
  func entries(of bucket: String) throws -> [MetaRecord] {
    guard !isStopped else { throw MetaError.failed("the server is stopping") }
    return try meta.list(bucket)
  }

  private func callCatalog<Value: Sendable>(
    _ start: (@escaping @Sendable (Result<Value, MetaError>) -> Void) -> Void
  ) async throws -> Value {
    guard !isStopped else { throw MetaError.failed("the server is stopping") }
    return try await wait(start).get()
  }
}
