// The order of probes: every member once per round, reshuffled for each round.
import Wire

/// Round-robin selection (SWIM §4.3) bounds the detection time to 2N − 1 periods, whereas random selection bounds only
/// its average. Shuffling keeps nodes from probing the same member at the same time.
package struct ProbeSchedule: Sendable {
  /// The slots that remain in this round. The last one is probed next.
  private var remaining: [Int32] = []

  package init() {}

  /// Returns the next present member, or nil if the local member is alone.
  package mutating func next(in memberList: MemberList, random: inout Random) -> Member? {
    if remaining.isEmpty {
      remaining = memberList.slots(.present)
      remaining.shuffle(using: &random)
    }
    guard let slot = remaining.popLast() else { return nil }
    guard let member = memberList.member(inSlot: Int(slot)), member.status.isPresent else {
      preconditionFailure("`remove` must delete departed members from the probe order")
    }
    return member
  }

  /// Inserts a member at a random position in the current round. Call this when a member becomes present.
  package mutating func insert(_ id: MemberID, in memberList: MemberList, random: inout Random) {
    guard let slot = memberList.slot(of: id) else {
      preconditionFailure("\(id) is not in the roster")
    }
    remaining.append(Int32(slot))
    remaining.swapAt(remaining.count - 1, random.below(remaining.count))
  }

  /// Removes a member that died or left. Call this while the member list still has its record.
  package mutating func remove(_ id: MemberID, in memberList: MemberList) {
    guard let slot = memberList.slot(of: id), let index = remaining.firstIndex(of: Int32(slot))
    else { return }
    remaining.remove(at: index)
  }
}
