// The credentials with which a webhook authenticates to its endpoint, and the rules for changing them.
import Wire

/// Secrets are stored in plain text, like signing keys, and are never shown again.
package struct WebhookCredentials: Sendable, Equatable {
  package var auth: WebhookAuth?
  package var tls: WebhookTLS?
  /// Whether the path and query of the webhook's URL are a secret, as they are for Slack, Discord and Teams.
  package var isURLSecret = false

  package init() {}

  package var isEmpty: Bool { self == Self() }

  /// Adds a member for each setting that is in use.
  /// - Parameter placeholder: Replaces each secret, unless it is nil.
  package func write(into document: inout JSONObject, placeholder: String?) {
    func object(_ members: [String: String]) -> JSONValue {
      .object(
        JSONObject(
          members.ordered { $0.key < $1.key }.map { name, value in
            (name, .string(Self.secretNames.contains(name) ? placeholder ?? value : value))
          }))
    }
    if let auth { document["auth"] = object(auth.members) }
    if let tls { document["tls"] = object(tls.members) }
    if isURLSecret { document["secret_url"] = true }
  }

  /// The members of `auth` and `tls` that are secret.
  package static let secretNames: Set = ["password", "client_secret", "key"]
}

extension WebhookCredentials {
  init(stored reader: StoredFields) throws(CatalogLoadError) {
    if reader["auth"] != nil {
      auth = try? WebhookAuth(members: reader.texts("auth"))
      guard auth != nil else { throw reader.damage("auth") }
    }
    if reader["tls"] != nil {
      tls = try? WebhookTLS(members: reader.texts("tls"))
      guard tls != nil else { throw reader.damage("tls") }
    }
    isURLSecret = try reader.optional("secret_url", \.asBool) ?? false
  }
}

/// The source of a webhook's `Authorization` header.
package enum WebhookAuth: Sendable, Equatable {
  case basic(username: String, password: String)
  case oauth2(OAuthClient)

  package static let basicNames = ["username", "password"]
  package static let oauthNames = [
    "token_url", "client_id", "client_secret", "client_auth", "scope", "audience",
  ]

  fileprivate init(members: [String: String]) throws(CatalogError) {
    func required(_ name: String) throws(CatalogError) -> String {
      guard let value = members[name] else { throw .missing(field: "delivery.auth.\(name)") }
      return value
    }
    let type = try required("type")
    guard let names = ["basic": Self.basicNames, "oauth2": Self.oauthNames][type] else {
      throw .invalid(field: "delivery.auth.type", reason: "the value must be basic or oauth2.")
    }
    if let other = members.keys.ordered().first(where: { $0 != "type" && !names.contains($0) }) {
      throw .invalid(
        field: "delivery.auth.\(other)", reason: "this field does not apply to the type \(type).")
    }
    if type == "basic" {
      self = .basic(username: try required("username"), password: try required("password"))
      return
    }
    guard let style = OAuthClient.Style(rawValue: members["client_auth"] ?? "basic") else {
      throw .invalid(field: "delivery.auth.client_auth", reason: "the value must be basic or body.")
    }
    self = .oauth2(
      OAuthClient(
        tokenURL: try required("token_url"), id: try required("client_id"),
        secret: try required("client_secret"), style: style, scope: members["scope"],
        audience: members["audience"]))
  }

  fileprivate var members: [String: String] {
    switch self {
    case .basic(let username, let password):
      return ["type": "basic", "username": username, "password": password]
    case .oauth2(let client):
      var members = [
        "type": "oauth2", "token_url": client.tokenURL, "client_id": client.id,
        "client_secret": client.secret, "client_auth": client.style.rawValue,
      ]
      members["scope"] = client.scope
      members["audience"] = client.audience
      return members
    }
  }
}

/// A client of the OAuth 2 client credentials grant (RFC 6749 §4.4).
package struct OAuthClient: Sendable, Equatable {
  /// Where a token request carries the client's ID and secret (RFC 6749 §2.3.1).
  package enum Style: String, Sendable { case basic, body }

  package let tokenURL: String
  package let id: String
  package let secret: String
  package let style: Style
  package let scope: String?
  package let audience: String?
}

extension WebhookSpec {
  /// The URL as responses show it.
  package var shownURL: String { credentials.isURLSecret ? Self.redacted(url: url) : url }

  /// Substrings of header names that suggest a credential.
  private static let secretWords = [
    "auth", "cookie", "credential", "key", "pass", "secret", "session", "signature", "token",
  ]

  /// Whether the value of the header is never shown.
  package static func isSecret(header name: String) -> Bool {
    secretWords.contains { name.firstRange(of: $0) != nil }
  }

  package static func redacted(url: String) -> String { origin(of: url) + "/****" }

  /// The scheme and authority as written. Two spellings of one origin count as different, which is the safe error.
  package static func origin(of url: String) -> String {
    let scheme = url.prefix { $0 != "/" }
    let authority = url.dropFirst(scheme.count + 2).prefix { !"/?#".contains($0) }
    return "\(scheme)//\(authority)".lowercased()
  }
}

// MARK: - Changes

/// The credentials in a request. `auth` and `tls` are merge patches, and `.set(nil)` removes them.
package struct CredentialFields: Sendable, Equatable {
  package typealias Changes = [String: HeaderChange]

  package var auth: Field<Changes?> = .absent
  package var tls: Field<Changes?> = .absent
  package var isURLSecret: Field<Bool> = .absent
  package init() {}

  package var firstPresent: String? {
    if auth != .absent { return "auth" }
    if tls != .absent { return "tls" }
    return isURLSecret == .absent ? nil : "secret_url"
  }

  /// Applies the fields to `spec`, which already has the request's other changes.
  /// - Throws: if the result is incomplete, or would reveal a stored secret to a host that it was not given for.
  package func patch(_ spec: inout WebhookSpec, previous: WebhookSpec) throws(CatalogError) {
    let old = previous.credentials
    spec.credentials.auth = try patched(old.auth)
    spec.credentials.tls = try patched(old.tls)
    isURLSecret.patch(&spec.credentials.isURLSecret)
    if spec.credentials.auth != nil, spec.headers["authorization"] != nil {
      throw .invalid(
        field: "delivery.auth",
        reason: "this field sets the header authorization, which delivery.headers also sets. "
          + "Remove one of them.")
    }
    try checkKeptSecrets(spec, previous: previous)
  }

  package func differences(from stored: WebhookCredentials) -> [String] {
    var different = FieldDifferences()
    if (try? patched(stored.auth) == stored.auth) != true { different.names.append("auth") }
    if (try? patched(stored.tls) == stored.tls) != true { different.names.append("tls") }
    different.compare(isURLSecret, with: stored.isURLSecret, "secret_url")
    return different.names
  }

  private func patched(_ stored: WebhookAuth?) throws(CatalogError) -> WebhookAuth? {
    guard case .set(let changes) = auth else { return stored }
    guard let changes else { return nil }
    var members = stored?.members ?? [:]
    // The two types have no fields in common.
    if case .value(let type) = changes["type"], type != members["type"] { members = [:] }
    return try WebhookAuth(members: Self.merge(changes, into: members, of: "auth"))
  }

  private func patched(_ stored: WebhookTLS?) throws(CatalogError) -> WebhookTLS? {
    guard case .set(let changes) = tls else { return stored }
    guard let changes else { return nil }
    let members = try Self.merge(changes, into: stored?.members ?? [:], of: "tls")
    return members.isEmpty ? nil : try WebhookTLS(members: members)
  }

  private static func merge(
    _ changes: Changes, into members: [String: String], of object: String
  ) throws(CatalogError) -> [String: String] {
    var members = members
    for (name, change) in changes.ordered(by: { $0.key < $1.key }) {
      switch change {
      case .value(let value): members[name] = value
      case .removed: members[name] = nil
      case .kept where members[name] == nil:
        throw .invalid(
          field: "delivery.\(object).\(name)",
          reason: "there is no existing value to keep. Provide the value.")
      case .kept: break
      }
    }
    return members
  }

  /// A client that can change a webhook but does not know its secrets must not be able to redirect them.
  private func checkKeptSecrets(_ spec: WebhookSpec, previous: WebhookSpec) throws(CatalogError) {
    func require(
      _ name: String, in field: Field<Changes?>, _ object: String, because cause: String?
    ) throws(CatalogError) {
      guard let cause else { return }
      if case .set(let changes?) = field, case .value = changes[name] { return }
      throw .invalid(
        field: "delivery.\(object).\(name)",
        reason: "the stored value cannot be kept when \(cause) changes. Provide it again in the "
          + "same request, or set delivery.\(object) to null.")
    }
    let (old, new) = (previous.credentials, spec.credentials)
    var cause: String?
    if WebhookSpec.origin(of: spec.url) != WebhookSpec.origin(of: previous.url) {
      cause = "the scheme, host or port of delivery.url"
    }
    switch new.auth {
    case .basic: try require("password", in: auth, "auth", because: cause)
    case .oauth2(let client):
      // The token endpoint receives the client certificate as well as the secret.
      if client.tokenURL != old.auth?.members["token_url"] {
        cause = cause ?? "delivery.auth.token_url"
      }
      try require("client_secret", in: auth, "auth", because: cause)
    case nil: break
    }
    guard let certificate = new.tls?.certificate else { return }
    if certificate != old.tls?.certificate { cause = cause ?? "delivery.tls.certificate" }
    try require("key", in: tls, "tls", because: cause)
  }
}

extension WebhookTLS {
  fileprivate init(members: [String: String]) throws(CatalogError) {
    let (certificate, key) = (members["certificate"], members["key"])
    guard (certificate == nil) == (key == nil) else {
      throw .missing(field: key == nil ? "delivery.tls.key" : "delivery.tls.certificate")
    }
    self.init(certificate: certificate, key: key, ca: members["ca"])
  }

  fileprivate var members: [String: String] {
    ["certificate": certificate, "key": key, "ca": ca].compactMapValues { $0 }
  }
}
