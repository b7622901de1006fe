// Debounces membership changes into stable views.

/// Decides when to publish a view. Each view may move shards, so a view is published only when no member is suspect and
/// nothing has changed for `quiet`, or at the latest after `hold`. The caller reports changes and supplies the members.
package struct StableView: Sendable {
  /// Long enough to combine related changes. Correlated crashes are detected within milliseconds of each other, and
  /// gossip spreads simultaneous joins within a few rounds of 100 ms.
  package static let quiet = Duration.milliseconds(300)
  /// The longest time for which a change stays unpublished.
  package static let hold = Duration.seconds(10)

  private var firstChange: Instant?
  private var lastChange: Instant?
  private var suspectCount = 0
  private var isJoining: Bool
  private var publishedID: UInt64?

  /// - Parameter isJoining: Whether peers are expected, in which case the first view waits for `joined()`.
  package init(isJoining: Bool, at now: Instant) {
    self.isJoining = isJoining
    firstChange = now
    // A node without peers publishes its first view immediately.
    lastChange = isJoining ? now : now - Self.quiet
  }

  /// Records that a member joined, died, left or restarted.
  package mutating func changed(at now: Instant) {
    if firstChange == nil { firstChange = now }
    lastChange = now
  }

  /// Sets the current number of suspects.
  package mutating func suspects(count: Int) { suspectCount = count }

  /// Records that the first state sync has finished.
  package mutating func joined() { isJoining = false }

  /// When the next view is due, which may be in the past. Nil if nothing has changed since the last view.
  package var deadline: Instant? {
    guard let firstChange, let lastChange else { return nil }
    let end = firstChange + Self.hold
    return suspectCount > 0 || isJoining ? end : min(end, lastChange + Self.quiet)
  }

  /// Returns a view if one is due and differs from the previous one.
  /// - Parameter members: The present members, including the local one.
  package mutating func publish(
    _ members: some Sequence<(id: MemberID, generation: UInt64)>, at now: Instant
  ) -> View? {
    guard let deadline, deadline <= now else { return nil }
    firstChange = nil
    lastChange = nil
    isJoining = false
    let view = View(members: members)
    guard view.id != publishedID else { return nil }
    publishedID = view.id
    return view
  }

  /// Postpones the deadline by the duration of a local stall.
  package mutating func shift(by lateness: Duration) {
    firstChange? += lateness
    lastChange? += lateness
  }
}

// MARK: - Views

/// The set of members that shard placement uses. Views with the same members and generations have the same ID.
package struct View: Hashable, Sendable {
  package let id: UInt64
  private let ids: [MemberID]

  /// - Parameter members: Distinct members, in any order.
  package init(members: some Sequence<(id: MemberID, generation: UInt64)>) {
    var hash: UInt64 = 0
    var ids: [MemberID] = []
    for (id, generation) in members {
      hash ^= ViewDigest.mixed(id.place, generation)
      ids.append(id)
    }
    id = ViewDigest.mixed(hash, UInt64(ids.count))
    self.ids = ids
  }

  package var count: Int { ids.count }

  /// The sorted member IDs. They are sorted on demand because most callers need only the view's ID.
  package var members: [MemberID] { ids.sorted() }

  package static func == (left: View, right: View) -> Bool { left.id == right.id }

  package func hash(into hasher: inout Hasher) { hasher.combine(id) }
}
