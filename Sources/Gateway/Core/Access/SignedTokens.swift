// Verifies JSON Web Tokens (RFC 7519 and 9068) from an application's backend or an identity provider.
import NIOCore
import Synchronization
import Wire

/// The requirements for a JWT, and the mapping from its claims to scopes.
package struct SignedTokenRules: Sendable, Equatable {
  /// The token's `aud` must include at least one of these.
  package var audiences: [String]
  /// The required `iss`. If nil, any issuer is accepted.
  package var issuer: String?
  /// The claims that hold scopes, each as a name or a JSON pointer.
  package var scopeClaims = ["scope", "scp"]
  /// Maps claim values, such as group names, to scopes. A mapping takes precedence over parsing the value as a scope.
  package var meanings: [String: [Scope]] = [:]
  /// The tolerated clock skew.
  package var leeway = Duration.seconds(60)
  /// Whether a token's name in the audit log includes `issuer`, because a subject is unique only within its issuer.
  package var qualifiesSubjects = false
  /// Whether ID tokens are accepted. Some issuers, such as Dex, give their access tokens the same claims.
  package var acceptsIDTokens = false

  package init(for audiences: [String]) { self.audiences = audiences }
}

/// Why a JWT was rejected. The messages are sent to the client.
enum SignedTokenError: Error, Equatable {
  case malformed(String)
  /// No trusted key has signed the token. Its contents are untrusted, so no details are reported.
  case unknownKey
  /// The signature is valid, but the claims are not acceptable.
  case refused(String)

  static let wrongIssuer = refused("The token's issuer (iss) does not match a configured issuer.")
}

// MARK: - Verification

/// An issuer whose JWTs the server accepts. Its keys are never used with another issuer's rules.
package struct TrustedIssuer: Sendable {
  let rules: SignedTokenRules
  /// Nil if all of the issuer's keys come from files.
  let fetcher: KeyFetcher?

  package init(_ rules: SignedTokenRules, fetcher: KeyFetcher?) {
    self.rules = rules
    self.fetcher = fetcher
  }
}

/// Verifies JWTs, and caches each valid one until it expires. Safe to call from any thread.
package final class SignedTokens: Sendable {
  private struct Signer {
    let key: SignatureKey
    let identity = TokenSigner()
    /// The key's identifier in tickets and session cookies.
    var name: String { key.fingerprint[..<8].map(SignedTokenRules.hexadecimal).joined() }
  }

  private struct State {
    /// Keys from files and from key set URLs. Both are indexed like `issuers`.
    var configured: [[Signer]]
    var fetched: [[Signer]]
    /// Verified tokens, keyed by their SHA-256 hash.
    var known: [[UInt8]: Token] = [:]
    var all: [Signer] { Array((configured + fetched).joined()) }
  }

  private static let knownMax = 8192

  private let issuers: [TrustedIssuer]
  private let clock: any TimeSource
  private let state = Mutex(State(configured: [], fetched: []))
  /// Signs tickets and sessions on a standalone server. It is random, so a restart invalidates them.
  private let sealing = HMACKey(SecretBytes.generate(count: 32))

  /// Accepts the tokens of a single issuer.
  package init(
    _ rules: SignedTokenRules, keys: [SignatureKey], fetcher: KeyFetcher?, clock: any TimeSource
  ) {
    issuers = [TrustedIssuer(rules, fetcher: fetcher)]
    self.clock = clock
    start(with: [keys])
  }

  /// - Parameters:
  ///   - issuers: No two may have the same `rules.issuer`.
  ///   - keys: The keys from each issuer's files, in the same order.
  package init(_ issuers: [TrustedIssuer], keys: [[SignatureKey]], clock: any TimeSource) {
    self.issuers = issuers
    self.clock = clock
    start(with: keys)
  }

  private func start(with keys: [[SignatureKey]]) {
    let empty = issuers.map { _ in [Signer]() }
    state.withLock { $0 = State(configured: empty, fetched: empty) }
    configure(byIssuer: keys)
    for (index, issuer) in issuers.enumerated() {
      issuer.fetcher?.start { [weak self] keys in self?.take(keys, as: \.fetched[index]) }
    }
  }

  /// Replaces the first issuer's keys from files. Tokens that a removed key signed become invalid.
  package func configure(_ keys: [SignatureKey]) { configure(byIssuer: [keys]) }

  /// Replaces the keys from files of each issuer, in the order of the initializer's `issuers`.
  package func configure(byIssuer keys: [[SignatureKey]]) {
    for (index, keys) in keys.enumerated() { take(keys, as: \.configured[index]) }
  }

  package func stop() { for issuer in issuers { issuer.fetcher?.stop() } }

  /// The age of the oldest fetched key set.
  package var metrics: [MetricSample] {
    issuers.flatMap { $0.fetcher?.metrics ?? [] }.max { $0.value < $1.value }.map { [$0] } ?? []
  }

  /// The index of the issuer that the token claims to be from, or else of the one that accepts any `iss`.
  private func issuerIndex(of signed: UnverifiedJWT) -> Int? {
    let claimed = signed.claims?["iss"]?.asString
    return issuers.firstIndex { $0.rules.issuer == claimed }
      ?? issuers.firstIndex { $0.rules.issuer == nil }
  }

  /// The fetcher that could provide the signing key of the JWT `text`.
  func fetcher(for text: String) -> KeyFetcher? {
    // A key set never contains shared secrets.
    guard let signed = try? UnverifiedJWT(text), signed.algorithm != .hs256 else { return nil }
    return issuerIndex(of: signed).flatMap { issuers[$0].fetcher }
  }

  private func take(_ keys: [SignatureKey], as location: WritableKeyPath<State, [Signer]>) {
    state.withLock { state in
      let before = state[keyPath: location]
      state[keyPath: location] = keys.map { key in
        before.first {
          $0.key.fingerprint == key.fingerprint && $0.key.id == key.id
            && $0.key.algorithms == key.algorithms
        } ?? Signer(key: key)
      }
      let now = Set(state[keyPath: location].map { ObjectIdentifier($0.identity) })
      for signer in before where !now.contains(ObjectIdentifier(signer.identity)) {
        signer.identity.retire()
      }
      state.known = state.known.filter { $0.value.isCurrent }
    }
  }

  /// Looks up a verified token by its SHA-256 hash.
  func known(_ hash: [UInt8]) -> Token? { state.withLock { $0.known[hash] } }

  /// Verifies the JWT `text`, and converts it into a `Token`.
  func token(_ text: String, hash: [UInt8]) throws(SignedTokenError) -> Token {
    let now = clock.now
    if let known = known(hash), known.isCurrent, known.holds(at: now) { return known }
    let signed = try UnverifiedJWT(text)
    let index = issuerIndex(of: signed)
    // With an unknown issuer, all keys are tried only to choose the error, which is specific if the signature is valid.
    let signers = state.withLock { state in
      index.map { state.configured[$0] + state.fetched[$0] } ?? state.all
    }
    guard let signer = signers.first(where: { signed.isSigned(by: $0.key) }) else {
      // The provider may have added a key, or replaced one and kept its ID.
      fetcher(for: text)?.want()
      throw .unknownKey
    }
    guard let document = signed.claims else {
      throw .malformed("The token's claims are not a JSON object.")
    }
    guard let index else { throw .wrongIssuer }
    let claims = try issuers[index].rules.read(
      document, hasAccessTokenType: signed.hasAccessTokenType, at: now)
    let token = Token(
      signedBy: signer.identity, claims.holder, claims.scopes, until: claims.expiresAt,
      keys: [TokenKey(hash: hash, createdAt: now)])
    state.withLock { state in
      if state.known.count >= Self.knownMax {
        state.known = state.known.filter { $0.value.holds(at: now) }
        // If most entries are still valid, clear the cache. Verifying them again is cheaper than scanning on every
        // insert.
        if state.known.count > Self.knownMax / 2 { state.known = [:] }
      }
      state.known[hash] = token
    }
    return token
  }

  /// Returns the claims of a JWT that would be valid if it had not expired. They must not authorize a request.
  func expiredClaims(of text: String) -> SignedClaims? {
    guard UnverifiedJWT.isOne(text), let signed = try? UnverifiedJWT(text),
      let document = signed.claims, let index = issuerIndex(of: signed),
      let seconds = document["exp"]?.asReal, seconds > 0,
      seconds * 1000 < Double(clock.now.milliseconds)
    else { return nil }
    let signers = state.withLock { $0.configured[index] + $0.fetched[index] }
    guard signers.contains(where: { signed.isSigned(by: $0.key) }) else { return nil }
    return try? issuers[index].rules.read(
      document, hasAccessTokenType: signed.hasAccessTokenType,
      at: Timestamp(milliseconds: Int64(seconds * 1000) - 1))
  }

  // MARK: Tickets and sessions

  /// Describes a JWT for a ticket or session, because it is not in the catalog. An example is `jwt:ada 5d41402abc4b2a76
  /// 1790000000000 SCOPES`.
  func reference(to token: Token, _ scopes: Scopes) -> String? {
    let signer = state.withLock { state in
      state.all.first { $0.identity === token.signer }
    }
    guard let signer, let end = token.spec.expiresAt else { return nil }
    return "\(token.name) \(signer.name) \(end.milliseconds) \(scopes.text)"
  }

  /// Derives the keys that sign a ticket or session for `reference`.
  /// - Parameter nodes: the cluster's keys, or nil on a standalone server.
  func keys(of reference: String, _ nodes: [HMACKey]?) -> [TokenKey] {
    let text = Array("millrace signed token \(reference)".utf8)
    return (nodes ?? [sealing]).map { key in
      let code = text.withUnsafeBytes { key.code($0, UnsafeRawBufferPointer(start: nil, count: 0)) }
      return TokenKey(hash: code, createdAt: Timestamp(milliseconds: 0))
    }
  }

  /// Reconstructs the token that `reference` describes. The caller must still verify the seal's signature.
  func token(behind reference: String, _ nodes: [HMACKey]?) -> Token? {
    let parts = reference.split(separator: " ", maxSplits: 3, omittingEmptySubsequences: false)
    guard parts.count == 4, parts[0].hasPrefix(SignedTokenRules.holderPrefix),
      let end = Int64(parts[2]), let scopes = Scopes(String(parts[3])),
      let signer = state.withLock({ state in state.all.first { $0.name == parts[1] } })
    else { return nil }
    return Token(
      signedBy: signer.identity, String(parts[0]), scopes, until: Timestamp(milliseconds: end),
      keys: keys(of: reference, nodes))
  }
}

extension Token {
  fileprivate func holds(at now: Timestamp) -> Bool { spec.expiresAt.map { now < $0 } != false }
}

// MARK: - Gateway integration

extension Problem {
  private static let unknownKey =
    "Bearer error=\"invalid_token\", error_description=\"not signed with a known key\""

  init(_ error: SignedTokenError, retryAfter pause: Duration?) {
    switch error {
    case .malformed(let detail), .refused(let detail):
      self.init(unauthenticated: detail)
    case .unknownKey:
      self.init(
        unauthenticated: "The token is not signed with a key that this server trusts.",
        isGuess: true)
      headers = [("www-authenticate", Self.unknownKey)]
      retryAfter = pause
    }
  }

  /// Whether fetching new keys might resolve this error.
  var isUnknownKey: Bool { headers.first?.value == Self.unknownKey }
}

extension Gateway {
  /// The cluster's keys, or nil on a standalone server.
  private var nodeKeys: [HMACKey]? { attachedPeers?.clients.directory.secret.keys }

  /// Returns the token reference to put into a ticket or session, and the key to sign it with.
  /// - Parameter scopes: should be minimal, because a JWT's scopes are embedded in the reference.
  package func sealed(
    _ token: Token, _ key: TokenKey, _ scopes: Scopes
  ) throws(Problem) -> (token: String, key: TokenKey) {
    guard token.signer != nil else { return (token.name, key) }
    guard let signedTokens, let reference = signedTokens.reference(to: token, scopes),
      let key = signedTokens.keys(of: reference, nodeKeys).first
    else { throw Problem(unauthenticated: "The key that signed the token is no longer trusted.") }
    guard reference.utf8.count <= AccessSeal.tokenBytesMax else {
      throw Problem(.forbidden, "The token has too many scopes to fit in a session cookie.")
    }
    return (reference, key)
  }

  /// Returns the tokens that the reference in a ticket or session may denote.
  func tokens(behind text: String) -> [Token] {
    guard text.hasPrefix(SignedTokenRules.holderPrefix) else { return engine.tokens(behind: text) }
    return signedTokens?.token(behind: text, nodeKeys).map { [$0] } ?? []
  }

  /// The fetcher that could provide the signing key of the request's JWT.
  func keyFetcher(for head: RequestHead) -> KeyFetcher? {
    guard let header = head.sharedHeaders["authorization"],
      let token = try? AuthorizationHeader.token(in: header)
    else { return nil }
    return signedTokens?.fetcher(for: token)
  }

  /// Verifies `text` if it is a JWT, and otherwise returns nil.
  /// - Throws: `unauthenticated`
  func signedToken(_ text: String, hash: [UInt8]) throws(Problem) -> Token? {
    guard let signedTokens, UnverifiedJWT.isOne(text), engine.token(ofHash: hash) == nil else {
      return nil
    }
    do throws(SignedTokenError) {
      return try signedTokens.token(text, hash: hash)
    } catch {
      throw Problem(error, retryAfter: signedTokens.fetcher(for: text)?.pause)
    }
  }
}

extension GatewayLoop {
  private static let keyWaitMax = Duration.seconds(3)

  /// If `problem` is an unknown key and keys are being fetched, waits for them and then calls `proceed` to authenticate
  /// the request again. Returns false if there is nothing to wait for.
  func waitsForKeys(
    _ request: Request, _ problem: Problem, then proceed: @escaping () -> Void
  ) -> Bool {
    guard problem.isUnknownKey, let fetcher = gateway.keyFetcher(for: request.head) else {
      return false
    }
    let exchange = request.exchange
    var isOver = false
    var isInputOver = false
    let resume = Confined(
      {
        if isOver { return }
        isOver = true
        exchange.onInputEnd = nil
        exchange.onClose = nil
        proceed()
        // Replay the event that arrived before the handler could listen for it.
        if isInputOver { exchange.onInputEnd?() }
      }, to: executor)
    guard fetcher.whenFetched(on: executor, { resume.value() }) else { return false }
    exchange.onInputEnd = { isInputOver = true }
    // The request body is freed when the client disconnects, so the request must not resume.
    exchange.onClose = { isOver = true }
    let maxWait = min(Self.keyWaitMax, request.timeLeft ?? Self.keyWaitMax)
    executor.schedule(after: maxWait) { resume.value() }
    return true
  }
}
