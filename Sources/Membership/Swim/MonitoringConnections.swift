// Keeps idle TCP connections (lifelines) to three ring successors. They close as soon as a process exits.

extension Swim {
  /// Debounces ring changes, because members often join and leave in groups.
  private static let ringDebounce = Duration.seconds(1)
  private static let ringDebounceMax = Duration.seconds(3)
  /// The delay before a failed connection attempt is retried.
  private static let retryDelay = Duration.seconds(5)

  mutating func ringChanged() {
    let first = ringChangedAt ?? now
    ringChangedAt = first
    timers[.lifelines] = min(now + Self.ringDebounce, max(now, first + Self.ringDebounceMax))
  }

  mutating func adjustRing() {
    ringChangedAt = nil
    updateHeartbeatPeers()
    adjustLifelines()
  }

  private mutating func adjustLifelines() {
    guard has(.lifelines), departure == nil else { return }
    var wanted = Successors.next(Successors.lifelines, among: memberList)
    for id in streams.ids(where: { if case .lifeline = $0.role { true } else { false } }) {
      guard let stream = streams[id], case .lifeline(let member, let generation) = stream.role
      else { continue }
      let index = wanted.firstIndex {
        $0.id == member && $0.claim.generation == generation && $0.endpoint == stream.endpoint
      }
      if let index {
        wanted.remove(at: index)
      } else {
        if stream.isConnected { write(.bye, on: id) }
        close(id)
      }
    }
    for member in wanted {
      _ = open(
        .lifeline(to: member.id, generation: member.claim.generation), to: member.endpoint)
    }
  }

  /// Handles a monitoring connection, in either direction, that closed without a `bye`.
  mutating func handleLifelineEnd(
    of id: MemberID, _ generation: UInt64, _ end: StreamEnd, wasConnected: Bool
  ) {
    guard let member = memberList[id], member.status.isPresent,
      member.claim.generation == generation
    else { return }
    counters.lifelinesLost += 1
    let isSilent = end == .timedOut || end == .unreachable
    if has(.lifelines) {
      timers.bringForward(
        .lifelines, to: now + (wasConnected ? Self.ringDebounce : Self.retryDelay))
    }
    if wasConnected || !isSilent { probeUrgently(id) }
  }
}
