// The counters behind the membership metrics.

/// An enumeration whose cases a `Tally` can count.
package protocol Countable: CaseIterable, Hashable, Sendable {
  /// The position of the case in `allCases`.
  var index: Int { get }
}

extension Countable where Self: RawRepresentable, RawValue == Int {
  package var index: Int { rawValue }
}

/// One counter for each case of an enumeration.
package struct Tally<Case: Countable>: Hashable, Sendable {
  private var counts = [UInt64](repeating: 0, count: Case.allCases.count)

  package init() {}

  package internal(set) subscript(_ name: Case) -> UInt64 {
    get { counts[name.index] }
    set { counts[name.index] = newValue }
  }

  package var total: UInt64 { counts.reduce(0, +) }
}

extension PacketKind: Countable {
  package var index: Int { Int(rawValue - Self.ping.rawValue) }
}

extension PacketRefusal: Countable {}

package enum EventKind: Int, Countable {
  case joined, suspected, refuted, died, left, updated, view, superseded
}

package struct SwimCounters: Hashable, Sendable {
  package internal(set) var datagramsReceived: UInt64 = 0
  package internal(set) var datagramBytesReceived: UInt64 = 0
  package internal(set) var datagramsSent: UInt64 = 0
  package internal(set) var datagramBytesSent: UInt64 = 0
  package internal(set) var framesReceived: UInt64 = 0
  package internal(set) var frameBytesReceived: UInt64 = 0
  package internal(set) var framesSent: UInt64 = 0
  package internal(set) var frameBytesSent: UInt64 = 0
  package internal(set) var received = Tally<PacketKind>()
  package internal(set) var sent = Tally<PacketKind>()
  package internal(set) var refused = Tally<PacketRefusal>()
  package internal(set) var events = Tally<EventKind>()
  /// All probes started. `probesUrgent` counts those that evidence or a suspicion triggered.
  package internal(set) var probes: UInt64 = 0
  package internal(set) var probesUrgent: UInt64 = 0
  /// Probes that got no ack on any path.
  package internal(set) var probesFailed: UInt64 = 0
  /// Probes that were acknowledged only indirectly or over TCP.
  package internal(set) var probesHelped: UInt64 = 0
  package internal(set) var probesOfTheDead: UInt64 = 0
  package internal(set) var accusations: UInt64 = 0
  /// Claims about this node that it refuted.
  package internal(set) var refutations: UInt64 = 0
  package internal(set) var stalls: UInt64 = 0
  package internal(set) var syncs: UInt64 = 0
  package internal(set) var syncsFailed: UInt64 = 0
  package internal(set) var rumoursReceived: UInt64 = 0
  package internal(set) var rumoursSent: UInt64 = 0
  package internal(set) var lifelinesLost: UInt64 = 0

  package init() {}
}
