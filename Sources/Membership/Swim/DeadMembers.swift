// Pings dead members, which may only be partitioned, and expires their records.
import Wire

extension Swim {
  static let expiryInterval = Duration.seconds(60)

  /// Pings with probability 1/N, so that the whole cluster pings about one dead member per period.
  mutating func pingDeadMember() {
    guard memberList.count(.dead) > 0, random.oneIn(max(1, memberList.presentCount)),
      let member = memberList.draw(1, from: .dead, random: &random).first
    else { return }
    counters.probesOfTheDead += 1
    sendUntrackedPing(member, first: [encoded(member)])
  }

  /// Sends a ping outside any probe. Only the digest and the updates in its ack matter.
  mutating func sendUntrackedPing(_ member: Member, first: [[UInt8]] = []) {
    let number = probes.nextNumber()
    let ping = Ping(
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt), from: id,
      generation: claim.generation, target: member.id,
      targetGeneration: member.claim.generation, view: viewMark)
    sendDatagram(.ping(ping), to: member.endpoint, for: member.id, first: first)
  }

  mutating func removeExpiredMembers() {
    let forgotten = memberList.expire(at: clock)
    for member in forgotten { dissemination.remove(member.id) }
    if !forgotten.isEmpty { digestChangedAt = now }
    if memberList.nextExpiry != nil { timers[.expiry] = now + Self.expiryInterval }
  }
}
