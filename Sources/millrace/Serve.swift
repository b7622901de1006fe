// `millrace serve`: loads the settings, starts the server, and handles signals until it stops.
import ArgumentParser
import Engine
import Glibc
import Logging
import Wire

struct Serve: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    abstract: "Run the Millrace server.",
    discussion: """
      You can specify each setting as a flag, as a MILLRACE_ environment variable, or in the \
      --config file. Flags override environment variables, which override the file.

      Exit codes: 0 the server stopped normally; 1 the server could not start or failed; 3 a newer \
      process is using this cluster node's name; 64 invalid arguments; 78 invalid settings.
      """)

  @OptionGroup var options: ServeOptions

  func run() async throws {
    ProcessMemory.releaseLargeBlocks()
    let environment = Environment.all
    if environment["MILLRACE_CHECK_INVARIANTS"] == "1" { Invariants.enable() }
    let configuration = try settings(environment)
    if options.printConfig {
      Console.output(configuration.fileText)
      return
    }
    let requests = Signals.requests()
    let logger = makeLogger(configuration)
    for name in SettingLayer.unknownVariables(environment) {
      let meant = Spelling.nearest(to: name, among: Setting.all.map(\.environmentName))
      logger.warning(
        "\(name) is set but is not a known setting\(meant.map { "; did you mean \($0)?" } ?? "")")
    }
    let server: Server
    do throws(StartFailure) {
      server = try await Server(configuration, logger: logger) { Signals.requestStop() }
    } catch {
      Console.error("millrace: \(error)\n")
      throw ExitCode(error.code)
    }
    let manager = ServiceManager(environment: environment)
    manager.notifyReady()
    greet(configuration, server, logger)
    for await request in requests {
      guard request == .stop else {
        server.reload()
        continue
      }
      manager.notifyStopping()
      logger.notice("stopping: waiting for in-flight requests to finish")
      await server.stop()
      logger.notice("stopped")
      if server.isSuperseded { throw ExitCode(MemberProcess.superseded) }
      guard let failure = server.failure else { return }
      Console.error("millrace: \(failure)\n")
      throw ExitCode(failure.code)
    }
  }

  /// Returns the effective settings. If any are invalid, prints all errors and throws `EX_CONFIG`.
  private func settings(_ environment: [String: String]) throws(ExitCode) -> Configuration {
    do throws(SettingErrors) {
      var layers = [
        SettingLayer.flags(options.given), SettingLayer.environment(environment),
      ]
      if let path = options.config ?? environment["MILLRACE_CONFIG"] {
        layers.append(try SettingLayer.file(at: path))
      }
      return try Configuration(layers: layers)
    } catch {
      for problem in error.errors { Console.error("millrace: \(problem)\n") }
      throw ExitCode(EX_CONFIG)
    }
  }

  private func makeLogger(_ configuration: Configuration) -> Logger {
    Logger(label: "millrace") { label in
      LineLogHandler(
        format: configuration.logFormat, clock: SystemTime(), label: label,
        logLevel: configuration.logLevel)
    }
  }

  /// Logs the `listening` event. In the human log format, also prints some commands to try.
  private func greet(_ configuration: Configuration, _ server: Server, _ logger: Logger) {
    let url = server.url
    let location = configuration.storeLocation
    let data = location.isCluster ? location.text(data: configuration.data) : configuration.data
    logger.notice(
      "listening",
      metadata: ["url": "\(url)", "data": "\(data)", "version": "\(Version.number)"])
    guard configuration.logFormat == .human, configuration.logLevel <= .notice else { return }
    let clientFlags = configuration.tlsCert == nil ? "" : " --cacert YOUR-CA.pem"
    Console.error(
      """

        \(Version.text) stores its data in \(data) and listens on \(url)

        Try it:    curl\(clientFlags) -X PUT \(url)/v1/streams/hello
                   curl\(clientFlags) \(url)/v1/streams/hello/records \\
                     -H 'Content-Type: application/json' -d '{"say":"hi"}'
                   curl\(clientFlags) -N '\(url)/v1/streams/hello/records?live=sse'
        Browser:   \(url)/console/streams/hello
        Reference: \(url)/docs
        Press Ctrl-C to stop the server.


      """)
  }
}
