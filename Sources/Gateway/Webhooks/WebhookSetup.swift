// The values that are derived from a webhook's settings, rebuilt whenever those change.
import Engine
import HTTPTransport
import NIOCore
import Wire

struct WebhookSetup: Sendable {
  let webhook: WebhookSpec
  let messages: WebhookMessageWriter
  /// The batching options, or nil for one record per request.
  let units: ConsumerOptions.Units?
  private let target: OutboundTarget
  /// Signs with all secrets until `expiry`. After that, `laterSigner` signs with those that remain.
  private let signer: WebhookSigner
  private let laterSigner: WebhookSigner
  private let expiry: Timestamp?

  /// - Throws: if the webhook's URL is invalid.
  init(
    _ webhook: WebhookSpec, _ subscription: Subscription, _ stream: Stream
  ) throws(OutboundURLError) {
    target = try OutboundTarget(url: webhook.url)
    self.webhook = webhook
    messages = WebhookMessageWriter(
      webhook, subscription: subscription.name, incarnation: subscription.incarnation,
      stream: stream.name, streamIncarnation: stream.incarnation, shards: stream.shards.map(\.id),
      restores: stream.restores, hasTimeInIDs: subscription.spec.hasTimeInIDs)
    units =
      webhook.format == .batch
      ? ConsumerOptions.Units(recordsMax: webhook.batchRecordsMax, linger: webhook.batchLinger)
      : nil
    // There is more than one secret only during a rotation.
    let expiry = webhook.secrets.compactMap(\.expiresAt).min()
    self.expiry = expiry
    let start = Timestamp(milliseconds: .min)
    signer = WebhookSigner(secrets: webhook.keys(at: start))
    laterSigner = expiry.map { WebhookSigner(secrets: webhook.keys(at: $0)) } ?? signer
  }

  /// Builds the signed request for one attempt of `message`.
  func request(_ message: WebhookMessage, at now: Timestamp) -> OutboundRequest {
    let signer = expiry.map { now < $0 } ?? true ? signer : laterSigner
    var headers = message.headers
    let seconds = now.milliseconds / 1000
    headers.add("webhook-timestamp", String(seconds))
    headers.add(
      "webhook-signature", signer.signature(id: message.id, seconds: seconds, body: message.body))
    var request = OutboundRequest(
      to: target, headers: headers, body: message.body, timeout: webhook.timeout)
    request.isPublicOnly = webhook.isPublicOnly
    return request
  }
}

extension WebhookPolicy {
  init(_ webhook: WebhookSpec) {
    self.init(
      concurrency: webhook.concurrency, rateLimit: webhook.rateLimit, retry: webhook.retry,
      disableAfter: webhook.disableAfter)
  }
}
