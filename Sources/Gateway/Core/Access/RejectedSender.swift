// Identifies the client of a rejected request, also if its token has expired or was revoked. It grants no access.
import Synchronization
import Wire

struct RejectedSender {
  /// Nil if the server does not require authentication.
  let token: String?
  let scopes: Scopes
  /// False if the token was valid once, but no longer is.
  let isAuthenticated: Bool
}

/// The secrets that clients have used on this node since it started. The catalog forgets a revoked secret, which would
/// otherwise look like a guess.
final class UsedTokens: Sendable {
  private static let countMax = 4096
  private let tokensByHash = Mutex<[[UInt8]: Token]>([:])

  func remember(_ access: Access) {
    guard let (token, key) = access.basis, token.signer == nil else { return }
    tokensByHash.withLock { tokens in
      if tokens.count >= Self.countMax, tokens[key.hash] == nil {
        tokens.remove(at: tokens.startIndex)
      }
      tokens[key.hash] = token
    }
  }

  fileprivate func token(ofHash hash: [UInt8]) -> Token? { tokensByHash.withLock { $0[hash] } }
}

extension Gateway {
  /// Returns nil unless the client has presented a token that is valid or was valid.
  /// - Parameter access: `.none` if the request was rejected before it was authenticated.
  func sender(of head: RequestHead, _ access: Access, rejectedWith problem: Problem)
    -> RejectedSender?
  {
    guard requiresAuthentication else {
      return RejectedSender(token: nil, scopes: .unasked, isAuthenticated: true)
    }
    if problem.isUnknownKey { return nil }
    let isUnchecked = access.holder == nil && problem.errorCode != .unauthenticated
    guard let access = isUnchecked ? try? authenticate(head) : access, access.holder != nil else {
      return formerSender(of: head)
    }
    // Tickets and links are given to third parties, and never allow appends.
    if access.isTicket || access.isLink { return nil }
    return RejectedSender(token: access.holder, scopes: access.scopes, isAuthenticated: true)
  }

  private func formerSender(of head: RequestHead) -> RejectedSender? {
    guard let header = head.sharedHeaders["authorization"],
      let secret = try? AuthorizationHeader.token(in: header)
    else { return nil }
    let hash = TokenSecret.hash(of: secret)
    if let token = engine.token(ofHash: hash)?.token ?? usedTokens.token(ofHash: hash) {
      return RejectedSender(token: token.name, scopes: token.spec.scopes, isAuthenticated: false)
    }
    return signedTokens?.expiredClaims(of: secret).map {
      RejectedSender(token: $0.holder, scopes: $0.scopes, isAuthenticated: false)
    }
  }
}
