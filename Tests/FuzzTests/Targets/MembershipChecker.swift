// Checks that a fuzzed node's claims never regress, its state stays bounded and its events are in order.

@testable import Membership

/// A node's observable state, without the counters that a rejected packet changes.
struct ObservableState: Equatable {
  private let claims: [Member]
  private let numbers: [Int]
  private let viewHash: UInt64
  private let view: View?
  private let deadline: Instant?
  private let counters: SwimCounters

  init(_ node: Swim) {
    claims = Array(node.members)
    numbers = [
      node.queuedRumours, node.openStreams, node.openProbes, node.timerCount, node.localHealthScore,
      node.isStopped ? 1 : 0,
    ]
    viewHash = node.viewHash
    view = node.view
    deadline = node.nextDeadline
    var counters = node.counters
    counters.refused = Tally()
    counters.datagramsReceived = 0
    counters.datagramBytesReceived = 0
    self.counters = counters
  }
}

struct NodeChecker {
  private enum State { case gone, alive, suspect }
  private var states: [MemberID: (state: State, generation: UInt64)] = [:]
  private var claims: [MemberID: Claim] = [:]
  private var own: Claim?

  var generation: UInt64 { own?.generation ?? 0 }

  mutating func inspect(_ node: Swim) {
    check(own.map { $0 <= node.claim } ?? true, "the local claim decreased")
    own = node.claim
    var now: [MemberID: Claim] = [:]
    for member in node.members {
      check(claims[member.id].map { $0 <= member.claim } ?? true, "a claim decreased")
      check(now.updateValue(member.claim, forKey: member.id) == nil, "a member is listed twice")
    }
    for (id, claim) in claims where now[id] == nil {
      check(!claim.status.isPresent, "a present member was removed")
    }
    claims = now
    check(now.count == node.memberCount, "members are counted wrongly")
    check(node.queuedRumours <= Dissemination.entriesMax, "too many rumours are queued")
    check(node.openProbes <= ProbeTable.countMax, "too many probes")
    check(
      node.openStreams <= SyncStream.acceptedMax + SyncStream.openedMax + Successors.lifelines,
      "too many streams")
    check(node.timerCount <= 8192, "too many timers")
  }

  mutating func record(_ event: Event) {
    switch event {
    case .joined(let member):
      let known = states[member.id]
      check(
        known.map { $0.state == .gone || $0.generation < member.claim.generation } ?? true,
        "joined event for a present member")
      states[member.id] = (.alive, member.claim.generation)
    case .suspected(let member, _):
      check(states[member.id]?.state == .alive, "suspected event for a member that is not alive")
      states[member.id]?.state = .suspect
    case .refuted(let member):
      check(states[member.id]?.state == .suspect, "refuted event for a member that is not suspect")
      states[member.id]?.state = .alive
    case .died(let member), .left(let member):
      check((states[member.id]?.state ?? .gone) != .gone, "died or left event for an absent member")
      check(
        states[member.id]?.generation == member.claim.generation,
        "died or left event for another generation")
      states[member.id]?.state = .gone
    case .updated(let member):
      check((states[member.id]?.state ?? .gone) != .gone, "updated event for an absent member")
    case .view(let view):
      check(view.members == view.members.sorted(), "a view is not in order")
    case .superseded: break
    }
  }
}
