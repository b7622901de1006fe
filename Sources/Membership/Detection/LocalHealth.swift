// Estimates whether the local node is the slow one when its probes fail.

/// Lifeguard's local health multiplier (Dadgar, Phillips, Currey, DSN 2018, §IV.A), a saturating counter. The node
/// multiplies its probe period and timeouts by `multiplier`.
package struct LocalHealth: Sendable {
  /// Lifeguard's S, with memberlist's value. Timeouts grow by a factor of at most nine.
  static let scoreMax = 8

  package enum Sign: Hashable, Sendable {
    /// A probe was acknowledged in time.
    case success
    /// A probe got no ack.
    case missedAck
    /// This many indirect probers sent neither an ack nor a nack.
    case missedNacks(Int)
    /// The node had to refute a suspicion about itself.
    case refuted
    /// The process was paused.
    case stalled
  }

  /// Zero means healthy.
  package private(set) var score = 0

  package init() {}

  package var multiplier: Int { score + 1 }

  package mutating func note(_ sign: Sign) {
    switch sign {
    case .success: score -= 1
    case .missedAck, .refuted, .stalled: score += 1
    case .missedNacks(let count): score += min(max(0, count), Self.scoreMax)
    }
    score = min(max(0, score), Self.scoreMax)
  }
}
