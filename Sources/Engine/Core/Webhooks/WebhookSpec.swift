// The settings of a webhook: endpoint, format, signing keys and retry schedule.
import Wire

package struct WebhookSpec: Sendable, Equatable {
  package enum Format: String, Sendable, CaseIterable {
    /// The record's value, sent with its own content type.
    case record
    /// A structured CloudEvent.
    case cloudevents
    /// An array of records.
    case batch
  }

  /// The HTTP or HTTPS endpoint. The code that accepts it from a client must validate it.
  package var url: String
  package var format = Format.record
  /// One key, or two during a rotation, newest first. They are stored in plain text for signing, and never shown again.
  package var secrets: [WebhookSecret]
  /// The timeout of one attempt.
  package var timeout = Duration.seconds(15)
  /// The maximum number of concurrent attempts.
  package var concurrency = 8
  /// The maximum number of attempts per second, or nil for no limit.
  package var rateLimit: Int?
  package var batchRecordsMax = 100
  /// How long an incomplete batch waits for more records.
  package var batchLinger = Duration.milliseconds(100)
  /// The delay after each failure, with 20% jitter. When the list is exhausted, the record is dead-lettered.
  package var retry = Self.retryDefault
  /// The subscription is disabled after failing continuously for this long. If it is nil, it is never disabled.
  package var disableAfter: Duration? = .seconds(120 * 3600)
  /// Additional request headers, keyed by lowercase name.
  package var headers: [String: String] = [:]
  package var credentials = WebhookCredentials()
  /// The lowercase names of the record headers that are also sent under their own names.
  package var forwardedHeaders: [String] = []
  /// Whether the URL may reach only public addresses, whatever ranges the server allows.
  package var isPublicOnly = false

  package init(url: String, secrets: [WebhookSecret]) {
    self.url = url
    self.secrets = secrets
  }

  /// Svix's schedule, which receivers of Standard Webhooks expect, extended to about three days.
  static let retryDefault: [Duration] =
    [.seconds(5), .seconds(300), .seconds(1800)]
    + [2, 5, 10, 14, 20, 24].map { .seconds($0 * 3600) }

  /// Returns the keys to sign with at the given time, newest first. The result is never empty.
  package func keys(at now: Timestamp) -> [SigningSecret] {
    secrets.enumerated()
      .filter { index, secret in index == 0 || secret.expiresAt.map { now < $0 } ?? true }
      .map(\.element.key)
  }
}

/// A webhook signing key.
package struct WebhookSecret: Sendable, Equatable {
  package var key: SigningSecret
  package var createdAt: Timestamp
  /// The expiry of a replaced key. If it is nil, the key is used until the next rotation.
  package var expiresAt: Timestamp?

  package init(key: SigningSecret, createdAt: Timestamp, expiresAt: Timestamp? = nil) {
    self.key = key
    self.createdAt = createdAt
    self.expiresAt = expiresAt
  }
}

extension SubscriptionLimits {
  package static let webhookTimeout = Duration.milliseconds(100)...Duration.seconds(120)
  package static let webhookConcurrency = 1...256
  package static let webhookRate = 1...1_000_000
  package static let batchRecords = 1...1000
  package static let batchLinger = Duration.zero...Duration.seconds(60)
  package static let retryCountMax = 32
  package static let retry = Duration.zero...Duration.seconds(7 * 86_400)
  package static let disableAfter = Duration.seconds(60)...Duration.seconds(365 * 86_400)
  package static let headersMax = 32
  package static let headerNameBytesMax = 128
  package static let headerValueBytesMax = 4096
}

/// The change to one webhook header.
package enum HeaderChange: Sendable, Equatable {
  case value(String)
  /// Removes the header. Only PATCH allows this.
  case removed
  /// Keeps the existing value, which responses redact as `"****"`.
  case kept
}

extension WebhookSpec {
  /// The placeholder for secrets in responses.
  package static let redacted = "****"

  /// Adds the members of the feature `webhookEndpoints` that are in use.
  package func writeEndpointSettings(into document: inout JSONObject) {
    if !forwardedHeaders.isEmpty {
      document["forward_headers"] = .array(forwardedHeaders.map(JSONValue.string))
    }
    if isPublicOnly { document["public_only"] = true }
  }
}
