// Deliberate bugs that check whether the simulator detects violations.

/// The state machine has no switches for these. The simulated driver or network makes it appear to have the bug.
package enum PlantedBug: String, CaseIterable, Codable, Sendable {
  /// A member never receives suspicions about itself, so it never refutes them.
  case neverRefutes
  /// The most recently received claim wins instead of the greatest.
  case lastClaimTaken
  /// Dead members are removed immediately, so stale updates resurrect them.
  case deadForgotten
  /// An update is forwarded once instead of O(log N) times.
  case toldOnce
  /// Anti-entropy is disabled.
  case neverSynced
  /// Dead members acknowledge pings.
  case deadAnswered
  /// A process's timers stop firing after some time.
  case timersForgotten
  /// A paused process counts the pause towards its timeouts.
  case stallUnnoticed
  /// Corrupt packets are accepted.
  case checksumForgotten
  /// Replayed packets are accepted.
  case windowForgotten
  /// A leave is not announced.
  case leaveUnsaid
  /// Forwarding nodes raise other members' incarnations.
  case incarnationsInvented
  /// `joined` events are duplicated.
  case eventsRepeated
  /// A view is published on every suspicion.
  case viewsHasty
  /// Every packet is sent four times.
  case chatty
  /// A member's profile changes are dropped.
  case metadataLost
  /// Actions run in `Set` iteration order.
  case hashOrder

  /// Whether detecting the bug needs a calm run or one with severe faults. Nil means either.
  var isCalm: Bool? {
    switch self {
    case .neverRefutes, .toldOnce, .deadAnswered, .stallUnnoticed, .leaveUnsaid, .metadataLost: true
    case .neverSynced, .deadForgotten, .lastClaimTaken: false
    default: nil
    }
  }

  /// Whether detecting the bug needs encryption on or off. Only unencrypted packets can be rewritten.
  var isSealed: Bool? {
    switch self {
    case .windowForgotten: true
    case .timersForgotten, .stallUnnoticed, .eventsRepeated, .viewsHasty, .hashOrder: nil
    default: false
    }
  }
}
