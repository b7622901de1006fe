// The TLS settings and their errors.

/// The paths of the PEM files. They are reloaded when they change, without a restart.
package struct TLSConfiguration: Sendable, Equatable {
  /// The server's certificate, followed by its intermediate certificates.
  package var certificateFile: String
  package var keyFile: String
  /// The CAs that must have signed a client's certificate. If nil, no client certificate is requested.
  package var clientAuthorityFile: String?

  package init(certificateFile: String, keyFile: String, clientAuthorityFile: String? = nil) {
    self.certificateFile = certificateFile
    self.keyFile = keyFile
    self.clientAuthorityFile = clientAuthorityFile
  }
}

package enum TLSError: Error, Equatable, CustomStringConvertible {
  case certificate(file: String, reason: String)
  /// The certificate has expired or is not valid yet.
  case notInForce(file: String, reason: String)
  case key(file: String, reason: String)
  case clientAuthority(file: String, reason: String)
  /// The CA file for outbound connections cannot be used.
  case authority(file: String, reason: String)

  package var description: String {
    switch self {
    case .certificate(let file, let reason): "cannot use the certificate \(file): \(reason)"
    case .notInForce(let file, let reason): "the certificate \(file) \(reason)"
    case .key(let file, let reason): "cannot use the private key \(file): \(reason)"
    case .clientAuthority(let file, let reason):
      "cannot use the client CA certificates in \(file): \(reason)"
    case .authority(let file, let reason): "cannot use the CA certificates in \(file): \(reason)"
    }
  }
}
