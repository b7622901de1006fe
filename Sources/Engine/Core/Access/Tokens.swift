// Access tokens: their scopes, expiry and secret hashes, in memory and as stored documents.
import Synchronization
import Wire

/// One secret of a token. After a rotation, the new secret is first and the previous one stays valid for a while.
package struct TokenKey: Sendable, Equatable {
  /// The SHA-256 hash of the secret.
  package var hash: [UInt8]
  package var createdAt: Timestamp
  /// Nil if the secret is valid for as long as the token.
  package var expiresAt: Timestamp?
  package init(hash: [UInt8], createdAt: Timestamp, expiresAt: Timestamp? = nil) {
    self.hash = hash
    self.createdAt = createdAt
    self.expiresAt = expiresAt
  }
}

package struct TokenSpec: Sendable, Equatable {
  package var scopes = Scopes.nothing
  package var expiresAt: Timestamp?
  package var labels: [String: String] = [:]
  package var limits: Limits = [:]
  package var keys: [TokenKey] = []

  package init(
    scopes: Scopes = Scopes.nothing, expiresAt: Timestamp? = nil, labels: [String: String] = [:],
    limits: Limits = [:], keys: [TokenKey] = []
  ) {
    self.scopes = scopes
    self.expiresAt = expiresAt
    self.labels = labels
    self.limits = limits
    self.keys = keys
  }
}

/// The fields of a token request. PUT creates or compares a token with them, and PATCH applies them.
package struct TokenFields: Sendable, Equatable {
  package var scopes: Field<Scopes> = .absent
  package var expiresAt: Field<Timestamp?> = .absent
  /// For PUT, all labels. For PATCH, the labels to change, where nil removes a label.
  package var labels: Field<[String: String?]> = .absent
  package var limits: Field<LimitChanges> = .absent
  private static let labelsMax = 64
  package init() {}

  package func patch(_ spec: inout TokenSpec) throws(CatalogError) {
    scopes.patch(&spec.scopes)
    expiresAt.patch(&spec.expiresAt)
    spec.limits.patch(limits)
    if case .set(let changes) = labels {
      for (label, value) in changes { spec.labels[label] = value }
      guard spec.labels.count <= Self.labelsMax else {
        throw .invalid(
          field: "labels", reason: "a token can have at most \(Self.labelsMax) labels.")
      }
    }
  }

  package func differences(from spec: TokenSpec) -> [String] {
    var different = FieldDifferences()
    different.compare(scopes, with: spec.scopes, "scopes")
    different.compare(expiresAt, with: spec.expiresAt, "expires_at")
    different.compare(limits, with: spec.limits)
    if case .set(let wanted) = labels, wanted.compactMapValues({ $0 }) != spec.labels {
      different.names.append("labels")
    }
    return different.names
  }
}

/// One revision of a token. A change creates a new object and makes `isCurrent` false on this one.
package final class Token: DirectoryEntry {
  package let name: String
  package let incarnation: UInt64
  package let spec: TokenSpec
  package let createdAt: Timestamp
  package let revision: Revision
  /// Nil if the token has no limits.
  package let quota: Quota?
  private let isReplaced = Atomic<Bool>(false)
  private let isDistrusted = Atomic<Bool>(false)
  /// The issuer of a signed token, or nil for a token in the catalog.
  package let signer: TokenSigner?

  /// - Parameter before: The token's previous revision, whose quota usage is carried over.
  init(
    _ document: StoredToken, revision: Revision, before: Token? = nil, signer: TokenSigner? = nil
  ) {
    self.signer = signer
    name = document.name
    incarnation = document.incarnation
    spec = document.spec
    createdAt = document.createdAt
    self.revision = revision
    quota = Quota(document.spec.limits, of: .token(document.name), before: before?.quota)
  }

  package var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }
  /// False once the token has been changed or deleted, or its signer has been retired.
  package var isCurrent: Bool {
    !isReplaced.load(ordering: .acquiring) && signer?.isTrusted != false
  }
  /// Whether another node has changed or revoked the token, and this node has failed to load that change.
  package var mayBeOutdated: Bool { isDistrusted.load(ordering: .acquiring) }
  package func setDistrusted(_ value: Bool) { isDistrusted.store(value, ordering: .releasing) }
  fileprivate func retire() { isReplaced.store(true, ordering: .releasing) }

  package var document: StoredToken {
    StoredToken(name: name, incarnation: incarnation, spec: spec, createdAt: createdAt)
  }
}

/// An issuer of signed tokens, which are not stored in the catalog.
package final class TokenSigner: Sendable {
  private let isOver = Atomic<Bool>(false)
  package init() {}
  package var isTrusted: Bool { !isOver.load(ordering: .acquiring) }
  /// Invalidates all tokens from this signer.
  package func retire() { isOver.store(true, ordering: .releasing) }
}

extension Token {
  /// Creates a token from verified signed claims. It is not stored in the catalog.
  package convenience init(
    signedBy signer: TokenSigner, _ name: String, _ scopes: Scopes, until expiresAt: Timestamp,
    keys: [TokenKey]
  ) {
    let spec = TokenSpec(scopes: scopes, expiresAt: expiresAt, keys: keys)
    let document = StoredToken(
      name: name, incarnation: 0, spec: spec, createdAt: Timestamp(milliseconds: 0))
    self.init(document, revision: Revision(0), signer: signer)
  }
}

package struct StoredToken: DirectoryDocument {
  package static let bucket = "tokens"

  package var name: String
  /// A random number, so that a recreated token is not mistaken for an earlier one with the same name.
  package var incarnation: UInt64
  package var spec: TokenSpec
  package var createdAt: Timestamp

  package var encoded: [UInt8] {
    func time(_ time: Timestamp?) -> JSONValue { time.map { .integer($0.milliseconds) } ?? .null }
    let labels = spec.labels.ordered { $0.key < $1.key }.map {
      ($0.key, JSONValue.string($0.value))
    }
    var document: JSONValue = [
      "incarnation": .string(String(incarnation)), "created_at": time(createdAt),
      "expires_at": time(spec.expiresAt),
      "scopes": .array(spec.scopes.all.map { .string($0.text) }),
      "labels": .object(JSONObject(labels)),
      "secrets": .array(
        spec.keys.map { key in
          [
            "sha256": .string(key.hash.withUnsafeBytes { Base64.encode($0) }),
            "created_at": time(key.createdAt), "expires_at": time(key.expiresAt),
          ]
        }),
    ]
    spec.limits.store(in: &document)
    return Array(document.text().utf8)
  }

  init(name: String, incarnation: UInt64, spec: TokenSpec, createdAt: Timestamp) {
    self.name = name
    self.incarnation = incarnation
    self.spec = spec
    self.createdAt = createdAt
  }

  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    incarnation = try reader.unsigned("incarnation")
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    spec = TokenSpec()
    spec.expiresAt = try reader.optional("expires_at", Self.time)
    spec.scopes = Scopes(try reader.array("scopes") { $0.asString }.compactMap { Scope($0) })
    spec.labels = try reader.texts("labels")
    spec.limits = try Limits(in: reader)
    for secret in try reader.array("secrets", { StoredFields(name: name, value: $0) }) {
      guard let hash = Base64.decode(try secret.text("sha256")), hash.count == Digest.sha256Bytes
      else { throw reader.damage("secrets") }
      spec.keys.append(
        TokenKey(
          hash: hash, createdAt: Timestamp(milliseconds: try secret.integer("created_at")),
          expiresAt: try secret.optional("expires_at", Self.time)))
    }
  }

  private static func time(_ value: JSONValue) -> Timestamp? {
    value.asInteger.map(Timestamp.init(milliseconds:))
  }
}

/// Finds tokens by the hash of a secret. Thread-safe.
package final class TokenIndex: Sendable {
  /// Keyed by the first 16 bytes of each secret's hash.
  private let tokens = Mutex<[BodyDigest: Token]>([:])
  private let count = Atomic<Int>(0)
  private let admins = Atomic<Int>(0)
  private let fromFile = Mutex<Token?>(nil)

  /// The token from the operator's token file. It is not stored in the catalog.
  var operatorToken: Token? { fromFile.withLock { $0 } }

  func setOperatorToken(_ hashes: [[UInt8]], from file: String, at now: Timestamp) {
    let keys = hashes.map { TokenKey(hash: $0, createdAt: now) }
    let spec = TokenSpec(scopes: .everything, keys: keys)
    let token = Token(StoredToken(name: file, spec: spec, createdAt: now), revision: Revision(0))
    fromFile.withLock { known in
      replace(known, with: token)
      known = token
    }
  }
  let storageLimited = StorageLimitedTokens()

  package var isEmpty: Bool { count.load(ordering: .acquiring) == 0 }
  package var hasSeveral: Bool { count.load(ordering: .acquiring) > 1 }

  func replace(_ before: Token?, with now: Token?) {
    tokens.withLock { tokens in
      for key in before?.spec.keys ?? [] { tokens[Self.key(of: key.hash)] = nil }
      for key in now?.spec.keys ?? [] { tokens[Self.key(of: key.hash)] = now }
    }
    count.wrappingAdd((now == nil ? 0 : 1) - (before == nil ? 0 : 1), ordering: .releasing)
    admins.wrappingAdd(
      (now?.spec.scopes.isAdmin == true ? 1 : 0) - (before?.spec.scopes.isAdmin == true ? 1 : 0),
      ordering: .releasing)
    storageLimited.replace(before, with: now)
    before?.retire()
  }

  /// Whether `token` is the only one with the scope `admin`.
  package func isLastAdmin(_ token: Token) -> Bool {
    token.spec.scopes.isAdmin && admins.load(ordering: .acquiring) <= 1
  }

  func find(_ hash: [UInt8]) -> (token: Token, key: TokenKey)? {
    guard let token = tokens.withLock({ $0[Self.key(of: hash)] }) else { return nil }
    let key = token.spec.keys.first { HMACKey.areEqual($0.hash, hash) }
    return key.map { (token, $0) }
  }

  private static func key(of hash: [UInt8]) -> BodyDigest {
    hash.withUnsafeBytes {
      BodyDigest(
        high: $0.loadUnaligned(as: UInt64.self),
        low: $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
    }
  }
}

extension StoredToken {
  package init(name: String, spec: TokenSpec, createdAt: Timestamp) {
    let drawn = SecretBytes.generate(count: 8).withUnsafeBytes {
      $0.loadUnaligned(as: UInt64.self)
    }
    self.init(name: name, incarnation: drawn, spec: spec, createdAt: createdAt)
  }
}

extension Engine {
  /// Whether any token exists, including the operator's.
  package var hasTokens: Bool { !catalog.tokenIndex.isEmpty }

  /// Whether the store has a token, or has required authentication since that was last turned off.
  package var requiresAuthentication: Bool { hasTokens || catalog.layout.requiresAuthentication }

  package func token(named name: String) -> Token? { catalog.tokens.entry(named: name) }

  /// Returns the catalog token and the operator token with this name, either of which may have issued a ticket.
  package func tokens(behind name: String) -> [Token] {
    let known = [token(named: name), catalog.tokenIndex.operatorToken]
    return known.compactMap { $0 }.filter { $0.name == name }
  }

  /// Returns the token and the secret that have this SHA-256 hash.
  package func token(ofHash hash: [UInt8]) -> (token: Token, key: TokenKey)? {
    catalog.tokenIndex.find(hash)
  }

  /// Returns up to `limit` tokens that start with `prefix` and sort after `after`, in order of name.
  package func tokens(prefix: String, after: String?, limit: Int) -> [Token] {
    catalog.tokens.entries(prefix: prefix, after: after, limit: limit)
  }

  /// Replaces the secrets from the operator's token file. They grant the scope `admin` and appear in no token listing.
  package func setOperatorTokens(_ hashes: [[UInt8]], from file: String) {
    catalog.tokenIndex.setOperatorToken(hashes, from: file, at: services.time.now)
  }
}

// MARK: - Seeds

/// A new token that is created without the HTTP API, by a process that can write to the server's storage.
package struct TokenSeed: Sendable {
  package let document: StoredToken
  package var name: String { document.name }
  package var encoded: [UInt8] { document.encoded }

  package init(
    _ name: String, _ scopes: Scopes, expiresAt: Timestamp?, hash: [UInt8], createdAt: Timestamp
  ) {
    let key = TokenKey(hash: hash, createdAt: createdAt)
    document = StoredToken(
      name: name, spec: TokenSpec(scopes: scopes, expiresAt: expiresAt, keys: [key]),
      createdAt: createdAt)
  }

  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    document = try StoredToken(name: name, decoding: bytes)
  }

  /// Writes the token directly to a cluster's metadata store, which the nodes watch.
  package func store(
    in meta: any MetaStore, on executor: any Executor,
    reply: @escaping @Sendable (MetaError?) -> Void
  ) {
    meta.put(StoredToken.bucket, name, encoded, if: .absent, on: executor) { reply($0.failure) }
  }
}
