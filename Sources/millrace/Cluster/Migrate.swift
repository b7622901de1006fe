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
  @OptionGroup(title: "Pools") var pools: SettingFlags<MigrationPoolSettings>

  func run() async throws {
    let target = try MigrationTarget(to, access, pools)
    let directory = try sourceDirectory()
    do throws(MigrationFailure) {
      let job = try await MigrationJob(directory, to: target)
      Console.output("\(directory): \(job.summary)")
      if dryRun {
        let words = try await job.describeDryRun()
        await job.close()
        return Console.output("\(words) This was a dry run; nothing was copied.\n")
      }
      switch try await job.run(origin: "file:\(directory)", isQuiet: quiet) {
      case (.moved, let total): Console.output("Migration complete and verified: \(total).\n\n")
      case (.wasMoved(let time), _):
        Console.output(
          "The data was already migrated by a run that started at \(RFC3339.text(time)). Nothing "
            + "was changed.\n\n")
      }
      Console.output(
        job.instructions(
          "Do not start the old server again: \(directory) is unchanged and will not receive the "
            + "cluster's writes.", connectorKey: "\(directory)/connector.key"))
      await job.close()
    } catch {
      Console.error("millrace: \(error.reason)\n\(error.remedy)\n")
      throw ExitCode(EXIT_FAILURE)
    }
  }

  private func sourceDirectory() throws(ExitCode) -> String {
    do throws(SettingErrors) {
      if case .file(let directory?) = try Self.location(from) { return directory }
      throw [
        SettingError(
          source: "--from", reason: "the value must be a data directory",
          hint: "Use the format file:/var/lib/millrace.")
      ]
    } catch {
      throw MigrationTarget.report(error)
    }
  }

  private static func location(_ text: String) throws(SettingErrors) -> StoreLocation {
    do throws(Setting.Rejection) {
      return try StoreLocation.read(text)
    } catch {
      throw [SettingError(source: "--from", reason: error.reason, hint: error.hint)]
    }
  }
}

/// The flags that decide which NATS stream each shard is copied to.
enum MigrationPoolSettings: SettingGroup {
  static let settings = ["pools", "pools-max", "pool-shards", "pool-move-bytes"].map(Setting.named)
}

/// The flags that configure the connection to NATS.
enum NATSConnectionSettings: SettingGroup {
  static let settings = ["store-credentials", "store-ca", "store-replicas", "allow-unsynced"]
    .map(Setting.named)
}
