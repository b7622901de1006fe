// Distinguishes bearer access tokens from the other JWTs that an identity provider signs with the same keys.
import Wire

/// No standard claim identifies every kind of token, so the rules follow what each provider issues.
enum TokenKind {
  /// Keycloak uses `typ`, Cognito uses `token_use`, and token libraries use the others.
  private static let kindClaims = ["typ", "token_use", "token_type", "type"]
  private static let accessKinds: Set = ["bearer", "access", "access_token"]
  private static let idKinds: Set = ["id", "id_token"]
  private static let refreshKinds: Set = ["refresh", "refresh_token", "offline"]

  /// Returns what the token is and how that was detected, or nil if it is acceptable as a bearer access token.
  /// - Parameter hasAccessTokenType: Whether the `typ` header is `at+jwt`.
  static func rejection(of claims: JSONValue, hasAccessTokenType: Bool) -> String? {
    var isAccessToken = hasAccessTokenType
    for name in kindClaims {
      guard let kind = claims[name]?.asString?.lowercased() else { continue }
      if idKinds.contains(kind) { return "an ID token (\(name))" }
      if refreshKinds.contains(kind) { return "a refresh token (\(name))" }
      if kind == "logout" { return "a logout token (\(name))" }
      if accessKinds.contains(kind) { isAccessToken = true }
    }
    if claims["cnf"] != nil { return "a token that is bound to a client key (cnf)" }
    // These hashes bind an ID token to the other values of a sign-in (OpenID Connect Core §3.3.2.11).
    if let hash = ["at_hash", "c_hash", "s_hash"].first(where: { claims[$0] != nil }) {
      return "an ID token (\(hash))"
    }
    // Keycloak before version 25 (typ: Bearer) and Azure AD B2C (scp) copy the nonce into access tokens.
    if isAccessToken || claims["scp"] != nil { return nil }
    if claims["nonce"] != nil { return "an ID token (nonce, without the typ header at+jwt)" }
    // Okta.
    if claims["jti"]?.asString?.hasPrefix("ID.") == true { return "an ID token (jti)" }
    // Entra ID omits the nonce if the client sent none, but only its access tokens name the client.
    if claims["tid"] != nil, claims["ver"] == "1.0" || claims["ver"] == "2.0",
      ["azp", "appid", "idtyp", "scope"].allSatisfy({ claims[$0] == nil })
    {
      return "an ID token (tid, without azp or appid)"
    }
    return nil
  }
}
