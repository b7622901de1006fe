// Opens and reads the shards of a cut.
import Wire

/// The methods can be called from any thread, and reply on the store's executor.
final class FrozenShards: LogClient, Sendable {
  private static let readBytes = 1 << 20
  private let store: JetStreamStore
  private let executor: any Executor

  init(
    _ logs: any ReplicatedLogs, at cut: ClusterCut, time: any TimeSource, on executor: any Executor
  ) {
    var options = JetStreamOptions()
    options.historyBytesMax = 16 << 20
    options.fetchBytes = Self.readBytes
    options.pools.dedicatedLogsMax = 0
    self.executor = executor
    // The message IDs never leave this process, so any seed will do.
    store = JetStreamStore(
      FrozenLogs(logs, at: cut.ends), options: options, loops: [executor], readers: [executor],
      time: time, random: Random(seed: 1))
    store.pools.start(PoolPolicy(isEnabled: { false }, isEligible: { _ in true }))
    // A cut without the log `moved` may have lost it.
    store.startRelocations(RelocationPolicy(isEnabled: true))
  }

  typealias Opened = Result<(recovery: ShardRecovery, first: ReadOutcome), LogError>

  /// Also reads the first records, which are all that most shards have.
  func open(_ shard: ShardID, reply: @escaping @Sendable (Opened) -> Void) {
    executor.execute { [self] in
      store.open(
        shard, epoch: Epoch(UInt64(Int64.max)), client: self,
        reply: onSuccess(else: reply) { [self] recovery in
          read(shard, from: recovery.summary.earliest) { reply(.success((recovery, $0))) }
        })
    }
  }

  func read(_ shard: ShardID, from: Offset, reply: @escaping @Sendable (ReadOutcome) -> Void) {
    executor.execute { [self] in
      store.read(shard, from: from, bytesMax: Self.readBytes, on: executor, reply: reply)
    }
  }

  /// Frees the shard's memory. `FrozenLogs` refuses the deletion that the store then attempts.
  func close(_ shard: ShardID) { executor.execute { [store] in store.remove(shard) } }

  func close() { store.close {} }

  // Nothing is appended or trimmed, so these events never occur.
  func log(_ shard: ShardID, committed frames: [Frame]) {}
  func log(_ shard: ShardID, undecided error: LogError) {}
  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {}
}
