// Tracks whether a connection's peer has authenticated as a cluster node.
import StorageCore

/// The peer of an HTTP/2 connection, which is an ordinary client until it proves that it is a cluster node.
///
/// The proof holds until the connection closes, which happens soon after its key is removed. Confined to the
/// connection's event loop.
package final class Caller {
  /// The latest challenge sent to the peer. It is valid for one attempt.
  package var challenge: PeerChallenge?
  /// Whether the peer has sent a wrong proof. Further proofs are then ignored.
  package var isRefused = false
  package private(set) var node: NodeID?
  private var isKeyKnown: () -> Bool = { true }
  private unowned let session: HTTP2Session

  init(_ session: HTTP2Session) { self.session = session }

  /// The TLS channel binding, which prevents a proof from being relayed to another connection. It is empty without TLS,
  /// and nil if the TLS version is too old.
  package var binding: [UInt8]? { session.connection.binding }

  /// Whether the peer authenticated as a node with a key that has since been removed.
  var isOutdated: Bool { node != nil && !isKeyKnown() }

  /// Marks the peer as `node`. Its requests are then trusted, and it gets higher concurrency limits.
  /// - Parameter isKeyKnown: returns whether the key that it used is still configured.
  package func prove(_ node: NodeID, isKeyKnown: @escaping () -> Bool) {
    self.node = node
    self.isKeyKnown = isKeyKnown
    session.trust()
  }

  /// Reports that the client whose request was forwarded on `stream` has finished sending.
  package func endInput(of stream: Int32) { session.endInput(of: stream) }
}
