// Joins the cluster by contacting configured and remembered addresses until a member is present at each.

struct Joiner: Sendable {
  private static let recheckInterval = Duration.milliseconds(300)

  private(set) var contacts = ContactList()
  /// When the first state sync finished.
  private var joinedAt: Instant?
  private var joinedThrough: Endpoint?

  var hasJoined: Bool { joinedAt != nil }

  /// Whether the node joined so recently that it syncs on any digest mismatch.
  func hasJustJoined(at now: Instant) -> Bool { joinedAt.map { now - $0 < .seconds(2) } ?? false }

  /// Skips the join of a node whose member list was preloaded.
  mutating func assumeJoined(at time: Instant) { joinedAt = time }

  mutating func addContacts(
    _ endpoints: [Endpoint], areOriginal: Bool = false, _ node: inout LocalNode
  ) {
    for endpoint in endpoints where endpoint.isUnicast && endpoint != node.own.endpoint {
      contacts.add(endpoint, isOriginal: areOriginal, memberList: node.memberList, at: node.now)
    }
    contactPeers(&node)
  }

  /// Opens streams to the contacts that are due and have no present member.
  mutating func contactPeers(_ node: inout LocalNode) {
    guard !node.isLeaving else { return }
    while let (endpoint, dueAt) = contacts.next, dueAt <= node.now {
      if node.memberList.member(at: endpoint)?.status.isPresent == true {
        contacts.finish(endpoint, succeeded: true, at: node.now)
      } else if node.open(.contact, to: endpoint) != nil {
        contacts.startAttempt(endpoint)
      } else {
        contacts.postpone(endpoint, at: node.now)
      }
    }
    // At the concurrency limit no timer is needed, because the end of a stream triggers the next attempt.
    node.timers[.contacts] = contacts.next?.at
  }

  mutating func contactFinished(_ endpoint: Endpoint, succeeded: Bool, _ node: inout LocalNode) {
    contacts.finish(endpoint, succeeded: succeeded, at: node.now)
    node.timers.bringForward(.contacts, to: node.now)
  }

  /// Records the first completed state sync, whichever side started it.
  mutating func markJoined(through endpoint: Endpoint?, _ node: inout LocalNode) {
    guard joinedAt == nil else { return }
    joinedAt = node.now
    joinedThrough = endpoint
    node.stable.joined()
    if endpoint != nil { node.timers[.recheckJoin] = node.now + Self.recheckInterval }
  }

  /// Pings the member through which this node joined, so that `syncIfDiverged` sees its digest. A joiner learns of
  /// earlier members from the sync and of later ones from gossip, but it can miss members that joined at the same time.
  func recheckJoin(_ node: inout LocalNode) {
    guard hasJustJoined(at: node.now), !node.isLeaving, let joinedThrough else { return }
    node.timers[.recheckJoin] = node.now + Self.recheckInterval
    if let member = node.memberList.member(at: joinedThrough), member.id != node.id {
      node.sendUntrackedPing(member)
    }
  }
}
