// The OpenSSL context, which holds the certificate, key and protocol options. A reload creates a new context.
import COpenSSL
import Glibc

/// Owns an immutable `SSL_CTX`. OpenSSL lets any number of threads create sessions from it.
package final class TLSContext: @unchecked Sendable {
  let context: OpaquePointer

  enum Role {
    case server
    /// The client side of calls to other nodes, which presents this server's own certificate.
    case peer
  }

  /// - Throws: an error that names the unusable file and the reason.
  init(_ configuration: TLSConfiguration, as role: Role = .server) throws(TLSError) {
    let method = role == .server ? TLS_server_method() : TLS_client_method()
    guard let context = SSL_CTX_new(method) else {
      preconditionFailure("cannot create a TLS context: \(Self.lastError())")
    }
    self.context = context
    ERR_clear_error()
    _ = millrace_SSL_CTX_set_min_proto_version(
      context, role == .server ? TLS1_2_VERSION : TLS1_3_VERSION)
    SSL_CTX_set_options(
      context,
      UInt64(millrace_SSL_OP_NO_RENEGOTIATION()) | UInt64(millrace_SSL_OP_NO_COMPRESSION())
        | UInt64(millrace_SSL_OP_CIPHER_SERVER_PREFERENCE()))
    // Idle connections release their record buffers (34 KiB).
    _ = millrace_SSL_CTX_set_mode(context, Int(SSL_MODE_RELEASE_BUFFERS))
    // Sessions resume with tickets, which avoids an in-memory cache that would need its own limit.
    _ = millrace_SSL_CTX_set_session_cache_mode(context, Int(SSL_SESS_CACHE_OFF))
    let name: StaticString = "millrace"
    SSL_CTX_set_session_id_context(context, name.utf8Start, UInt32(name.utf8CodeUnitCount))
    if role == .server {
      SSL_CTX_set_alpn_select_cb(context, Self.selectProtocol, nil)
    } else {
      let offered: StaticString = "\u{02}h2"
      let result = SSL_CTX_set_alpn_protos(context, offered.utf8Start, 3)
      precondition(result == 0, "no memory for TLS")
    }
    try load(configuration, role)
  }

  deinit { SSL_CTX_free(context) }

  private func load(_ configuration: TLSConfiguration, _ role: Role) throws(TLSError) {
    guard SSL_CTX_use_certificate_chain_file(context, configuration.certificateFile) == 1 else {
      throw .certificate(file: configuration.certificateFile, reason: Self.lastError())
    }
    try checkDates(configuration)
    // Without this callback, OpenSSL would block while it prompts for a passphrase on the terminal.
    SSL_CTX_set_default_passwd_cb(context) { _, _, _, _ in -1 }
    guard SSL_CTX_use_PrivateKey_file(context, configuration.keyFile, SSL_FILETYPE_PEM) == 1,
      SSL_CTX_check_private_key(context) == 1
    else { throw .key(file: configuration.keyFile, reason: Self.lastError()) }
    guard let authorities = configuration.clientAuthorityFile else { return }
    guard SSL_CTX_load_verify_locations(context, authorities, nil) == 1,
      let names = SSL_load_client_CA_file(authorities)
    else { throw .clientAuthority(file: authorities, reason: Self.lastError()) }
    // The server advertises these CA names to clients. Nodes verify only the chain; the cluster key proves identity.
    SSL_CTX_set_client_CA_list(context, names)
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, nil)
  }

  /// Rejects a certificate outside its validity period when it is loaded, because every client would reject it later.
  private func checkDates(_ configuration: TLSConfiguration) throws(TLSError) {
    guard let certificate = SSL_CTX_get0_certificate(context) else {
      preconditionFailure("the context has no certificate")
    }
    // A result of zero means an unreadable date, which OpenSSL has already rejected.
    if X509_cmp_current_time(X509_get0_notAfter(certificate)) < 0 {
      throw .notInForce(
        file: configuration.certificateFile,
        reason: "expired on \(Self.day(X509_get0_notAfter(certificate)))")
    }
    if X509_cmp_current_time(X509_get0_notBefore(certificate)) > 0 {
      throw .notInForce(
        file: configuration.certificateFile,
        reason: "is not valid before \(Self.day(X509_get0_notBefore(certificate)))")
    }
  }

  private static func day(_ time: UnsafePointer<ASN1_TIME>?) -> String {
    var parts = tm()
    guard ASN1_TIME_to_tm(time, &parts) == 1 else { return "an unknown date" }
    func padded(_ number: Int32) -> String { number < 10 ? "0\(number)" : "\(number)" }
    return "\(parts.tm_year + 1900)-\(padded(parts.tm_mon + 1))-\(padded(parts.tm_mday))"
  }

  /// Selects h2, then http/1.1, then http/1.0 (RFC 7301). A client that offers none of them is rejected.
  private static let selectProtocol:
    @convention(c) (
      OpaquePointer?, UnsafeMutablePointer<UnsafePointer<UInt8>?>?, UnsafeMutablePointer<UInt8>?,
      UnsafePointer<UInt8>?, UInt32, UnsafeMutableRawPointer?
    ) -> Int32 = { _, chosen, chosenBytes, offered, offeredBytes, _ in
      let ours: StaticString = "\u{02}h2\u{08}http/1.1\u{08}http/1.0"
      var selected: UnsafeMutablePointer<UInt8>?
      let result = SSL_select_next_proto(
        &selected, chosenBytes, ours.utf8Start, UInt32(ours.utf8CodeUnitCount), offered,
        offeredBytes)
      guard result == OPENSSL_NPN_NEGOTIATED else { return SSL_TLSEXT_ERR_ALERT_FATAL }
      chosen?.pointee = UnsafePointer(selected)
      return SSL_TLSEXT_ERR_OK
    }

  /// Returns the text of the oldest OpenSSL error on this thread, and clears the error queue.
  package static func lastError() -> String {
    let code = ERR_get_error()
    ERR_clear_error()
    if code == 0 { return "unknown error" }
    return withUnsafeTemporaryAllocation(of: CChar.self, capacity: 256) { text in
      ERR_error_string_n(code, text.baseAddress, text.count)
      return String(cString: text.baseAddress!)
    }
  }
}
