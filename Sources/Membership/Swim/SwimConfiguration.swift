// Protocol settings. Constants from the papers are declared next to the code that uses them.

/// The defaults suit a local network. Other values are meant for experiments and tests.
package struct SwimConfiguration: Sendable {
  /// The time between two probes of a healthy node (T′ in SWIM §3.1).
  package var probePeriod = Duration.seconds(1)
  /// The number of members that probe indirectly when a direct ping fails (k in SWIM §3.1).
  var helpers = 3
  /// The time between gossip rounds while updates are queued.
  package var gossipInterval = Duration.milliseconds(100)
  /// The number of recipients per gossip round.
  var gossipFanout = 3
  /// Delays the first view although no peer address is known yet, for example because host names do not resolve.
  package var awaitsPeers = false
  package var mechanisms = Mechanisms.all

  package init() {}
}

/// The extensions to plain SWIM. Each can be disabled to measure its effect.
package struct Mechanisms: OptionSet, Hashable, Sendable {
  package let rawValue: UInt32
  package init(rawValue: UInt32) { self.rawValue = rawValue }

  /// An unhealthy node probes more slowly (Lifeguard §IV-A).
  package static let localHealth = Mechanisms(rawValue: 1)
  /// Selected members confirm a suspicion, and each confirmation shortens it (Lifeguard §IV-B). Without this, every
  /// suspicion lasts for the minimum timeout.
  package static let decayingSuspicion = Mechanisms(rawValue: 1 << 1)
  /// Updates about the receiver, especially suspicions, come first in a packet (Lifeguard §IV-C).
  package static let buddy = Mechanisms(rawValue: 1 << 2)
  /// A node keeps idle connections to its ring successors, and probes a successor when its connection closes.
  package static let lifelines = Mechanisms(rawValue: 1 << 3)
  /// Refused and failed connections trigger probes. A suspicion is short if both UDP and TCP were refused.
  package static let evidence = Mechanisms(rawValue: 1 << 4)
  /// After a stall, a node shifts its deadlines and raises no suspicions for one period.
  package static let stallShift = Mechanisms(rawValue: 1 << 5)
  /// Indirect probers report timeouts, so that a node can detect its own network problems (Lifeguard §IV-A).
  package static let nacks = Mechanisms(rawValue: 1 << 6)
  /// A TCP ping runs in parallel with the indirect probes.
  package static let tcpPing = Mechanisms(rawValue: 1 << 7)
  /// Nodes sync their member lists if their digests keep differing.
  package static let antiEntropy = Mechanisms(rawValue: 1 << 8)

  /// Members send heartbeats to their ring predecessors, which probe when the heartbeats stop.
  package static let watch = Mechanisms(rawValue: 1 << 9)

  package static let all = Mechanisms(rawValue: (1 << 10) - 1)
}
