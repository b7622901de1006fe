// Publishes stable views, and persists the snapshot that the node needs after a restart.

extension Swim {
  /// Combines the many changes of a join into one write.
  static let snapshotDelay = Duration.seconds(2)
  /// Members that died or left more recently than this are saved too, because they may be back when this node restarts.
  private static let departedPeerAgeMax = Duration.seconds(3600)

  mutating func publishView() {
    guard departure == nil else { return }
    let present = memberList.members.lazy.filter { $0.status.isPresent }
    let members = present.map { (id: $0.id, generation: $0.claim.generation) }
    guard let view = stable.publish(members, at: now) else { return }
    self.view = view
    emit(.view(view))
  }

  /// Requests a snapshot. Present members have priority if there are more than `Snapshot.peersMax`.
  mutating func persist() {
    timers[.snapshot] = nil
    var peers: [Snapshot.Peer] = []
    for kind in [MemberList.Kind.present, .dead, .left] {
      for member in memberList.others(kind) where peers.count < Snapshot.peersMax {
        if kind != .present, clock - member.since > Self.departedPeerAgeMax { continue }
        peers.append(Snapshot.Peer(id: member.id, endpoint: member.endpoint))
      }
    }
    peers.sort { $0.id < $1.id }
    actions.append(
      .persist(
        Snapshot(generation: claim.generation, peers: peers, keys: own.profile.keys)))
  }
}
