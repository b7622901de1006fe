// Signs webhook requests according to Standard Webhooks 1.0, with HMAC-SHA256 over the ID, timestamp and body.
import NIOCore

/// Holds the prepared keys of one subscription.
public struct WebhookSigner: Sendable {
  private let keys: [HMACKey]

  /// During a secret rotation there are two secrets, and a receiver may know either one.
  public init(secrets: [SigningSecret]) {
    precondition(!secrets.isEmpty, "a delivery is always signed")
    keys = secrets.map { HMACKey($0.bytes) }
  }

  /// Returns the `webhook-signature` header: one "v1,…" entry per secret, separated by spaces.
  /// - Parameter id: The `webhook-id` header.
  /// - Parameter seconds: The `webhook-timestamp` header, in Unix time.
  public func signature(id: String, seconds: Int64, body: ByteBuffer) -> String {
    var signed = "\(id).\(seconds)."
    return signed.withUTF8 { head in
      body.withUnsafeReadableBytes { body in
        let signatures = keys.map { key in
          key.code(UnsafeRawBufferPointer(head), body).withUnsafeBytes { "v1," + Base64.encode($0) }
        }
        return signatures.joined(separator: " ")
      }
    }
  }
}
