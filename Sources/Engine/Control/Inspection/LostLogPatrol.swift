// Finds the shards whose NATS stream is lost, even if no request uses them.
import Wire

/// A round lists the NATS streams once. A shard that this node owns is examined if its stream has disappeared since
/// the previous round, and once after a start if it has none. The problem `pool_missing` covers lost pools.
struct LostLogPatrol: Sendable {
  /// The number of shards without a stream that one round looks up. Most of them are pooled or were never used.
  private static let lookupsMax = 500

  private weak let engine: Engine?
  /// The shards that had a stream, and have not been examined since it disappeared.
  private var known: Set<ShardID> = []
  /// The shards without a stream that need no further lookup.
  private var examined: Set<ShardID> = []

  init(_ engine: Engine) { self.engine = engine }

  /// Runs until the Engine stops. The interval grows by a millisecond for each shard.
  func schedule(shardCount: Int = 0) {
    guard let engine, engine.isClustered, !engine.hasStopped else { return }
    engine.lanes[0].schedule(after: .seconds(10) + .milliseconds(shardCount)) {
      Task {
        var patrol = self
        let count = await patrol.runRound()
        patrol.schedule(shardCount: count)
      }
    }
  }

  /// Returns the number of shards in the cluster.
  private mutating func runRound() async -> Int {
    guard let engine, engine.unready == nil, let pools = engine.pools,
      let index = engine.services.cluster?.shards
    else { return 0 }
    let lane = engine.lanes[0]
    let listed: Set<ShardID>? = await withCheckedContinuation { continuation in
      pools.shards(in: nil) { continuation.resume(returning: $0.map { Set($0) }) }
    }
    // A log is deleted after its catalog entry, so a catalog that is read later lacks every deleted shard.
    let error: CatalogError? = await withCheckedContinuation { continuation in
      engine.catalog.catchUp(on: lane) { continuation.resume(returning: $0) }
    }
    let all = Set(index.sortedIDs(after: nil, through: nil))
    guard let listed, error == nil else { return all.count }
    known = known.union(listed).intersection(all)
    examined = examined.subtracting(known).intersection(all)
    var lookups = 0
    for id in all.subtracting(listed).subtracting(examined) {
      guard let shard = index[id]?.shard, engine.home(of: shard) == .here else { continue }
      if !known.contains(id) {
        guard lookups < Self.lookupsMax else { continue }
        lookups += 1
      }
      do { try await examine(shard, in: engine) } catch { continue }
      known.remove(id)
      examined.insert(id)
    }
    return all.count
  }

  private func examine(_ shard: Shard, in engine: Engine) async throws(ShardCheck.Interruption) {
    let check = ShardCheck(shard, in: engine)
    if !known.contains(shard.id), try await !check.lacksItsLog() { return }
    var damage = try await check.open()
    if damage == nil { damage = try await check.replay() }
    if let damage { engine.shardHealth.record(damage, of: shard) }
  }
}
