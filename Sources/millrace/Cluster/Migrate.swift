// `millrace migrate`: copies a single server's data directory into a cluster's store.
import ArgumentParser
import Engine
import Glibc
import Wire

struct Migrate: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    abstract: "Copy all data from a single server's data directory into a cluster's store.",
    discussion: """
      The command copies streams with their records, subscriptions with their acknowledgements, \
      and connectors with their checkpoints. Offsets, timestamps, cursors and producer state are \
      preserved. Stop the server first. Its data directory is not modified. The --to URL must end \
      with a new cluster name, such as /prod. Do not start any node with that URL before the \
      migration.

      You can interrupt or kill the command at any time, and run it again to resume. Nodes cannot \
      start on the target until the migration is complete.

      Exit codes: 0 the migration is complete, or --dry-run found that the cluster's store can \
      hold the data; 1 the migration failed; 64 invalid arguments; 78 invalid settings.

      Examples:
        millrace migrate --from file:/srv/millrace --to nats://nats-1/prod --dry-run
        export MILLRACE_STORE=nats://me:secret@nats-1/prod
        millrace migrate --from file:/srv/millrace
      """)

  @Option(
    help: ArgumentHelp("Data directory of the stopped server.", valueName: "file:DIR"))
  var from: String
  @Option(
    help: ArgumentHelp(
      "URL of the cluster's store, as passed to `serve --store`. Defaults to MILLRACE_STORE.",
      valueName: "nats://HOST:PORT,…/NAME"))
  var to: String?
  @Flag(
    help: "Report what would be copied and whether the cluster's store can hold it. Copy nothing.")
  var dryRun = false
  @Flag(name: .shortAndLong, help: "Do not print progress on standard error.") var quiet = false
  @OptionGroup(title: "NATS connection") var access: SettingFlags<NATSConnectionSettings>

  func run() async throws {
    let (directory, configuration, place) = try settings()
    do throws(MigrationFailure) {
      let job = try await MigrationJob(directory, configuration, place)
      Console.output(job.summary)
      if dryRun {
        let words = try await job.rehearse()
        await job.close()
        return Console.output("\(words) This was a dry run; nothing was copied.\n")
      }
      try await job.run(isQuiet: quiet)
      await job.close()
    } catch {
      Console.error("millrace: \(error.reason)\n\(error.remedy)\n")
      throw ExitCode(EXIT_FAILURE)
    }
  }

  private func settings() throws(ExitCode) -> (String, Configuration, NATSPlace) {
    let names = ([Setting.named("store")] + NATSConnectionSettings.settings).map(\.environmentName)
    let environment = Environment.all.filter { names.contains($0.key) }
    do throws(SettingFaults) {
      var flags = SettingLayer.flags(access.given)
      if let to { flags.texts["store"] = (to, "--to") }
      let configuration = try Configuration(layers: [flags, .environment(environment)])
      guard case .nats(let place) = configuration.storePlace else {
        throw [
          SettingFault(
            place: "--to", reason: "the URL of a cluster's store is required",
            remedy: "Use the format nats://nats-1:4222,nats-2:4222/NAME.")
        ]
      }
      guard case .file(let directory?) = try Self.place(from) else {
        throw [
          SettingFault(
            place: "--from", reason: "the value must be a data directory",
            remedy: "Use the format file:/var/lib/millrace.")
        ]
      }
      return (directory, configuration, place)
    } catch {
      for fault in error.faults { Console.error("millrace: \(fault)\n") }
      throw ExitCode(EX_CONFIG)
    }
  }

  private static func place(_ text: String) throws(SettingFaults) -> StorePlace {
    do throws(Setting.Refusal) {
      return try StorePlace.read(text)
    } catch {
      throw [SettingFault(place: "--from", reason: error.reason, remedy: error.remedy)]
    }
  }
}

/// The flags that configure the connection to NATS.
enum NATSConnectionSettings: SettingGroup {
  static let settings = ["store-credentials", "store-ca", "store-replicas", "allow-unsynced"]
    .map(Setting.named)
}

// MARK: - Progress
//
// Prints a migration's progress every second on a terminal, and every ten seconds otherwise.

/// Writes to standard error until `end()` is called.
final class MigrationReport: Sendable {
  private let migration: Migration
  private let thread = ThreadExecutor(name: "progress")
  private let clock = SystemTime()
  private let begun: Duration
  private let isTerminal = isatty(STDERR_FILENO) == 1
  private let isQuiet: Bool

  init(_ migration: Migration, isQuiet: Bool) {
    self.migration = migration
    self.isQuiet = isQuiet
    begun = clock.monotonic
    if !isQuiet { again() }
  }

  private func again() {
    thread.schedule(after: .seconds(isTerminal ? 1 : 10)) { [self] in
      Console.error(isTerminal ? "\r\u{1b}[K\(line)" : "\(line)\n")
      again()
    }
  }

  func end() {
    thread.stop()
    if !isQuiet, isTerminal { Console.error("\r\u{1b}[K") }
  }

  private var milliseconds: Int { max(1, Int((clock.monotonic - begun) / .milliseconds(1))) }

  private var line: String {
    let (figures, plan) = (migration.progress.figures, migration.plan)
    switch figures.stage {
    case .checking: return "checking: \(figures.shards) of \(plan.shards.count) logs"
    case .finishing: return "writing the catalog"
    case .copying: break
    }
    let rate = figures.written * 1000 / milliseconds
    let left = max(0, plan.bytes - figures.bytes)
    return "\(figures.streams) of \(plan.streams) streams, \(figures.records) of \(plan.records) "
      + "records, \(ByteCount.readable(figures.bytes)) of \(ByteCount.readable(plan.bytes)), "
      + "\(ByteCount.readable(rate))/s"
      + (rate == 0 ? "" : ", \(Self.readable(seconds: left / rate)) left")
  }

  /// A summary such as "1.2 GiB in 34 s (36 MiB/s)".
  var total: String {
    let written = migration.progress.figures.written
    return "\(ByteCount.readable(written)) in \(Self.readable(seconds: milliseconds / 1000)) "
      + "(\(ByteCount.readable(written * 1000 / milliseconds))/s)"
  }

  private static func readable(seconds: Int) -> String {
    switch seconds {
    case ..<120: "\(seconds) s"
    case ..<7200: "\(seconds / 60) min"
    default: "\(seconds / 3600) h \(seconds / 60 % 60) min"
    }
  }
}

// MARK: - Migration job
//
// Owns the directory, connections and threads of a migration, and reports its result.

struct MigrationJob {
  private let directory: String
  private let place: NATSPlace
  private let plan: MigrationPlan
  private let source: Confined<MigrationSource>
  private let logs: JetStreamLogs
  private let replicas: Int
  /// The thread that reads the source, followed by the thread that writes the target.
  private let threads: [ThreadExecutor]

  /// Opens the data directory, then connects to NATS.
  init(
    _ directory: String, _ configuration: Configuration, _ place: NATSPlace
  ) async throws(MigrationFailure) {
    self.directory = directory
    self.place = place
    replicas = configuration.cluster.storeReplicas
    let reading = ThreadExecutor(name: "source")
    threads = [reading, ThreadExecutor(name: "target")]
    let opened = await withCheckedContinuation { continuation in
      reading.execute {
        continuation.resume(
          returning: Result { () throws(MigrationFailure) in
            let source = try MigrationSource(directory)
            return (source.plan, Confined(source, to: reading))
          })
      }
    }
    (plan, source) = try opened.get()
    do throws(JetStreamStartError) {
      logs = try JetStreamLogs.connect(configuration.jetStream(place))
    } catch {
      throw MigrationFailure("--to: \(error)", "See docs/cluster.md for how to set up NATS.")
    }
    for remark in logs.remarks { Console.error("\(remark)\n") }
  }

  func close() async {
    logs.close()
    for thread in threads { thread.stop() }
  }

  var summary: String {
    """
    \(directory): \(plan.records) records, \(ByteCount.readable(plan.bytes)) in \
    \(plan.shards.count) logs; streams: \(plan.streams), subscriptions: \(plan.subscriptions), \
    connectors: \(plan.connectors)

    """
  }

  // MARK: Capacity checks

  private var frameBytesMax: Int { logs.frameBytesMax }

  /// Describes what a migration would do, or throws the error that would stop it.
  func rehearse() async throws(MigrationFailure) -> String {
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
      try checkRoom()
      return "The target is empty and has enough capacity."
    }
    return mark.isFinished
      ? "The data was already migrated by a run that started at \(RFC3339.text(mark.begunAt))."
      : "A run that started at \(RFC3339.text(mark.begunAt)) was interrupted and would be resumed."
  }

  private func checkRoom() throws(MigrationFailure) {
    let complaint = logs.room().complaint(
      bytes: plan.bytes, logs: plan.shards.count, replicas: replicas)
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
        + "be split because they hold a larger record or a connector's unfinished commit:\n"
        + misfits.prefix(10).map { "  \($0.words(plan.names))" }.joined(separator: "\n"),
      "Set max_payload: \(mebibytes)MB in the configuration of every NATS server.")
  }

  // MARK: Copying

  private func makeMigration() async throws(MigrationFailure) -> Migration {
    var random = SystemRandomNumberGenerator()
    let (metaSeed, logSeed) = (random.next(), random.next())
    let (logs, executor) = (logs, threads[1])
    let opened = await withCheckedContinuation { continuation in
      JetStreamMeta.open(logs, on: executor, random: Random(seed: metaSeed)) {
        continuation.resume(returning: $0)
      }
    }
    let meta: JetStreamMeta
    do {
      meta = try opened.get()
    } catch {
      throw MigrationFailure("--to: \(error)", "Check that the NATS servers are healthy.")
    }
    return Migration(
      plan, from: source, to: logs, meta, on: executor, frameBytesMax: frameBytesMax,
      options: MigrationOptions(), time: SystemTime(), random: Random(seed: logSeed))
  }

  func run(isQuiet: Bool) async throws(MigrationFailure) {
    try await checkBatches()
    let migration = try await makeMigration()
    if try await migration.lookAtTarget() == nil { try checkRoom() }
    let report = MigrationReport(migration, isQuiet: isQuiet)
    let outcome: Migration.Outcome
    do {
      outcome = try await migration.run(origin: "file:\(directory) on \(NodeName.ofHost)")
    } catch {
      report.end()
      throw error
    }
    report.end()
    switch outcome {
    case .moved: Console.output("Migration complete and verified: \(report.total).\n\n")
    case .wasMoved(let time):
      Console.output(
        "The data was already migrated by a run that started at \(RFC3339.text(time)). Nothing "
          + "was changed.\n\n")
    }
    Console.output(next)
  }

  /// Instructions for starting the cluster after the migration.
  private var next: String {
    var command = """
        MILLRACE_STORE='\(place.description)' \\
          millrace serve --data /var/lib/millrace-node --node n1 --listen 127.0.0.1:8420
      """
    var remarks = """
      Do not start the old server again: \(directory) is unchanged and will not receive the \
      cluster's writes.
      """
    if place.password != nil { remarks = "Replace the asterisks with the password. " + remarks }
    if plan.connectors > 0 {
      command += " \\\n    --connectors DIR --connector-key PATH"
      remarks += """

        Every node needs the key that encrypts connector configurations. Copy \
        \(directory)/connector.key, or the file that the old server used as --connector-key, to \
        each node.
        """
    }
    return "Start the first node with a new data directory:\n\n\(command)\n\n\(remarks)\n"
  }
}
