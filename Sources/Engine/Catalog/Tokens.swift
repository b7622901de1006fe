// Access tokens: their scopes, expiry and secret hashes, in memory and as stored documents.
import Storage
import Synchronization
import Wire

/// One secret of a token. After a rotation, the new secret is first and the previous one stays valid for a while.
public struct TokenKey: Sendable, Equatable {
  /// The SHA-256 hash of the secret.
  public var hash: [UInt8]
  public var createdAt: Timestamp
  /// Nil if the secret is valid for as long as the token.
  public var expiresAt: Timestamp?
  public init(hash: [UInt8], createdAt: Timestamp, expiresAt: Timestamp? = nil) {
    self.hash = hash
    self.createdAt = createdAt
    self.expiresAt = expiresAt
  }
}

public struct TokenSpec: Sendable, Equatable {
  public var scopes = Scopes.nothing
  public var expiresAt: Timestamp?
  public var labels: [String: String] = [:]
  public var limits: Limits = [:]
  public var keys: [TokenKey] = []
}

/// The fields of a token request. PUT creates or compares a token with them, and PATCH applies them.
public struct TokenFields: Sendable, Equatable {
  public var scopes: Field<Scopes> = .absent
  public var expiresAt: Field<Timestamp?> = .absent
  /// For PUT, all labels. For PATCH, the labels to change, where nil removes a label.
  public var labels: Field<[String: String?]> = .absent
  public var limits: Field<LimitChanges> = .absent
  private static let labelsMax = 64
  public init() {}

  func patch(_ spec: inout TokenSpec) throws(CatalogError) {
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

  func differences(from spec: TokenSpec) -> [String] {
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
public final class Token: DirectoryEntry {
  public let name: String
  public let incarnation: UInt64
  public let spec: TokenSpec
  public let createdAt: Timestamp
  public let revision: Revision
  /// Nil if the token has no limits.
  public let quota: Quota?
  private let isReplaced = Atomic<Bool>(false)
  /// The issuer of a signed token, or nil for a token in the catalog.
  public let signer: TokenSigner?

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

  public var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }
  /// False once the token has been changed or deleted, or its signer has been retired.
  public var isCurrent: Bool {
    !isReplaced.load(ordering: .acquiring) && signer?.isTrusted != false
  }
  fileprivate func retire() { isReplaced.store(true, ordering: .releasing) }

  var document: StoredToken {
    StoredToken(name: name, incarnation: incarnation, spec: spec, createdAt: createdAt)
  }
}

/// An issuer of signed tokens, which are not stored in the catalog.
public final class TokenSigner: Sendable {
  private let isOver = Atomic<Bool>(false)
  public init() {}
  public var isTrusted: Bool { !isOver.load(ordering: .acquiring) }
  /// Invalidates all tokens from this signer.
  public func retire() { isOver.store(true, ordering: .releasing) }
}

extension Token {
  /// Creates a token from verified signed claims. It is not stored in the catalog.
  public convenience init(
    signedBy signer: TokenSigner, _ name: String, _ scopes: Scopes, until expiresAt: Timestamp,
    keys: [TokenKey]
  ) {
    let spec = TokenSpec(scopes: scopes, expiresAt: expiresAt, keys: keys)
    let document = StoredToken(
      name: name, incarnation: 0, spec: spec, createdAt: Timestamp(milliseconds: 0))
    self.init(document, revision: Revision(0), signer: signer)
  }
}

struct StoredToken: DirectoryDocument {
  static let bucket = "tokens"

  var name: String
  /// A random number, so that a recreated token is not mistaken for an earlier one with the same name.
  var incarnation: UInt64
  var spec: TokenSpec
  var createdAt: Timestamp

  var encoded: [UInt8] {
    func time(_ time: Timestamp?) -> JSONValue { time.map { .integer($0.milliseconds) } ?? .null }
    let labels = spec.labels.sorted { $0.key < $1.key }.map { ($0.key, JSONValue.string($0.value)) }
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

  init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    incarnation = try reader.unsigned("incarnation")
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    spec = TokenSpec()
    spec.expiresAt = try reader.optional("expires_at", Self.time)
    // A scope that only a later version knows grants nothing.
    spec.scopes = Scopes(
      try reader.array("scopes") { $0.asString }.compactMap { Scope($0) })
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
final class TokenIndex: Sendable {
  /// Keyed by the first 16 bytes of each secret's hash.
  private let tokens = Mutex<[BodyDigest: Token]>([:])
  private let count = Atomic<Int>(0)
  private let admins = Atomic<Int>(0)
  let storageLimited = StorageLimitedTokens()

  var isEmpty: Bool { count.load(ordering: .acquiring) == 0 }

  func replace(_ before: Token?, with now: Token?) {
    tokens.withLock { tokens in
      for key in before?.spec.keys ?? [] { tokens[Self.place(of: key.hash)] = nil }
      for key in now?.spec.keys ?? [] { tokens[Self.place(of: key.hash)] = now }
    }
    count.wrappingAdd((now == nil ? 0 : 1) - (before == nil ? 0 : 1), ordering: .releasing)
    admins.wrappingAdd(
      (now?.spec.scopes.isAdmin == true ? 1 : 0) - (before?.spec.scopes.isAdmin == true ? 1 : 0),
      ordering: .releasing)
    storageLimited.replace(before, with: now)
    before?.retire()
  }

  /// Whether `token` is the only one with the scope `admin`.
  func isLastAdmin(_ token: Token) -> Bool {
    token.spec.scopes.isAdmin && admins.load(ordering: .acquiring) <= 1
  }

  func find(_ hash: [UInt8]) -> (token: Token, key: TokenKey)? {
    guard let token = tokens.withLock({ $0[Self.place(of: hash)] }) else { return nil }
    let key = token.spec.keys.first { HMACKey.areEqual($0.hash, hash) }
    return key.map { (token, $0) }
  }

  private static func place(of hash: [UInt8]) -> BodyDigest {
    hash.withUnsafeBytes {
      BodyDigest(
        high: $0.loadUnaligned(as: UInt64.self),
        low: $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
    }
  }
}

// MARK: - Engine

extension Engine {
  /// Whether any token exists, including the operator's.
  public var hasTokens: Bool { !catalog.tokenIndex.isEmpty }

  public func token(named name: String) -> Token? { catalog.tokens.entry(named: name) }

  /// Returns the catalog token and the operator token with this name, either of which may have issued a ticket.
  public func tokens(behind name: String) -> [Token] {
    let known = [token(named: name), catalog.operatorToken.withLock { $0 }]
    return known.compactMap { $0 }.filter { $0.name == name }
  }

  /// Returns the token and the secret that have this SHA-256 hash.
  public func token(ofHash hash: [UInt8]) -> (token: Token, key: TokenKey)? {
    catalog.tokenIndex.find(hash)
  }

  /// Returns up to `limit` tokens that start with `prefix` and sort after `after`, in order of name.
  public func tokens(prefix: String, after: String?, limit: Int) -> [Token] {
    catalog.tokens.entries(prefix: prefix, after: after, limit: limit)
  }

  public enum TokenOutcome: Sendable {
    case created(Token)
    case exists(Token)
  }

  /// Creates the token, or checks that the existing one matches the fields that are set.
  /// - Parameter hash: The hash of the secret, which is used only if the token is created.
  public func ensureToken(
    _ name: String, _ fields: TokenFields, createOnly: Bool, hash: [UInt8],
    on executor: any Executor,
    reply: @escaping @Sendable (Result<TokenOutcome, CatalogError>) -> Void
  ) {
    let now = services.time.now
    catalog.tokens.ensure(
      name, createOnly: createOnly, on: executor,
      differences: { fields.differences(from: $0.spec) },
      draft: { [catalog] reply in
        guard catalog.tokens.count < catalog.limits.tokensMax else {
          return reply(
            .failure(
              .limit(
                "This node has reached its limit of \(catalog.limits.tokensMax) tokens. Delete a "
                  + "token first.")))
        }
        guard case .set(let scopes) = fields.scopes else {
          return reply(.failure(.missing(field: "scopes")))
        }
        guard scopes.isAdmin || !catalog.tokenIndex.isEmpty else {
          return reply(
            .failure(
              .invalid(
                field: "scopes",
                reason:
                  "the first token must have the scope admin, which is required to create other "
                  + "tokens.")))
        }
        var spec = TokenSpec(keys: [TokenKey(hash: hash, createdAt: now)])
        do throws(CatalogError) { try fields.patch(&spec) } catch { return reply(.failure(error)) }
        reply(.success(StoredToken(name: name, spec: spec, createdAt: now)))
      },
      reply: { [self] result in
        switch result {
        case .success(.exists(let token)):
          services.mailboxes.post(to: executor) { reply(.success(.exists(token))) }
        default:
          let outcome: Result<TokenOutcome, CatalogError> = result.map {
            switch $0 {
            case .created(let token): .created(token)
            case .exists(let token): .exists(token)
            }
          }
          propagate(outcome, of: CatalogNotification(.token, name), on: executor, reply: reply)
        }
      })
  }

  public func changeToken(
    _ name: String, _ fields: TokenFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    edit(
      name, ifRevision: ifRevision, on: executor,
      by: { spec throws(CatalogError) in try fields.patch(&spec) }, reply: reply)
  }

  /// Gives the token a new secret with this hash. The previous secret stays valid for `expireAfter`.
  public func rotateToken(
    _ name: String, hash: [UInt8], expireAfter: Duration, ifRevision: Revision?,
    on executor: any Executor, reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    let now = services.time.now
    edit(
      name, ifRevision: ifRevision, on: executor,
      by: { spec in
        var before = spec.keys.first
        before?.expiresAt = Timestamp(
          milliseconds: now.milliseconds + expireAfter.milliseconds)
        spec.keys = [TokenKey(hash: hash, createdAt: now)]
        if let before, expireAfter > .zero { spec.keys.append(before) }
      }, reply: reply)
  }

  private func edit(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    by rule: @escaping @Sendable (inout TokenSpec) throws(CatalogError) -> Void,
    reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    catalog.tokens.change(
      name, ifRevision: ifRevision, on: executor,
      edit: { [catalog] token, reply in
        var document = token.document
        do throws(CatalogError) { try rule(&document.spec) } catch { return reply(.failure(error)) }
        guard document.spec.scopes.isAdmin || !catalog.tokenIndex.isLastAdmin(token) else {
          return reply(.failure(.lastAdmin))
        }
        reply(.success(document))
      },
      reply: { [self] result in
        propagate(result, of: CatalogNotification(.token, name), on: executor, reply: reply)
      })
  }

  /// - Parameter force: Whether to delete the last admin token. Deleting all tokens disables authentication.
  public func deleteToken(
    _ name: String, ifRevision: Revision?, force: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    catalog.tokens.delete(
      name, ifRevision: ifRevision, on: executor,
      allow: { [catalog] token throws(CatalogError) in
        guard force || !catalog.tokenIndex.isLastAdmin(token) else { throw .lastAdmin }
      },
      reply: { [self] result in
        propagate(result, of: CatalogNotification(.token, name), on: executor, reply: reply)
      })
  }
}

extension StoredToken {
  fileprivate init(name: String, spec: TokenSpec, createdAt: Timestamp) {
    let drawn = SecretBytes.generate(count: 8).withUnsafeBytes {
      $0.loadUnaligned(as: UInt64.self)
    }
    self.init(name: name, incarnation: drawn, spec: spec, createdAt: createdAt)
  }
}

// MARK: - Seeds

/// A new token that is created without the HTTP API, by a process that can write to the server's storage.
public struct TokenSeed: Sendable {
  fileprivate let document: StoredToken
  public var name: String { document.name }
  public var encoded: [UInt8] { document.encoded }

  public init(
    _ name: String, _ scopes: Scopes, expiresAt: Timestamp?, hash: [UInt8], createdAt: Timestamp
  ) {
    let key = TokenKey(hash: hash, createdAt: createdAt)
    document = StoredToken(
      name: name, spec: TokenSpec(scopes: scopes, expiresAt: expiresAt, keys: [key]),
      createdAt: createdAt)
  }

  public init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    document = try StoredToken(name: name, decoding: bytes)
  }

  /// Writes the token directly to a cluster's metadata store, which the nodes watch.
  public func store(
    in meta: any MetaStore, on executor: any Executor,
    reply: @escaping @Sendable (MetaError?) -> Void
  ) {
    meta.put(StoredToken.bucket, name, encoded, if: .absent, on: executor) { reply($0.failure) }
  }
}

extension Engine {
  /// Adds a token that was created offline. Adding the same seed again succeeds.
  public func adopt(
    _ seed: TokenSeed, on executor: any Executor,
    reply: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let document = seed.document
    catalog.tokens.ensure(
      seed.name, createOnly: false, on: executor,
      differences: { token throws(CatalogError) in
        guard token.incarnation == document.incarnation else { throw .alreadyExists }
        return []
      },
      draft: { $0(.success(document)) },
      reply: { [self] result in
        propagate(result.map { _ in }, of: CatalogNotification(.token, seed.name), on: executor) {
          reply($0.failure)
        }
      })
  }

  /// Replaces the secrets from the operator's token file. They grant the scope `admin` and appear in no token listing.
  public func setOperatorTokens(_ hashes: [[UInt8]], from file: String) {
    catalog.operatorToken.withLock { known in
      let now = services.time.now
      let spec = TokenSpec(
        scopes: .everything, keys: hashes.map { TokenKey(hash: $0, createdAt: now) })
      let token = Token(
        StoredToken(name: file, spec: spec, createdAt: now), revision: Revision(0))
      catalog.tokenIndex.replace(known, with: token)
      known = token
    }
  }
}
