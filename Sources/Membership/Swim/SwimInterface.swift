// The inputs and outputs of the membership state machine.
import NIOCore

public enum Action: Sendable {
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

public enum StopReason: Hashable, Sendable {
  case left
  /// Another process is running with the same ID and a later generation.
  case superseded
}

public struct StreamID: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let rawValue: UInt64
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }

  /// Whether this node opened the stream.
  public var isOwn: Bool { rawValue & 1 == 0 }

  public static func < (left: StreamID, right: StreamID) -> Bool { left.rawValue < right.rawValue }
  public var description: String { String(rawValue) }
}

// MARK: - Commands

public enum Command: Sendable {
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
public enum Event: Sendable, Hashable {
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
public enum Evidence: Hashable, Sendable {
  /// A connection from the gateway to the member failed.
  case connectionFailed
}

public enum StreamEvent: Sendable {
  /// A peer opened the stream from this source address.
  case accepted(from: Endpoint)
  case connected
  /// One frame, without its length prefix.
  case frame(ByteBufferView)
  /// The peer, the network or a transport limit ended the stream. It is never reported in response to `closeStream`.
  case closed(StreamEnd)
}

public enum StreamEnd: Hashable, Sendable {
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

public struct Snapshot: Hashable, Sendable {
  public struct Peer: Hashable, Sendable {
    public var id: MemberID
    public var endpoint: Endpoint

    public init(id: MemberID, endpoint: Endpoint) {
      self.id = id
      self.endpoint = endpoint
    }
  }

  /// The next start uses a greater generation.
  public var generation: UInt64
  /// The last known addresses of other members, sorted by ID. At most `peersMax`.
  public var peers: [Peer]
  public var keys: [KeyID]

  public static let peersMax = 1024

  public init(generation: UInt64, peers: [Peer], keys: [KeyID]) {
    self.generation = generation
    self.peers = peers
    self.keys = keys
  }
}

// Protocol settings. Constants from the papers are declared next to the code that uses them.

/// The defaults suit a local network. Other values are meant for experiments and tests.
public struct SwimConfiguration: Sendable {
  /// The time between two probes of a healthy node (T′ in SWIM §3.1).
  public var probePeriod = Duration.seconds(1)
  /// The number of members that probe indirectly when a direct ping fails (k in SWIM §3.1).
  public var helpers = 3
  /// The time between gossip rounds while updates are queued.
  public var gossipInterval = Duration.milliseconds(100)
  /// The number of recipients per gossip round.
  public var gossipFanout = 3
  /// Delays the first view although no peer address is known yet, for example because host names do not resolve.
  public var awaitsPeers = false
  public var mechanisms = Mechanisms.all

  public init() {}
}

/// The extensions to plain SWIM. Each can be disabled to measure its effect.
public struct Mechanisms: OptionSet, Hashable, Sendable {
  public let rawValue: UInt32
  public init(rawValue: UInt32) { self.rawValue = rawValue }

  /// An unhealthy node probes more slowly (Lifeguard §IV-A).
  public static let localHealth = Mechanisms(rawValue: 1)
  /// Selected members confirm a suspicion, and each confirmation shortens it (Lifeguard §IV-B). Without this, every
  /// suspicion lasts for the minimum timeout.
  public static let decayingSuspicion = Mechanisms(rawValue: 1 << 1)
  /// Updates about the receiver, especially suspicions, come first in a packet (Lifeguard §IV-C).
  public static let buddy = Mechanisms(rawValue: 1 << 2)
  /// A node keeps idle connections to its ring successors, and probes a successor when its connection closes.
  public static let lifelines = Mechanisms(rawValue: 1 << 3)
  /// Refused and failed connections trigger probes. A suspicion is short if both UDP and TCP were refused.
  public static let evidence = Mechanisms(rawValue: 1 << 4)
  /// After a stall, a node shifts its deadlines and raises no suspicions for one period.
  public static let stallShift = Mechanisms(rawValue: 1 << 5)
  /// Indirect probers report timeouts, so that a node can detect its own network problems (Lifeguard §IV-A).
  public static let nacks = Mechanisms(rawValue: 1 << 6)
  /// A TCP ping runs in parallel with the indirect probes.
  public static let tcpPing = Mechanisms(rawValue: 1 << 7)
  /// Nodes sync their member lists if their digests keep differing.
  public static let antiEntropy = Mechanisms(rawValue: 1 << 8)

  /// Members send heartbeats to their ring predecessors, which probe when the heartbeats stop.
  public static let watch = Mechanisms(rawValue: 1 << 9)

  public static let all = Mechanisms(rawValue: (1 << 10) - 1)
}

// The counters behind the membership metrics.

/// An enumeration whose cases a `Tally` can count.
public protocol Countable: CaseIterable, Hashable, Sendable {
  /// The position of the case in `allCases`.
  var index: Int { get }
}

extension Countable where Self: RawRepresentable, RawValue == Int {
  public var index: Int { rawValue }
}

/// One counter for each case of an enumeration.
public struct Tally<Case: Countable>: Hashable, Sendable {
  private var counts = [UInt64](repeating: 0, count: Case.allCases.count)

  public init() {}

  public internal(set) subscript(_ name: Case) -> UInt64 {
    get { counts[name.index] }
    set { counts[name.index] = newValue }
  }

  public var total: UInt64 { counts.reduce(0, +) }
}

extension PacketKind: Countable {
  public var index: Int { Int(rawValue - Self.ping.rawValue) }
}

extension PacketRefusal: Countable {}

public enum EventKind: Int, Countable {
  case joined, suspected, refuted, died, left, updated, view, superseded
}

public struct SwimCounters: Hashable, Sendable {
  public internal(set) var datagramsReceived: UInt64 = 0
  public internal(set) var datagramBytesReceived: UInt64 = 0
  public internal(set) var datagramsSent: UInt64 = 0
  public internal(set) var datagramBytesSent: UInt64 = 0
  public internal(set) var framesReceived: UInt64 = 0
  public internal(set) var frameBytesReceived: UInt64 = 0
  public internal(set) var framesSent: UInt64 = 0
  public internal(set) var frameBytesSent: UInt64 = 0
  public internal(set) var received = Tally<PacketKind>()
  public internal(set) var sent = Tally<PacketKind>()
  public internal(set) var refused = Tally<PacketRefusal>()
  public internal(set) var events = Tally<EventKind>()
  /// All probes started. `probesUrgent` counts those that evidence or a suspicion triggered.
  public internal(set) var probes: UInt64 = 0
  public internal(set) var probesUrgent: UInt64 = 0
  /// Probes that got no ack on any path.
  public internal(set) var probesFailed: UInt64 = 0
  /// Probes that were acknowledged only indirectly or over TCP.
  public internal(set) var probesHelped: UInt64 = 0
  public internal(set) var probesOfTheDead: UInt64 = 0
  public internal(set) var accusations: UInt64 = 0
  /// Claims about this node that it refuted.
  public internal(set) var refutations: UInt64 = 0
  public internal(set) var stalls: UInt64 = 0
  public internal(set) var syncs: UInt64 = 0
  public internal(set) var syncsFailed: UInt64 = 0
  public internal(set) var rumoursReceived: UInt64 = 0
  public internal(set) var rumoursSent: UInt64 = 0
  public internal(set) var lifelinesLost: UInt64 = 0

  public init() {}
}
