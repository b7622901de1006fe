// Distinguishes bearer access tokens from the other JWTs that an identity provider signs with the same keys.
import Wire

/// No standard claim identifies every kind of token, so the rules follow what each provider issues.
enum JWTKind {
  /// Keycloak uses `typ`, Cognito uses `token_use`, and token libraries use the others.
  private static let kindClaims = ["typ", "token_use", "token_type", "type"]
  private static let accessKinds: Set = ["bearer", "access", "access_token"]
  private static let idKinds: Set = ["id", "id_token"]
  private static let refreshKinds: Set = ["refresh", "refresh_token", "offline"]

  /// Describes a token that is never a valid credential, such as a refresh token. Returns nil for all others.
  static func unusableKind(of claims: JSONValue) -> String? {
    for (claim, kind) in declaredKinds(in: claims) {
      if refreshKinds.contains(kind) { return "a refresh token (\(claim))" }
      if kind == "logout" { return "a logout token (\(claim))" }
    }
    return claims["cnf"] == nil ? nil : "a token that is bound to a client key (cnf)"
  }

  private static func declaredKinds(in claims: JSONValue) -> [(claim: String, kind: String)] {
    kindClaims.compactMap { name in claims[name]?.asString.map { (name, $0.lowercased()) } }
  }

  /// Returns the claims that identify an ID token, or nil if the token appears to be an access token.
  /// - Parameter hasAccessTokenType: Whether the `typ` header is `at+jwt`.
  static func idTokenEvidence(in claims: JSONValue, hasAccessTokenType: Bool) -> String? {
    let declared = declaredKinds(in: claims)
    if let found = declared.first(where: { idKinds.contains($0.kind) }) { return found.claim }
    let isAccessToken = hasAccessTokenType || declared.contains { accessKinds.contains($0.kind) }
    // These hashes bind an ID token to the other values of a sign-in (OpenID Connect Core §3.3.2.11).
    if let hash = ["at_hash", "c_hash", "s_hash"].first(where: { claims[$0] != nil }) {
      return hash
    }
    // Keycloak before version 25 (typ: Bearer) and Azure AD B2C (scp) copy the nonce into access tokens.
    if isAccessToken || claims["scp"] != nil { return nil }
    if claims["nonce"] != nil { return "nonce, without the typ header at+jwt" }
    // Okta.
    if claims["jti"]?.asString?.hasPrefix("ID.") == true { return "jti" }
    // Entra ID omits the nonce if the client sent none, but only its access tokens name the client.
    if claims["tid"] != nil, claims["ver"] == "1.0" || claims["ver"] == "2.0",
      ["azp", "appid", "idtyp", "scope"].allSatisfy({ claims[$0] == nil })
    {
      return "tid, without azp or appid"
    }
    return nil
  }
}
