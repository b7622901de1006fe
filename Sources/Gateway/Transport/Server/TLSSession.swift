// Encrypts and decrypts the bytes of one connection, without I/O.
import COpenSSL
import NIOCore

/// Owns an `SSL` whose BIO reads from `incoming` and writes to `outgoing`, which avoids extra copies.
package final class TLSSession {
  package enum State {
    case handshaking
    case established
    /// The peer has finished sending.
    case ended
    case failed
  }

  private let ssl: OpaquePointer
  /// Keeps the context alive across certificate reloads.
  private let context: TLSContext
  package private(set) var state = State.handshaking
  fileprivate var incoming = ByteBuffer()
  /// Ciphertext for the peer.
  fileprivate(set) var outgoing = ByteBuffer()

  /// - Parameter isClient: a client must call `start` to begin the handshake.
  package init(_ context: TLSContext, bio method: TLSBIOMethod, isClient: Bool = false) {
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
  package func receive(_ bytes: ByteBuffer) -> ByteBuffer {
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
  package func start() { handshake() }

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
  package func send(_ plaintext: ByteBuffer) {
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

  package func takeOutgoing() -> ByteBuffer? {
    if outgoing.readableBytes == 0 { return nil }
    let taken = outgoing
    outgoing = ByteBuffer()
    return taken
  }

  /// The channel binding (RFC 9266), a secret that only the two ends of this connection share. Nil before TLS 1.3,
  /// where it is not safe without extensions.
  package var binding: [UInt8]? {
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
package final class TLSBIOMethod: @unchecked Sendable {
  let method: OpaquePointer
  /// The flags that the C macro `BIO_clear_retry_flags` clears.
  private static let retryFlags =
    BIO_FLAGS_READ | BIO_FLAGS_WRITE | BIO_FLAGS_IO_SPECIAL | BIO_FLAGS_SHOULD_RETRY

  package init() {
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
