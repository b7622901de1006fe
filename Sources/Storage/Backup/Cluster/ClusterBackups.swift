// Takes an online backup of a cluster, in the same format as a single server's (docs/design/tiering.md).
import Glibc
import NIOCore
import Synchronization
import Wire

/// Every node has one. A cluster takes one backup at a time.
package final class ClusterBackups: BackupSource {
  package typealias Planner = @Sendable ([String: [MetaRecord]]) throws -> BackupPlan

  /// The node's log store must use these logs.
  package let logs: GatedLogs
  private let meta: any MetaStore
  private let hold: Confined<BackupHold>
  private let buckets: [String]
  private let plan: Planner
  private let node: String
  private let directory: String
  private let time: any TimeSource
  private let random: Mutex<Random>
  private let writer = ThreadExecutor(name: "backup")
  private let reader = ThreadExecutor(name: "backup-reader")
  private let scratch = Mutex<PosixDisk?>(nil)
  private let running = Mutex<BackupLease?>(nil)

  /// - Parameters:
  ///   - executor: The executor of `meta`.
  ///   - buckets: The parts of the catalog that `plan` receives.
  ///   - directory: The node's data directory.
  package init(
    of logs: any MeasurableLogs, _ meta: any MetaStore, on executor: any Executor,
    buckets: [String], plan: @escaping Planner, node: String, directory: String,
    time: any TimeSource, random: Random
  ) {
    self.logs = GatedLogs(logs)
    self.meta = meta
    self.buckets = buckets
    self.plan = plan
    self.node = node
    self.directory = directory
    self.time = time
    self.random = Mutex(random)
    let hold = Confined(
      BackupHold(self.logs, meta, node: node, time: time, on: executor), to: executor)
    self.hold = hold
    meta.watch(BackupHold.bucket) { _ in executor.execute { hold.value.update() } }
    executor.execute { hold.value.update() }
    if access(scratchPath, F_OK) == 0 { _ = try? clearScratch() }
  }

  /// Stop these after `cancel`.
  package var threads: [ThreadExecutor] { [writer, reader] }

  /// Ends a running backup, because the connections to NATS are about to close.
  package func cancel() { running.withLock { $0 }?.cancel(.stopping) }

  package func begin(lost: @escaping @Sendable (BackupFailure) -> Void) async throws(BackupFailure)
    -> Backup
  {
    let id = random.withLock { $0.next() }
    let lease = BackupLease(meta, hold, node: node, id: id, lost: lost)
    let isFirst = running.withLock { running in
      running = running ?? lease
      return running === lease
    }
    guard isFirst else { throw .isRunning }
    let result: Result<Backup, BackupFailure> = await withCheckedContinuation { continuation in
      writer.execute { [self] in
        do {
          continuation.resume(returning: .success(try start(lease, salt: id)))
        } catch {
          let failure = error as? BackupFailure ?? .failed("\(error)")
          end(lease) { continuation.resume(returning: .failure(failure)) }
        }
      }
    }
    return try result.get()
  }

  private func start(_ lease: BackupLease, salt: UInt64) throws -> Backup {
    try lease.acquire()
    let scratch = try clearScratch()
    let cut = try CutFinder(
      logs: logs, meta: meta, buckets: buckets, lease: lease, time: time, executor: reader
    ).find()
    let shards = FrozenShards(logs, at: cut, time: time, on: reader)
    do {
      let contents = try ClusterContents(
        plan(cut.catalog), from: shards, lease, scratch: scratch, directory: scratchPath,
        connectorKey: readConnectorKey(), salt: salt)
      return Backup(ArchiveWriter(contents, at: cut.time) { _ in }, on: writer) { [self] in
        end(lease, reply: $0)
      }
    } catch {
      shards.close()
      throw error
    }
  }

  private func end(_ lease: BackupLease, reply: @escaping @Sendable () -> Void) {
    // If this fails, the next backup or startup removes the files.
    _ = try? clearScratch()
    lease.release { [self] in
      running.withLock { $0 = nil }
      reply()
    }
  }

  private var scratchPath: String { "\(directory)/backup-scratch" }

  private func clearScratch() throws -> PosixDisk {
    let disk = try scratch.withLock { $0 } ?? PosixDisk(scratchPath, access: .exclusive)
    scratch.withLock { $0 = disk }
    for name in try disk.list("") where name != "lock" { try disk.remove(name) }
    return disk
  }

  /// As on a single server, a key that the operator keeps outside the data directory stays out of the archive.
  private func readConnectorKey() throws -> ByteBuffer? {
    let disk = try PosixDisk(directory, access: .readOnly)
    return try disk.exists("connector.key") ? disk.contents(of: "connector.key") : nil
  }
}
