// One process's history of claims, events and views, against which its next outputs are checked.
import Membership

struct Observation {
  enum Phase { case joined, suspected, died, left }
  struct EventState {
    var generation: UInt64
    var phase: Phase
  }

  /// Indexed by member.
  private(set) var claims: [Claim?] = []
  private var states: [EventState?] = []
  /// The digest at the last full check.
  private(set) var hash: UInt64?
  private(set) var lastView: View?
  /// Since when the present members have differed from the last view, or nil if they match.
  private(set) var differsSince: Int64?
  /// The time of the first unpublished change.
  private var changedAt: Int64?
  private var ownGeneration: UInt64?
  /// The number of suspects according to the events.
  private var suspects = 0

  init(members: Int, at now: Int64) {
    changedAt = now
    grow(members)
  }

  private mutating func grow(_ count: Int) {
    while claims.count < count {
      claims.append(nil)
      states.append(nil)
    }
  }

  // MARK: Claims

  /// Records the current claim about a member.
  /// - Returns: The previous claim if it was greater, which is a violation.
  mutating func take(_ claim: Claim, of member: Int) -> Claim? {
    grow(member + 1)
    let before = claims[member]
    claims[member] = claim
    guard let before, claim < before else { return nil }
    return before
  }

  /// A change of the process's own generation changes its view without emitting an event.
  mutating func note(ownGeneration: UInt64, at now: Int64) {
    guard ownGeneration != self.ownGeneration else { return }
    self.ownGeneration = ownGeneration
    changedAt = changedAt ?? now
  }

  /// Preloads a member, for which no `joined` event is expected.
  mutating func know(_ claim: Claim, of member: Int) {
    _ = take(claim, of: member)
    states[member] = EventState(generation: claim.generation, phase: .joined)
  }

  mutating func forget(_ member: Int) { claims[member] = nil }

  mutating func recordChecked(_ hash: UInt64) { self.hash = hash }

  // MARK: Events

  /// - Returns: The reason why the event is out of order, or nil if it is valid.
  mutating func follow(
    _ event: Event, of member: Int, _ reported: Member, at now: Int64
  ) -> String? {
    grow(member + 1)
    switch event {
    case .joined, .died, .left: changedAt = changedAt ?? now
    default: break
    }
    let generation = reported.claim.generation
    let state = states[member]
    let next: Phase
    switch event {
    case .joined:
      if let state, generation <= state.generation,
        generation < state.generation || state.phase != .died
      {
        return "joined \(generation) after \(state.phase) \(state.generation)"
      }
      next = .joined
    case .suspected, .refuted, .died, .left, .updated:
      guard let state, state.generation == generation else {
        return "nothing joined as \(generation) before"
      }
      switch (event, state.phase) {
      case (.suspected, .joined): next = .suspected
      case (.refuted, .suspected): next = .joined
      case (.died, .joined), (.died, .suspected): next = .died
      case (.left, .joined), (.left, .suspected): next = .left
      case (.updated, .joined), (.updated, .suspected): next = state.phase
      default: return "after \(state.phase)"
      }
    case .view, .superseded: return nil
    }
    let before = states[member]?.phase
    suspects += (next == .suspected ? 1 : 0) - (before == .suspected ? 1 : 0)
    states[member] = EventState(generation: generation, phase: next)
    return nil
  }

  // MARK: Views

  /// - Returns: The reason why the view must not be published, or nil if it is valid.
  mutating func publish(_ view: View, at now: Int64) -> String? {
    defer {
      lastView = view
      differsSince = nil
      changedAt = nil
    }
    if view.id == lastView?.id { return "the same again" }
    for (left, right) in zip(view.members, view.members.dropFirst()) where left >= right {
      return "\(left) before \(right)"
    }
    if suspects > 0 {
      // A view may be published despite suspects once `StableView.hold` has passed.
      guard let changedAt, now - changedAt >= 9_950_000_000 else {
        return "while a member is suspect, before the hold ended"
      }
    }
    return nil
  }

  /// - Returns: Whether a change has been unpublished for too long.
  mutating func compare(_ view: View, at now: Int64) -> Bool {
    if view.id == lastView?.id {
      differsSince = nil
      return false
    }
    guard let since = differsSince else {
      differsSince = now
      return false
    }
    return now - since > 11_000_000_000
  }

  /// Restarts the publication deadline after a pause.
  mutating func exempt(at now: Int64) {
    if differsSince != nil { differsSince = now }
  }
}
