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
    ProcessMemory.giveBackLargeBlocks()
    let environment = Environment.all
    let configuration = try settings(environment)
    if options.printConfig {
      Console.output(configuration.fileText)
      return
    }
    let wishes = Signals.wishes()
    let logger = makeLogger(configuration)
    for name in SettingLayer.unknownVariables(environment) {
      let meant = Spelling.nearest(to: name, among: Setting.all.map(\.environmentName))
      logger.warning(
        "\(name) is set but is not a known setting\(meant.map { "; did you mean \($0)?" } ?? "")")
    }
    let server: Server
    do throws(StartFailure) {
      server = try await Server(configuration, logger: logger) { Signals.wishStop() }
    } catch {
      Console.error("millrace: \(error)\n")
      throw ExitCode(error.code)
    }
    let manager = ServiceManager(environment: environment)
    manager.notifyReady()
    greet(configuration, server, logger)
    for await wish in wishes {
      guard wish == .stop else {
        server.reload()
        continue
      }
      manager.notifyStopping()
      logger.notice("stopping: waiting for in-flight requests to finish")
      await server.stop()
      logger.notice("stopped")
      if server.isSuperseded { throw ExitCode(MemberProcess.superseded) }
      return
    }
  }

  /// Returns the effective settings. If any are invalid, prints all errors and throws `EX_CONFIG`.
  private func settings(_ environment: [String: String]) throws(ExitCode) -> Configuration {
    do throws(SettingFaults) {
      var layers = [
        SettingLayer.flags(options.given), SettingLayer.environment(environment),
      ]
      if let path = options.config ?? environment["MILLRACE_CONFIG"] {
        layers.append(try SettingLayer.file(at: path))
      }
      return try Configuration(layers: layers)
    } catch {
      for fault in error.faults { Console.error("millrace: \(fault)\n") }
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
    let place = configuration.storePlace
    let data = place.isCluster ? place.text(data: configuration.data) : configuration.data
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
        Browser:   \(url)/?stream=hello
        Reference: \(url)/docs
        Press Ctrl-C to stop the server.


      """)
  }
}

// MARK: - Serve options
//
// The flags of `millrace serve`; what they mean stands in Settings.

struct ServeOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Configuration file: a JSON object whose keys are the flag names with _ instead of -. [env: \
      MILLRACE_CONFIG]
      """,
      valueName: "PATH"))
  var config: String?

  @Flag(help: "Print the effective settings in the configuration file format and exit.")
  var printConfig = false

  @OptionGroup(title: "Settings") var machine: MachineOptions
  @OptionGroup(title: "JWT authentication settings") var signed: SignedTokenOptions
  @OptionGroup(title: "Cluster settings") var cluster: ClusterOptions

  /// The settings that flags were given for.
  var given: [(setting: String, text: String)] {
    (machine.all + signed.all + cluster.all).compactMap { setting, text in
      text.map { (setting, $0) }
    }
  }
}

/// What every server has.
struct MachineOptions: ParsableArguments {
  @Option(help: .setting("data")) var data: String?
  @Option(help: .setting("listen")) var listen: String?
  @Option(help: .setting("tls-cert")) var tlsCert: String?
  @Option(help: .setting("tls-key")) var tlsKey: String?
  @Option(name: .customLong("tls-client-ca"), help: .setting("tls-client-ca"))
  var tlsClientCA: String?
  @Flag(inversion: .prefixedNo, help: .setting("tls-client-tokens")) var tlsClientTokens: Bool?
  @Option(help: .setting("admin-token-file")) var adminTokenFile: String?
  @Flag(inversion: .prefixedNo, help: .setting("open-metrics")) var openMetrics: Bool?
  @Flag(inversion: .prefixedNo, help: .setting("audit")) var audit: Bool?
  @Flag(inversion: .prefixedNo, help: .setting("insecure")) var insecure: Bool?
  @Flag(inversion: .prefixedNo, help: .setting("truncate-damaged")) var truncateDamaged: Bool?
  @Option(help: .setting("loops")) var loops: String?
  @Option(help: .setting("connections-max")) var connectionsMax: String?
  @Option(help: .setting("record-bytes-max")) var recordBytesMax: String?
  @Option(help: .setting("body-bytes-max")) var bodyBytesMax: String?
  @Option(help: .setting("batch-records-max")) var batchRecordsMax: String?
  @Option(help: .setting("header-bytes-max")) var headerBytesMax: String?
  @Option(help: .setting("streams-max")) var streamsMax: String?
  @Option(help: .setting("shards-max")) var shardsMax: String?
  @Option(help: .setting("subscriptions-max")) var subscriptionsMax: String?
  @Option(help: .setting("idempotency-keys-max")) var idempotencyKeysMax: String?
  @Option(help: .setting("producers-max")) var producersMax: String?
  @Option(help: .setting("cors-origins")) var corsOrigins: String?
  /// May be given several times.
  @Option(parsing: .singleValue, help: .setting("webhook-allow")) var webhookAllow: [String] = []
  @Option(name: .customLong("webhook-ca"), help: .setting("webhook-ca")) var webhookCA: String?
  @Option(help: .setting("connectors")) var connectors: String?
  @Option(help: .setting("connector-key")) var connectorKey: String?
  @Option(help: .setting("heartbeat")) var heartbeat: String?
  @Option(help: .setting("head-timeout")) var headTimeout: String?
  @Option(help: .setting("body-timeout")) var bodyTimeout: String?
  @Option(help: .setting("write-timeout")) var writeTimeout: String?
  @Option(help: .setting("idle-timeout")) var idleTimeout: String?
  @Option(help: .setting("stop-timeout")) var stopTimeout: String?
  @Option(help: .setting("log-level")) var logLevel: String?
  @Option(help: .setting("log-format")) var logFormat: String?

  fileprivate var all: [(String, String?)] {
    [
      ("data", data), ("listen", listen), ("tls-cert", tlsCert), ("tls-key", tlsKey),
      ("tls-client-ca", tlsClientCA), ("admin-token-file", adminTokenFile),
      ("tls-client-tokens", tlsClientTokens.map(String.init)),
      ("open-metrics", openMetrics.map(String.init)), ("audit", audit.map(String.init)),
      ("insecure", insecure.map(String.init)),
      ("truncate-damaged", truncateDamaged.map(String.init)), ("loops", loops),
      ("connections-max", connectionsMax), ("record-bytes-max", recordBytesMax),
      ("body-bytes-max", bodyBytesMax), ("batch-records-max", batchRecordsMax),
      ("header-bytes-max", headerBytesMax), ("streams-max", streamsMax), ("shards-max", shardsMax),
      ("subscriptions-max", subscriptionsMax), ("idempotency-keys-max", idempotencyKeysMax),
      ("producers-max", producersMax), ("cors-origins", corsOrigins),
      ("webhook-allow", webhookAllow.isEmpty ? nil : webhookAllow.joined(separator: ",")),
      ("webhook-ca", webhookCA), ("connectors", connectors), ("connector-key", connectorKey),
      ("heartbeat", heartbeat),
      ("head-timeout", headTimeout), ("body-timeout", bodyTimeout),
      ("write-timeout", writeTimeout), ("idle-timeout", idleTimeout),
      ("stop-timeout", stopTimeout), ("log-level", logLevel), ("log-format", logFormat),
    ]
  }
}

/// Whose signatures let somebody in.
struct SignedTokenOptions: ParsableArguments {
  @Option(help: .setting("jwt-keys")) var jwtKeys: String?
  @Option(name: .customLong("jwt-keys-url"), help: .setting("jwt-keys-url")) var jwtKeysURL: String?
  @Option(help: .setting("jwt-secret")) var jwtSecret: String?
  @Option(help: .setting("jwt-issuer")) var jwtIssuer: String?
  @Option(help: .setting("jwt-audience")) var jwtAudience: String?
  @Option(help: .setting("jwt-scope-claims")) var jwtScopeClaims: String?
  @Option(help: .setting("jwt-scope-map")) var jwtScopeMap: String?
  @Option(help: .setting("jwt-leeway")) var jwtLeeway: String?
  @Flag(
    name: .customLong("jwt-accept-id-tokens"), inversion: .prefixedNo,
    help: .setting("jwt-accept-id-tokens")) var jwtAcceptIDTokens: Bool?
  @Option(help: .setting("jwt-issuers")) var jwtIssuers: String?

  fileprivate var all: [(String, String?)] {
    [
      ("jwt-keys", jwtKeys), ("jwt-keys-url", jwtKeysURL), ("jwt-secret", jwtSecret),
      ("jwt-issuer", jwtIssuer), ("jwt-audience", jwtAudience),
      ("jwt-scope-claims", jwtScopeClaims), ("jwt-scope-map", jwtScopeMap),
      ("jwt-leeway", jwtLeeway), ("jwt-issuers", jwtIssuers),
      ("jwt-accept-id-tokens", jwtAcceptIDTokens.map { String($0) }),
    ]
  }
}

/// What a node needs to be one of several.
struct ClusterOptions: ParsableArguments {
  @Option(help: .setting("store")) var store: String?
  @Option(help: .setting("store-credentials")) var storeCredentials: String?
  @Option(name: .customLong("store-ca"), help: .setting("store-ca")) var storeCA: String?
  @Option(help: .setting("store-replicas")) var storeReplicas: String?
  @Flag(inversion: .prefixedNo, help: .setting("allow-unsynced")) var allowUnsynced: Bool?
  @Option(help: .setting("node")) var node: String?
  @Option(help: .setting("gossip")) var gossip: String?
  @Option(help: .setting("advertise")) var advertise: String?
  /// May be given several times.
  @Option(parsing: .singleValue, help: .setting("join")) var join: [String] = []
  @Option(help: .setting("cluster-key")) var clusterKey: String?
  @Option(help: .setting("zone")) var zone: String?

  fileprivate var all: [(String, String?)] {
    [
      ("store", store), ("store-credentials", storeCredentials), ("store-ca", storeCA),
      ("store-replicas", storeReplicas), ("allow-unsynced", allowUnsynced.map(String.init)),
      ("node", node), ("gossip", gossip), ("advertise", advertise),
      ("join", join.isEmpty ? nil : join.joined(separator: ",")), ("cluster-key", clusterKey),
      ("zone", zone),
    ]
  }
}

extension ArgumentHelp {
  /// A setting's help, with its default and the variable that sets it too.
  static func setting(_ name: String) -> ArgumentHelp {
    let setting = Setting.named(name)
    let shown = setting.show(Configuration())
    let value = shown == .array([]) ? nil : shown.map { $0.asString ?? $0.text() }
    let details = (value.map { "default: \($0); " } ?? "") + "env: \(setting.environmentName)"
    return ArgumentHelp("\(setting.help) [\(details)]", valueName: setting.placeholder)
  }
}
