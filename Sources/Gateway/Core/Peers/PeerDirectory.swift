// The local node's identity and credentials, and the other nodes' addresses. Shared by all event loops.
import Synchronization
import Wire

final class PeerDirectory: Sendable {
  private struct State {
    var addresses: [NodeID: PeerAddress] = [:]
    /// The nodes for which the last connection attempt failed.
    var unreached: Set<NodeID> = []
    var secret: PeerSecret
    var certificates: TLSCertificates?
  }

  /// The local node.
  let node: NodeID
  private let state: Mutex<State>

  init(_ node: NodeID, _ secret: PeerSecret) {
    self.node = node
    state = Mutex(State(secret: secret))
  }

  func write(_ addresses: [NodeID: PeerAddress]) {
    state.withLock { state in
      state.unreached.formIntersection(addresses.keys)
      state.addresses = addresses
    }
  }
  func address(of node: NodeID) -> PeerAddress? { state.withLock { $0.addresses[node] } }

  /// Records a node's reachability and returns whether it changed, so that only one event loop logs the change.
  func record(_ node: NodeID, isReached: Bool) -> Bool {
    state.withLock { state in
      if isReached { return state.unreached.remove(node) != nil }
      return state.addresses[node] != nil && state.unreached.insert(node).inserted
    }
  }

  var secret: PeerSecret {
    get { state.withLock { $0.secret } }
    set { state.withLock { $0.secret = newValue } }
  }

  /// This server's certificates, for calling nodes that use TLS.
  var certificates: TLSCertificates? {
    get { state.withLock { $0.certificates } }
    set { state.withLock { $0.certificates = newValue } }
  }
}
