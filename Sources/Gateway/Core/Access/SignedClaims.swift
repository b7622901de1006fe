// Validates a JWT's claims and maps them to a name and scopes.
import Wire

/// The identity and permissions from a verified JWT.
struct SignedClaims: Equatable {
  var holder: String
  var scopes: Scopes
  var expiresAt: Timestamp
}

extension SignedTokenRules {
  func read(_ claims: JSONValue, hasAccessTokenType: Bool, at now: Timestamp)
    throws(SignedTokenError) -> SignedClaims
  {
    guard let end = try time("exp", in: claims) else {
      throw .refused("The token has no expiration time (exp).")
    }
    let expiresAt = end + leeway
    guard now < expiresAt else { throw .refused("The token has expired (exp).") }
    for name in ["nbf", "iat"] {
      guard let begin = try time(name, in: claims) else { continue }
      guard begin <= now + leeway else {
        throw .refused(
          "The token is not valid yet (\(name)). Check the clocks of the issuer and the server.")
      }
    }
    if let issuer, claims["iss"]?.asString != issuer { throw .wrongIssuer }
    guard hasValidAudience(claims) else {
      throw .refused("The token's audience (aud) does not match the configured audience.")
    }
    if let reason = JWTKind.unusableKind(of: claims) {
      throw .refused("A bearer access token is required, but this is \(reason).")
    }
    if !acceptsIDTokens,
      let evidence = JWTKind.idTokenEvidence(in: claims, hasAccessTokenType: hasAccessTokenType)
    {
      throw .refused(
        """
        A bearer access token is required, but this is an ID token (\(evidence)). Send the access \
        token. If the issuer's access tokens have this form, set jwt-accept-id-tokens on the server.
        """)
    }
    return SignedClaims(
      holder: holder(claims), scopes: try scopes(claims), expiresAt: expiresAt)
  }

  private func time(_ name: String, in claims: JSONValue) throws(SignedTokenError) -> Timestamp? {
    guard let value = claims[name] else { return nil }
    guard let seconds = value.asReal, (0...Self.lastSecond).contains(seconds) else {
      throw .refused("The token's \(name) claim must be a Unix time in seconds.")
    }
    return Timestamp(milliseconds: Int64(seconds * 1000))
  }

  /// The last second of the year 9999.
  private static let lastSecond = 253_402_300_799.0

  private func hasValidAudience(_ claims: JSONValue) -> Bool {
    let named =
      switch claims["aud"] {
      case .string(let one): [one]
      case .array(let all): all.compactMap(\.asString)
      // Amazon Cognito's access tokens have `client_id` instead of `aud`.
      case nil where claims["token_use"] == "access":
        claims["client_id"]?.asString.map { [$0] } ?? []
      default: [String]()
      }
    return named.contains { audiences.contains($0) }
  }

  /// Values that are not Millrace scopes are meant for other services and are ignored.
  private func scopes(_ claims: JSONValue) throws(SignedTokenError) -> Scopes {
    var found: [Scope] = []
    for location in scopeClaims {
      let values: [String] =
        switch value(at: location, in: claims) {
        // Some providers send a single group as a string, and its name can contain spaces.
        case .string(let text) where meanings[text] != nil: [text]
        case .string(let text): text.split(separator: " ").map(String.init)
        case .array(let all): all.compactMap(\.asString)
        default: []
        }
      // Identity providers have roles named `admin` for other applications.
      let named = values.filter { $0 != "admin" || meanings[$0] != nil }
      for scope in named.flatMap({ meanings[$0] ?? Scope($0).map { [$0] } ?? [] })
      where !found.contains(scope) {
        guard found.count < Scopes.countMax else { throw Self.tooMany }
        found.append(scope)
      }
    }
    let scopes = Scopes(found)
    guard scopes.text.utf8.count <= Scopes.bytesMax else { throw Self.tooMany }
    return scopes
  }

  private static let tooMany = SignedTokenError.refused(
    "The token's scopes exceed the limit of \(Scopes.countMax) scopes or \(Scopes.bytesMax) bytes.")

  private func value(at location: String, in claims: JSONValue) -> JSONValue? {
    guard location.hasPrefix("/"), let pointer = JSONPointer(location) else {
      return claims[location]
    }
    return pointer.tokens.reduce(claims) { value, name in value?[name] }
  }

  /// Returns the client's name for logs. It is printable, bounded in length, and distinct from all catalog token names.
  private func holder(_ claims: JSONValue) -> String {
    let names = ["sub", "client_id", "azp"].lazy.compactMap { claims[$0]?.asString }
    let qualifier = qualifiesSubjects ? issuer.map { $0 + "#" } : nil
    return Self.holder(ofSubject: (qualifier ?? "") + (names.first ?? ""))
  }

  static func holder(ofSubject subject: String) -> String {
    var text = ""
    for byte in subject.utf8 {
      let isPlain = (33...126).contains(byte) && byte != UInt8(ascii: "%")
      text += isPlain ? String(UnicodeScalar(byte)) : "%" + Self.hexadecimal(byte)
    }
    guard text.utf8.count > Self.holderBytesMax else { return Self.holderPrefix + text }
    let digest = TokenSecret.hash(of: text)[..<8].map(Self.hexadecimal).joined()
    return Self.holderPrefix + text.prefix(Self.holderBytesMax - 17) + "~" + digest
  }

  static let holderPrefix = "jwt:"
  private static let holderBytesMax = 128

  static func hexadecimal(_ byte: UInt8) -> String {
    (byte < 16 ? "0" : "") + String(byte, radix: 16)
  }
}
