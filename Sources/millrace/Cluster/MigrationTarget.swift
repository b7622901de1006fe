// The cluster's store that `millrace migrate` or `millrace restore` fills.
import ArgumentParser
import Engine
import Glibc
import Wire

struct MigrationTarget {
  let configuration: Configuration
  let location: NATSLocation

  /// - Parameter url: the value of --to. The default is MILLRACE_STORE.
  init(
    _ url: String?, _ access: SettingFlags<NATSConnectionSettings>,
    _ pools: SettingFlags<MigrationPoolSettings>
  ) throws(ExitCode) {
    let accepted = NATSConnectionSettings.settings + MigrationPoolSettings.settings
    let names = ([Setting.named("store")] + accepted).map(\.environmentName)
    let environment = Environment.all.filter { names.contains($0.key) }
    do throws(SettingErrors) {
      var flags = SettingLayer.flags(access.given + pools.given)
      if let url { flags.texts["store"] = (url, "--to") }
      configuration = try Configuration(layers: [flags, .environment(environment)])
      guard case .nats(let location) = configuration.storeLocation else {
        throw [
          SettingError(
            source: "--to", reason: "the URL of a cluster's store is required",
            hint: "Use the format nats://nats-1:4222,nats-2:4222/NAME.")
        ]
      }
      self.location = location
    } catch {
      throw Self.report(error)
    }
  }

  static func report(_ errors: SettingErrors) -> ExitCode {
    for problem in errors.errors { Console.error("millrace: \(problem)\n") }
    return ExitCode(EX_CONFIG)
  }

  func connect() throws(MigrationFailure) -> JetStreamLogs {
    let logs: JetStreamLogs
    do throws(JetStreamStartError) {
      logs = try JetStreamLogs.connect(configuration.jetStream(location))
    } catch {
      throw MigrationFailure("--to: \(error)", "See docs/cluster.md for how to set up NATS.")
    }
    guard configuration.pools.options.isEnabledInNewCluster, let hazard = logs.poolHazard else {
      return logs
    }
    logs.close()
    throw MigrationFailure(
      "--to: pools cannot be enabled, because \(hazard)",
      "\(JetStreamLogs.poolHazardRemedy), or add --pools manual to continue without pools.")
  }

  static func openCatalog(in logs: JetStreamLogs, on executor: any Executor)
    async throws(MigrationFailure) -> JetStreamMeta
  {
    var random = SystemRandomNumberGenerator()
    let seed = random.next()
    let opened = await withCheckedContinuation { continuation in
      JetStreamMeta.open(logs, on: executor, random: Random(seed: seed)) {
        continuation.resume(returning: $0)
      }
    }
    do {
      return try opened.get()
    } catch {
      throw MigrationFailure("--to: \(error)", "Check that the NATS servers are healthy.")
    }
  }

  /// Throws if the store is unreachable, or if a node has started on it.
  func checkIsUnused() async throws(MigrationFailure) {
    let (logs, thread) = (try connect(), ThreadExecutor(name: "target"))
    defer {
      logs.close()
      thread.stop()
    }
    let meta = try await Self.openCatalog(in: logs, on: thread)
    guard (try? MigrationMark.wasServed(meta)) != false else { return }
    throw MigrationFailure(
      "the target is not empty: a cluster uses it or has used it",
      "Nothing was changed. Choose a cluster NAME that no node has been started with.")
  }
}
