// Declares the server's settings and validates their combinations.
import Gateway
import Glibc
import Logging
import NIOCore
import Wire

/// The value of every setting, in the order in which `--help` lists them. `init()` returns the defaults.
struct Configuration: Sendable, Equatable {
  @Declared(.path("data", "Data directory. Created if it does not exist.", \.data))
  var data: String = "./data"
  @Declared(.address("listen", "Address to listen on. Port 0 selects a free port.", \.listen))
  var listen: ListenAddress = ListenAddress(host: "127.0.0.1", port: 8420)
  @Declared(
    .path(
      "tls-cert",
      "Server certificate chain (PEM). When set, the server accepts only TLS connections.",
      \.tlsCert))
  var tlsCert: String? = nil
  @Declared(.path("tls-key", "Private key (PEM) of the server certificate.", \.tlsKey))
  var tlsKey: String? = nil
  @Declared(
    .path(
      "tls-client-ca", "Require client certificates signed by one of these CAs (PEM).",
      \.tlsClientCA))
  var tlsClientCA: String? = nil
  @Declared(
    .toggle(
      "tls-client-tokens",
      """
      Authenticate a client as the token whose name matches the common name (CN) of its certificate.
      """,
      \.tlsClientTokens))
  var tlsClientTokens: Bool = false
  @Declared(
    .path(
      "admin-token-file",
      "File that contains an admin token with full access. Intended for containers.",
      \.adminTokenFile))
  var adminTokenFile: String? = nil
  @Declared(
    .toggle(
      "create-first-token",
      """
      If the listen address requires authentication and none was ever configured, create the token \
      admin and write its secret to the file admin-token in the data directory.
      """,
      \.createFirstToken))
  var createFirstToken: Bool = false
  @Declared(
    .toggle(
      "open-metrics", "Make /metrics public: serve it without authentication.", \.openMetrics))
  var openMetrics: Bool = false
  @Declared(
    .toggle(
      "audit", "Write the audit log to the stream _audit even when authentication is not enabled.",
      \.audit))
  var audit: Bool = false
  @Declared(
    .toggle(
      "insecure",
      """
      Allow listening on a non-loopback address without authentication. Any client that connects \
      then has full access.
      """,
      \.insecure))
  var insecure: Bool = false
  @Declared(
    .list(
      "allowed-hosts", "NAME,…",
      """
      Host names under which a server without authentication can be reached, besides localhost. \
      Use *.example.com for all subdomains.
      """,
      \.allowedHosts
    ) { name throws(Setting.Rejection) in
      let labels = name.hasPrefix("*.") ? name.dropFirst(2) : name[...]
      if labels.isEmpty || !labels.allSatisfy({ $0.isLetter || $0.isNumber || "-._".contains($0) })
      {
        throw Setting.Rejection(
          reason: "\(name) is not a host name",
          hint: "Use a name without a scheme or port, such as millrace.internal or *.example.com.")
      }
    })
  var allowedHosts: [String] = []
  @Declared(
    .toggle(
      "truncate-damaged",
      """
      If a write-ahead log is corrupt, discard everything after the corruption, log what was lost, \
      and start.
      """,
      \.truncateDamaged))
  var truncateDamaged: Bool = false
  @Declared(
    .toggle(
      "rehearse",
      """
      Try out a restored or copied store: pause its webhooks and connectors, suspend retention \
      and expiry, and change nothing in the bucket.
      """,
      \.rehearse))
  var rehearse: Bool = false
  @Declared(
    .count(
      "loops",
      "Number of event loops. Each has its own write-ahead log. Defaults to one per CPU core.",
      \.loops, in: 1...256))
  var loops: Int? = nil
  @Declared(
    .count(
      "connections-max",
      "Maximum number of concurrent connections. Additional connections are rejected.",
      \.connectionsMax,
      in: 1...1_000_000))
  var connectionsMax: Int = 20_000
  @Declared(
    .bytes(
      "record-bytes-max", "Maximum size of a record, including its key and headers.",
      \.recordBytesMax,
      in: 1...64 << 20))
  var recordBytesMax: Int = 1 << 20
  @Declared(
    .bytes(
      "body-bytes-max", "Maximum size of a request body after decompression.", \.bodyBytesMax,
      in: 1...64 << 20))
  var bodyBytesMax: Int = 25 << 20
  @Declared(
    .count(
      "batch-records-max", "Maximum number of records in one append request.", \.batchRecordsMax,
      in: 1...1_000_000))
  var batchRecordsMax: Int = 500_000
  @Declared(
    .bytes(
      "header-bytes-max", "Maximum total size of the request line and headers.", \.headerBytesMax,
      in: 1 << 10...1 << 20))
  var headerBytesMax: Int = 32 << 10
  @Declared(.count("streams-max", "Maximum number of streams.", \.streamsMax, in: 1...1_000_000))
  var streamsMax: Int = 100_000
  @Declared(
    .count(
      "shards-max", "Maximum number of shards across all streams.", \.shardsMax, in: 1...4_000_000))
  var shardsMax: Int = 200_000
  @Declared(
    .count(
      "short-stream-shards-max",
      """
      Number of shards outside pools above which a cluster rejects new streams with an expiry or \
      content type.
      """,
      \.shortStreamShardsMax, in: 1...4_000_000))
  var shortStreamShardsMax: Int = 3000
  @Declared(
    .count(
      "subscriptions-max", "Maximum number of subscriptions.", \.subscriptionsMax, in: 1...1_000_000
    ))
  var subscriptionsMax: Int = 100_000
  @Declared(
    .count(
      "idempotency-keys-max",
      """
      Maximum number of idempotency keys stored per shard. Each key is kept for at least ten \
      minutes. Defaults to 1000000, plus up to 15000000 that all shards share.
      """,
      \.idempotencyKeysMax, in: 1...100_000_000))
  var idempotencyKeysMax: Int? = nil
  @Declared(
    .count(
      "delivery-ids-max",
      "Maximum number of webhook delivery IDs stored per shard. Each ID is kept for three days.",
      \.deliveryIDsMax, in: 1...100_000_000))
  var deliveryIDsMax: Int = 2_000_000
  @Declared(
    .count(
      "producers-max",
      """
      Maximum number of producers tracked per shard. Each producer is kept for one day after its \
      last request.
      """,
      \.producersMax, in: 1...100_000_000))
  var producersMax: Int = 100_000
  @Declared(
    .list(
      "cors-origins", "ORIGIN,…",
      """
      Origins allowed to make cross-origin (CORS) requests. Use https://*.example.com to allow all \
      subdomains of a domain, or * to allow all origins.
      """,
      \.corsOrigins
    ) { entry throws(Setting.Rejection) in try OriginSetting.check(entry) })
  var corsOrigins: [String] = []
  @Declared(
    .list(
      "webhook-allow", "CIDR,…",
      "Non-public address ranges that webhooks are allowed to connect to.", \.webhookAllow
    ) { range throws(Setting.Rejection) in
      if AddressRange(range) == nil {
        throw Setting.Rejection(
          reason: "\"\(range)\" is not a valid CIDR range",
          hint:
            "Use a network address and a prefix length, such as 10.0.0.0/8 or ::1/128.")
      }
    }.repeatable)
  var webhookAllow: [String] = []
  @Declared(
    .path(
      "webhook-ca", "Additional CA certificates (PEM) to trust for webhooks.", \.webhookCA))
  var webhookCA: String? = nil
  @Declared(
    .value(
      "webhook-proxy", "URL", "HTTP proxy for webhooks: http://[USER:PASSWORD@]HOST:PORT.",
      \.webhookProxy,
      read: { text throws(Setting.Rejection) in
        guard let proxy = OutboundProxy(text) else {
          throw Setting.Rejection(
            reason: "the value is not the URL of an HTTP proxy",
            hint: "Use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT.")
        }
        return proxy
      }, show: { $0.webhookProxy.map { .string($0.redacted) } }))
  var webhookProxy: OutboundProxy? = nil
  @Declared(
    .path(
      "connectors", "Directory that contains one definition file for each allowed connector type.",
      \.connectors))
  var connectors: String? = nil
  @Declared(
    .path(
      "connector-key",
      """
      File with the key that encrypts connector configurations. By default, a key is generated in \
      the data directory.
      """,
      \.connectorKey))
  var connectorKey: String? = nil
  @Declared(
    .choice(
      "compression",
      """
      Compress records and SQL results for clients that accept gzip or zstd. With auto, clients \
      that connect directly over loopback get uncompressed responses.
      """,
      \.compression))
  var compression: CompressionMode = .auto
  @Declared(
    .duration(
      "heartbeat",
      "Send a heartbeat on a live read (SSE or NDJSON) that has been idle for this long.",
      \.heartbeat,
      in: .milliseconds(100) ... .seconds(3600)))
  var heartbeat: Duration = .seconds(15)
  @Declared(
    .duration(
      "head-timeout",
      "Timeout for receiving the request line and headers, and for the TLS handshake.",
      \.headTimeout,
      in: .seconds(1) ... .seconds(3600)))
  var headTimeout: Duration = .seconds(10)
  @Declared(
    .duration(
      "body-timeout",
      "Abort a request if its body arrives more slowly than 64 bytes per second for this long.",
      \.bodyTimeout, in: .seconds(1) ... .seconds(3600)))
  var bodyTimeout: Duration = .seconds(30)
  @Declared(
    .duration(
      "long-poll-timeout",
      "How long a long poll of the Durable Streams protocol waits for data before it returns 204.",
      \.longPollTimeout, in: .milliseconds(100) ... .seconds(60)))
  var longPollTimeout: Duration = .seconds(20)
  @Declared(
    .duration(
      "write-timeout",
      """
      Abort a response if the client stops reading for this long. The timeout grows by one second \
      for every 64 bytes that the client has received, up to ten times this setting. With the \
      default of 30s, the maximum is 5 minutes.
      """,
      \.writeTimeout, in: .seconds(1) ... .seconds(3600)))
  var writeTimeout: Duration = .seconds(30)
  @Declared(
    .duration(
      "idle-timeout", "Close a connection that has been idle for this long.", \.idleTimeout,
      in: .seconds(1) ... .seconds(86_400)))
  var idleTimeout: Duration = .seconds(75)
  @Declared(
    .duration(
      "stop-timeout", "How long to wait for in-flight requests to finish after SIGTERM.",
      \.stopTimeout, in: .zero ... .seconds(3600)))
  var stopTimeout: Duration = .seconds(25)
  @Declared(
    .duration(
      "erase-interval", "How often stored data is rewritten to remove the bytes of erased keys.",
      \.eraseInterval, in: .zero ... .seconds(30 * 86_400)))
  var eraseInterval: Duration = EngineSettings().eraseInterval
  @Declared(
    .duration(
      "erase-reader-timeout",
      "How long an erasure keeps a delete record that a reader has not received.",
      \.eraseReaderTimeout, in: .zero ... .seconds(30 * 86_400)))
  var eraseReaderTimeout: Duration = EngineSettings().eraseReaderTimeout
  @Declared(
    .duration(
      "erasure-list-age",
      "How long restores can repeat an erasure. Must exceed the age of your oldest backup.",
      \.erasureListAge, in: .seconds(1) ... .seconds(36_500 * 86_400)))
  var erasureListAge: Duration = .seconds(400 * 86_400)
  @Declared(.choice("log-level", "Minimum level of log messages.", \.logLevel))
  var logLevel: Logger.Level = .info
  @Declared(.choice("log-format", "Format of the log on standard error.", \.logFormat))
  var logFormat: LogFormat = .human

  var sql: SQLSettings = .init()
  var tier: TierSettings = .init()
  var signed: SignedTokenSettings = .init()
  @Declared(
    .value(
      "store", "URL",
      """
      Where to store streams: file:DIR for a single server, or nats://HOST:PORT,…/NAME for a \
      cluster.
      """,
      \.storeLocation, read: StoreLocation.read,
      show: { .string($0.storeLocation.text(data: $0.data)) }))
  var storeLocation: StoreLocation = .file(nil)

  var cluster: ClusterSettings = .init()
  var pools: PoolSettings = .init()
}

enum LogFormat: String, Sendable, CaseIterable { case human, json }

/// A host name or IP address with a port. Port 0 lets the system choose a free port.
struct ListenAddress: Sendable, Equatable, CustomStringConvertible {
  var host: String
  var port: Int

  init(host: String, port: Int) {
    self.host = host
    self.port = port
  }

  /// Parses "127.0.0.1:8420", "localhost:8420" or "[::1]:8420". Returns nil for any other format.
  init?(_ text: String) {
    guard let colon = text.lastIndex(of: ":"),
      let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    var host = text[..<colon]
    if host.hasPrefix("["), host.hasSuffix("]") {
      host = host.dropFirst().dropLast()
      guard host.contains(":") else { return nil }
    } else if host.contains(":") {
      return nil
    }
    guard !host.isEmpty, !host.contains(where: { $0.isWhitespace || $0 == "/" }) else {
      return nil
    }
    self.init(host: String(host), port: Int(port))
  }

  var description: String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }

  /// Resolves the host name. This call blocks.
  func resolved() throws -> SocketAddress {
    try SocketAddress.makeAddressResolvingHost(host, port: port)
  }
}

extension Configuration {
  /// Returns the conflicts between settings that are valid individually. `source` returns where a setting was
  /// specified.
  func errors(source: (String) -> String) -> [SettingError] {
    var errors: [SettingError] = []
    func reject(_ setting: String, _ reason: String, _ hint: String) {
      errors.append(SettingError(source: source(setting), reason: reason, hint: hint))
    }
    if (tlsCert == nil) != (tlsKey == nil) {
      let (given, missing) = tlsCert == nil ? ("tls-key", "tls-cert") : ("tls-cert", "tls-key")
      reject(
        given, "this setting also requires --\(missing)",
        "Set both to enable TLS, or neither to use plain HTTP.")
    }
    if tlsClientCA != nil, tlsCert == nil {
      reject(
        "tls-client-ca", "client certificates require TLS, which is not enabled",
        "Also set --tls-cert and --tls-key.")
    }
    if tlsClientTokens, tlsClientCA == nil {
      reject(
        "tls-client-tokens", "the server is not configured to request client certificates",
        "Set --tls-client-ca to the CA that signs them.")
    }
    for (setting, path) in [
      ("tls-cert", tlsCert), ("tls-key", tlsKey), ("tls-client-ca", tlsClientCA),
      ("webhook-ca", webhookCA), ("admin-token-file", adminTokenFile),
      ("jwt-keys", signed.keys), ("jwt-secret", signed.secret),
      ("store-credentials", cluster.storeCredentials),
      ("store-ca", cluster.storeCA), ("cluster-key", cluster.clusterKey),
    ] {
      guard let path, access(path, R_OK) != 0 else { continue }
      reject(
        setting, "cannot read \(path): \(String(cString: strerror(errno)))",
        "Check the path and the file's permissions.")
    }
    if recordBytesMax > bodyBytesMax {
      reject(
        "record-bytes-max", "the record size limit is larger than the request body size limit",
        "Increase --body-bytes-max, or decrease --record-bytes-max.")
    }
    if let problem = listenError(source: source("listen")) { errors.append(problem) }
    errors += tier.errors(isRehearsal: rehearse, source: source)
    return errors + signed.errors(source: source) + clusterErrors(source: source)
  }

  private func listenError(source: String) -> SettingError? {
    if (try? listen.resolved()) != nil { return nil }
    return SettingError(
      source: source, reason: "cannot resolve host \(listen.host)",
      hint: "Use an address of this machine, such as 127.0.0.1:\(listen.port).")
  }

  /// Whether authentication is mandatory, because other machines can reach the server and `--insecure` is not set.
  var needsTokens: Bool {
    guard !insecure, let address = try? listen.resolved() else { return false }
    return !address.isLoopback
  }
}
