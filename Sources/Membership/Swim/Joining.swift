// Joins the cluster by contacting configured and remembered addresses until a member is present at each.

extension Swim {
  mutating func addContacts(_ endpoints: [Endpoint], areOriginal: Bool = false) {
    for endpoint in endpoints where endpoint.isUnicast && endpoint != own.endpoint {
      contacts.add(endpoint, isOriginal: areOriginal, memberList: memberList, at: now)
    }
    contactPeers()
  }

  /// Opens streams to the contacts that are due and have no present member.
  mutating func contactPeers() {
    guard departure == nil else { return }
    while let (endpoint, dueAt) = contacts.next, dueAt <= now {
      if memberList.member(at: endpoint)?.status.isPresent == true {
        contacts.finish(endpoint, succeeded: true, at: now)
      } else if open(.contact, to: endpoint) != nil {
        contacts.startAttempt(endpoint)
      } else {
        contacts.postpone(endpoint, at: now)
      }
    }
    // At the concurrency limit no timer is needed, because the end of a stream triggers the next attempt.
    timers[.contacts] = contacts.next?.at
  }

  mutating func contactFinished(_ endpoint: Endpoint, succeeded: Bool) {
    contacts.finish(endpoint, succeeded: succeeded, at: now)
    timers.bringForward(.contacts, to: now)
  }

  /// Records the first completed state sync, whichever side started it.
  mutating func markJoined(through endpoint: Endpoint?) {
    guard joinedAt == nil else { return }
    joinedAt = now
    joinedThrough = endpoint
    stable.joined()
    if endpoint != nil { timers[.recheckJoin] = now + Self.recheckInterval }
  }

  private static let recheckInterval = Duration.milliseconds(300)

  /// Whether the node joined so recently that it syncs on any digest mismatch.
  var hasJustJoined: Bool { joinedAt.map { now - $0 < .seconds(2) } ?? false }

  /// Pings the member through which this node joined, so that `syncIfDiverged` sees its digest. A joiner learns of
  /// earlier members from the sync and of later ones from gossip, but it can miss members that joined at the same time.
  mutating func recheckJoin() {
    guard hasJustJoined, departure == nil, let joinedThrough else { return }
    timers[.recheckJoin] = now + Self.recheckInterval
    if let member = memberList.member(at: joinedThrough), member.id != id {
      sendUntrackedPing(member)
    }
  }
}
