// Declares and validates the JWT settings, and loads the issuers' keys.
import Engine
import Gateway
import Glibc
import Logging
import NIOCore
import Wire

struct SignedTokenSettings: Sendable, Equatable {
  @Declared(
    .path(
      "jwt-keys", "File with the public keys for verifying JWTs, as PEM or a JWK set.",
      \.signed.keys))
  var keys: String? = nil
  @Declared(
    .value(
      "jwt-keys-url", "URL",
      "URL of an identity provider's JWK set (JWKS). The keys are refreshed periodically.",
      \.signed.keysURL,
      read: { text throws(Setting.Rejection) in
        do throws(OutboundURLError) {
          _ = try KeyFetcher.target(url: text)
        } catch {
          throw Setting.Rejection(
            reason: "invalid URL: \(error)",
            hint:
              """
              Use a URL such as https://id.example.org/keys. Plain HTTP is allowed only for \
              loopback addresses.
              """)
        }
        return text
      }, show: { $0.signed.keysURL.map(JSONValue.string) }))
  var keysURL: String? = nil
  @Declared(
    .path(
      "jwt-secret", "File with the shared secret for verifying HS256 JWTs.", \.signed.secret))
  var secret: String? = nil
  @Declared(
    .value(
      "jwt-issuer", "TEXT",
      "Required issuer (the `iss` claim) of JWTs. Also used to discover keys if none are set.",
      \.signed.issuer,
      read: { text throws(Setting.Rejection) in
        guard !text.isEmpty else {
          throw Setting.Rejection(
            reason: "the value is empty", hint: "Omit the setting to accept any issuer.")
        }
        return text
      }, show: { $0.signed.issuer.map(JSONValue.string) }))
  var issuer: String? = nil
  @Declared(
    .list(
      "jwt-audience", "TEXT,…",
      "Accepted audiences (the `aud` claim) of JWTs, which identify this server.",
      \.signed.audience
    ) { _ throws(Setting.Rejection) in })
  var audience: [String] = []
  @Declared(
    .list(
      "jwt-scope-claims", "CLAIM,…",
      "JWT claims that contain scopes. Use a JSON pointer such as /a/b for a nested claim.",
      \.signed.scopeClaims
    ) { text throws(Setting.Rejection) in
      guard text.hasPrefix("/"), JSONPointer(text) == nil else { return }
      throw Setting.Rejection(
        reason: "\"\(text)\" is not a valid JSON pointer",
        hint: "Use a pointer such as /realm_access/roles.")
    })
  var scopeClaims: [String] = SignedTokenRules(for: []).scopeClaims
  @Declared(.jwtScopeMap)
  var scopeMap: [String] = []
  @Declared(
    .duration(
      "jwt-leeway", "Allowed clock skew between this server and the JWT issuer.", \.signed.leeway,
      in: .zero ... .seconds(600)))
  var leeway: Duration = SignedTokenRules(for: []).leeway
  @Declared(
    .toggle(
      "jwt-accept-id-tokens",
      "Accept ID tokens. Use this for an issuer whose access tokens look like ID tokens.",
      \.signed.acceptsIDTokens))
  var acceptsIDTokens: Bool = false

  /// The entries have no `additionalIssuers` of their own.
  @Declared(.jwtIssuers)
  var additionalIssuers: [SignedTokenSettings] = []
}

extension SignedTokenSettings {
  var isOn: Bool { !allIssuers.isEmpty }

  private var hasKeySource: Bool { keys != nil || secret != nil || keysURL != nil }
  /// Whether the `jwt-…` settings other than `jwt-issuers` describe an issuer.
  private var hasMainIssuer: Bool { hasKeySource || issuer != nil }
  fileprivate var allIssuers: [SignedTokenSettings] {
    (hasMainIssuer ? [self] : []) + additionalIssuers
  }

  /// Returns nil if the issuer has keys from another source.
  fileprivate func discovery() throws(OutboundURLError) -> IssuerDiscovery? {
    guard let issuer, !hasKeySource else { return nil }
    return try IssuerDiscovery(issuer: issuer)
  }

  /// Parses a mapping such as `ops=admin` into a claim value and its scope. With an empty scope, the value grants
  /// nothing.
  static func meaning(_ text: String) -> (value: String, scope: Scope?)? {
    guard let equals = text.lastIndex(of: "="), equals > text.startIndex else { return nil }
    let scope = text[text.index(after: equals)...]
    let value = String(text[..<equals])
    if scope.isEmpty { return (value, nil) }
    return Scope(String(scope)).map { (value, $0) }
  }

  fileprivate var rules: SignedTokenRules {
    var rules = SignedTokenRules(for: audience)
    rules.issuer = issuer
    rules.scopeClaims = scopeClaims
    rules.leeway = leeway
    rules.acceptsIDTokens = acceptsIDTokens
    for (value, scope) in scopeMap.compactMap(Self.meaning) {
      rules.meanings[value, default: []] += scope.map { [$0] } ?? []
    }
    return rules
  }

  func errors(source: (String) -> String) -> [SettingError] {
    var errors: [SettingError] = []
    func reject(_ setting: String, _ reason: String, _ hint: String) {
      errors.append(SettingError(source: source(setting), reason: reason, hint: hint))
    }
    let given = [
      ("jwt-keys", keys), ("jwt-secret", secret), ("jwt-keys-url", keysURL), ("jwt-issuer", issuer),
    ]
    if let (setting, _) = given.first(where: { $0.1 != nil }), audience.isEmpty {
      reject(
        setting,
        """
        an audience is required; without one, the server would accept JWTs that were issued for \
        other services
        """,
        "Set --jwt-audience to the `aud` value that identifies this server.")
    }
    if keysURL != nil, issuer == nil {
      reject(
        "jwt-keys-url",
        "an issuer is required, because a provider can use the same keys for many issuers",
        "Set --jwt-issuer to the expected `iss` value.")
    }
    do throws(OutboundURLError) {
      _ = try discovery()
    } catch {
      reject(
        "jwt-issuer",
        "no key is configured, and keys cannot be discovered from the issuer: \(error)",
        "Use the issuer's https URL, or set --jwt-keys, --jwt-keys-url or --jwt-secret.")
    }
    if !hasMainIssuer, !audience.isEmpty {
      reject(
        "jwt-audience", "no key is configured for verifying JWTs",
        "Set --jwt-issuer, --jwt-keys, --jwt-keys-url or --jwt-secret.")
    }
    let defaults = SignedTokenSettings()
    if !hasMainIssuer, !additionalIssuers.isEmpty,
      scopeMap != defaults.scopeMap || scopeClaims != defaults.scopeClaims
        || leeway != defaults.leeway || acceptsIDTokens
    {
      reject(
        "jwt-issuers",
        "its entries do not inherit the other --jwt-* settings",
        "Set scope_claims, scope_map, leeway and accept_id_tokens in each entry instead.")
    }
    var seen = Set([issuer])
    for (index, entry) in additionalIssuers.enumerated() {
      let name = "\(source("jwt-issuers")), entry \(index + 1)"
      errors += entry.errors { _ in name }.map { problem in
        var problem = problem
        problem.hint += " In an entry, use the field of that name without jwt-, such as keys_url."
        return problem
      }
      if !seen.insert(entry.issuer).inserted {
        reject(
          "jwt-issuers", "the issuer \(entry.issuer ?? "") is configured twice",
          "Configure each issuer once. An issuer can have several audiences.")
      }
    }
    return errors
  }
}

// MARK: - Key loading

extension Configuration {
  /// Creates the JWT verifier, or returns nil if no issuer is configured.
  func signedTokens(
    clock: any TimeSource, logger: Logger
  ) throws(StartFailure) -> SignedTokens? {
    guard signed.isOn else { return nil }
    let keys = try signed.fileKeys()
    var issuers: [TrustedIssuer] = []
    for settings in signed.allIssuers {
      var rules = settings.rules
      rules.qualifiesSubjects = signed.additionalIssuers.contains(settings)
      issuers.append(TrustedIssuer(rules, fetcher: try settings.fetcher(clock, logger)))
    }
    return SignedTokens(issuers, keys: keys, clock: clock)
  }
}

extension SignedTokenSettings {
  /// Returns nil if all of the issuer's keys come from files.
  fileprivate func fetcher(
    _ clock: any TimeSource, _ logger: Logger
  ) throws(StartFailure) -> KeyFetcher? {
    func trust() throws(StartFailure) -> TrustStore {
      do throws(TLSError) { return try TrustStore() } catch { throw StartFailure(error) }
    }
    let agent = "millrace/\(Version.number)"
    var logger = logger
    logger[metadataKey: "issuer"] = issuer.map { .string($0) }
    if let discovery = try? discovery() {
      return KeyFetcher(
        discovery, userAgent: agent, trust: try trust(), clock: clock, logger: logger)
    }
    guard let keysURL, let target = try? KeyFetcher.target(url: keysURL) else { return nil }
    return KeyFetcher(target, userAgent: agent, trust: try trust(), clock: clock, logger: logger)
  }

  /// Reads the key files of each issuer.
  func fileKeys() throws(StartFailure) -> [[SignatureKey]] {
    var found: [[SignatureKey]] = []
    for settings in allIssuers {
      let isEntry = additionalIssuers.contains(settings)
      let publicKeys = try read(settings.keys, "jwt-keys", isEntry: isEntry, Self.publicKeys)
      let secrets = try read(settings.secret, "jwt-secret", isEntry: isEntry, Self.secrets)
      found.append(publicKeys + secrets)
    }
    return found
  }

  private func read(
    _ path: String?, _ setting: String, isEntry: Bool,
    _ keys: ([UInt8]) throws(SignatureKeyFault) -> [SignatureKey]
  ) throws(StartFailure) -> [SignatureKey] {
    guard let path else { return [] }
    func failure(_ reason: String) -> StartFailure {
      StartFailure(
        reason: "--\(isEntry ? "jwt-issuers" : setting): \(path) \(reason)",
        hint: setting == "jwt-keys"
          ? "The file must contain public keys as PEM or as a JSON Web Key set."
          : "Each line must be a secret of at least \(SignatureKey.secretBytesMin) bytes.",
        code: EX_CONFIG)
    }
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: 256 << 10)
    } catch {
      throw failure("cannot be read: \(error)")
    }
    do throws(SignatureKeyFault) {
      let found = try keys(bytes)
      if !found.isEmpty { return found }
    } catch {
      throw failure(error.reason)
    }
    throw failure("contains no supported key")
  }

  private static func publicKeys(_ bytes: [UInt8]) throws(SignatureKeyFault) -> [SignatureKey] {
    guard bytes.first(where: { !" \t\r\n".utf8.contains($0) }) == UInt8(ascii: "{") else {
      return try SignatureKey.keys(pem: bytes)
    }
    guard let set = try? JSONValue.parse(ByteBuffer(bytes: bytes)) else {
      throw SignatureKeyFault(reason: "is not valid JSON")
    }
    return try SignatureKey.keys(set: set, skipsWeak: false)
  }

  private static func secrets(_ bytes: [UInt8]) throws(SignatureKeyFault) -> [SignatureKey] {
    var keys: [SignatureKey] = []
    for line in bytes.split(whereSeparator: { $0 == 10 || $0 == 13 }) {
      do throws(SignatureKeyFault) {
        keys.append(try SignatureKey(secret: Array(line)))
      } catch {
        throw SignatureKeyFault(reason: "contains a secret that \(error)")
      }
    }
    return keys
  }
}
