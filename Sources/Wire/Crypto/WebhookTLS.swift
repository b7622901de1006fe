// The certificates with which a webhook connects to its endpoint.

/// PEM text. The code that accepts it from a client must validate it.
///
/// Invariant: `certificate` and `key` are both set or both nil.
package struct WebhookTLS: Sendable, Equatable {
  /// The client certificate, followed by any intermediate certificates.
  package let certificate: String?
  package let key: String?
  /// CA certificates to trust in addition to the server's.
  package let ca: String?

  package init(certificate: String?, key: String?, ca: String?) {
    precondition((certificate == nil) == (key == nil), "a client certificate needs its key")
    (self.certificate, self.key, self.ca) = (certificate, key, ca)
  }
}
