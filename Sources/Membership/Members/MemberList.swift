// The member list: lookup by ID and endpoint, random sampling, merging of updates and expiry.
import Wire

/// A node's member list. Only expiry and eviction take time proportional to the number of members, so the cost of a
/// packet does not depend on the cluster size. A record uses about 120 bytes.
package struct MemberList: Sendable {
  /// Bounds memory use. At the limit, a new member evicts the oldest dead or left records. If there are none, the new
  /// member is rejected.
  package static let membersMax = 20_000
  /// How long the records of dead and left members are retained.
  package static let memory = Duration.seconds(72 * 3600)

  /// A record that was added or changed.
  package struct Change: Hashable, Sendable {
    /// Nil if the member was unknown.
    package let before: Member?
    package let after: Member
  }

  /// The groups from which `draw` samples members.
  package enum Kind: Int, Sendable { case present = 0, dead, left }

  /// A record keeps its slot until it is removed. Slot 0 holds the local member.
  private var slots: [Member?]
  private var free: [Int32] = []
  /// The slots of each `Kind`, unordered and without the local member. `positions` maps a slot to its index in a list.
  private var lists: [[Int32]] = [[], [], []]
  private var positions: [Int32] = [-1]
  private var byID = SlotTable()
  private var byEndpoint = SlotTable()
  private var counts = [0, 0, 0, 0]
  /// A lower bound for `since` of all dead and left members.
  private var earliestDeparture: Instant?

  package private(set) var digest = ViewDigest()
  /// The number of records that were rejected because the list was full.
  package private(set) var refusedCount: UInt64 = 0

  /// - Parameter own: The local member. It is part of `digest` and `members`, but `draw` and `merge` skip it.
  package init(own: Member) {
    slots = [own]
    byID.insert(own.id.place, slot: 0)
    byEndpoint.insert(Self.hash(own.endpoint), slot: 0)
    counts[Int(own.status.rawValue)] = 1
    digest.toggle(idHash: own.id.place, claim: own.claim)
  }

  package var own: Member { slots[0]! }

  /// Includes the local member.
  package var count: Int { slots.count - free.count }
  package func count(_ status: Status) -> Int { counts[Int(status.rawValue)] }
  /// The number of alive and suspect members, including the local member unless it has left.
  package var presentCount: Int { count(.alive) + count(.suspect) }

  /// All records, starting with the local member.
  package var members: some Sequence<Member> { slots.lazy.compactMap { $0 } }
  /// Returns the members of one kind, excluding the local member.
  package func others(_ kind: Kind) -> some Collection<Member> {
    lists[kind.rawValue].lazy.map { slots[Int($0)]! }
  }

  package subscript(id: MemberID) -> Member? { slot(of: id).flatMap { slots[$0] } }

  /// Returns the member at `endpoint`. If several match, present members win, and then the latest status change.
  package func member(at endpoint: Endpoint) -> Member? {
    var best: Member?
    let hash = Self.hash(endpoint)
    var cursor = byEndpoint.start(hash)
    while let slot = byEndpoint.next(hash, &cursor) {
      guard let member = slots[slot], member.endpoint == endpoint else { continue }
      if let known = best {
        let isBetter =
          member.status.isPresent != known.status.isPresent
          ? member.status.isPresent
          : (member.since, member.id) > (known.since, known.id)
        if !isBetter { continue }
      }
      best = member
    }
    return best
  }

  /// Applies an update if it overrides the current record. Returns nil if the update is stale, is about the local
  /// member or is older than the retention period, or if the list is full.
  package mutating func merge(_ rumour: GossipUpdate, at now: Instant) -> Change? {
    let status = rumour.claim.status
    let age = status.isPresent ? .zero : Duration.seconds(Int64(rumour.ageSeconds))
    guard age < Self.memory else { return nil }
    guard let slot = slot(of: rumour.id), let before = slots[slot] else {
      guard count < Self.membersMax || status.isPresent && evictDeparted() else {
        refusedCount += 1
        return nil
      }
      let after = Member(
        id: rumour.id, claim: rumour.claim, profile: rumour.profile, since: now - age)
      insert(after)
      return Change(before: nil, after: after)
    }
    guard slot > 0, rumour.claim >= before.claim else { return nil }
    var after = before
    if rumour.claim == before.claim {
      // Keep the earliest reported time, because ages are rounded down each time they are forwarded.
      if !status.isPresent, now - age < before.since {
        after.since = now - age
        replace(slot, by: after)
      }
      return nil
    }
    after.claim = rumour.claim
    after.profile = rumour.profile
    // A present member keeps its `since` if only its incarnation or profile changed.
    if !status.isPresent || status != before.status
      || rumour.claim.generation != before.claim.generation
    {
      after.since = now - age
    }
    replace(slot, by: after)
    return Change(before: before, after: after)
  }

  /// Replaces the local member's record.
  package mutating func updateOwn(_ own: Member) {
    precondition(own.id == self.own.id, "\(own.id) is not \(self.own.id)")
    replace(0, by: own)
  }

  /// Samples up to `count` distinct members uniformly. The cost depends only on `count`.
  package func draw(
    _ count: Int, from kind: Kind, except: MemberID? = nil, random: inout Random
  ) -> [Member] {
    let list = lists[kind.rawValue]
    var excludedIndex = list.count
    if let except, let slot = slot(of: except), slot > 0, self.kind(slot) == kind {
      excludedIndex = Int(positions[slot])
    }
    let available = excludedIndex < list.count ? list.count - 1 : list.count
    let wanted = min(count, available)
    guard wanted > 0 else { return [] }
    // Floyd's sampling (Bentley, Programming Pearls, CACM 30(9), 1987).
    var chosen: [Int] = []
    chosen.reserveCapacity(wanted)
    for last in (available - wanted)..<available {
      let index = random.below(last + 1)
      chosen.append(chosen.contains(index) ? last : index)
    }
    return chosen.map { slots[Int(list[$0 < excludedIndex ? $0 : $0 + 1])]! }
  }

  /// Removes and returns the dead and left members whose retention period has ended. O(1) if there are none.
  package mutating func expire(at now: Instant) -> [Member] {
    let end = now - Self.memory
    guard let earliestDeparture, earliestDeparture <= end else { return [] }
    var expired: [Member] = []
    var next: Instant?
    for kind in [Kind.dead, .left] {
      for slot in lists[kind.rawValue].sorted() {
        let member = slots[Int(slot)]!
        if member.since <= end {
          expired.append(member)
          remove(Int(slot))
        } else {
          next = min(next ?? member.since, member.since)
        }
      }
    }
    self.earliestDeparture = next
    return expired
  }

  /// A lower bound for the next time at which `expire` removes a record.
  package var nextExpiry: Instant? { earliestDeparture.map { $0 + Self.memory } }
}

// MARK: - Slots

extension MemberList {
  func slot(of id: MemberID) -> Int? {
    var cursor = byID.start(id.place)
    while let slot = byID.next(id.place, &cursor) {
      if slots[slot]?.id == id { return slot }
    }
    return nil
  }

  static let ownSlot: Int32 = 0

  func member(inSlot slot: Int) -> Member? { slots[slot] }

  /// The slot must be occupied.
  func ringPosition(inSlot slot: Int) -> UInt64 { slots[slot]!.id.place }

  func slots(_ kind: Kind) -> [Int32] { lists[kind.rawValue] }

  private static func hash(_ endpoint: Endpoint) -> UInt64 {
    ViewDigest.mixed(ViewDigest.mixed(endpoint.high, endpoint.low), UInt64(endpoint.port))
  }

  private static func kind(_ status: Status) -> Kind {
    switch status {
    case .alive, .suspect: .present
    case .dead: .dead
    case .left: .left
    }
  }

  private func kind(_ slot: Int) -> Kind { Self.kind(slots[slot]!.status) }

  private mutating func insert(_ member: Member) {
    let slot: Int
    if let reused = free.popLast() {
      slot = Int(reused)
      slots[slot] = member
    } else {
      slot = slots.count
      slots.append(member)
      positions.append(-1)
    }
    byID.insert(member.id.place, slot: slot)
    byEndpoint.insert(Self.hash(member.endpoint), slot: slot)
    enlist(slot, as: Self.kind(member.status))
    count(member)
  }

  private mutating func replace(_ slot: Int, by after: Member) {
    let before = slots[slot]!
    uncount(before)
    if before.endpoint != after.endpoint {
      byEndpoint.remove(Self.hash(before.endpoint), slot: slot)
      byEndpoint.insert(Self.hash(after.endpoint), slot: slot)
    }
    let (old, new) = (Self.kind(before.status), Self.kind(after.status))
    if old != new, slot > 0 {
      delist(slot, as: old)
      enlist(slot, as: new)
    }
    slots[slot] = after
    count(after)
  }

  private mutating func remove(_ slot: Int) {
    let member = slots[slot]!
    uncount(member)
    delist(slot, as: Self.kind(member.status))
    byID.remove(member.id.place, slot: slot)
    byEndpoint.remove(Self.hash(member.endpoint), slot: slot)
    slots[slot] = nil
    free.append(Int32(slot))
  }

  /// Evicts the oldest sixteenth of the dead and left records, so that a burst of joins does not sort once per join.
  private mutating func evictDeparted() -> Bool {
    let departed = (slots(.dead) + slots(.left)).map { slots[Int($0)]! }
      .sorted { ($0.since, $0.id) < ($1.since, $1.id) }
    for member in departed.prefix(departed.count / 16 + 1) { remove(slot(of: member.id)!) }
    return !departed.isEmpty
  }

  private mutating func count(_ member: Member) {
    counts[Int(member.status.rawValue)] += 1
    digest.toggle(idHash: member.id.place, claim: member.claim)
    if !member.status.isPresent, member.id != own.id {
      earliestDeparture = min(earliestDeparture ?? member.since, member.since)
    }
  }

  private mutating func uncount(_ member: Member) {
    counts[Int(member.status.rawValue)] -= 1
    digest.toggle(idHash: member.id.place, claim: member.claim)
  }

  private mutating func enlist(_ slot: Int, as kind: Kind) {
    positions[slot] = Int32(lists[kind.rawValue].count)
    lists[kind.rawValue].append(Int32(slot))
  }

  private mutating func delist(_ slot: Int, as kind: Kind) {
    let position = Int(positions[slot])
    let last = lists[kind.rawValue].removeLast()
    if Int(last) != slot {
      lists[kind.rawValue][position] = last
      positions[Int(last)] = Int32(position)
    }
    positions[slot] = -1
  }
}
