// Generates and validates the secrets, public keys and verification tokens of inboxes.
import Wire

/// No error quotes a secret.
enum InboxSecrets {
  private static let bytesMax = 1024
  /// A URL's secret is the only protection of its inbox, so it must be too long to guess.
  private static let urlSecretBytesMin = 24
  /// The ASN.1 header that makes a SubjectPublicKeyInfo of the 32 bytes of an Ed25519 key (RFC 8410).
  private static let ed25519Header: [UInt8] = [0x30, 42, 0x30, 5, 6, 3, 43, 101, 112, 3, 33, 0]

  /// Sixty-four hexadecimal digits are also valid base64, and need no escaping in a URL.
  static func randomText() -> String { Hexadecimal.encode(SecretBytes.generate(count: 32)) }

  /// Returns a random secret in the form that the scheme expects.
  static func generate(for settings: InboxSettings) throws(Problem) -> String {
    let format = settings.signatures[0]
    guard InboxPresets.all[settings.scheme]?["issues_secret"] != true,
      format.algorithm.keyKind != .publicKey
    else { throw Problem(inbox: .missing(field: "secret")) }
    return format.secretEncoding == .whsec ? SigningSecret.generate().text : randomText()
  }

  /// Replaces `verify_token` in settings or a patch with its hash, which is the stored form.
  static func hashingVerifyToken(in document: JSONValue) throws(Problem) -> JSONValue {
    guard document["verify_token"] != .null,
      let token = try JSONFields(document, known: nil).shortText("verify_token")
    else { return document }
    guard !token.isEmpty else {
      throw JSONFields.badValue("/verify_token", "the value must not be empty.")
    }
    let hash = Hexadecimal.encode(TokenSecret.hash(of: token))
    return document.merging(["verify_token": .string(hash)])
  }

  static func key(of secret: String, _ settings: InboxSettings) throws(Problem) -> InboxKey.Material
  {
    let format = settings.signatures[0]
    if format.algorithm.keyKind == .publicKey {
      return .publicKey(try publicKey(secret, format.algorithm))
    }
    guard (1...bytesMax).contains(secret.utf8.count), secret.trimmed() == secret,
      secret.utf8.allSatisfy({ $0 >= 32 })
    else {
      throw invalid("have 1 to \(bytesMax) bytes, without control characters or surrounding spaces")
    }
    let preset = InboxPresets.all[settings.scheme]
    if let mistake = preset?["wrong_secret"], let rule = mistake["rule"]?.asString,
      mistake["prefixes"]?.asTexts?.contains(where: { secret.hasPrefix($0) }) == true
    {
      throw invalid(rule)
    }
    if format.algorithm == .token {
      let isURLSafe = secret.utf8.allSatisfy { $0.isAlphanumeric || "-_".utf8.contains($0) }
      guard settings.secretParameter == nil || isURLSafe && secret.utf8.count >= urlSecretBytesMin
      else { throw invalid("consist of at least \(urlSecretBytesMin) letters, digits, - or _") }
      if settings.signatures.contains(where: \.isBasicUser), secret.contains(":") {
        throw invalid("not contain a colon, because it is sent as a Basic user name")
      }
      return .token
    }
    let key: [UInt8]? =
      switch format.secretEncoding {
      case .text: Array(secret.utf8)
      case .hex: Hexadecimal.decode(secret[...])
      case .base64: Base64.decodeAnyVariant(secret)
      case .whsec:
        Base64.decodeAnyVariant(String(secret.dropFirst(secret.hasPrefix("whsec_") ? 6 : 0)))
      }
    guard let key, !key.isEmpty else {
      throw invalid(
        format.secretEncoding == .whsec
          ? "be whsec_ followed by base64"
          : "be valid \(format.secretEncoding.rawValue), as secret_encoding specifies")
    }
    return .hmac(key, sha256: HMACKey(key))
  }

  private static func publicKey(
    _ text: String, _ algorithm: SignatureFormat.Algorithm
  ) throws(Problem) -> SignatureKey {
    var pem = text
    if let bytes = Hexadecimal.decode(text[...]) ?? Base64.decodeAnyVariant(text) {
      let encoded = (bytes.count == 32 ? ed25519Header + bytes : bytes)
        .withUnsafeBytes { Base64.encode($0) }
      pem = "-----BEGIN PUBLIC KEY-----\n\(encoded)\n-----END PUBLIC KEY-----\n"
    }
    let allowed: [SignatureAlgorithm] =
      algorithm == .ed25519
      ? [.ed25519] : algorithm == .ecdsa ? [.es256, .es384, .es512] : [.rs256]
    guard (1...bytesMax).contains(text.utf8.count),
      let keys = try? SignatureKey.keys(pem: Array(pem.utf8)), keys.count == 1,
      allowed.contains(keys[0].algorithm)
    else {
      throw invalid(
        "be the sender's public key for \(algorithm.rawValue), as PEM, base64 or hex of at most "
          + "\(bytesMax) bytes")
    }
    return keys[0]
  }

  private static func invalid(_ rule: String) -> Problem {
    JSONFields.badValue("/secret", "the secret must \(rule).")
  }
}
