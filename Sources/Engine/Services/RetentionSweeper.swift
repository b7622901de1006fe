// Periodically trims the records that have exceeded their stream's retention.
import EngineCore
import Synchronization
import Wire

/// Each lane has one sweeper for its shards. A sweep covers the streams and then the connector logs.
package struct RetentionSweeper: Sendable {
  /// When the readers of a shard may be asked again, after they have held its default age back.
  private final class Holds: Sendable {
    let ends = Mutex<[ShardID: Duration]>([:])
  }

  /// Asking loads every subscription of the stream, and a reader can stay away for weeks.
  private static let holdTime = Duration.seconds(600)

  private let holds = Holds()
  private weak let engine: Engine?
  private let lane: any Executor

  package init(_ engine: Engine, on lane: any Executor) {
    self.engine = engine
    self.lane = lane
  }

  /// Schedules the next sweep. Sweeps do not overlap, and end when the Engine stops.
  package func schedule() {
    guard let engine else { return }
    let now = engine.services.time.monotonic
    holds.ends.withLock { $0 = $0.filter { $0.value > now } }
    // Sweeping 100,000 streams at every interval would take a twentieth of a core on each node.
    let factor = 1 + engine.catalog.streams.count / 25_000
    lane.schedule(after: engine.settings.retentionInterval * factor) { sweepStreams(after: nil) }
  }

  /// Checks one slice of the streams per job, so that other work on the lane can run in between.
  private func sweepStreams(after name: String?) {
    guard let engine, !engine.hasStopped else { return }
    lane.note("looking for streams with expired records")
    let slice = engine.streams(prefix: "", after: name, limit: engine.settings.retentionSlice)
    let opened = slice.reduce(0) { $0 + trimExpired($1, engine) }
    engine.idempotency.sweep(slice, on: lane)
    guard slice.count == engine.settings.retentionSlice, let last = slice.last else {
      return sweepConnectorLogs(after: nil)
    }
    guard opened > 0 else { return lane.execute { sweepStreams(after: last.name) } }
    // Many idle shards can expire at once, and their takeovers compete with requests.
    lane.schedule(after: .milliseconds(10) * opened) { sweepStreams(after: last.name) }
  }

  private func sweepConnectorLogs(after name: String?) {
    guard let engine, !engine.hasStopped else { return }
    let slice = engine.connectors(prefix: "", after: name, limit: engine.settings.retentionSlice)
    for connector in slice { _ = trimExpired(connector.log, engine) }
    guard slice.count == engine.settings.retentionSlice, let last = slice.last else {
      return schedule()
    }
    lane.execute { sweepConnectorLogs(after: last.name) }
  }

  /// Returns the number of closed shards of a cluster that are being opened for a trim.
  private func trimExpired(_ stream: Stream, _ engine: Engine) -> Int {
    guard stream.spec.retention != Retention(age: nil, bytes: nil),
      !engine.keepsExpiredData(of: stream)
    else { return 0 }
    var opened = 0
    for shard in stream.shards
    where shard.executor === lane && !shard.isRemoved && engine.home(of: shard) == .here {
      guard let due = expired(shard, of: stream, engine),
        due.chosen > shard.earliest || holds.ends.withLock({ $0[shard.id] == nil })
      else { continue }
      let owner = engine.owner(of: shard)
      if engine.isClustered, !owner.isOpen { opened += 1 }
      owner.whenOpen { result in
        // What the store knew of a closed shard may have been outdated.
        guard result.failure == nil, let due = expired(shard, of: stream, engine) else { return }
        engine.findTrimLimit(of: shard, in: stream, on: lane) { limit in
          trim(shard, before: min(due.chosen, limit), engine)
          if min(due.all, limit) > max(due.chosen, shard.earliest) {
            trimUnneeded(shard, of: stream, before: min(due.all, limit), engine)
          }
        }
      }
    }
    return opened
  }

  /// Trims the records before `end` that no subscription, destination, query or view needs.
  private func trimUnneeded(_ shard: Shard, of stream: Stream, before end: Offset, _ engine: Engine)
  {
    let recheckAt = engine.services.time.monotonic + Self.holdTime
    holds.ends.withLock { $0[shard.id] = recheckAt }
    // Another node may have just created a reader.
    engine.refreshCatalog(on: lane) { error in
      guard error == nil else { return }
      PendingWorkCall(engine).askReaders(of: stream, on: lane) { answers in
        let before = answers.reduce(end) { min($0, $1.work.firstNeeded(in: shard)) }
        if before == end { holds.ends.withLock { $0[shard.id] = nil } }
        trim(shard, before: before, engine)
      }
    }
  }

  private func trim(_ shard: Shard, before: Offset, _ engine: Engine) {
    guard before > shard.earliest, !shard.isRemoved, engine.home(of: shard) == .here else { return }
    engine.owner(of: shard).trim(before: before, on: lane) { [lane] result in
      guard case .success(let earliest) = result else { return }
      engine.router?.announceTrim(of: shard, earliest: earliest, on: lane) {}
    }
  }

  /// Returns the end of the expired records, and of those that a request's limits delete even if a reader needs them.
  private func expired(_ shard: Shard, of stream: Stream, _ engine: Engine)
    -> (all: Offset, chosen: Offset)?
  {
    let policy = stream.spec.retention.share(of: stream.shards.count)
    let (log, now) = (engine.services.log, engine.clock.retentionTime(forAge: policy.age))
    var chosen: Offset?
    if stream.hasDefaultAge {
      let size = policy.bytes.map { Retention(age: nil, bytes: $0) }
      chosen = size.flatMap { log.expired(shard.id, policy: $0, now: now) } ?? .zero
    }
    // This call must be the last, because the log sizes its segments by the last policy that it was given.
    guard let all = log.expired(shard.id, policy: policy, now: now), all > shard.earliest else {
      return nil
    }
    return (all, chosen ?? all)
  }
}
