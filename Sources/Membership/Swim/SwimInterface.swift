// The inputs and outputs of the membership state machine.
import NIOCore

package enum Action: Sendable {
  case send(ByteBuffer, to: Endpoint)
  /// Sends from a socket connected to `to`, so that the caller can report an ICMP error with `Swim.refused`.
  case sendAsking(ByteBuffer, to: Endpoint)
  /// The state machine assigns even IDs to outgoing streams. The caller assigns odd IDs to incoming ones.
  case openStream(StreamID, to: Endpoint)
  /// Writes one frame, which the caller prefixes with its length. Has no effect on a closed stream.
  case write(StreamID, ByteBuffer)
  /// Closes the stream after flushing earlier writes. The caller must report no further events for it.
  case closeStream(StreamID)
  case emit(Event)
  /// Must finish before any later packet is sent, so that no peer sees a generation that a crash could lose.
  case persist(Snapshot)
  /// The final action. The state machine ignores all later inputs.
  case stop(StopReason)
}

package enum StopReason: Hashable, Sendable {
  case left
  /// Another process is running with the same ID and a later generation.
  case superseded
}

package struct StreamID: Hashable, Comparable, Sendable, CustomStringConvertible {
  package let rawValue: UInt64
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }

  /// Whether this node opened the stream.
  package var isOwn: Bool { rawValue & 1 == 0 }

  package static func < (left: StreamID, right: StreamID) -> Bool { left.rawValue < right.rawValue }
  package var description: String { String(rawValue) }
}

// MARK: - Commands

package enum Command: Sendable {
  /// Announces the leave until three members (or all, if fewer) acknowledge it. `.stop(.left)` follows within a second.
  case leave
  case setMetadata(Metadata)
  /// Replaces all keys, primary key first. Ignored if the node runs without encryption.
  case setKeyring(Keyring)
  /// Adds addresses to join through. They are retried indefinitely.
  case join([Endpoint])
}

// MARK: - Events

/// Member events concern other members, never the local one. For one generation of a member, the order is:
///
///    joined → (updated | suspected → refuted)* → (suspected →) died | left
///
/// `joined` is emitted again if a member that was declared dead refutes. A member that is first seen as dead or left
/// causes no event.
package enum Event: Sendable, Hashable {
  case joined(Member)
  case suspected(Member, by: MemberID?)
  case refuted(Member)
  case died(Member)
  case left(Member)
  /// The member's metadata, address or keys changed.
  case updated(Member)
  /// A new stable view, which includes the local member.
  case view(View)
  /// Another process has this node's ID and a later generation. `.stop` follows.
  case superseded(by: Claim, at: Endpoint)
}

// MARK: - Evidence and stream events

/// A reason to probe a member immediately. Evidence alone never marks a member as dead.
package enum Evidence: Hashable, Sendable {
  /// A connection from the gateway to the member failed.
  case connectionFailed
}

package enum StreamEvent: Sendable {
  /// A peer opened the stream from this source address.
  case accepted(from: Endpoint)
  case connected
  /// One frame, without its length prefix.
  case frame(ByteBufferView)
  /// The peer, the network or a transport limit ended the stream. It is never reported in response to `closeStream`.
  case closed(StreamEnd)
}

package enum StreamEnd: Hashable, Sendable {
  /// No process is listening on the port.
  case refused
  case reset
  case ended
  case timedOut
  case unreachable
}

// MARK: - Snapshots
//
// The state that a node keeps across restarts.

package struct Snapshot: Hashable, Sendable {
  package struct Peer: Hashable, Sendable {
    package var id: MemberID
    package var endpoint: Endpoint

    package init(id: MemberID, endpoint: Endpoint) {
      self.id = id
      self.endpoint = endpoint
    }
  }

  /// The next start uses a greater generation.
  package var generation: UInt64
  /// The last known addresses of other members, sorted by ID. At most `peersMax`.
  package var peers: [Peer]
  package var keys: [KeyID]

  package static let peersMax = 1024

  package init(generation: UInt64, peers: [Peer], keys: [KeyID]) {
    self.generation = generation
    self.peers = peers
    self.keys = keys
  }
}
