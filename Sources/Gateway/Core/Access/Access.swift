// Authenticates and authorizes each request before its handler runs.
import NIOCore
import Wire

/// A snapshot of one client's permissions. Each event loop caches one for each recently used token.
package final class Access: Sendable {
  /// The credential that the client presented.
  enum Credential: Sendable {
    /// A token, identified by the SHA-256 hash of its secret.
    case secret(hash: [UInt8])
    case ticket(String, path: String)
    case session(String)
    case endpointLink(String)
    /// The name in a TLS client certificate.
    case certificate(String)
  }

  package let scopes: Scopes
  /// The token and the secret that was used. Nil if another node authenticated the client, or if authentication is off.
  package let basis: (token: Token, key: TokenKey)?
  /// The token's name, or nil if the client was not authenticated.
  package let holder: String?
  /// The suffix of event IDs in a stream that was opened with a ticket.
  package let mark: String?
  /// The SQL condition that a ticket imposes on every read.
  package let pinnedCondition: String?
  package let expiresAt: Timestamp?
  fileprivate let credential: Credential?
  /// The ticket that must be redeemed before the request is served.
  let ticket: AccessSeal?

  /// Whether the client presented a valid ticket.
  package var isTicket: Bool { if case .ticket = credential { true } else { false } }

  /// Whether the client presented an `EndpointLink`, from which no other credential may be derived.
  package var isLink: Bool { if case .endpointLink = credential { true } else { false } }

  private init(_ scopes: Scopes, holder: String?) {
    self.scopes = scopes
    self.holder = holder
    (basis, mark, expiresAt, credential, ticket) = (nil, nil, nil, nil, nil)
    pinnedCondition = nil
  }

  /// - Parameters:
  ///   - scopes: a subset of the token's scopes, or nil for all of them.
  ///   - end: an expiry time that applies in addition to the token's.
  fileprivate init(
    _ token: Token, _ key: TokenKey, by credential: Credential, _ scopes: Scopes? = nil,
    until end: Timestamp? = nil, mark: String? = nil, ticket: AccessSeal? = nil,
    pinnedCondition: String? = nil
  ) {
    self.pinnedCondition = pinnedCondition
    self.scopes = scopes ?? token.spec.scopes
    basis = (token, key)
    holder = token.name
    self.mark = mark
    expiresAt = [token.spec.expiresAt, key.expiresAt, end].compactMap { $0 }.min()
    self.credential = credential
    self.ticket = ticket
  }

  /// The access of a verified webhook, which counts against the limits of the token that created its inbox.
  package init(chargedTo token: Token) {
    (scopes, holder) = (token.spec.scopes, token.name)
    basis = token.spec.keys.first.map { (token, $0) }
    (mark, expiresAt, credential, ticket, pinnedCondition) = (nil, nil, nil, nil, nil)
  }

  /// The access of a request that has not been authenticated yet.
  static let none = Access(.nothing, holder: nil)
  /// The access of every request while authentication is off.
  static let anybody = Access(.unasked, holder: nil)

  fileprivate func holds(at now: Timestamp) -> Bool {
    if let token = basis?.token, !token.isCurrent || token.mayBeOutdated { return false }
    return expiresAt.map { now < $0 } != false
  }

  // MARK: Between nodes

  /// The header in which a forwarding node sends the client's name and scopes.
  static let header = "millrace-access"

  var forwardedHeader: String {
    (holder ?? "-") + " " + scopes.all.map(\.text).joined(separator: " ")
  }

  /// A missing header grants nothing.
  fileprivate convenience init(forwardedHeader text: String?) {
    let parts = (text ?? "").split(separator: " ", maxSplits: 1)
    let scopes = parts.count == 2 ? Scopes(String(parts[1])) : nil
    let holder = parts.first.flatMap { $0 == "-" ? nil : String($0) }
    let isUnauthenticated = holder == nil && scopes?.all == Scopes.unasked.all
    self.init(isUnauthenticated ? .unasked : scopes ?? .nothing, holder: holder)
  }
}

extension Request {
  /// Whether the client has any of `rights` on the resource `name`.
  package func may(_ rights: Rights, _ name: String) -> Bool {
    access.scopes.allow(rights, on: name)
  }

  /// - Throws: `forbidden` unless the client has any of `rights` on the resource `name`.
  package func require(_ rights: Rights, on name: String?) throws(Problem) {
    let isAllowed =
      if let name { may(rights, name) } else { access.scopes.allow(rights) }
    guard !isAllowed else { return }
    if let name, ResourceName.isSystemStream(name), rights == .appendToStreams {
      throw Problem.readOnly(systemStream: name)
    }
    if let name, ResourceName.isSystemStream(name), rights == .eraseStreams {
      throw Problem(
        .forbidden,
        "Keys cannot be erased from the system stream \(name). Trim it, or shorten its retention.")
    }
    // The scope for customers allows only some forms of a request, so it is not suggested.
    let named = rights.subtracting(.operateWebhooks)
    let wanted = Rights.words.filter { named.contains($0.right) }.map { _, word, isNamed in
      isNamed ? "\(word):\(name ?? "*")" : word
    }
    var problem = Problem(
      .forbidden, "This request requires the scope \(wanted.joined(separator: " or ")).",
      facts: [("scopes", .list(wanted))])
    problem.headers = [
      (
        "www-authenticate",
        "Bearer error=\"insufficient_scope\", scope=\"\(wanted.joined(separator: " "))\""
      )
    ]
    throw problem
  }

  package var usesStreams: Bool { route?.traits.contains(.usesStreams) == true }

  /// Whether only the scope `webhooks:operate` allows this request. The handler must then apply `CustomerRules`.
  package func isCustomer(of subscription: Subscription) -> Bool {
    guard let needed = route?.needs, needed.contains(.operateWebhooks),
      may(.operateWebhooks, subscription.name)
    else { return false }
    return !may(needed.subtracting(.operateWebhooks), subscription.name)
      || usesStreams && !may(.readStreams, subscription.spec.stream)
  }

  /// Whether `name`, from this request's path, is a system stream.
  /// - Throws: `forbidden` unless the client has access to it. This is checked here because `admit` skips the name
  ///   check for clients with a scope for all names.
  func isSystemStream(_ name: String) throws(Problem) -> Bool {
    guard ResourceName.isSystemStream(name), let route, let needed = route.needs,
      route.resource == .stream
    else { return false }
    try require(needed, on: name)
    return true
  }
}

/// Authorizes the requests of one event loop.
final class AccessControl {
  private struct CacheEntry {
    var authorization: String
    var access: Access
  }

  private let gateway: Gateway
  private let executor: any Executor
  /// Recently accepted `Authorization` headers, so that most requests need one lookup and no lock. The hash has a
  /// secret seed, so clients cannot target a slot.
  private var known = [CacheEntry?](repeating: nil, count: 1024)
  private let seed: UInt64
  private var authFailures = AuthFailureCounts()
  private let open: OpenResponseWatcher

  init(_ gateway: Gateway, on executor: any Executor) {
    self.gateway = gateway
    self.executor = executor
    seed = SecretBytes.generate(count: 8).withUnsafeBytes { $0.loadUnaligned(as: UInt64.self) }
    open = OpenResponseWatcher(on: executor)
  }

  /// Authorizes `request` for `route` and sets `request.access`.
  /// - Throws: `unauthenticated`, `forbidden`, `rate_limited`.
  func admit(_ request: Request, to route: Route) throws(Problem) {
    guard let needed = route.needs else { return }
    if request.isForwarded {
      request.access = Access(forwardedHeader: request.head.sharedHeaders[Access.header])
    } else if gateway.requiresAuthentication {
      do throws(Problem) {
        request.access = try access(for: request.head)
      } catch {
        if error.isGuess {
          request.authFailureDelay = authFailures.count(
            request.exchange, at: gateway.clock.monotonic)
        }
        throw error
      }
    } else {
      request.access = .anybody
    }
    try request.countUse(readsMuch: route.traits.contains(.isBulk))
    if request.access.scopes.allowAlways(needed) { return }
    switch route.resource {
    case .stream, .subscription, .query, .view: try request.require(needed, on: try request.name())
    case .checkedByHandler: try request.require(needed, on: nil)
    // No resource is called "*", so only a scope for all names covers it.
    case .connector, .server: try request.require(needed, on: "*")
    }
  }

  /// - Throws: `unauthenticated`
  private func access(for head: RequestHead) throws(Problem) -> Access {
    let credential = try PresentedCredential(
      head, certificates: gateway.configuration.certificatesAreTokens)
    guard case .authorization(let authorization) = credential else {
      return try gateway.access(for: credential, head)
    }
    if let access = cachedAccess(for: authorization) { return access }
    let access = try gateway.access(for: credential, head)
    // A link also depends on its subscription, which `holds` does not check.
    if !access.isLink {
      known[slot(of: authorization)] = CacheEntry(authorization: authorization, access: access)
      gateway.usedTokens.remember(access)
    }
    return access
  }

  /// Returns the access of a client that may append without limits. Only `admit` verifies a token that is not cached,
  /// and rejects requests.
  func admitDirectly(_ head: DirectAppendHead, hasAllowedHost: Bool) -> Access? {
    guard gateway.requiresAuthentication else { return hasAllowedHost ? .anybody : nil }
    guard let access = head.authorization.flatMap(cachedAccess), access.basis?.token.quota == nil,
      access.scopes.allow(.appendToStreams, on: head.streamName)
    else { return nil }
    return access
  }

  private func cachedAccess(for authorization: String) -> Access? {
    guard let known = known[slot(of: authorization)],
      TokenSecret.areEqual(known.authorization, authorization),
      known.access.holds(at: gateway.clock.now)
    else { return nil }
    return known.access
  }

  private func slot(of authorization: String) -> Int {
    var text = authorization
    let hash = text.withUTF8 { KeyHash.xxh64(UnsafeRawBufferPointer($0), seed: seed) }
    return Int(truncatingIfNeeded: hash) & (known.count - 1)
  }

  /// Redeems a single-use ticket at the node that issued it. Calls `proceed` on success, and otherwise fails the
  /// request.
  func use(_ ticket: AccessSeal, for request: Request, then proceed: @escaping () -> Void) {
    let used = Problem(unauthenticated: "The ticket was already used or has expired.")
    if ticket.node == gateway.ownName {
      guard gateway.tickets.use(ticket.nonce, at: gateway.clock.now) else {
        return request.fail(used)
      }
      return proceed()
    }
    guard let clients = gateway.attachedPeers?.clients else { return request.fail(used) }
    let call = UnaryTransfer(
      PeerPath.ticket, ByteBuffer(bytes: ticket.nonce), deadline: .now() + .seconds(2)
    ) { response in
      guard case .success(let response) = response, response.readableBytes > 0 else {
        return request.fail(used)
      }
      proceed()
    }
    clients.loop(of: executor).value.send(call, to: NodeID(ticket.node))
  }

  /// Ends `response` as soon as its client would no longer be authorized to start it.
  func watch(_ response: OpenResponse) {
    open.add(response) { [unowned self] access throws(Problem) in
      guard let credential = access.credential else {
        if gateway.requiresAuthentication {
          throw Problem(unauthenticated: "The server now requires a token.")
        }
        return access
      }
      return access.holds(at: gateway.clock.now)
        ? access : try gateway.access(by: credential, isReturning: true)
    }
  }
}

/// The unverified credential in a request.
private enum PresentedCredential {
  case authorization(String)
  case ticket(String)
  case session(String)
  case certificate(String)

  /// - Parameter certificates: whether a client certificate counts as a credential.
  /// - Throws: `unauthenticated` if the request has no credential or more than one.
  init(_ head: RequestHead, certificates: Bool) throws(Problem) {
    var found: PresentedCredential?
    let fields = head.sharedHeaders.fields
    for index in fields.indices
    where fields[index].name.utf8.count == 13 && fields[index].name == "authorization" {
      guard found == nil else { throw Self.several }
      found = .authorization(fields[index].value)
    }
    if let ticket = head.query.flatMap({ Self.ticket(in: $0) }) {
      guard found == nil else { throw Self.several }
      found = .ticket(ticket)
    }
    // Browsers attach cookies automatically, so accept the session only from same-origin pages. This prevents CSRF.
    // Durable Streams paths serve stored pages and scripts, so the session never applies to them.
    if found == nil, head.sharedHeaders["sec-fetch-site"] == "same-origin",
      !head.path.hasPrefix(DurablePath.prefix),
      let session = Self.session(in: head.sharedHeaders)
    {
      found = .session(session)
    }
    if found == nil, certificates, let name = head.clientName { found = .certificate(name) }
    guard let found else {
      throw Problem(
        unauthenticated: head.query?.contains(TokenSecret.prefix) == true
          ? "Tokens are not accepted in the URL, because URLs are often logged. Send the header "
            + "Authorization: Bearer TOKEN."
          : "This request requires a token. Send the header Authorization: Bearer TOKEN.")
    }
    self = found
  }

  private static let several = Problem(
    unauthenticated: "The request has more than one credential. Send one token or one ticket.")

  /// Scans the bytes first, because most queries have no ticket and need no decoding.
  private static func ticket(in query: String) -> String? {
    var query = query
    let isThere = query.withUTF8 { bytes in
      var rest = bytes[...]
      while !rest.starts(with: "ticket=".utf8) {
        guard let end = rest.firstIndex(of: UInt8(ascii: "&")) else { return false }
        rest = rest[(end + 1)...]
      }
      return true
    }
    return isThere ? value(of: "ticket", in: query) : nil
  }

  static func value(of name: String, in query: String) -> String? {
    for part in query.split(separator: "&") where part.hasPrefix(name + "=") {
      return PercentCoding.decoded(String(part.dropFirst(name.count + 1)), plusIsSpace: true)
    }
    return nil
  }

  private static func session(in headers: Headers) -> String? {
    for cookies in headers.all("cookie") {
      for cookie in cookies.split(separator: ";") {
        let cookie = cookie.trimmed()
        guard cookie.hasPrefix(Access.sessionCookie + "=") else { continue }
        return String(cookie.dropFirst(Access.sessionCookie.count + 1))
      }
    }
    return nil
  }
}

extension Gateway {
  /// Whether clients must authenticate.
  package var requiresAuthentication: Bool {
    configuration.alwaysRequiresAuthentication || engine.requiresAuthentication
  }

  /// Rejects unauthenticated and rate-limited clients before the body is read. Scopes are checked later.
  /// - Throws: `unauthenticated`, `rate_limited`
  func authenticateEarly(_ head: RequestHead, at route: Route) throws(Problem) -> Access {
    guard route.needs != nil, requiresAuthentication else { return .anybody }
    let text = try PresentedCredential(head, certificates: configuration.certificatesAreTokens)
    do throws(Problem) {
      let access = try access(for: text, head)
      try access.checkUse(at: clock.monotonic)
      return access
    } catch {
      // While keys are being fetched, let the request through. It waits for them and is authenticated again.
      guard error.isUnknownKey, keyFetcher(for: head)?.isFetching == true else { throw error }
      return .none
    }
  }

  /// Verifies the request's credential, without checking limits or scopes.
  /// - Throws: `unauthenticated`
  func authenticate(_ head: RequestHead) throws(Problem) -> Access {
    try access(
      for: PresentedCredential(head, certificates: configuration.certificatesAreTokens), head)
  }

  /// - Throws: `unauthenticated`
  fileprivate func access(
    for text: PresentedCredential, _ head: RequestHead
  ) throws(Problem) -> Access {
    switch text {
    case .session(let session): return try access(by: .session(session))
    case .certificate(let name): return try access(by: .certificate(name))
    case .ticket(let ticket):
      let last =
        head.sharedHeaders["last-event-id"]
        ?? head.query.flatMap { PresentedCredential.value(of: "lastEventId", in: $0) }
      let mark = last.flatMap { last in
        last.lastIndex(of: ".").map { String(last[last.index(after: $0)...]) }
      }
      let path = StatementURL.ticketTarget(of: head) ?? StreamSelection.ticketTarget(of: head)
      let access = try access(by: .ticket(ticket, path: path), isReturning: mark != nil)
      guard mark.map({ TokenSecret.areEqual($0, access.mark ?? "") }) != false else {
        throw Problem(
          unauthenticated:
            "Last-Event-ID does not belong to an event stream that was opened with this ticket.")
      }
      return access
    case .authorization(let authorization):
      let secret = try AuthorizationHeader.token(in: authorization)
      if secret.hasPrefix(EndpointLink.prefix) { return try access(by: .endpointLink(secret)) }
      let hash = TokenSecret.hash(of: secret)
      if let token = try signedToken(secret, hash: hash) {
        return Access(token, token.spec.keys[0], by: .secret(hash: hash))
      }
      // A malformed token is not looked up, and does not count as a guess.
      guard
        secret.hasPrefix(TokenSecret.prefix)
          ? TokenSecret.isWellFormed(secret)
          : (TokenSecret.foreignBytesMin...1024).contains(secret.utf8.count)
      else { throw Problem(unauthenticated: "The token is malformed or incomplete.") }
      return try access(by: .secret(hash: hash))
    }
  }

  /// How long after its expiry a ticket still lets a live read continue or reconnect. With the interval of
  /// `OpenResponseWatcher`, this stays below an hour.
  private static let ticketSession = Duration.seconds(3595)

  /// - Parameter isReturning: whether the client has already redeemed its ticket and is reconnecting.
  /// - Throws: `unauthenticated`, `forbidden`
  fileprivate func access(
    by credential: Access.Credential, isReturning: Bool = false
  ) throws(Problem) -> Access {
    let access: Access
    switch credential {
    case .secret(let hash):
      let signed = signedTokens?.known(hash).map { ($0, $0.spec.keys[0]) }
      guard let (token, key) = engine.token(ofHash: hash) ?? signed else {
        throw Problem(unauthenticated: "The token does not exist or was revoked.", isGuess: true)
      }
      access = Access(token, key, by: credential)
    case .certificate(let name):
      guard let token = engine.token(named: name), var key = token.spec.keys.first else {
        throw Problem(unauthenticated: "No token matches the name in the client certificate.")
      }
      // A certificate identifies the token itself, so the expiry of a secret does not apply.
      key.expiresAt = nil
      access = Access(token, key, by: credential)
    case .session(let session):
      guard let (seal, token, key) = basis(of: session, .session) else {
        throw Problem(unauthenticated: "The session has ended. Sign in again.")
      }
      access = Access(token, key, by: credential, until: seal.expiresAt)
    case .endpointLink(let text):
      guard let link = EndpointLink.verify(text, self) else {
        throw Problem(
          unauthenticated: "The link is no longer valid. Request a new one.", isGuess: true)
      }
      access = Access(link.token, link.key, by: credential, link.scopes, until: link.end)
    case .ticket(let ticket, let path):
      guard let (seal, token, key) = basis(of: ticket, .ticket, for: path) else {
        throw Problem(
          unauthenticated: StatementURL.isTarget(path)
            ? "The ticket is not valid for this statement and these parameters, or its token was "
              + "revoked."
            : "The ticket is not valid for this path, or its token was revoked.",
          isGuess: true)
      }
      let end = isReturning ? seal.expiresAt + Self.ticketSession : seal.expiresAt
      var scopes = token.spec.scopes.onlyReading
      if StatementURL.isTarget(path), token.spec.scopes.allow(.runSQL) {
        scopes = Scopes(scopes.all + [Scope("sql:run")].compactMap { $0 })
      }
      access = Access(
        token, key, by: credential, scopes,
        until: end, mark: key.mark(of: path, condition: seal.condition),
        ticket: isReturning || seal.isReusable ? nil : seal, pinnedCondition: seal.condition)
    }
    if access.basis?.token.mayBeOutdated == true {
      throw Problem(
        .catalogFailed,
        "The token has changed, and this node cannot load the change from the cluster store. "
          + "Retry on another node.", applied: .no)
    }
    guard access.holds(at: clock.now) else {
      throw Problem(unauthenticated: "The token or ticket has expired.")
    }
    return access
  }
}

extension Problem {
  fileprivate static let guessed = "Bearer error=\"invalid_token\""

  /// - Parameter isGuess: whether the failure could be part of a brute-force attempt.
  init(unauthenticated detail: String, isGuess: Bool = false) {
    self.init(.unauthenticated, detail)
    headers = [("www-authenticate", isGuess ? Self.guessed : "Bearer")]
  }

  fileprivate var isGuess: Bool {
    errorCode == .unauthenticated && headers.first?.value.hasPrefix(Self.guessed) == true
  }
}

/// Counts wrong tokens per client address, to delay the responses to brute-force attempts.
private struct AuthFailureCounts {
  private static let addressesMax = 10_000
  private static let undelayedFailuresMax = 8
  private static let backoff = Backoff(from: .milliseconds(10), upTo: .milliseconds(5120))
  private static let halfLife = Duration.seconds(60)
  private var counts: [UInt64: (count: Int, at: Duration)] = [:]

  /// Counts a failure, and returns how long to delay its response.
  mutating func count(_ exchange: any Exchange, at now: Duration) -> Duration {
    guard let address = exchange.remoteAddress.flatMap(Self.number) else { return .zero }
    if counts.count >= Self.addressesMax, counts[address] == nil {
      counts = counts.filter { now - $0.value.at < Self.halfLife }
      if counts.count >= Self.addressesMax { counts = [:] }
    }
    let before = counts[address] ?? (0, now)
    let quiet = Int((now - before.at) / Self.halfLife)
    let count = min(before.count >> min(quiet, 62), 64) + 1
    counts[address] = (count, now)
    let excess = count - Self.undelayedFailuresMax
    return excess <= 0 ? .zero : Self.backoff.delay(afterFailures: excess)
  }

  /// IPv6 addresses are grouped by their /64 prefix, because one client usually controls all of it.
  private static func number(_ address: SocketAddress) -> UInt64? {
    switch address {
    case .v4(let address): UInt64(address.address.sin_addr.s_addr)
    case .v6(let address):
      withUnsafeBytes(of: address.address.sin6_addr) { $0.loadUnaligned(as: UInt64.self) }
    case .unixDomainSocket: nil
    }
  }
}
