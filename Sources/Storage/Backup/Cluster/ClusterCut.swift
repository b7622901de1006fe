// Finds the state that a cluster's catalog and all of its logs had at one instant.
import Wire

/// A restored cut is what the cluster would have found if all of its nodes had crashed at that instant.
struct ClusterCut {
  typealias Ends = [ReplicatedLogName: UInt64]
  /// The last sequence number of each log.
  var ends: Ends
  var catalog: [String: [MetaRecord]]
  var time: Timestamp
}

/// Sequence numbers only grow, so two equal surveys prove that no log changed between them. The pause of appends only
/// makes that likely, and a node that ignores it cannot cause a wrong cut. Blocks.
struct CutFinder {
  /// Longer than NATS needs to replace a leader.
  private static let maxWait = Duration.seconds(30)
  private static let registry = ReplicatedLogName("made")

  let logs: any MeasurableLogs
  let meta: any MetaStore
  let buckets: [String]
  let lease: BackupLease
  let time: any TimeSource
  let executor: any Executor

  func find() throws(BackupFailure) -> ClusterCut {
    let deadline = time.monotonic + Self.maxWait
    while true {
      do throws(BackupFailure) {
        return try attempt()
      } catch {
        guard time.monotonic < deadline else { throw error }
        let _: Void = try lease.wait { reply in executor.schedule(after: .seconds(2)) { reply(()) }
        }
      }
    }
  }

  private func attempt() throws(BackupFailure) -> ClusterCut {
    // This survey keeps a log without a leader from delaying the appends of the others.
    let start = time.monotonic
    var before = try survey()
    let limit = min(.seconds(1) + (time.monotonic - start) * 4, BackupHold.pauseMax)
    try checkRegistry(covers: before)
    try lease.pauseAppends(for: limit)
    defer { try? lease.pauseAppends(for: .zero) }
    let deadline = time.monotonic + limit
    before = try survey()
    repeat {
      let (catalog, now) = (try readCatalog(), time.now)
      let after = try survey()
      if after == before { return ClusterCut(ends: after, catalog: catalog, time: now) }
      before = after
    } while time.monotonic < deadline
    throw .failed("the nodes did not pause their appends in time. Retry when the load is lower.")
  }

  private func survey() throws(BackupFailure) -> ClusterCut.Ends {
    let (logs, executor) = (logs, executor)
    let names = try lease.wait { logs.names(prefix: "", on: executor, reply: $0) }
      .mapError { BackupFailure.failed("NATS did not list its streams: \($0)") }.get()
      .filter { $0 != JetStreamMeta.log && $0 != JetStreamLogs.healthLog }
    let usages: [Result<LogUsage, ReplicatedLogError>] = try lease.wait { reply in
      gatherInBatches(
        names, on: { _ in executor },
        each: { logs.measure($0, listing: nil, on: executor, reply: $1) }, then: reply)
    }
    var ends = ClusterCut.Ends()
    for (name, usage) in zip(names, usages) where usage.failure != .noLog {
      ends[name] = try usage.mapError { Self.failure(of: name, $0) }.get().lastSequence
    }
    return ends
  }

  private func readCatalog() throws(BackupFailure) -> [String: [MetaRecord]] {
    let (meta, buckets) = (meta, buckets)
    let read: Result<[String: [MetaRecord]], MetaError> = try lease.wait { reply in
      // Reading any entry brings this node's copy of the catalog up to date.
      meta.get(
        BackupHold.bucket, BackupHold.leaseKey, on: lease.executor,
        reply: onSuccess(else: reply) { _ throws(MetaError) in
          var catalog: [String: [MetaRecord]] = [:]
          for bucket in buckets { catalog[bucket] = try meta.list(bucket) }
          reply(.success(catalog))
        })
    }
    return try read.mapError(BackupFailure.init).get()
  }

  /// Until the nodes have rebuilt a lost registry, pooled shards would appear to be empty.
  private func checkRegistry(covers ends: ClusterCut.Ends) throws(BackupFailure) {
    let pools = ends.filter { $0.key.text.hasPrefix(PoolID.prefix) && $0.value > 0 }
    guard !pools.isEmpty else { return }
    let registered = try lease.wait {
      logs.measure(Self.registry, listing: "made.pool.*", on: executor, reply: $0)
    }.mapError { Self.failure(of: Self.registry, $0) }.get().numbers.map { "\(PoolID.prefix)\($0)" }
    guard Set(registered).isSuperset(of: pools.keys.map(\.text)) else {
      throw Self.failure(of: Self.registry, .undecided("it is being rebuilt from the pools"))
    }
  }

  private static func failure(of log: ReplicatedLogName, _ error: ReplicatedLogError)
    -> BackupFailure
  {
    .failed("the log \(log.text) is unavailable: \(error). Check `millrace cluster status`.")
  }
}
