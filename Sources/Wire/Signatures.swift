// Signatures that others have made (JWS, RFC 7515), checked by OpenSSL. A key has one algorithm, whatever a token says.
import COpenSSL

/// What tokens are signed with here (RFC 7518, RFC 8037).
public enum SignatureAlgorithm: String, Sendable, CaseIterable {
  case ed25519 = "EdDSA"
  case es256 = "ES256"
  case rs256 = "RS256"
  case hs256 = "HS256"

  /// - Parameter name: as a token's `alg`; RFC 9864 has a name of its own for Ed25519.
  public init?(name: String) {
    if name == "Ed25519" { self = .ed25519 } else { self.init(rawValue: name) }
  }
}

/// Why something cannot be a key: a sentence's worth that repeats nothing of it.
public struct SignatureKeyFault: Error, Equatable, CustomStringConvertible {
  public var reason: String
  public init(reason: String) { self.reason = reason }
  public var description: String { reason }
}

/// Checks signatures that one key has made.
public final class SignatureKey: Sendable {
  public let algorithm: SignatureAlgorithm
  /// What the signer calls it; nil if it has no name.
  public let id: String?
  /// Tells keys apart, and nothing of a secret.
  public let fingerprint: [UInt8]
  private let check: Check

  private enum Check: Sendable {
    case publicKey(PublicKey)
    case secret(HMACKey)
  }

  public static let secretBytesMin = 32
  private static let modulusBits = 2048...8192

  /// A secret for HS256, which whoever checks tokens could sign them with, too.
  public init(secret: [UInt8]) throws(SignatureKeyFault) {
    // Everybody may know that one, and could sign with it.
    guard !Self.isPublicKey(secret) else {
      throw SignatureKeyFault(reason: "is a public key, not a secret")
    }
    guard secret.count >= Self.secretBytesMin else {
      throw SignatureKeyFault(reason: "is shorter than \(Self.secretBytesMin) bytes")
    }
    algorithm = .hs256
    id = nil
    let key = HMACKey(secret)
    fingerprint = Array("millrace signer".utf8).withUnsafeBytes {
      key.code($0, UnsafeRawBufferPointer(start: nil, count: 0))
    }
    check = .secret(key)
  }

  private init(_ pointer: OpaquePointer, id: String?) throws(SignatureKeyFault) {
    let key = PublicKey(pointer)
    self.id = id
    switch EVP_PKEY_get_base_id(pointer) {
    case EVP_PKEY_ED25519: algorithm = .ed25519
    case EVP_PKEY_EC where key.group == "prime256v1": algorithm = .es256
    case EVP_PKEY_RSA:
      algorithm = .rs256
      let bits = Int(EVP_PKEY_get_bits(pointer))
      guard Self.modulusBits.contains(bits) else {
        throw SignatureKeyFault(
          reason:
            "is an RSA key of \(bits) bits; the size must be \(Self.modulusBits.lowerBound) to "
            + "\(Self.modulusBits.upperBound) bits")
      }
    default:
      throw SignatureKeyFault(
        reason: "has an unsupported type; the supported types are Ed25519, P-256 and RSA")
    }
    guard key.isSound else { throw SignatureKeyFault(reason: "has invalid parameters") }
    fingerprint = key.fingerprint
    check = .publicKey(key)
  }

  /// Whether it has made `signature` of `text`.
  public func signed(_ text: UnsafeRawBufferPointer, _ signature: [UInt8]) -> Bool {
    switch check {
    case .secret(let key):
      return HMACKey.areEqual(
        key.code(text, UnsafeRawBufferPointer(start: nil, count: 0)), signature)
    case .publicKey(let key):
      guard algorithm == .es256 else {
        return key.signed(text, signature, hashes: algorithm != .ed25519)
      }
      guard let signature = Self.sequence(of: signature) else { return false }
      return key.signed(text, signature, hashes: true)
    }
  }

  /// OpenSSL takes the two numbers of ECDSA as ASN.1; in a token they stand one behind the other.
  private static func sequence(of signature: [UInt8]) -> [UInt8]? {
    guard signature.count == 64, let numbers = ECDSA_SIG_new() else { return nil }
    defer { ECDSA_SIG_free(numbers) }
    let halves = signature.withUnsafeBufferPointer {
      (BN_bin2bn($0.baseAddress, 32, nil), BN_bin2bn($0.baseAddress.map { $0 + 32 }, 32, nil))
    }
    guard ECDSA_SIG_set0(numbers, halves.0, halves.1) == 1 else { return nil }
    var bytes = [UInt8](repeating: 0, count: 80)
    let count = bytes.withUnsafeMutableBufferPointer { buffer in
      var place = buffer.baseAddress
      return i2d_ECDSA_SIG(numbers, &place)
    }
    return count > 0 ? Array(bytes[..<Int(count)]) : nil
  }
}

/// Owns an `EVP_PKEY`, which is not changed once it is made.
private final class PublicKey: @unchecked Sendable {
  private let pointer: OpaquePointer
  init(_ pointer: OpaquePointer) { self.pointer = pointer }
  deinit { EVP_PKEY_free(pointer) }

  func signed(_ text: UnsafeRawBufferPointer, _ signature: [UInt8], hashes: Bool) -> Bool {
    guard let context = EVP_MD_CTX_new() else { preconditionFailure("no memory for a signature") }
    // What is left in this thread's list of errors would be taken for one of TLS.
    defer {
      EVP_MD_CTX_free(context)
      ERR_clear_error()
    }
    guard EVP_DigestVerifyInit(context, nil, hashes ? EVP_sha256() : nil, nil, pointer) == 1 else {
      return false
    }
    return EVP_DigestVerify(
      context, signature, signature.count,
      text.baseAddress?.assumingMemoryBound(to: UInt8.self), text.count) == 1
  }

  var group: String {
    var name = [CChar](repeating: 0, count: 64)
    guard EVP_PKEY_get_group_name(pointer, &name, name.count, nil) == 1 else { return "" }
    return String(decoding: name.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
  }

  var isSound: Bool {
    guard let context = EVP_PKEY_CTX_new(pointer, nil) else { return false }
    defer {
      EVP_PKEY_CTX_free(context)
      ERR_clear_error()
    }
    return EVP_PKEY_public_check(context) == 1
  }

  var fingerprint: [UInt8] {
    var bytes: UnsafeMutablePointer<UInt8>?
    let count = i2d_PUBKEY(pointer, &bytes)
    defer { CRYPTO_free(bytes, nil, 0) }
    return Digest.sha256(UnsafeRawBufferPointer(start: bytes, count: max(0, Int(count))))
  }
}

// MARK: - PEM

extension SignatureKey {
  /// Whether it is a line of a PEM file, or all of one without its first and last line.
  private static func isPublicKey(_ text: [UInt8]) -> Bool {
    if text.starts(with: "-----BEGIN".utf8) { return true }
    let bytes = text.withUnsafeBytes { Base64.decode($0) }
    guard let bytes, let key = publicKey("PUBLIC KEY", bytes) else {
      ERR_clear_error()
      return false
    }
    EVP_PKEY_free(key)
    return true
  }

  /// The public keys of a file in PEM: each by itself or in a certificate.
  public static func keys(pem: [UInt8]) throws(SignatureKeyFault) -> [SignatureKey] {
    guard let source = BIO_new_mem_buf(pem, CInt(pem.count)) else {
      preconditionFailure("no memory for keys")
    }
    defer {
      BIO_free(source)
      ERR_clear_error()
    }
    ERR_clear_error()
    var keys: [SignatureKey] = []
    while let (kind, bytes) = nextBlock(source) {
      guard !kind.contains("PRIVATE") else {
        throw SignatureKeyFault(
          reason:
            "contains a private key, which only the token issuer should have; extract the public "
            + "key with openssl pkey -in FILE -pubout")
      }
      guard let key = publicKey(kind, bytes) else {
        throw SignatureKeyFault(reason: "contains a \(kind) that cannot be parsed")
      }
      do throws(SignatureKeyFault) {
        keys.append(try SignatureKey(key, id: nil))
      } catch {
        throw SignatureKeyFault(reason: "contains a key that \(error)")
      }
    }
    guard ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE else {
      throw SignatureKeyFault(reason: "contains an incomplete or invalid PEM block")
    }
    return keys
  }

  private static func nextBlock(_ source: OpaquePointer) -> (kind: String, bytes: [UInt8])? {
    var name: UnsafeMutablePointer<CChar>?
    var header: UnsafeMutablePointer<CChar>?
    var bytes: UnsafeMutablePointer<UInt8>?
    var count = 0
    guard PEM_read_bio(source, &name, &header, &bytes, &count) == 1, let name else { return nil }
    defer {
      CRYPTO_free(name, nil, 0)
      CRYPTO_free(header, nil, 0)
      CRYPTO_free(bytes, nil, 0)
    }
    return (String(cString: name), Array(UnsafeBufferPointer(start: bytes, count: count)))
  }

  private static func publicKey(_ kind: String, _ bytes: [UInt8]) -> OpaquePointer? {
    bytes.withUnsafeBufferPointer { bytes in
      var place = bytes.baseAddress
      switch kind {
      case "PUBLIC KEY": return d2i_PUBKEY(nil, &place, bytes.count)
      case "RSA PUBLIC KEY": return d2i_PublicKey(EVP_PKEY_RSA, nil, &place, bytes.count)
      case "CERTIFICATE":
        guard let certificate = d2i_X509(nil, &place, bytes.count) else { return nil }
        defer { X509_free(certificate) }
        return X509_get_pubkey(certificate)
      default: return nil
      }
    }
  }
}

// MARK: - JSON Web Keys
//
// RFC 7517: `{"keys":[{"kty":"RSA","kid":"2026-1","n":"…","e":"AQAB"}]}`.

extension SignatureKey {
  public static let setKeysMax = 64

  /// The keys of a set, or a key by itself; those for other purposes and of other kinds are left out.
  /// - Parameter skipsWeak: one that is too weak takes nothing from the others.
  public static func keys(
    set: JSONValue, skipsWeak: Bool
  ) throws(SignatureKeyFault) -> [SignatureKey] {
    let all = set["keys"]?.asArray ?? (set["kty"] == nil ? nil : [set])
    guard let all else { throw SignatureKeyFault(reason: "is not a JSON Web Key Set") }
    guard all.count <= setKeysMax else {
      throw SignatureKeyFault(reason: "has more than \(setKeysMax) keys")
    }
    var keys: [SignatureKey] = []
    for key in all {
      guard let pointer = publicKey(key) else { continue }
      let made: SignatureKey
      do throws(SignatureKeyFault) {
        made = try SignatureKey(pointer, id: key["kid"]?.asString)
      } catch {
        if skipsWeak { continue }
        throw SignatureKeyFault(reason: "contains a key that \(error)")
      }
      if key["alg"].map({ $0.asString.flatMap(SignatureAlgorithm.init(name:)) == made.algorithm })
        != false
      {
        keys.append(made)
      }
    }
    return keys
  }

  private static func publicKey(_ key: JSONValue) -> OpaquePointer? {
    if let use = key["use"], use != "sig" { return nil }
    func number(_ name: String) -> [UInt8]? {
      key[name]?.asString.flatMap { Base64.decode($0, .url) }
    }
    defer { ERR_clear_error() }
    switch (key["kty"]?.asString, key["crv"]?.asString) {
    case ("RSA", _):
      guard let n = number("n"), let e = number("e"), n.count <= modulusBits.upperBound / 8,
        e.count <= 8
      else { return nil }
      return millrace_rsa_key(n, CInt(n.count), e, CInt(e.count))
    case ("EC", "P-256"):
      guard let x = number("x"), let y = number("y"), x.count == 32, y.count == 32 else {
        return nil
      }
      let point = [4] + x + y  // not compressed (SEC 1, 2.3.3)
      return millrace_p256_key(point, point.count)
    case ("OKP", "Ed25519"):
      guard let x = number("x"), x.count == 32 else { return nil }
      return EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, nil, x, x.count)
    default: return nil
    }
  }
}
