// Every setting of the server, in the order in which help shows them.
import Gateway
import Logging

extension Setting {
  static let all: [Setting] = machine + signedTokens + cluster

  /// Of every server, alone or in a cluster.
  private static let machine: [Setting] = [
    .path("data", "Data directory. Created if it does not exist.", \.data),
    .address("listen", "Address to listen on. Port 0 selects a free port.", \.listen),
    .path(
      "tls-cert",
      "Server certificate chain (PEM). When set, the server accepts only TLS connections.",
      \.tlsCert),
    .path("tls-key", "Private key (PEM) of the server certificate.", \.tlsKey),
    .path(
      "tls-client-ca", "Require client certificates signed by one of these CAs (PEM).",
      \.tlsClientCA),
    .toggle(
      "tls-client-tokens",
      """
      Authenticate a client as the token whose name matches the common name (CN) of its certificate.
      """,
      \.tlsClientTokens),
    .path(
      "admin-token-file",
      "File that contains an admin token with full access. Intended for containers.",
      \.adminTokenFile),
    .toggle(
      "open-metrics", "Make /metrics public: serve it without authentication.", \.openMetrics),
    .toggle(
      "audit", "Write the audit log to the stream _audit even when authentication is not enabled.",
      \.audit),
    .toggle(
      "insecure",
      """
      Allow listening on a non-loopback address without authentication. Any client that connects \
      then has full access.
      """,
      \.insecure),
    .toggle(
      "truncate-damaged",
      """
      If a write-ahead log is corrupt, discard everything after the corruption, log what was lost, \
      and start.
      """,
      \.truncateDamaged),
    .count(
      "loops",
      "Number of event loops. Each has its own write-ahead log. Defaults to one per CPU core.",
      \.loops, in: 1...256),
    .count(
      "connections-max",
      "Maximum number of concurrent connections. Additional connections are rejected.",
      \.connectionsMax,
      in: 1...1_000_000),
    .bytes(
      "record-bytes-max", "Maximum size of a record, including its key and headers.",
      \.recordBytesMax,
      in: 1...64 << 20),
    .bytes(
      "body-bytes-max", "Maximum size of a request body after decompression.", \.bodyBytesMax,
      in: 1...64 << 20),
    .count(
      "batch-records-max", "Maximum number of records in one append request.", \.batchRecordsMax,
      in: 1...1_000_000),
    .bytes(
      "header-bytes-max", "Maximum total size of the request line and headers.", \.headerBytesMax,
      in: 1 << 10...1 << 20),
    .count("streams-max", "Maximum number of streams.", \.streamsMax, in: 1...1_000_000),
    .count(
      "shards-max", "Maximum number of shards across all streams.", \.shardsMax, in: 1...4_000_000),
    .count(
      "subscriptions-max", "Maximum number of subscriptions.", \.subscriptionsMax, in: 1...1_000_000
    ),
    .count(
      "idempotency-keys-max",
      "Maximum number of idempotency keys stored per shard. Each key is kept for ten minutes.",
      \.idempotencyKeysMax, in: 1...100_000_000),
    .count(
      "producers-max",
      """
      Maximum number of producers tracked per shard. Each producer is kept for one day after its \
      last request.
      """,
      \.producersMax, in: 1...100_000_000),
    .list(
      "cors-origins", "ORIGIN,…",
      "Origins allowed to make cross-origin (CORS) requests. Use * to allow all origins.",
      \.corsOrigins
    ) { origin throws(Refusal) in
      let isOrigin =
        origin == "*"
        || ["http://", "https://"].contains {
          origin.hasPrefix($0) && origin.count > $0.count
            && !origin.dropFirst($0.count).contains("/")
        }
      if !isOrigin {
        throw Refusal(
          reason: "\"\(origin)\" is not a valid origin",
          remedy: "Use a scheme and host without a path, such as https://app.example.org.")
      }
    },
    .list(
      "webhook-allow", "CIDR,…",
      "Non-public address ranges that webhooks are allowed to connect to.", \.webhookAllow
    ) { range throws(Refusal) in
      if AddressRange(range) == nil {
        throw Refusal(
          reason: "\"\(range)\" is not a valid CIDR range",
          remedy:
            "Use a network address and a prefix length, such as 10.0.0.0/8 or ::1/128.")
      }
    },
    .path(
      "webhook-ca", "Additional CA certificates (PEM) to trust for webhooks.", \.webhookCA),
    .path(
      "connectors", "Directory that contains one definition file for each allowed connector type.",
      \.connectors),
    .path(
      "connector-key",
      """
      File with the key that encrypts connector configurations. By default, a key is generated in \
      the data directory.
      """,
      \.connectorKey),
    .duration(
      "heartbeat",
      "Send a heartbeat on a live read (SSE or NDJSON) that has been idle for this long.",
      \.heartbeat,
      in: .milliseconds(100) ... .seconds(3600)),
    .duration(
      "head-timeout",
      "Timeout for receiving the request line and headers, and for the TLS handshake.",
      \.headTimeout,
      in: .seconds(1) ... .seconds(3600)),
    .duration(
      "body-timeout",
      "Abort a request if its body arrives more slowly than 64 bytes per second for this long.",
      \.bodyTimeout, in: .seconds(1) ... .seconds(3600)),
    .duration(
      "write-timeout",
      """
      Abort a response if the client stops reading for this long. The timeout grows by one second \
      for every 64 bytes that the client has received, up to ten times this setting. With the \
      default of 30s, the maximum is 5 minutes.
      """,
      \.writeTimeout, in: .seconds(1) ... .seconds(3600)),
    .duration(
      "idle-timeout", "Close a connection that has been idle for this long.", \.idleTimeout,
      in: .seconds(1) ... .seconds(86_400)),
    .duration(
      "stop-timeout", "How long to wait for in-flight requests to finish after SIGTERM.",
      \.stopTimeout, in: .zero ... .seconds(3600)),
    .choice("log-level", "Minimum level of log messages.", \.logLevel),
    .choice("log-format", "Format of the log on standard error.", \.logFormat),
  ]

  static func named(_ name: String) -> Setting {
    guard let setting = all.first(where: { $0.name == name }) else {
      preconditionFailure("unknown setting \(name)")
    }
    return setting
  }
}
