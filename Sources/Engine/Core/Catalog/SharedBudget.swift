// Paces a query in a cluster, so that the nodes do not each spend all that remains of a token's `stored_bytes`.
import Wire

/// Queries need this because they write on all nodes at once and without a rate limit.
package struct SharedBudget {
  let engine: Engine
  /// Not empty, and each has a `stored_bytes` limit.
  let tokens: [Token]

  /// How much a step should store at most.
  package var stepBytes: Int {
    tokens.compactMap { StorageLimit(.storedBytes, of: $0.quota, engine)?.shareBytes }.min() ?? .max
  }

  /// Calls `then` on any thread once `Engine.reserveStorage` knows what the other nodes have stored.
  package func whenMeasured(on executor: any Executor, then: @escaping @Sendable () -> Void) {
    let all = JoinAll<Void>(tokens.count) { _ in then() }
    for (index, token) in tokens.enumerated() {
      guard let limit = StorageLimit(.storedBytes, of: token.quota, engine) else {
        preconditionFailure("the token \(token.name) has no limit")
      }
      limit.whenMeasured(token.spec.scopes, on: executor) { all.finish(index) }
    }
  }

  /// The caller keeps the result until the step is written.
  package func hold(stepBytes: Int) -> [Quota.Hold?] {
    tokens.map { $0.quota?.holdStep(stepBytes) }
  }
}
