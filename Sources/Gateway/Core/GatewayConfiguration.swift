// The gateway's settings and request limits. The executable validates them at startup.
import Logging
import Wire

/// The limits on a request. An error names the exceeded limit by its property name, in snake case.
public struct RequestLimits: Sendable, Equatable {
  /// The size of one record, including its key and headers.
  public var recordBytesMax = 1 << 20
  /// The size of a request body after decompression.
  public var bodyBytesMax = 4 << 20
  /// The size of a resource document, such as a stream's settings. The default fits a webhook with 32 headers of 4,096
  /// escaped characters each.
  public var documentBytesMax = 1 << 20
  /// The number of records in one request.
  public var batchRecordsMax = 10_000
  /// The combined size of the request line and headers.
  public var headerBytesMax = 32 << 10
  /// The number of headers in one record.
  public var recordHeadersMax = 64
  /// The length of a producer ID or an idempotency key.
  public var stampBytesMax = 255
  /// The number of labels on one stream.
  public var labelsMax = 64
  public init() {}
}

public struct GatewayConfiguration: Sendable, Equatable {
  /// The name that responses use for this node, for example as the owner of a shard.
  public var nodeName = "local"
  /// The version of the server.
  public var version: String?
  public var limits = RequestLimits()
  /// The origins allowed by CORS, such as `https://app.example`, `https://*.example.com`, or `*` for all. An
  /// unsupported pattern allows nothing, and an empty list disables CORS.
  public var allowedOrigins: [String] = []
  /// Requires authentication even before a token exists. Set when other machines can reach the server.
  public var alwaysRequiresAuthentication = false
  /// Records administrative requests in the audit trail even before a token exists.
  public var alwaysAudits = false
  /// Authenticates a client certificate as the token with the same name.
  public var certificatesAreTokens = false
  /// Serves `/metrics` without authentication.
  public var metricsAreOpen = false
  /// Accepts only loopback names as Host while no token exists. This stops web pages from reaching an unauthenticated
  /// server through DNS rebinding.
  public var loopbackHostsOnly = true
  /// The idle time after which a live response gets a heartbeat.
  public var heartbeatInterval = Duration.seconds(15)
  /// The reconnection delay that is sent to browsers in the `retry:` field.
  public var reconnectDelay = Duration.seconds(2)
  /// The maximum `wait` of a long poll.
  public var waitMax = Duration.seconds(60)
  /// How long a long poll of the Durable Streams protocol waits for data.
  package var longPollTimeout = Duration.seconds(20)
  /// The addresses that webhooks may connect to.
  public var egressPolicy = EgressPolicy()
  /// The number of unsent bytes above which a live reader falls back to reading from the log.
  public var unsentBytesMax = 256 << 10
  /// Which clients get compressed responses.
  package var compression = CompressionMode.auto
  /// The number of threads that compress responses.
  package var compressionThreads = 1
  private var sql = SQLServices()
  private var bucketCheck: BucketCheck?
  public init() {}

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
  public init(host: String, port: Int, logger: Logger) {
    self.init(host: host, port: port, logger: logger) { Problem($0).answer(requestID: $1) }
  }
}
