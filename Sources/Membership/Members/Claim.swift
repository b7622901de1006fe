// A member's status, and the precedence of conflicting claims about it.

/// Cases are in order of precedence (SWIM §4.2: suspect overrides alive, and dead overrides both).
package enum Status: UInt8, Comparable, CaseIterable, Sendable {
  case alive = 0
  case suspect
  case dead
  /// The member announced a graceful leave.
  case left

  package static func < (left: Status, right: Status) -> Bool { left.rawValue < right.rawValue }

  /// Whether the member still counts as part of the cluster, which is true if it is alive or suspect.
  package var isPresent: Bool { self <= .suspect }
}

/// A versioned status of a member. The greater claim wins, compared by generation, then incarnation, then status. The
/// order and number of deliveries therefore do not matter.
///
/// Only the member itself raises its generation (on each start) and its incarnation (on each refutation or profile
/// change). Other nodes may raise only the status.
package struct Claim: Comparable, Hashable, Sendable, CustomStringConvertible {
  package var generation: UInt64
  package var incarnation: UInt32
  package var status: Status

  package init(generation: UInt64, incarnation: UInt32, status: Status) {
    self.generation = generation
    self.incarnation = incarnation
    self.status = status
  }

  package static func < (left: Claim, right: Claim) -> Bool {
    if left.generation != right.generation { return left.generation < right.generation }
    if left.incarnation != right.incarnation { return left.incarnation < right.incarnation }
    return left.status < right.status
  }

  /// Returns a claim with the same generation and incarnation and the given status.
  package func with(_ status: Status) -> Claim {
    Claim(generation: generation, incarnation: incarnation, status: status)
  }

  package var description: String { "\(status) \(generation).\(incarnation)" }
}
