// Owns the directory, connections and threads of a migration, and reports its result.
import Engine
import Wire

struct MigrationJob {
  private let location: NATSLocation
  let plan: MigrationPlan
  private let source: Confined<MigrationSource>
  private let logs: JetStreamLogs
  private let replicas: Int
  private let pools: PoolOptions
  /// The thread that reads the source, followed by the thread that writes the target.
  private let threads: [ThreadExecutor]

  /// Opens the data directory, then connects to NATS.
  /// - Parameter archive: distinguishes the backups of one store, if the directory was restored from one.
  init(
    _ directory: String, to target: MigrationTarget, archive: String = ""
  ) async throws(MigrationFailure) {
    guard !RestoredDirectory.isUnfinished(directory) else {
      throw MigrationFailure(
        "the restore to \(directory) was interrupted", "Run `millrace restore` again.")
    }
    let configuration = target.configuration
    location = target.location
    replicas = configuration.cluster.storeReplicas
    pools = configuration.pools.options
    let reading = ThreadExecutor(name: "source")
    threads = [reading, ThreadExecutor(name: "target")]
    let opened = await withCheckedContinuation { continuation in
      reading.execute {
        continuation.resume(
          returning: Result { () throws(MigrationFailure) in
            let source = try MigrationSource(directory)
            source.identity += archive
            return (source.plan, Confined(source, to: reading))
          })
      }
    }
    (plan, source) = try opened.get()
    logs = try target.connect()
    for remark in logs.remarks { Console.error("\(remark)\n") }
  }

  func close() async {
    logs.close()
    for thread in threads { thread.stop() }
  }

  var summary: String {
    """
    \(plan.records) records, \(ByteCount.readable(plan.bytes)) in \
    \(plan.shards.count) logs; streams: \(plan.streams), subscriptions: \(plan.subscriptions), \
    connectors: \(plan.connectors)\(plan.queries > 0 ? ", queries and views: \(plan.queries)" : "")

    """
  }

  // MARK: Capacity checks

  private var frameBytesMax: Int { logs.frameBytesMax }

  /// Describes what a migration would do, or throws the error that would stop it.
  func describeDryRun() async throws(MigrationFailure) -> String {
    try await checkBatches()
    let logs = logs
    let found = await withCheckedContinuation { continuation in
      logs.names(prefix: "meta", on: threads[1]) { continuation.resume(returning: $0) }
    }
    let names: [ReplicatedLogName]
    do {
      names = try found.get()
    } catch {
      throw MigrationFailure(
        "--to: cannot determine whether the target is empty: \(error)",
        "Check that the NATS servers are healthy, then run this command again.")
    }
    var mark: MigrationMark?
    // Opening the catalog would create it, so skip that for an empty target.
    if !names.isEmpty { mark = try await makeMigration().lookAtTarget() }
    guard let mark else {
      try checkCapacity()
      return "The target is empty and has enough capacity."
    }
    return mark.isFinished
      ? "The data was already migrated by a run that started at \(RFC3339.text(mark.begunAt))."
      : "A run that started at \(RFC3339.text(mark.begunAt)) was interrupted and would be resumed."
  }

  private func checkCapacity() throws(MigrationFailure) {
    let complaint = logs.room().complaint(
      bytes: plan.bytes, logs: plan.logCount(with: pools), replicas: replicas)
    guard let complaint else { return }
    throw MigrationFailure(
      "the data does not fit in the target: \(complaint)",
      "Increase max_file_store or the NATS account limits, or trim streams first.")
  }

  private func checkBatches() async throws(MigrationFailure) {
    let (source, bytesMax) = (source, frameBytesMax)
    let found = await withCheckedContinuation { continuation in
      source.executor.execute {
        continuation.resume(
          returning: Result { () throws(MigrationFailure) in
            try source.value.misfits(above: bytesMax)
          })
      }
    }
    let misfits = try found.get()
    guard let largest = misfits.max(by: { $0.bytes < $1.bytes }) else { return }
    let mebibytes = (largest.bytes >> 20) + 2
    throw MigrationFailure(
      "\(misfits.count) batches exceed the maximum message size of the NATS servers, and cannot "
        + "be split because they hold a larger record or a commit of a connector or query:\n"
        + misfits.prefix(10).map { "  \($0.words(plan.names))" }.joined(separator: "\n"),
      "Set max_payload: \(mebibytes)MB in the configuration of every NATS server.")
  }

  // MARK: Copying

  private func makeMigration() async throws(MigrationFailure) -> Migration {
    var random = SystemRandomNumberGenerator()
    let (logSeed, executor) = (random.next(), threads[1])
    let meta = try await MigrationTarget.openCatalog(in: logs, on: executor)
    var options = MigrationOptions()
    options.pools = pools
    return Migration(
      plan, from: source, to: logs, meta, on: executor, frameBytesMax: frameBytesMax,
      options: options, time: SystemTime(), random: Random(seed: logSeed))
  }

  /// - Returns: also a summary of the amount that was copied.
  func run(origin: String, isQuiet: Bool) async throws(MigrationFailure) -> (
    Migration.Outcome, String
  ) {
    try await checkBatches()
    let migration = try await makeMigration()
    if try await migration.lookAtTarget() == nil { try checkCapacity() }
    let report = MigrationReport(migration, isQuiet: isQuiet)
    defer { report.end() }
    return (try await migration.run(origin: "\(origin) on \(NodeName.ofHost)"), report.total)
  }

  /// Instructions for starting the cluster after the migration.
  func instructions(_ remark: String, connectorKey: String?) -> String {
    var command = """
        MILLRACE_STORE='\(location.description)' \\
          millrace serve --data /var/lib/millrace-node --node n1 --listen 127.0.0.1:8420
      """
    if replicas != Configuration().cluster.storeReplicas {
      command += " --store-replicas \(replicas)"
    }
    var remarks = remark
    if location.password != nil { remarks = "Replace the asterisks with the password. " + remarks }
    if plan.connectors > 0 {
      command += " \\\n    --connectors DIR --connector-key PATH"
      remarks += """

        Every node needs the key that encrypts connector configurations. Copy \
        \(connectorKey.map { "\($0), or " } ?? "")the file that the old server used as \
        --connector-key to each node.
        """
    }
    if plan.hasTier {
      command += " \\\n    --tier-url URL --tier-key-file PATH --tier-take-over"
      remarks += """

        Every node needs the old server's --tier-* settings, because uploaded records stay in the \
        bucket. For a trial, replace --tier-take-over with --rehearse.
        """
    }
    return "Start the first node with a new data directory:\n\n\(command)\n\n\(remarks)\n"
  }
}
