// A member's record, and the gossip update that carries it between nodes.
import Wire

/// The attributes that a member announces about itself. A profile changes only together with the incarnation, so the
/// ID, generation and incarnation determine it.
package struct Profile: Hashable, Sendable {
  package static let keysMax = 8

  package var endpoint: Endpoint
  package var metadata: Metadata
  /// The IDs of the member's keys, primary key first. Empty if encryption is off. At most `keysMax`.
  package var keys: [KeyID]

  package init(endpoint: Endpoint, metadata: Metadata = Metadata(), keys: [KeyID] = []) {
    precondition(keys.count <= Self.keysMax, "\(keys.count) keys; at most \(Self.keysMax)")
    self.endpoint = endpoint
    self.metadata = metadata
    self.keys = keys
  }
}

package struct Member: Hashable, Sendable {
  package let id: MemberID
  package var claim: Claim
  package var profile: Profile
  /// When the member entered this status, on the clock of the node that holds the record.
  package var since: Instant

  package init(id: MemberID, claim: Claim, profile: Profile, since: Instant) {
    self.id = id
    self.claim = claim
    self.profile = profile
    self.since = since
  }

  package var status: Status { claim.status }
  package var endpoint: Endpoint { profile.endpoint }

  /// Returns the gossip update for this record. Use `suspicion(by:isRefused:)` to include an accuser.
  package func rumour(at now: Instant) -> GossipUpdate {
    GossipUpdate(
      id: id, claim: claim, profile: profile,
      ageSeconds: status.isPresent ? 0 : GossipUpdate.seconds(since: since, at: now))
  }

  package func suspicion(by accuser: MemberID, isRefused: Bool) -> GossipUpdate {
    GossipUpdate(
      id: id, claim: claim.with(.suspect), profile: profile, accuser: accuser, isRefused: isRefused)
  }
}

/// A gossip update: a claim about one member. It includes the full profile, so the receiver needs no prior record.
package struct GossipUpdate: Hashable, Sendable {
  package let id: MemberID
  package var claim: Claim
  package var profile: Profile
  /// The member that raised the suspicion. Nil for other statuses, and for a suspicion whose accuser is unknown, which
  /// does not count as a confirmation.
  package var accuser: MemberID?
  /// Whether the accuser saw both UDP and TCP refused, which indicates that the suspect's process has exited.
  package var isRefused: Bool
  /// The seconds since the member died or left. This lets all nodes expire the record at about the same time.
  package var ageSeconds: UInt32

  package init(
    id: MemberID, claim: Claim, profile: Profile, accuser: MemberID? = nil, isRefused: Bool = false,
    ageSeconds: UInt32 = 0
  ) {
    self.id = id
    self.claim = claim
    self.profile = profile
    self.accuser = accuser
    self.isRefused = isRefused
    self.ageSeconds = ageSeconds
  }

  /// Rounds down, so that forwarding an update never increases its age.
  static func seconds(since: Instant, at now: Instant) -> UInt32 {
    UInt32(clamping: (now.nanoseconds - since.nanoseconds) / 1_000_000_000)
  }
}
