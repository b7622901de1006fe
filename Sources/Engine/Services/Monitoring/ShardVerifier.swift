// Establishes that a cluster node's handles of the shards that it owns have current offsets.
import EngineCore
import Synchronization
import Wire

/// A shard is verified if it is open or was closed while idle, or if it has no log and is therefore empty. A
/// shard without a log is never opened, because that would create a NATS stream for it.
struct ShardVerifier: Sendable {
  private static let concurrentMax = 16

  let engine: Engine
  /// Whether to open a shard that has a log. Otherwise such a shard stays unverified.
  let mayOpen: Bool

  /// Calls `then` once on any thread, when all of `shards` that this node owns were checked or `time` has passed.
  func verify(_ shards: [Shard], within time: Duration, then: @escaping @Sendable () -> Void) {
    guard let cluster = engine.services.cluster else { return then() }
    let placement = cluster.placement
    let pending = shards.filter {
      $0.activity.verifiedPlacement.load(ordering: .relaxed) != placement
        && cluster.home(of: $0) == .here
    }
    guard !pending.isEmpty else { return then() }
    let completion = Completion(then)
    let timer = engine.lanes[0].schedule(after: time) { completion.finish() }
    verify(pending[...], in: placement, completion) {
      timer.cancel()
      completion.finish()
    }
  }

  private func verify(
    _ shards: ArraySlice<Shard>, in placement: UInt64, _ completion: Completion,
    then: @escaping @Sendable () -> Void
  ) {
    guard !shards.isEmpty, !completion.isFinished, !engine.hasStopped else { return then() }
    let batch = shards.prefix(Self.concurrentMax)
    let all = JoinAll<Void>(batch.count) { _ in
      verify(shards.dropFirst(batch.count), in: placement, completion, then: then)
    }
    for (index, shard) in batch.enumerated() {
      shard.executor.execute {
        check(shard) { isVerified in
          shard.activity.verifiedPlacement.store(isVerified ? placement : 0, ordering: .relaxed)
          all.finish(index)
        }
      }
    }
  }

  /// Runs and replies on the shard's executor.
  private func check(_ shard: Shard, reply: @escaping @Sendable (Bool) -> Void) {
    @Sendable func open() {
      guard engine.home(of: shard) == .here else { return reply(false) }
      engine.owner(of: shard).whenOpen { reply($0.failure == nil) }
    }
    if shard.local.value.owner?.isOpen == true { return open() }
    if shard.local.value.owner?.idleSince != nil { return reply(true) }
    engine.services.log.hasLog(shard.id) { hasLog in
      let isOpen = shard.local.value.owner?.isOpen == true
      if isOpen || (hasLog == true && mayOpen) { open() } else { reply(hasLog == false) }
    }
  }

  /// Calls a function at most once.
  fileprivate final class Completion: Sendable {
    private let action: Mutex<(@Sendable () -> Void)?>

    init(_ action: @escaping @Sendable () -> Void) { self.action = Mutex(action) }

    var isFinished: Bool { action.withLock { $0 == nil } }

    func finish() { action.withLock { $0.take() }?() }
  }
}

extension Engine {
  /// Replies on any thread with whether a cluster's shard has no log, so that it is empty and open. Does not open the
  /// shard, and replies false if that is unknown after `time`.
  package func isUnused(
    _ shard: Shard, within time: Duration, reply: @escaping @Sendable (Bool) -> Void
  ) {
    guard shard.tail == .zero else { return reply(false) }
    let isUnused = Atomic(false)
    let completion = ShardVerifier.Completion { reply(isUnused.load(ordering: .acquiring)) }
    let timer = shard.executor.schedule(after: time) { completion.finish() }
    shard.executor.execute { [log = services.log] in
      log.hasLog(shard.id) { hasLog in
        isUnused.store(hasLog == false, ordering: .releasing)
        timer.cancel()
        completion.finish()
      }
    }
  }
}
