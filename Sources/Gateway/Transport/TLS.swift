// The OpenSSL context, which holds the certificate, key and protocol options. A reload creates a new context.
import COpenSSL
import Glibc
import NIOCore
import Synchronization

/// Owns an immutable `SSL_CTX`. OpenSSL lets any number of threads create sessions from it.
final class TLSContext: @unchecked Sendable {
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
  static func lastError() -> String {
    let code = ERR_get_error()
    ERR_clear_error()
    if code == 0 { return "unknown error" }
    return withUnsafeTemporaryAllocation(of: CChar.self, capacity: 256) { text in
      ERR_error_string_n(code, text.baseAddress, text.count)
      return String(cString: text.baseAddress!)
    }
  }
}

// MARK: - Configuration

/// The paths of the PEM files. They are reloaded when they change, without a restart.
public struct TLSConfiguration: Sendable, Equatable {
  /// The server's certificate, followed by its intermediate certificates.
  public var certificateFile: String
  public var keyFile: String
  /// The CAs that must have signed a client's certificate. If nil, no client certificate is requested.
  public var clientAuthorityFile: String?

  public init(certificateFile: String, keyFile: String, clientAuthorityFile: String? = nil) {
    self.certificateFile = certificateFile
    self.keyFile = keyFile
    self.clientAuthorityFile = clientAuthorityFile
  }
}

public enum TLSError: Error, Equatable, CustomStringConvertible {
  case certificate(file: String, reason: String)
  /// The certificate has expired or is not valid yet.
  case notInForce(file: String, reason: String)
  case key(file: String, reason: String)
  case clientAuthority(file: String, reason: String)
  /// The CA file for outbound connections cannot be used.
  case authority(file: String, reason: String)

  public var description: String {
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

// MARK: - Certificate reloading

/// Holds the newest TLS contexts that loaded successfully, for new connections. Shared by all event loops.
final class TLSCertificates: Sendable {
  /// Identifies a version of a file. The inode detects a symbolic link that has been redirected.
  private struct FileVersion: Equatable {
    var seconds = 0
    var nanoseconds = 0
    var bytes: Int64 = 0
    var inode: UInt64 = 0

    init(_ file: String) {
      var status = stat()
      guard stat(file, &status) == 0 else { return }
      seconds = status.st_mtim.tv_sec
      nanoseconds = status.st_mtim.tv_nsec
      bytes = Int64(status.st_size)
      inode = UInt64(status.st_ino)
    }
  }

  private struct State {
    var context: TLSContext
    var peerContext: TLSContext
    /// The file versions of the last load attempt, whether or not it succeeded.
    var tried: [FileVersion]
  }

  private let configuration: TLSConfiguration
  private let state: Mutex<State>

  init(_ configuration: TLSConfiguration) throws(TLSError) {
    self.configuration = configuration
    let versions = Self.versions(configuration)
    state = Mutex(
      State(
        context: try TLSContext(configuration),
        peerContext: try TLSContext(configuration, as: .peer), tried: versions))
  }

  var context: TLSContext { state.withLock { $0.context } }
  /// The context for calls to other nodes.
  var peerContext: TLSContext { state.withLock { $0.peerContext } }

  /// Reloads the files if they have changed or if `isForced` is set. Returns whether there is a new context.
  /// - Throws: if the new files are unusable. The old context then stays in use.
  func reload(isForced: Bool) throws(TLSError) -> Bool {
    let versions = Self.versions(configuration)
    let isDue = state.withLock { state in
      if !isForced && state.tried == versions { return false }
      state.tried = versions
      return true
    }
    if !isDue { return false }
    let context = try TLSContext(configuration)
    let peerContext = try TLSContext(configuration, as: .peer)
    state.withLock {
      $0.context = context
      $0.peerContext = peerContext
    }
    return true
  }

  private static func versions(_ configuration: TLSConfiguration) -> [FileVersion] {
    let files = [configuration.certificateFile, configuration.keyFile]
    return (files + [configuration.clientAuthorityFile].compactMap(\.self)).map { FileVersion($0) }
  }
}

// MARK: - TLSSession
//
// Encrypts and decrypts the bytes of one connection, without I/O.

/// Owns an `SSL` whose BIO reads from `incoming` and writes to `outgoing`, which avoids extra copies.
final class TLSSession {
  enum State {
    case handshaking
    case established
    /// The peer has finished sending.
    case ended
    case failed
  }

  private let ssl: OpaquePointer
  /// Keeps the context alive across certificate reloads.
  private let context: TLSContext
  private(set) var state = State.handshaking
  fileprivate var incoming = ByteBuffer()
  /// Ciphertext for the peer.
  fileprivate(set) var outgoing = ByteBuffer()

  /// - Parameter isClient: a client must call `start` to begin the handshake.
  init(_ context: TLSContext, bio method: TLSBIOMethod, isClient: Bool = false) {
    self.context = context
    guard let ssl = SSL_new(context.context), let bio = BIO_new(method.method) else {
      preconditionFailure("no memory for TLS")
    }
    self.ssl = ssl
    BIO_set_data(bio, Unmanaged.passUnretained(self).toOpaque())
    BIO_set_init(bio, 1)
    // The read and write sides share one reference to the BIO.
    SSL_set_bio(ssl, bio, bio)
    if isClient { SSL_set_connect_state(ssl) } else { SSL_set_accept_state(ssl) }
  }

  deinit { SSL_free(ssl) }

  /// Consumes ciphertext and returns the plaintext. This may also add handshake messages to `outgoing`.
  func receive(_ bytes: ByteBuffer) -> ByteBuffer {
    var plaintext = ByteBuffer()
    if incoming.readableBytes == 0 {
      incoming = bytes
    } else {
      incoming.writeImmutableBuffer(bytes)
    }
    if state == .handshaking { handshake() }
    if state == .established { read(into: &plaintext) }
    if incoming.readableBytes == 0 { incoming = ByteBuffer() }
    return plaintext
  }

  /// Writes the client's first handshake message to `outgoing`.
  func start() { handshake() }

  private func handshake() {
    ERR_clear_error()
    let result = SSL_do_handshake(ssl)
    if result == 1 {
      state = .established
    } else if SSL_get_error(ssl, result) != SSL_ERROR_WANT_READ {
      state = .failed
    }
  }

  private func read(into plaintext: inout ByteBuffer) {
    // Plaintext is shorter than ciphertext, but a record that arrived in fragments can exceed its last fragment.
    var capacity = max(incoming.readableBytes, 512)
    while true {
      var result: Int32 = 0
      ERR_clear_error()
      plaintext.writeWithUnsafeMutableBytes(minimumWritableBytes: capacity) { memory in
        result = SSL_read(ssl, memory.baseAddress, Int32(clamping: memory.count))
        return max(0, Int(result))
      }
      if result > 0 {
        capacity = max(incoming.readableBytes, 512)
        continue
      }
      switch SSL_get_error(ssl, result) {
      case SSL_ERROR_WANT_READ: return
      case SSL_ERROR_ZERO_RETURN: state = .ended
      default: state = .failed
      }
      return
    }
  }

  /// Encrypts `plaintext` and appends it to `outgoing`.
  func send(_ plaintext: ByteBuffer) {
    guard state == .established || state == .ended, plaintext.readableBytes > 0 else { return }
    let isSent = plaintext.withUnsafeReadableBytes { bytes in
      ERR_clear_error()
      outgoing.reserveCapacity(minimumWritableBytes: bytes.count + bytes.count / 256 + 64)
      return SSL_write(ssl, bytes.baseAddress, Int32(bytes.count)) == Int32(bytes.count)
    }
    if !isSent { state = .failed }
  }

  /// Writes the close_notify alert. Nothing may be sent afterwards.
  func end() {
    guard state == .established || state == .ended else { return }
    ERR_clear_error()
    _ = SSL_shutdown(ssl)
  }

  func takeOutgoing() -> ByteBuffer? {
    if outgoing.readableBytes == 0 { return nil }
    let taken = outgoing
    outgoing = ByteBuffer()
    return taken
  }

  /// The channel binding (RFC 9266), a secret that only the two ends of this connection share. Nil before TLS 1.3,
  /// where it is not safe without extensions.
  var binding: [UInt8]? {
    guard SSL_version(ssl) == TLS1_3_VERSION else { return nil }
    let label: StaticString = "EXPORTER-Channel-Binding"
    var binding = [UInt8](repeating: 0, count: 32)
    let result = label.utf8Start.withMemoryRebound(
      to: CChar.self, capacity: label.utf8CodeUnitCount
    ) {
      SSL_export_keying_material(
        ssl, &binding, binding.count, $0, label.utf8CodeUnitCount, nil, 0, 0)
    }
    return result == 1 ? binding : nil
  }

  /// Whether ALPN selected h2.
  var isHTTP2: Bool {
    var name: UnsafePointer<UInt8>?
    var count: UInt32 = 0
    SSL_get0_alpn_selected(ssl, &name, &count)
    return count == 2 && name?[0] == UInt8(ascii: "h") && name?[1] == UInt8(ascii: "2")
  }

  /// The common name (CN) in the peer's verified certificate, or nil if the peer presented none.
  var peerName: String? {
    guard let certificate = SSL_get1_peer_certificate(ssl) else { return nil }
    defer { X509_free(certificate) }
    var name = [CChar](repeating: 0, count: 256)
    let length = X509_NAME_get_text_by_NID(
      X509_get_subject_name(certificate), NID_commonName, &name, CInt(name.count))
    guard length > 0 else { return nil }
    return String(
      validating: name[..<Int(length)].map { UInt8(bitPattern: $0) }, as: UTF8.self)
  }

  /// Whether ALPN selected any protocol.
  var hasChosenProtocol: Bool {
    var name: UnsafePointer<UInt8>?
    var count: UInt32 = 0
    SSL_get0_alpn_selected(ssl, &name, &count)
    return count > 0
  }
}

/// Connects OpenSSL to a session's two buffers. Owns an immutable `BIO_METHOD`.
final class TLSBIOMethod: @unchecked Sendable {
  let method: OpaquePointer
  /// The flags that the C macro `BIO_clear_retry_flags` clears.
  private static let retryFlags =
    BIO_FLAGS_READ | BIO_FLAGS_WRITE | BIO_FLAGS_IO_SPECIAL | BIO_FLAGS_SHOULD_RETRY

  init() {
    guard let method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "millrace") else {
      preconditionFailure("no memory for TLS")
    }
    self.method = method
    BIO_meth_set_read(method) { bio, target, count in
      guard let bio, let target, count > 0 else { return 0 }
      let session = TLSBIOMethod.session(bio)
      BIO_clear_flags(bio, TLSBIOMethod.retryFlags)
      let taken = min(Int(count), session.incoming.readableBytes)
      if taken == 0 {
        BIO_set_flags(bio, BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY)
        return -1
      }
      session.incoming.readWithUnsafeReadableBytes { bytes in
        UnsafeMutableRawPointer(target).copyMemory(from: bytes.baseAddress!, byteCount: taken)
        return taken
      }
      return Int32(taken)
    }
    BIO_meth_set_write(method) { bio, source, count in
      guard let bio, let source, count > 0 else { return 0 }
      BIO_clear_flags(bio, TLSBIOMethod.retryFlags)
      TLSBIOMethod.session(bio).outgoing.writeBytes(
        UnsafeRawBufferPointer(start: source, count: Int(count)))
      return count
    }
    BIO_meth_set_ctrl(method) { _, command, _, _ in command == BIO_CTRL_FLUSH ? 1 : 0 }
  }

  deinit { BIO_meth_free(method) }

  private static func session(_ bio: OpaquePointer) -> TLSSession {
    Unmanaged<TLSSession>.fromOpaque(BIO_get_data(bio)!).takeUnretainedValue()
  }
}

// MARK: - Trust store
//
// The CA certificates that outbound connections trust: the system's, and those of one optional file.

/// Owns an immutable, reference-counted `X509_STORE`, which is loaded once and shared by all connections.
public final class TrustStore: @unchecked Sendable {
  private let store: OpaquePointer

  /// The system's CA certificates (/etc/ssl/certs on Debian) are looked up on demand, so new ones need no restart.
  /// Those in `file` (PEM) are read now.
  /// - Throws: `TLSError.authority` if the file cannot be used.
  public init(adding file: String? = nil) throws(TLSError) {
    guard let store = X509_STORE_new() else { preconditionFailure("no memory for certificates") }
    self.store = store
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

  deinit { X509_STORE_free(store) }

  /// Makes one of libcurl's `SSL_CTX` objects verify certificates against this store.
  func install(in context: UnsafeMutableRawPointer) {
    SSL_CTX_set1_cert_store(OpaquePointer(context), store)
  }
}
