// The epochs with which a node writes. Each is unique in the cluster.
import Synchronization
import Wire

/// A node opens shards with its latest epoch. If another node has since written to a shard with a higher epoch, this
/// node claims a new one, which exceeds every epoch in the cluster.
package final class NodeEpochs: Sendable {
  typealias Reply = @Sendable (Result<Epoch, CatalogError>) -> Void
  private struct State {
    var current: Epoch
    /// The callers that wait for the claim in flight.
    var waiting: [(executor: any Executor, reply: Reply)] = []
  }
  private let state: Mutex<State>
  private let meta: any MetaStore

  init(_ first: Epoch, meta: any MetaStore) {
    state = Mutex(State(current: first))
    self.meta = meta
  }

  package var current: Epoch { state.withLock { $0.current } }

  /// Replies on `executor` with an epoch above `epoch`, and claims a new one if the current one is too low.
  func raise(above epoch: Epoch, on executor: any Executor, reply: @escaping Reply) {
    enum Pending { case known(Epoch), first, later }
    let turn: Pending = state.withLock { state in
      if state.current > epoch { return .known(state.current) }
      state.waiting.append((executor, reply))
      return state.waiting.count == 1 ? .first : .later
    }
    switch turn {
    case .known(let current): executor.execute { reply(.success(current)) }
    case .later: break
    case .first:
      CatalogContents.claimEpoch(meta, on: executor) { [self] claimed in
        let waiting = state.withLock { state in
          if case .success(let epoch) = claimed { state.current = max(state.current, epoch) }
          defer { state.waiting = [] }
          return state.waiting
        }
        for (executor, reply) in waiting { executor.execute { reply(claimed) } }
      }
    }
  }
}
