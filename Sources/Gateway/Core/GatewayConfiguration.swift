// The gateway's settings and request limits. The executable validates them at startup.
import Logging
import Wire

/// The limits on a request. An error names the exceeded limit by its property name, in snake case.
package struct RequestLimits: Sendable, Equatable {
  /// The size of one record, including its key and headers.
  package var recordBytesMax = 1 << 20
  /// The size of a request body after decompression.
  package var bodyBytesMax = 4 << 20
  /// The size of a resource document, such as a stream's settings. The default fits a webhook with 32 headers of 4,096
  /// escaped characters each.
  package var documentBytesMax = 1 << 20
  /// The number of records in one request.
  package var batchRecordsMax = 10_000
  /// The combined size of the request line and headers.
  package var headerBytesMax = 32 << 10
  /// The number of headers in one record.
  package var recordHeadersMax = 64
  /// The length of a producer ID or an idempotency key.
  package var stampBytesMax = 255
  /// The number of labels on one stream.
  package var labelsMax = 64
  package init() {}
}

package struct GatewayConfiguration: Sendable, Equatable {
  /// The name that responses use for this node, for example as the owner of a shard.
  package var nodeName = "local"
  /// The version of the server.
  package var version: String?
  package var limits = RequestLimits()
  /// The origins allowed by CORS, such as `https://app.example`, `https://*.example.com`, or `*` for all. An
  /// unsupported pattern allows nothing, and an empty list disables CORS.
  package var allowedOrigins: [String] = []
  /// Requires authentication even before a token exists. Set when other machines can reach the server.
  package var alwaysRequiresAuthentication = false
  /// Records administrative requests in the audit trail even before a token exists.
  package var alwaysAudits = false
  /// Authenticates a client certificate as the token with the same name.
  package var certificatesAreTokens = false
  /// Serves `/metrics` without authentication.
  package var metricsAreOpen = false
  /// Accepts only loopback names and `allowedHosts` as Host while authentication is off. This stops web pages from
  /// reaching the server through DNS rebinding.
  package var checksHost = true
  /// Names, or patterns such as `*.example.com`.
  package var allowedHosts: [String] = []
  /// Whether Host may also be any IP address, which a web page cannot rebind.
  package var allowsAddressesAsHost = false
  /// The idle time after which a live response gets a heartbeat.
  package var heartbeatInterval = Duration.seconds(15)
  /// The reconnection delay that is sent to browsers in the `retry:` field.
  package var reconnectDelay = Duration.seconds(2)
  /// The maximum `wait` of a long poll.
  package var waitMax = Duration.seconds(60)
  /// How long a long poll of the Durable Streams protocol waits for data.
  package var longPollTimeout = Duration.seconds(20)
  /// The addresses that webhooks may connect to.
  package var egressPolicy = EgressPolicy()
  /// The number of unsent bytes above which a live reader falls back to reading from the log.
  package var unsentBytesMax = 256 << 10
  /// Which clients get compressed responses.
  package var compression = CompressionMode.auto
  /// The number of threads that compress responses.
  package var compressionThreads = 1
  private var sql = SQLServices()
  private var bucketCheck: BucketCheck?
  package init() {}

  /// Evaluates `where` and `select`. Without it, requests with a filter are rejected.
  package var filters: (any FilterEvaluator)? {
    get { sql.filters }
    set { sql.filters = newValue }
  }

  /// Runs ad-hoc SQL statements. Without it, they are rejected.
  package var statements: (any StatementRunner)? {
    get { sql.statements }
    set { sql.statements = newValue }
  }

  /// Returns why this node's check of the bucket fails, or nil if it does not. Called on any thread.
  package var bucketFailure: @Sendable () -> (reason: String, since: Timestamp)? {
    get { { [bucketCheck] in bucketCheck?.failure() } }
    set { bucketCheck = BucketCheck(newValue) }
  }
}

/// Gives a closure an identity, which keeps the configuration `Equatable`.
private final class BucketCheck: Sendable, Equatable {
  let failure: @Sendable () -> (reason: String, since: Timestamp)?

  init(_ failure: @escaping @Sendable () -> (reason: String, since: Timestamp)?) {
    self.failure = failure
  }

  static func == (left: BucketCheck, right: BucketCheck) -> Bool { left === right }
}

/// Compares the services by identity, which keeps the configuration `Equatable`.
private struct SQLServices: Sendable, Equatable {
  var filters: (any FilterEvaluator)?
  var statements: (any StatementRunner)?

  static func == (left: Self, right: Self) -> Bool {
    left.filters === right.filters && left.statements === right.statements
  }
}

extension HTTPServer.Configuration {
  /// Creates a configuration that responds to malformed requests with problem documents.
  package init(host: String, port: Int, logger: Logger) {
    self.init(host: host, port: port, logger: logger) { Problem($0).answer(requestID: $1) }
  }
}
