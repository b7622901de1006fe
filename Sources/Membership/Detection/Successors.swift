// Selects ring neighbours and suspicion confirmers from the member list, without coordination.

/// Nodes with the same member list make the same selection. Each function scans the list once.
package enum Successors {
  /// The number of idle TCP connections that monitor each member. If one monitor crashes together with the member, two
  /// remain to report refusals.
  package static let lifelines = 3

  /// Returns the `count` present members that follow the local member on the ring.
  package static func next(_ count: Int, among memberList: MemberList) -> [Member] {
    let own = memberList.own.id.place
    return best(count, of: memberList.slots(.present), in: memberList) { $0 &- own }
  }

  /// Returns the present member that precedes the local member on the ring.
  package static func previous(among memberList: MemberList) -> Member? {
    let own = memberList.own.id.place
    return best(1, of: memberList.slots(.present), in: memberList) { own &- $0 }.first
  }

  /// Returns the `count` present members that probe a suspect immediately, which may include the local member. They are
  /// selected by rendezvous hashing (Thaler, Ravishankar, 1998) on the suspect and its claim, so they vary by
  /// suspicion.
  package static func confirmers(
    of suspect: Member, _ count: Int, among memberList: MemberList
  ) -> [Member] {
    let salt = ViewDigest.hash(idHash: suspect.id.place, claim: suspect.claim.with(.suspect))
    let own: [Int32] = memberList.own.status.isPresent ? [MemberList.ownSlot] : []
    return best(count, of: memberList.slots(.present) + own, in: memberList, except: suspect.id) {
      ViewDigest.mixed($0, salt)
    }
  }

  /// Returns the `count` members with the lowest scores, in ascending order. It copies only the records of candidates,
  /// because every node runs this for every suspicion.
  private static func best(
    _ count: Int, of slots: [Int32], in memberList: MemberList, except: MemberID? = nil,
    by score: (UInt64) -> UInt64
  ) -> [Member] {
    guard count > 0 else { return [] }
    var scores: [UInt64] = []
    var chosen: [Member] = []
    for slot in slots {
      let found = score(memberList.ringPosition(inSlot: Int(slot)))
      if scores.count == count, found > scores[count - 1] { continue }
      guard let member = memberList.member(inSlot: Int(slot)), member.id != except else { continue }
      var position = scores.count
      // Ties are ordered by ID.
      while position > 0,
        found < scores[position - 1]
          || found == scores[position - 1] && member.id < chosen[position - 1].id
      {
        position -= 1
      }
      scores.insert(found, at: position)
      chosen.insert(member, at: position)
      if scores.count > count {
        scores.removeLast()
        chosen.removeLast()
      }
    }
    return chosen
  }
}
