// Reads and validates certificates and private keys in PEM format.
import COpenSSL

package enum PEM {
  /// The reason never quotes the text, which may contain a key.
  package struct Fault: Error {
    package let reason: String
    package init(_ reason: String) { self.reason = reason }
  }

  /// Without a callback, OpenSSL would prompt on the terminal for the password of an encrypted block.
  private static let noPassword:
    @convention(c) (
      UnsafeMutablePointer<CChar>?, Int32, Int32, UnsafeMutableRawPointer?
    ) -> Int32 = { _, _, _, _ in -1 }

  private static func reading<Value>(_ text: String, _ body: (OpaquePointer?) -> Value) -> Value {
    text.withCString { bytes in
      let source = BIO_new_mem_buf(bytes, Int32(text.utf8.count))
      defer {
        BIO_free(source)
        ERR_clear_error()
      }
      return body(source)
    }
  }

  /// Owns immutable `X509` objects, in the order of their source.
  package final class Certificates {
    let all: [OpaquePointer]

    /// - Throws: unless `text` contains at least one certificate, and no other or corrupt block.
    package init(_ text: String) throws(Fault) {
      all = PEM.reading(text, Self.read)
      let blocks = text.split(separator: "-----BEGIN ", omittingEmptySubsequences: false).count - 1
      guard !text.contains("PRIVATE KEY-----") else {
        throw Fault("the value contains a private key, which belongs only in delivery.tls.key.")
      }
      guard blocks > 0 else {
        throw Fault(
          "the value must be PEM text that contains \"-----BEGIN CERTIFICATE-----\". Send the "
            + "contents of the file, not its path.")
      }
      guard all.count == blocks else {
        throw Fault("a PEM block is not a valid certificate. Check that it has its line breaks.")
      }
    }

    /// Reads the certificates of a file, and skips its other blocks.
    init(file: String) {
      let source = BIO_new_file(file, "r")
      all = source == nil ? [] : Self.read(source)
      BIO_free(source)
      ERR_clear_error()
    }

    deinit { for certificate in all { X509_free(certificate) } }

    private static func read(_ source: OpaquePointer?) -> [OpaquePointer] {
      var all: [OpaquePointer] = []
      while let next = PEM_read_bio_X509_AUX(source, nil, PEM.noPassword, nil) { all.append(next) }
      return all
    }

    package func checkNotExpired() throws(Fault) {
      guard X509_cmp_current_time(X509_get0_notAfter(all[0])) > 0 else {
        throw Fault("the certificate has expired. Provide a current one.")
      }
    }

    /// Checks that TLS can use the first certificate with the private key in `text`.
    package func check(key text: String) throws(Fault) {
      let key = PEM.reading(text) { PEM_read_bio_PrivateKey($0, nil, PEM.noPassword, nil) }
      guard let key else {
        throw Fault(
          text.contains("ENCRYPTED")
            ? "the key is encrypted. Decrypt it with `openssl pkey -in FILE`."
            : "the value must be a private key as PEM text. Send the contents of the file, not "
              + "its path.")
      }
      let context = SSL_CTX_new(TLS_client_method())
      defer {
        SSL_CTX_free(context)
        EVP_PKEY_free(key)
        ERR_clear_error()
      }
      guard X509_check_private_key(all[0], key) == 1 else {
        throw Fault("the key does not match the first certificate in delivery.tls.certificate.")
      }
      guard SSL_CTX_use_certificate(context, all[0]) == 1 else {
        throw Fault("TLS cannot use this key and its certificate (\(TLSContext.lastError())).")
      }
    }
  }
}
