// Takes a node's periodic samples, and determines which shards count towards its stored bytes.
import EngineCore
import Synchronization
import Wire

/// All shards are visited only for the first sample and after a change of placement. Sampling never opens a shard.
package final class ActivitySampler: Sendable {
  private struct State {
    /// The placement for which all shards were last visited.
    var ownership: Engine.Ownership?
    /// The owned shards whose size is unknown, because they may have a log that is not open.
    var unverified: [Shard] = []
    /// The unverified shards that were not checked for a log yet.
    var unchecked: [Shard] = []
  }
  /// Limits the requests to NATS that one sample causes after a failover.
  private static let checksMax = 1024

  private let engine: Engine
  private let state = Mutex(State())

  /// Starts to track the Engine's activity. Create at most one sampler for an Engine.
  package init(_ engine: Engine) {
    self.engine = engine
    engine.services.meters.activity.start(engine.services.time)
  }

  /// Ends the current interval. Call it every `RecentAppends.interval`, and not on a lane. Returns nil once the Engine
  /// has stopped.
  package func sample() -> ActivitySample? {
    guard !engine.hasStopped else { return nil }
    engine.streamIndex.discardIfOutdated(in: engine)
    return state.withLock { state in
      let ownership = engine.ownership
      if state.ownership != ownership {
        state.ownership = ownership
        state.unverified = recountAll()
        state.unchecked = state.unverified
      }
      state.unverified.removeAll { $0.isRemoved || engine.hasOffsets(of: $0) }
      var sample = engine.services.meters.activity.sample(
        at: engine.services.time.monotonic, ownedBytes: ownedBytes)
      sample.isComplete = state.unverified.isEmpty && ownership.isServing
      state.unchecked.removeAll(where: engine.hasOffsets)
      let batch = Array(state.unchecked.suffix(Self.checksMax))
      state.unchecked.removeLast(batch.count)
      ShardVerifier(engine: engine, mayOpen: false).verify(batch, within: RecentAppends.interval) {}
      return sample
    }
  }

  private func ownedBytes(of shard: Shard) -> Int {
    !shard.isRemoved && engine.hasOffsets(of: shard) ? shard.bytes : 0
  }

  /// Returns the owned shards whose size is unknown.
  private func recountAll() -> [Shard] {
    var unverified: [Shard] = []
    engine.forEachSliceOfStreams { streams in
      let shards = streams.flatMap(\.shards)
      for shard in shards where engine.isClustered {
        if engine.home(of: shard) != .here {
          shard.activity.verifiedPlacement.store(0, ordering: .relaxed)
        } else if !engine.hasOffsets(of: shard) {
          unverified.append(shard)
        }
      }
      engine.services.meters.activity.recount(shards, ownedBytes: ownedBytes)
    }
    return unverified
  }
}

extension Engine {
  /// Changes whenever the owner of a shard may have changed.
  package struct Ownership: Sendable, Equatable {
    var placement: UInt64
    /// False while a cluster node has no quorum, and therefore owns nothing.
    package var isServing: Bool
  }

  package var ownership: Ownership {
    Ownership(
      placement: services.cluster?.placement ?? 0, isServing: services.cluster?.refusal == nil)
  }

  /// Changes whenever a stream, subscription or connector is created, changed or deleted.
  package var catalogVersion: Int { catalog.ledger.version }

  /// The records that this node's subscriptions have delivered since it started, and their approximate size.
  package var delivered: (records: Int, bytes: Int) {
    let meters = services.meters
    return (
      meters.deliveredRecords.load(ordering: .relaxed),
      meters.deliveredBytes.load(ordering: .relaxed)
    )
  }

  /// The store's part of `metrics` and of `warnings`.
  package var storeMetrics: [MetricSample] { services.log.metrics }
  package var storeWarnings: [String] { services.log.warnings }
  package var clockWarnings: [String] { clock.warnings }

  /// Whether this node owns the shard and has learned its offsets and size since it became the owner.
  func hasOffsets(of shard: Shard) -> Bool {
    guard let cluster = services.cluster else { return true }
    return shard.activity.verifiedPlacement.load(ordering: .relaxed) != 0
      && cluster.home(of: shard) == .here
  }
}
