// The interface for exchanging messages with other nodes.
//
// The Engine encodes the messages, and the transport treats them as opaque bytes. The Gateway carries them over HTTP/2,
// and the simulator over its simulated network.
import NIOCore
import Wire

package enum PeerError: Error, Sendable, Equatable {
  /// The message was not delivered, so it had no effect.
  case unreachable(String)
  /// The message was sent but got no response, so its outcome is unknown.
  case lost(String)

  package var reason: String {
    switch self {
    case .unreachable(let reason), .lost(let reason): reason
    }
  }

  /// Whether the call may be retried on any node: either it had no effect, or it is idempotent.
  package func allowsAnother(ofRepeatable isIdempotent: Bool) -> Bool {
    switch self {
    case .unreachable: true
    case .lost: isIdempotent
    }
  }
}

package protocol PeerNetwork: AnyObject, Sendable {
  /// Sends `message` to `node`, where `PeerHost.answer` handles it. Replies exactly once on `executor`, within `time`.
  func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void)

  /// Requests a stream of messages from `node`, where `PeerHost.stream` handles it. `receive` runs on `executor` for
  /// each message in order, and finally with `.ended`. It never runs during this call.
  func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream
}

package enum PeerEvent: Sendable {
  case message(ByteBuffer)
  /// The stream has ended. The error is nil if the sender ended it normally.
  case ended(PeerError?)
}

/// A handle for cancelling a stream of messages. Messages that are in flight may still arrive after `cancel`.
package struct PeerStream: Sendable {
  private let cancelStream: @Sendable () -> Void
  package init(cancel: @escaping @Sendable () -> Void) { cancelStream = cancel }
  package func cancel() { cancelStream() }
}

/// Handles messages from other nodes. The transport must have authenticated the sender.
package protocol PeerHost: AnyObject, Sendable {
  /// Handles a message from `PeerNetwork.call`, and replies on `executor`.
  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void)

  /// Handles a message from `PeerNetwork.stream`. `send` runs on `executor` with each message, and with nil at the end.
  /// The transport disconnects a peer that reads too slowly, and that peer then requests a new stream.
  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream
}
