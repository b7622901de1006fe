// Saves the pending erasures of a stream that is being deleted, and completes them in the bucket.
import EngineCore
import StorageTiering
import Wire

extension Engine {
  /// Must succeed before `stream` is deleted. Stores its name, a line feed and its document.
  package func saveErasures(
    of stream: Stream, on executor: any Executor, reply: @escaping Catalog.Reply<Void>
  ) {
    guard let tier, let erasures = stream.erasures, !erasures.isFinished else {
      return reply(.success(()))
    }
    tier.savedErasures.save(
      Array("\(stream.name)\n".utf8) + stream.document.encoded, incarnation: stream.incarnation,
      generation: erasures.generation, on: executor
    ) { result in
      guard let error = result.failure else { return reply(.success(())) }
      reply(.failure(.failed("the pending erasures cannot be saved: \(error)", applied: .no)))
    }
  }
}

extension StoredStream {
  /// Decodes a value of `SavedErasures`. Returns nil if it is corrupt.
  package init?(savedErasures value: [UInt8]) {
    let name = Self.name(inSavedErasures: value)
    try? self.init(name: name, decoding: Array(value.dropFirst(name.utf8.count + 1)))
  }

  fileprivate static func name(inSavedErasures value: [UInt8]) -> String {
    String(decoding: value.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self)
  }
}

/// Confined to `executor`. It takes turns with `DeletedTierSweeper`, so that no object is rewritten after its shard's
/// entry was deleted.
final class DeletedErasureSweeper {
  private struct Work {
    /// The shards that are not finished.
    var shards: [DeletedShardScrubber]
    var failures = 0
    var retryAt = Duration.zero
  }

  private weak var engine: Engine?
  private let tier: TieredStore
  private let executor: any Executor
  private var work: [String: Work] = [:]

  init(_ engine: Engine, _ tier: TieredStore, on executor: any Executor) {
    self.engine = engine
    self.tier = tier
    self.executor = executor
  }

  /// - Parameter saved: Must have been read before the catalog last caught up.
  func sweep(_ saved: [String: [UInt8]], then: @escaping () -> Void) {
    work = work.filter { saved[$0.key] != nil }
    visit(Array(saved)[...], then: then)
  }

  private func visit(_ saved: ArraySlice<(key: String, value: [UInt8])>, then: @escaping () -> Void)
  {
    guard let engine, !engine.hasStopped else { return then() }
    var rest = saved
    while let (key, value) = rest.popFirst() {
      if let retryAt = work[key]?.retryAt, engine.services.time.monotonic < retryAt { continue }
      let name = StoredStream.name(inSavedErasures: value)
      guard let stream = StoredStream(savedErasures: value), let erasures = stream.erasures else {
        report("the catalog entry tiers/\(key) is corrupt", for: key, of: name)
        continue
      }
      guard !engine.mayBeOutdated(stream: name) else { continue }
      let next = { [rest] in self.visit(rest, then: then) }
      if let live = engine.catalog.stream(named: name, incarnation: stream.incarnation) {
        // The deletion has failed, or is still in progress.
        guard live.erasures?.completedThrough ?? 0 >= erasures.generation else { continue }
        return tier.savedErasures.remove(key, on: executor, then: next)
      }
      let task = work[key] ?? Work(shards: scrubbers(of: stream, erasures))
      return scrub(task, from: 0, key: key, name: name, then: next)
    }
    then()
  }

  private func scrubbers(of stream: StoredStream, _ erasures: StreamErasures)
    -> [DeletedShardScrubber]
  {
    let keys = erasures.maskOfAllOffsets(through: erasures.generation)
    return stream.shards.enumerated().map { index, id in
      tier.scrubber(
        ofDeleted: id, mask: erasures.withoutKeptDeletes.mask(ofShard: index), keys: keys,
        on: executor)
    }
  }

  private func scrub(
    _ task: Work, from index: Int, key: String, name: String, then: @escaping () -> Void
  ) {
    guard let engine, !engine.hasStopped else { return then() }
    var task = task
    if task.shards.isEmpty { return tier.savedErasures.remove(key, on: executor, then: then) }
    guard index < task.shards.count else {
      task.failures += 1
      let backoff = Backoff(from: tier.options.checkInterval, upTo: .seconds(30))
      task.retryAt = engine.services.time.monotonic + backoff.delay(afterFailures: task.failures)
      work[key] = task
      return then()
    }
    task.shards[index].scrub { [self] result in
      guard let error = result.failure else {
        task.shards.remove(at: index)
        return scrub(task, from: index, key: key, name: name, then: then)
      }
      report(error.reason, for: key, of: name)
      scrub(task, from: index + 1, key: key, name: name, then: then)
    }
  }

  private func report(_ reason: String, for key: String, of name: String) {
    guard let now = engine?.services.time.now else { return }
    tier.savedErasures.report(reason, for: key, stream: name, now: now)
  }
}
