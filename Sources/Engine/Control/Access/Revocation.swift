// Stops the deliveries that a revoked token has configured, also after a restore.
import Wire

/// The deletion of a token.
package struct Revocation: Sendable {
  package let token: String
  /// The token that takes over the webhooks and destinations, which are paused otherwise.
  package let successor: String?
  package let time: Timestamp

  package init(of token: String, successor: String?, at time: Timestamp) {
    (self.token, self.successor, self.time) = (token, successor, time)
  }

  /// Makes a restored token unusable. Returns false for a later token with the same name.
  func apply(to stored: inout StoredToken) -> Bool {
    guard stored.createdAt <= time else { return false }
    (stored.spec.keys, stored.spec.expiresAt) = ([], time)
    return true
  }
}

extension Engine {
  /// Pauses or hands over the token's webhooks and destinations, and returns them.
  package func applyToDeliveries(_ revocation: Revocation, on executor: any Executor)
    async throws(CatalogError) -> [any StreamUser]
  {
    let (token, successor) = (revocation.token, revocation.successor)
    let webhooks = subscriptions(prefix: "", after: nil, limit: .max).filter {
      $0.spec.sendsRecords(for: token)
    }
    let destinations = connectors(prefix: "", after: nil, limit: .max).filter {
      $0.spec.sendsRecords(for: token)
    }
    for webhook in webhooks {
      try await change(webhook.name, in: catalog.subscriptions, on: executor) {
        $0.spec.revoke(token, successor: successor)
      }
    }
    for destination in destinations {
      try await change(destination.name, in: catalog.connectors, on: executor) {
        $0.spec.revoke(token, successor: successor)
      }
    }
    return webhooks + destinations
  }

  /// Repeats a revocation from the erasure list in a running store.
  func replay(_ revocation: Revocation, on executor: any Executor) async throws(CatalogError) {
    guard token(named: revocation.token)?.createdAt ?? revocation.time <= revocation.time else {
      return
    }
    _ = try await applyToDeliveries(revocation, on: executor)
    try await change(revocation.token, in: catalog.tokens, on: executor) {
      _ = revocation.apply(to: &$0)
    }
  }

  /// Does nothing if the entry has been deleted.
  private func change<Entry>(
    _ name: String, in directory: Directory<Entry>, on executor: any Executor,
    by edit: @escaping @Sendable (inout Entry.Document) -> Void
  ) async throws(CatalogError) {
    let error: CatalogError? = await withCheckedContinuation { continuation in
      directory.modify(name, on: executor) { current, decide throws(CatalogError) in
        guard var document = current?.document else { throw .notFound }
        edit(&document)
        decide(.success(document == current?.document ? .keep : .put(document)))
      } reply: {
        continuation.resume(returning: $0.failure)
      }
    }
    if let error, error != .notFound { throw error }
  }
}
