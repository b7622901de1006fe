// Creates, changes and deletes tokens. Unless a deletion is forced, a catalog with tokens always has an admin token.
import Wire

extension Engine {
  package enum TokenOutcome: Sendable {
    case created(Token)
    case exists(Token)
  }

  /// Creates the token, or checks that the existing one matches the fields that are set.
  /// - Parameter hash: The hash of the secret, which is used only if the token is created.
  package func ensureToken(
    _ name: String, _ fields: TokenFields, createOnly: Bool, hash: [UInt8],
    on executor: any Executor,
    reply: @escaping @Sendable (Result<TokenOutcome, CatalogError>) -> Void
  ) {
    let now = services.time.now
    let change = ResourceChange(.token, name, self, on: executor)
    change.ensure(
      in: catalog.tokens, createOnly: createOnly,
      reply: { reply($0.map { $0.convert(TokenOutcome.created, TokenOutcome.exists) }) },
      differences: { fields.differences(from: $0.spec) },
      draft: { [catalog] reply throws(CatalogError) in
        try change.checkLimit(catalog.tokens.count, of: .token, below: catalog.limits.tokensMax)
        guard case .set(let scopes) = fields.scopes else { throw .missing(field: "scopes") }
        guard scopes.isAdmin || !catalog.tokenIndex.isEmpty else {
          let reason =
            "the first token must have the scope admin, which is required to create other tokens."
          throw .invalid(field: "scopes", reason: reason)
        }
        var spec = TokenSpec(keys: [TokenKey(hash: hash, createdAt: now)])
        try fields.patch(&spec)
        reply(.success(StoredToken(name: name, spec: spec, createdAt: now)))
      })
  }

  package func changeToken(
    _ name: String, _ fields: TokenFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    edit(name, ifRevision: ifRevision, on: executor, by: fields.patch, reply: reply)
  }

  /// Gives the token a new secret with this hash. The previous secret stays valid for `expireAfter`.
  package func rotateToken(
    _ name: String, hash: [UInt8], expireAfter: Duration, ifRevision: Revision?,
    on executor: any Executor, reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    let now = services.time.now
    edit(
      name, ifRevision: ifRevision, on: executor,
      by: { $0.rotate(to: hash, expireAfter: expireAfter, at: now) }, reply: reply)
  }

  private func edit(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    by rule: @escaping @Sendable (inout TokenSpec) throws(CatalogError) -> Void,
    reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.token, name, self, on: executor)
    change.edit(in: catalog.tokens, ifRevision: ifRevision, reply: reply) {
      [catalog] token, document throws(CatalogError) in
      try rule(&document.spec)
      if !document.spec.scopes.isAdmin, catalog.tokenIndex.isLastAdmin(token) { throw .lastAdmin }
    }
  }

  /// - Parameter force: Whether to delete the last admin token.
  package func deleteToken(
    _ name: String, ifRevision: Revision?, force: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    ResourceChange(.token, name, self, on: executor).delete(
      from: catalog.tokens, ifRevision: ifRevision, reply: reply,
      allow: { [catalog] token throws(CatalogError) in
        guard force || !catalog.tokenIndex.isLastAdmin(token) else { throw .lastAdmin }
      })
  }

  /// Adds a token that was created offline. Adding the same seed again succeeds.
  package func adopt(
    _ seed: TokenSeed, on executor: any Executor,
    reply: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let document = seed.document
    ResourceChange(.token, seed.name, self, on: executor).ensure(
      in: catalog.tokens, createOnly: false, reply: { reply($0.failure) },
      differences: { token throws(CatalogError) in
        guard token.incarnation == document.incarnation else { throw .alreadyExists }
        return []
      },
      draft: { $0(.success(document)) })
  }
}

extension TokenSpec {
  fileprivate mutating func rotate(to hash: [UInt8], expireAfter: Duration, at now: Timestamp) {
    var previous = keys.first
    previous?.expiresAt = Timestamp(milliseconds: now.milliseconds + expireAfter.milliseconds)
    keys = [TokenKey(hash: hash, createdAt: now)]
    if let previous, expireAfter > .zero { keys.append(previous) }
  }
}
