// Verifies JWS signatures (RFC 7515) with OpenSSL. The key, not the token, determines which algorithms are allowed.
import COpenSSL

/// The supported JWS algorithms (RFC 7518 and RFC 8037).
public enum SignatureAlgorithm: String, Sendable, CaseIterable {
  case ed25519 = "EdDSA"
  case es256 = "ES256"
  case rs256 = "RS256"
  case hs256 = "HS256"
  case es384 = "ES384"
  case es512 = "ES512"
  case rs384 = "RS384"
  case rs512 = "RS512"
  case ps256 = "PS256"
  case ps384 = "PS384"
  case ps512 = "PS512"

  /// - Parameter name: A token's `alg` header. The name `Ed25519` from RFC 9864 is also accepted.
  public init?(name: String) {
    if name == "Ed25519" { self = .ed25519 } else { self.init(rawValue: name) }
  }

  fileprivate static let pkcs1: [Self] = [.rs256, .rs384, .rs512]
  fileprivate static let pss: [Self] = [.ps256, .ps384, .ps512]

  /// The OpenSSL message digest, or nil for Ed25519, which hashes the message itself.
  fileprivate var digest: OpaquePointer? {
    switch self {
    case .ed25519: nil
    case .es256, .rs256, .ps256, .hs256: EVP_sha256()
    case .es384, .rs384, .ps384: EVP_sha384()
    case .es512, .rs512, .ps512: EVP_sha512()
    }
  }
}

/// An elliptic curve for ECDSA. Each curve has exactly one algorithm (RFC 7518 §3.4).
private struct Curve {
  let jwkName: String
  let openSSLName: String
  let algorithm: SignatureAlgorithm
  /// The size of one coordinate, and of each half of a signature.
  let numberBytes: Int

  static let all = [
    Curve(jwkName: "P-256", openSSLName: "prime256v1", algorithm: .es256, numberBytes: 32),
    Curve(jwkName: "P-384", openSSLName: "secp384r1", algorithm: .es384, numberBytes: 48),
    Curve(jwkName: "P-521", openSSLName: "secp521r1", algorithm: .es512, numberBytes: 66),
  ]
}

/// The reason that a key is invalid. The text never contains key material.
public struct SignatureKeyFault: Error, Equatable, CustomStringConvertible {
  public var reason: String
  public init(reason: String) { self.reason = reason }
  public var description: String { reason }
}

/// A key that verifies signatures.
public final class SignatureKey: Sendable {
  /// The algorithms that this key verifies; never empty. Only an RSA key without an `alg` has more than one.
  public let algorithms: [SignatureAlgorithm]
  /// The key's default algorithm.
  public var algorithm: SignatureAlgorithm { algorithms[0] }
  /// The key's `kid`, if it has one.
  public let id: String?
  /// Identifies the key without revealing a secret.
  public let fingerprint: [UInt8]
  private let verifier: Verifier

  private enum Verifier: Sendable {
    case publicKey(PublicKey)
    case secret(HMACKey)
  }

  public static let secretBytesMin = 32
  private static let modulusBits = 2048...8192

  /// Creates an HS256 key. Every holder of the secret can also sign tokens.
  public init(secret: [UInt8]) throws(SignatureKeyFault) {
    // If a public key were used as the secret, anyone could sign tokens.
    guard !Self.isPublicKey(secret) else {
      throw SignatureKeyFault(reason: "is a public key, not a secret")
    }
    guard secret.count >= Self.secretBytesMin else {
      throw SignatureKeyFault(reason: "is shorter than \(Self.secretBytesMin) bytes")
    }
    algorithms = [.hs256]
    id = nil
    let key = HMACKey(secret)
    fingerprint = Array("millrace signer".utf8).withUnsafeBytes {
      key.code($0, UnsafeRawBufferPointer(start: nil, count: 0))
    }
    verifier = .secret(key)
  }

  private init(_ pointer: OpaquePointer, id: String?) throws(SignatureKeyFault) {
    let key = PublicKey(pointer)
    self.id = id
    switch EVP_PKEY_get_base_id(pointer) {
    case EVP_PKEY_ED25519: algorithms = [.ed25519]
    case EVP_PKEY_EC:
      guard let curve = Curve.all.first(where: { $0.openSSLName == key.group }) else {
        throw Self.unsupportedType
      }
      algorithms = [curve.algorithm]
    case EVP_PKEY_RSA, EVP_PKEY_RSA_PSS:
      let isPSSOnly = EVP_PKEY_get_base_id(pointer) == EVP_PKEY_RSA_PSS
      algorithms = (isPSSOnly ? [] : SignatureAlgorithm.pkcs1) + SignatureAlgorithm.pss
      let bits = Int(EVP_PKEY_get_bits(pointer))
      guard Self.modulusBits.contains(bits) else {
        throw SignatureKeyFault(
          reason:
            "is an RSA key of \(bits) bits; the size must be \(Self.modulusBits.lowerBound) to "
            + "\(Self.modulusBits.upperBound) bits")
      }
    default: throw Self.unsupportedType
    }
    guard key.hasValidParameters else { throw SignatureKeyFault(reason: "has invalid parameters") }
    fingerprint = key.fingerprint
    verifier = .publicKey(key)
  }

  private static let unsupportedType = SignatureKeyFault(
    reason: "has an unsupported type; the supported types are Ed25519, P-256, P-384, P-521 and RSA")

  private init(_ key: SignatureKey, restrictedTo algorithm: SignatureAlgorithm) {
    algorithms = [algorithm]
    id = key.id
    fingerprint = key.fingerprint
    verifier = key.verifier
  }

  /// Whether `signature` is this key's signature of `text` with its default algorithm.
  public func signed(_ text: UnsafeRawBufferPointer, _ signature: [UInt8]) -> Bool {
    signed(text, signature, using: algorithm)
  }

  /// Whether `signature` is this key's signature of `text`. Returns false if `algorithm` is not one of `algorithms`.
  public func signed(
    _ text: UnsafeRawBufferPointer, _ signature: [UInt8], using algorithm: SignatureAlgorithm
  ) -> Bool {
    guard algorithms.contains(algorithm) else { return false }
    switch verifier {
    case .secret(let key):
      return HMACKey.areEqual(
        key.code(text, UnsafeRawBufferPointer(start: nil, count: 0)), signature)
    case .publicKey(let key):
      guard let curve = Curve.all.first(where: { $0.algorithm == algorithm }) else {
        return key.signed(text, signature, using: algorithm)
      }
      guard let signature = Self.sequence(of: signature, on: curve) else { return false }
      return key.signed(text, signature, using: algorithm)
    }
  }

  /// Converts an ECDSA signature from the concatenated form of JWS to the ASN.1 form that OpenSSL requires.
  private static func sequence(of signature: [UInt8], on curve: Curve) -> [UInt8]? {
    let size = curve.numberBytes
    guard signature.count == 2 * size, let numbers = ECDSA_SIG_new() else { return nil }
    defer { ECDSA_SIG_free(numbers) }
    let halves = signature.withUnsafeBufferPointer {
      (
        BN_bin2bn($0.baseAddress, CInt(size), nil),
        BN_bin2bn($0.baseAddress.map { $0 + size }, CInt(size), nil)
      )
    }
    guard ECDSA_SIG_set0(numbers, halves.0, halves.1) == 1 else { return nil }
    var bytes = [UInt8](repeating: 0, count: 2 * size + 16)
    let count = bytes.withUnsafeMutableBufferPointer { buffer in
      var cursor = buffer.baseAddress
      return i2d_ECDSA_SIG(numbers, &cursor)
    }
    return count > 0 ? Array(bytes[..<Int(count)]) : nil
  }
}

/// Owns an immutable `EVP_PKEY`.
private final class PublicKey: @unchecked Sendable {
  private let pointer: OpaquePointer
  init(_ pointer: OpaquePointer) { self.pointer = pointer }
  deinit { EVP_PKEY_free(pointer) }

  func signed(
    _ text: UnsafeRawBufferPointer, _ signature: [UInt8], using algorithm: SignatureAlgorithm
  ) -> Bool {
    guard let context = EVP_MD_CTX_new() else { preconditionFailure("no memory for a signature") }
    // An error that stays in this thread's OpenSSL error queue would be mistaken for a TLS error.
    defer {
      EVP_MD_CTX_free(context)
      ERR_clear_error()
    }
    var options: OpaquePointer?
    guard EVP_DigestVerifyInit(context, &options, algorithm.digest, nil, pointer) == 1 else {
      return false
    }
    if SignatureAlgorithm.pss.contains(algorithm) {
      // The salt is as long as the digest (RFC 7518 §3.5).
      guard EVP_PKEY_CTX_set_rsa_padding(options, RSA_PKCS1_PSS_PADDING) > 0,
        EVP_PKEY_CTX_set_rsa_pss_saltlen(options, RSA_PSS_SALTLEN_DIGEST) > 0
      else { return false }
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

  var hasValidParameters: Bool {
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
  /// Whether `text` is a PEM header line or the base64 body of a public key.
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

  /// Parses the public keys in a PEM file, including those in certificates.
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
      var cursor = bytes.baseAddress
      switch kind {
      case "PUBLIC KEY": return d2i_PUBKEY(nil, &cursor, bytes.count)
      case "RSA PUBLIC KEY": return d2i_PublicKey(EVP_PKEY_RSA, nil, &cursor, bytes.count)
      case "CERTIFICATE":
        guard let certificate = d2i_X509(nil, &cursor, bytes.count) else { return nil }
        defer { X509_free(certificate) }
        return X509_get_pubkey(certificate)
      default: return nil
      }
    }
  }
}

// MARK: - JSON Web Keys

extension SignatureKey {
  public static let setKeysMax = 64

  /// Parses a JWK set or a single JWK (RFC 7517). Keys of unsupported types or for other uses are skipped.
  /// - Parameter skipsWeak: Whether a weak key is skipped instead of causing an error.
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
      let parsed: SignatureKey
      do throws(SignatureKeyFault) {
        parsed = try SignatureKey(pointer, id: key["kid"]?.asString)
      } catch {
        if skipsWeak { continue }
        throw SignatureKeyFault(reason: "contains a key that \(error)")
      }
      guard let name = key["alg"] else {
        keys.append(parsed)
        continue
      }
      if let algorithm = name.asString.flatMap(SignatureAlgorithm.init(name:)),
        parsed.algorithms.contains(algorithm)
      {
        keys.append(SignatureKey(parsed, restrictedTo: algorithm))
      }
    }
    return keys
  }

  private static func publicKey(_ key: JSONValue) -> OpaquePointer? {
    if let use = key["use"], use != "sig" { return nil }
    // Some providers pad their base64, use the standard alphabet, or add or omit leading zero bytes.
    func bytes(_ name: String) -> [UInt8]? {
      key[name]?.asString.flatMap { Base64.decodeAnyVariant($0) }
    }
    func number(_ name: String) -> [UInt8]? { bytes(name).map { Array($0.drop { $0 == 0 }) } }
    defer { ERR_clear_error() }
    switch (key["kty"]?.asString, key["crv"]?.asString) {
    case ("RSA", _):
      guard let n = number("n"), let e = number("e"), n.count <= modulusBits.upperBound / 8,
        e.count <= 8
      else { return nil }
      return millrace_rsa_key(n, CInt(n.count), e, CInt(e.count))
    case ("EC", let name):
      guard let curve = Curve.all.first(where: { $0.jwkName == name }) else { return nil }
      var point: [UInt8] = [4]  // Uncompressed point (SEC 1, §2.3.3)
      for coordinate in [number("x"), number("y")] {
        guard let coordinate, coordinate.count <= curve.numberBytes else { return nil }
        point += [UInt8](repeating: 0, count: curve.numberBytes - coordinate.count) + coordinate
      }
      return millrace_ec_key(curve.openSSLName, point, point.count)
    case ("OKP", "Ed25519"):
      guard let x = bytes("x"), x.count == 32 else { return nil }
      return EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, nil, x, x.count)
    default: return nil
    }
  }
}
