// Joins the cluster by contacting configured and remembered addresses until a member is present at each.

/// An address at which a member may be running.
struct Contact: Sendable {
  static let countMax = Snapshot.peersMax + 64
  static let atOnceMax = 3
  static let firstDelay = Duration.milliseconds(500)
  static let longestDelay = Duration.seconds(10)

  let endpoint: Endpoint
  /// Whether the address was passed at startup. Such contacts are never evicted.
  let isOriginal: Bool
  var nextAt: Instant
  var delay = firstDelay
  var stream: StreamID?
}

extension Swim {
  mutating func addContacts(_ endpoints: [Endpoint], areOriginal: Bool = false) {
    for endpoint in endpoints where endpoint.isUnicast && endpoint != own.endpoint {
      if contacts.contains(where: { $0.endpoint == endpoint }) { continue }
      if contacts.count == Contact.countMax { forgetContact() }
      guard contacts.count < Contact.countMax else { break }
      contacts.append(Contact(endpoint: endpoint, isOriginal: areOriginal, nextAt: now))
    }
    contactPeers()
  }

  /// Evicts the oldest unused contact. Stale contacts accumulate when a host name resolves to changing addresses.
  private mutating func forgetContact() {
    let index = contacts.firstIndex {
      !$0.isOriginal && $0.stream == nil
        && roster.member(at: $0.endpoint)?.status.isPresent != true
    }
    if let index { contacts.remove(at: index) }
  }

  /// Opens streams to the contacts that are due, a few at a time. The most overdue contact goes first, so that
  /// unreachable addresses cannot starve the others.
  mutating func contactPeers() {
    guard departure == nil else { return }
    var open = contacts.count { $0.stream != nil }
    while open < Contact.atOnceMax, let index = nextContact, contacts[index].nextAt <= now {
      if roster.member(at: contacts[index].endpoint)?.status.isPresent == true {
        contacts[index].delay = Contact.firstDelay
        contacts[index].nextAt = now + Contact.longestDelay
      } else if let stream = self.open(.contact, to: contacts[index].endpoint) {
        contacts[index].stream = stream
        open += 1
      } else {
        contacts[index].nextAt = now + Contact.firstDelay
      }
    }
    // At the concurrency limit no timer is needed, because the end of a stream triggers the next attempt.
    timers[.contacts] =
      open < Contact.atOnceMax ? nextContact.map { contacts[$0].nextAt } : nil
  }

  private var nextContact: Int? {
    var next: Int?
    for index in contacts.indices where contacts[index].stream == nil {
      if next == nil || contacts[index].nextAt < contacts[next!].nextAt { next = index }
    }
    return next
  }

  mutating func contactFinished(_ endpoint: Endpoint, succeeded: Bool) {
    guard let index = contacts.firstIndex(where: { $0.endpoint == endpoint }) else { return }
    contacts[index].stream = nil
    if succeeded {
      contacts[index].delay = Contact.firstDelay
      contacts[index].nextAt = now + Contact.longestDelay
    } else {
      contacts[index].nextAt = now + contacts[index].delay
      contacts[index].delay = min(contacts[index].delay * 2, Contact.longestDelay)
    }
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
    if let member = roster.member(at: joinedThrough), member.id != id { sendUntrackedPing(member) }
  }
}
