// The Engine's facade for tokens, and the rules for creating and changing them.
import Storage
import Wire

extension Engine {
  private var tokenRules: TokenRules { TokenRules(catalog: catalog) }

  /// Whether any token exists, including the operator's.
  public var hasTokens: Bool { !catalog.tokenIndex.isEmpty }

  public func token(named name: String) -> Token? { catalog.tokens.entry(named: name) }

  /// Returns the catalog token and the operator token with this name, either of which may have issued a ticket.
  public func tokens(behind name: String) -> [Token] {
    let known = [token(named: name), catalog.tokenIndex.operatorToken]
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
      draft: { [tokenRules] in $0(tokenRules.draft(name, fields, hash: hash, at: now)) },
      reply: { [self] result in
        propagate(
          result, of: CatalogNotification(.token, name), created: TokenOutcome.created,
          exists: TokenOutcome.exists, on: executor, reply: reply)
      })
  }

  public func changeToken(
    _ name: String, _ fields: TokenFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Token, CatalogError>) -> Void
  ) {
    edit(name, ifRevision: ifRevision, on: executor, by: fields.patch, reply: reply)
  }

  /// Gives the token a new secret with this hash. The previous secret stays valid for `expireAfter`.
  public func rotateToken(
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
    catalog.tokens.change(
      name, ifRevision: ifRevision, on: executor,
      edit: { [tokenRules] token, reply in reply(tokenRules.edit(token, by: rule)) },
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
    catalog.tokenIndex.setOperatorToken(hashes, from: file, at: services.time.now)
  }
}

/// Validates token changes. Unless a deletion is forced, a catalog with tokens always has an admin token.
private struct TokenRules: Sendable {
  let catalog: Catalog

  func draft(
    _ name: String, _ fields: TokenFields, hash: [UInt8], at now: Timestamp
  ) -> Result<StoredToken, CatalogError> {
    let max = catalog.limits.tokensMax
    guard catalog.tokens.count < max else {
      return .failure(
        .limit("This node has reached its limit of \(max) tokens. Delete a token first."))
    }
    guard case .set(let scopes) = fields.scopes else { return .failure(.missing(field: "scopes")) }
    guard scopes.isAdmin || !catalog.tokenIndex.isEmpty else {
      let reason =
        "the first token must have the scope admin, which is required to create other tokens."
      return .failure(.invalid(field: "scopes", reason: reason))
    }
    var spec = TokenSpec(keys: [TokenKey(hash: hash, createdAt: now)])
    do throws(CatalogError) { try fields.patch(&spec) } catch { return .failure(error) }
    return .success(StoredToken(name: name, spec: spec, createdAt: now))
  }

  func edit(
    _ token: Token, by rule: (inout TokenSpec) throws(CatalogError) -> Void
  ) -> Result<StoredToken, CatalogError> {
    var document = token.document
    do throws(CatalogError) { try rule(&document.spec) } catch { return .failure(error) }
    let keepsAdmin = document.spec.scopes.isAdmin || !catalog.tokenIndex.isLastAdmin(token)
    return keepsAdmin ? .success(document) : .failure(.lastAdmin)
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
