// The bucket and the tier settings of one simulation, and the check that the tier finishes its work.
import Engine
import Wire

/// Has a generator of its own, so that the other settings of a seed do not depend on tiering.
final class SimTier {
  static let invariant = "the bucket ends up with exactly the retained records"

  let bucket: SimBucket
  private(set) var commits: TierCommits
  private let world: World
  private let commitsUnconditionally: Bool
  private var options = TierOptions(storeID: "original")
  private var random: Random

  init(
    _ world: World, _ injector: FaultInjector, seed: UInt64, bug: PlantedBug? = nil,
    cluster: ClusterSettings? = nil
  ) {
    self.world = world
    bucket = SimBucket(world, injector, bug: bug)
    commits = TierCommits(world)
    commitsUnconditionally = cluster?.bug == .tierCommitUnconditional
    random = Random(seed: seed ^ 0x7469_6572)
    options.isShared = cluster != nil
    options.objectBytes = 1024 << random.below(5)
    options.blockBytes = 256 << random.below(4)
    options.cacheBytes = 8192 << random.below(6)
    options.checkInterval = .milliseconds((options.isShared ? 8 : 2) << random.below(3))
    options.uploadInterval = options.checkInterval * (1 << random.below(4))
    // As in production, the grace period outlasts any request to the bucket.
    options.deleteAfter = .milliseconds(150 << random.below(2))
    options.sweepInterval = .milliseconds(500)
    // With odd seeds, objects are rarely full, so that most of them are merged.
    if seed % 2 == 1 {
      (options.objectBytes, options.uploadInterval) = (32 << 10, options.checkInterval)
    }
    options.mergeSavesMin = seed % 4 == 0 ? 3 : 1
    options.mergeBytesPerSaved = options.objectBytes
  }

  var counts: Counts {
    var sum = bucket.counts
    sum += commits.counts
    return sum
  }

  /// Adds the tier to the store of a process that is starting.
  func open(over inner: any LogStore, meta: any MetaStore, time: SimTime, codec: SimExecutor) throws
    -> any LogStore
  {
    options.seed = random.next()
    let meta = WatchedTierMeta(meta, commits, dropsConditions: commitsUnconditionally)
    return try TieredStore(
      inner: inner, meta: meta, objects: bucket, time: time, options: options, compressor: codec,
      decompressor: codec)
  }

  /// Gives the next process the identity of a store that was restored from a backup.
  func restore() {
    if random.oneIn(2) { options.hasAdopted = { _ in true } }
    options.storeID += "+restored"
    commits = TierCommits(world)
  }

  /// Usually turns tiering on, and sometimes off.
  func drawPolicy(_ fields: inout StreamFields) {
    fields.tierLocal = .set(random.oneIn(6) ? nil : .milliseconds([0, 0, 10, 80][random.below(4)]))
  }

  func changeFaults() { bucket.change(random.oneIn(2) ? BucketFaults() : .draw(&random)) }

  func stopFaults() { bucket.change(BucketFaults()) }

  /// Describes something that the tier has yet to do after the last append, or returns nil.
  func pendingWork(of streams: [StreamModel], in engine: Engine) -> String? {
    for stream in streams {
      guard let handle = engine.stream(named: stream.name), handle.spec.tier?.local != nil else {
        continue
      }
      for shard in stream.shards {
        // A shard needs no entry if all of its records were trimmed before the first upload.
        let trimmed = max(shard.trimRequested, handle.shards[shard.index].earliest)
        let evicted = engine.tier?.entry(of: shard.id)?.evicted ?? trimmed
        if evicted < shard.durableTail { return "\(shard.label) is still local from \(evicted)" }
      }
    }
    return unneededObject(in: engine).map { "\($0.name) is not deleted" }
      ?? engine.tier?.failures.first.map { "a failure is still listed: \($0)" }
  }

  private func unneededObject(in engine: Engine) -> TierObject? {
    var ends: [ShardID: Offset] = [:]
    return bucket.names.map { TierObject(name: $0)! }.first { object in
      guard let entry = engine.tier?.entry(of: object.shard),
        engine.stream(named: entry.stream)?.shards.contains(where: { $0.id == object.shard })
          == true
      else { return true }
      let previousEnd = ends.updateValue(object.end, forKey: object.shard) ?? .zero
      return object.base < previousEnd || object.end <= entry.earliest || object.end > entry.end
    }
  }
}
