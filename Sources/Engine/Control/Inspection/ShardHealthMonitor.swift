// Keeps the list of a node's shards that cannot be opened or read.
import Synchronization
import Wire

/// Thread-safe. A failed request only makes a shard a suspect. The shard is listed if a `ShardCheck` fails too, while
/// this node owns it and the store accepts writes, and stays listed until that check succeeds.
package final class ShardHealthMonitor: Sendable {
  package struct Finding: Sendable {
    package let shard: Shard
    package var damage: ShardDamage
    package let since: Timestamp
    fileprivate var checkedAt: Duration
  }

  /// Opening a log does not prove that its records are readable, so the two findings are independent.
  private struct Key: Hashable {
    var shard: ShardID
    var isOfRecords: Bool
  }

  private struct Probe: Sendable {
    var shard: Shard
    /// The record to read, or nil to only open the log.
    var offset: Offset?
    var isListed: Bool
  }

  private static let interval = Duration.seconds(1)
  private static let recheckInterval = Duration.seconds(10)

  private let services: OwnerServices
  private let known = Mutex<[Key: Finding]>([:])

  fileprivate init(_ services: OwnerServices) { self.services = services }

  /// Sorted by shard, with a failure to open before unreadable records.
  package var findings: [Finding] {
    known.withLock { Array($0.values) }.filter { !$0.shard.isRemoved }.sorted {
      ($0.shard.id, $0.damage.end) < ($1.shard.id, $1.damage.end)
    }
  }

  /// Keeps the last unreadable range, because a trim removes it last. The tier reports the bucket's failures itself.
  func record(_ damage: ShardDamage, of shard: Shard) {
    guard !damage.isInBucket else { return }
    let key = Key(shard: shard.id, isOfRecords: damage.offsets != nil)
    let isNew = known.withLock { known in
      let earlier = known[key]
      guard damage.end >= earlier?.damage.end ?? .zero else { return false }
      known[key] = Finding(
        shard: shard, damage: damage, since: earlier?.since ?? services.time.now,
        checkedAt: services.time.monotonic)
      return earlier == nil
    }
    guard isNew else { return }
    let name = shard.streamName.map { "shard \(shard.index) of \($0)" } ?? "an internal log"
    services.notice("\(name) (id \(shard.id)) \(damage.predicate)")
  }

  /// Looks for lost logs, and checks suspects and findings, until the Engine stops.
  package func start(in engine: Engine) {
    LostLogPatrol(engine).schedule()
    scheduleProbes(in: engine)
  }

  private func scheduleProbes(in engine: Engine) {
    guard !engine.hasStopped else { return }
    engine.lanes[0].schedule(after: Self.interval) { [self, weak engine] in
      guard let engine else { return }
      gatherInBatches(
        engine.unready == nil ? dueProbes() : [], of: 32, on: { $0.shard.executor },
        each: { [self] probe, reply in Task { reply(await run(probe, in: engine)) } },
        then: { [self] (_: [Void]) in scheduleProbes(in: engine) })
    }
  }

  private func dueProbes() -> [Probe] {
    let (known, now) = (known.withLock { $0 }, services.time.monotonic)
    let suspects = services.suspects.removeAll().compactMap { suspect -> Probe? in
      guard let shard = suspect.shard else { return nil }
      let listed = known[Key(shard: shard.id, isOfRecords: suspect.offset != nil)]
      if let listed, suspect.offset.map({ $0 < listed.damage.end }) ?? true { return nil }
      return Probe(shard: shard, offset: suspect.offset, isListed: false)
    }
    return suspects
      + known.values.filter { now - $0.checkedAt >= Self.recheckInterval }.map {
        Probe(shard: $0.shard, offset: $0.damage.lastOffset, isListed: true)
      }
  }

  private func run(_ probe: Probe, in engine: Engine) async {
    let shard = probe.shard
    guard !shard.isRemoved else { return clear(probe) }
    if case .node = engine.home(of: shard) {
      guard probe.isListed else { return }
      // If this read fails too, the new owner lists the shard.
      shard.executor.execute {
        engine.read(shard, from: probe.offset ?? .zero, bytesMax: 1, on: shard.executor) { _ in }
      }
      return clear(probe)
    }
    let check = ShardCheck(shard, in: engine)
    guard await check.hasLog() else { return clear(probe) }
    do throws(ShardCheck.Interruption) {
      var damage = try await check.open()
      if damage == nil, let offset = probe.offset {
        damage = try await check.probe(offset)
      } else if damage == nil, probe.isListed {
        damage = try await check.replay()
      }
      if let damage { record(damage, of: shard) } else { clear(probe) }
    } catch {
      if !probe.isListed { services.suspects.add(shard, at: probe.offset) }
    }
  }

  private func clear(_ probe: Probe) {
    guard probe.isListed else { return }
    let key = Key(shard: probe.shard.id, isOfRecords: probe.offset != nil)
    known.withLock { if $0[key]?.damage.lastOffset == probe.offset { $0[key] = nil } }
  }
}

extension ShardDamage {
  fileprivate var end: Offset { offsets?.upperBound ?? .zero }
  fileprivate var lastOffset: Offset? { offsets.map { Offset($0.upperBound.rawValue - 1) } }
}

extension Engine {
  package var shardHealth: ShardHealthMonitor { attachments.value { ShardHealthMonitor(services) } }
}
