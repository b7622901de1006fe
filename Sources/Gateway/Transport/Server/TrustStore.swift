// The CA certificates that outbound connections trust: the system's, and those of one optional file.
import COpenSSL
import Glibc

/// Owns an immutable, reference-counted `X509_STORE`, which is loaded once and shared by all connections.
package final class TrustStore: @unchecked Sendable {
  private let store: OpaquePointer
  private let added: PEM.Certificates?

  /// The system's CA certificates (/etc/ssl/certs on Debian) are looked up on demand, so new ones need no restart.
  /// Those in `file` (PEM) are read now.
  /// - Throws: `TLSError.authority` if the file cannot be used.
  package init(adding file: String? = nil) throws(TLSError) {
    guard let store = X509_STORE_new() else { preconditionFailure("no memory for certificates") }
    self.store = store
    added = file.map { PEM.Certificates(file: $0) }
    ERR_clear_error()
    // This fails only without memory. An empty directory means that no CA is trusted.
    precondition(X509_STORE_set_default_paths(store) == 1, "OpenSSL has no default paths")
    ERR_clear_error()
    // As in libcurl's default, an intermediate CA may be the trust anchor.
    X509_STORE_set_flags(store, UInt(X509_V_FLAG_PARTIAL_CHAIN))
    guard let file else { return }
    guard X509_STORE_load_locations(store, file, nil) == 1 else {
      throw .authority(file: file, reason: TLSContext.lastError())
    }
  }

  /// The CA bundles of Debian, of Fedora and RHEL, of openSUSE, and of Alpine and Arch.
  private static let bundles = [
    "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
  ]

  /// Sets `SSL_CERT_FILE` to the system's CA bundle if OpenSSL would find none. The archive's OpenSSL knows only
  /// Debian's layout. Call it before any other thread starts.
  package static func locateSystemBundle() {
    guard getenv("SSL_CERT_DIR") == nil, access(X509_get_default_cert_file(), R_OK) != 0,
      let bundle = bundles.first(where: { access($0, R_OK) == 0 })
    else { return }
    setenv("SSL_CERT_FILE", bundle, 0)
  }

  /// The certificates are never changed after they are read.
  nonisolated(unsafe) private static let systemBundle = PEM.Certificates(
    file: getenv("SSL_CERT_FILE").map { String(cString: $0) }
      ?? String(cString: X509_get_default_cert_file()))

  deinit { X509_STORE_free(store) }

  /// Makes one of libcurl's `SSL_CTX` objects verify certificates against this store.
  func install(in context: UnsafeMutableRawPointer) {
    SSL_CTX_set1_cert_store(OpaquePointer(context), store)
  }

  /// Adds the same CAs to the context's own store. A context with private CAs needs this instead of `install`, because
  /// libcurl would add those CAs to the shared store.
  func copy(into context: UnsafeMutableRawPointer) {
    let context = OpaquePointer(context)
    SSL_CTX_set_default_verify_dir(context)
    for certificate in Self.systemBundle.all + (added?.all ?? []) {
      X509_STORE_add_cert(SSL_CTX_get_cert_store(context), certificate)
    }
  }
}
