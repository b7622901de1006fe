// The queue of gossip updates, ordered by how often each has been sent.

/// The update buffer of SWIM §4.1. Each update is piggybacked on λ·log N packets and then dropped. The cost of an
/// operation does not depend on the queue length.
package struct Dissemination: Sendable {
  /// Enough to fill packets for several seconds. A full queue drops the update that was sent most often.
  package static let entriesMax = 4096
  /// The number of accusers per suspicion whose updates are forwarded (Lifeguard's K + 1).
  package static let accusersMax = Suspicion.furtherMax + 1
  /// `select` skips updates that do not fit into the packet, and stops after skipping this many.
  private static let skippedMax = 16
  private static let sendsMax = 63

  private struct Entry: Sendable {
    let update: GossipUpdate
    let encoded: [UInt8]
    var sends = 0
    var previous: Int32 = -1
    var next: Int32 = -1
  }

  private var entries: [Entry?] = []
  private var free: [Int32] = []
  private var byID = SlotTable()
  /// One FIFO linked list of entries per send count.
  private var heads = [Int32](repeating: -1, count: sendsMax + 1)
  private var tails = [Int32](repeating: -1, count: sendsMax + 1)
  /// A bitmap of the send counts whose lists are not empty.
  private var occupied: UInt64 = 0
  /// The entries selected for the current packet.
  private var picked: [Int32] = []

  /// How many times each update is sent.
  package private(set) var limit: Int

  package init(members: Int) { limit = Self.limit(members: members) }

  /// Returns 3·⌈log2(N + 1)⌉, and at least 8. memberlist uses a factor of 4, but anti-entropy repairs the occasional
  /// miss. In small clusters, 8 sends tolerate 30 % packet loss.
  package static func limit(members: Int) -> Int {
    min(sendsMax, max(8, 3 * ceilingOfLog2(members + 1)))
  }

  package var count: Int { entries.count - free.count }
  package var isEmpty: Bool { count == 0 }

  /// Call this when the number of members changes.
  package mutating func setLimit(members: Int) {
    limit = Self.limit(members: members)
    while occupied != 0 {
      let most = 63 - occupied.leadingZeroBitCount
      guard most >= limit else { return }
      remove(Int(heads[most]))
    }
  }

  /// Adds an update and removes older claims about the same member. Does nothing if the same or a newer claim is
  /// queued. Suspicions from up to `accusersMax` different accusers are queued separately.
  package mutating func enqueue(_ update: GossipUpdate, encoded: [UInt8]) {
    var older: [Int] = []
    var accusers = 0
    var cursor = byID.start(update.id.place)
    while let slot = byID.next(update.id.place, &cursor) {
      guard let known = entries[slot]?.update, known.id == update.id else { continue }
      if known.claim > update.claim { return }
      if known.claim < update.claim {
        older.append(slot)
      } else if known.claim.status != .suspect {
        return
      } else if known.accuser != update.accuser {
        accusers += 1
      } else if known.isRefused || !update.isRefused {
        return
      } else {
        older.append(slot)
      }
    }
    guard accusers < Self.accusersMax else { return }
    for slot in older { remove(slot) }
    if count == Self.entriesMax {
      remove(Int(heads[63 - occupied.leadingZeroBitCount]))
    }
    insert(Entry(update: update, encoded: encoded))
  }

  /// Appends updates of at most `bytesMax` bytes in total and counts them as sent. Updates about the receiver come
  /// first, so that a suspect can refute early (Lifeguard's buddy system). The others are ordered by send count, then
  /// by age.
  package mutating func select(
    bytesMax: Int, for receiver: MemberID?, into packet: inout [[UInt8]]
  ) {
    guard occupied != 0 else { return }
    var capacity = bytesMax
    if let receiver {
      var cursor = byID.start(receiver.place)
      while let slot = byID.next(receiver.place, &cursor) {
        guard let entry = entries[slot], entry.update.id == receiver,
          entry.encoded.count <= capacity
        else { continue }
        pick(slot, capacity: &capacity, into: &packet)
      }
    }
    var skipped = 0
    var levels = occupied
    scan: while levels != 0 {
      let level = levels.trailingZeroBitCount
      levels &= levels - 1
      var slot = heads[level]
      while slot >= 0, let entry = entries[Int(slot)] {
        let next = entry.next
        if entry.encoded.count <= capacity {
          pick(Int(slot), capacity: &capacity, into: &packet)
        } else {
          skipped += 1
          if skipped == Self.skippedMax { break scan }
        }
        slot = next
      }
    }
    countSends()
  }

  /// Drops all updates about a member.
  package mutating func remove(_ id: MemberID) {
    var found: [Int] = []
    var cursor = byID.start(id.place)
    while let slot = byID.next(id.place, &cursor) {
      if entries[slot]?.update.id == id { found.append(slot) }
    }
    for slot in found { remove(slot) }
  }

  /// Unlinks the entry until the packet is complete, so that it cannot be selected twice.
  private mutating func pick(_ slot: Int, capacity: inout Int, into packet: inout [[UInt8]]) {
    unlink(slot)
    let encoded = entries[slot]!.encoded
    capacity -= encoded.count
    packet.append(encoded)
    picked.append(Int32(slot))
  }

  private mutating func countSends() {
    for slot in picked {
      entries[Int(slot)]!.sends += 1
      if entries[Int(slot)]!.sends >= limit {
        release(Int(slot))
      } else {
        link(Int(slot))
      }
    }
    picked.removeAll(keepingCapacity: true)
  }

  private mutating func insert(_ entry: Entry) {
    let slot: Int
    if let reused = free.popLast() {
      slot = Int(reused)
      entries[slot] = entry
    } else {
      slot = entries.count
      entries.append(entry)
    }
    byID.insert(entry.update.id.place, slot: slot)
    link(slot)
  }

  private mutating func remove(_ slot: Int) {
    unlink(slot)
    release(slot)
  }

  private mutating func release(_ slot: Int) {
    byID.remove(entries[slot]!.update.id.place, slot: slot)
    entries[slot] = nil
    free.append(Int32(slot))
  }

  private mutating func link(_ slot: Int) {
    let level = entries[slot]!.sends
    let last = tails[level]
    entries[slot]!.previous = last
    entries[slot]!.next = -1
    if last >= 0 {
      entries[Int(last)]!.next = Int32(slot)
    } else {
      heads[level] = Int32(slot)
      occupied |= 1 << UInt64(level)
    }
    tails[level] = Int32(slot)
  }

  private mutating func unlink(_ slot: Int) {
    let entry = entries[slot]!
    if entry.previous >= 0 {
      entries[Int(entry.previous)]!.next = entry.next
    } else {
      heads[entry.sends] = entry.next
    }
    if entry.next >= 0 {
      entries[Int(entry.next)]!.previous = entry.previous
    } else {
      tails[entry.sends] = entry.previous
    }
    if heads[entry.sends] < 0 { occupied &= ~(1 << UInt64(entry.sends)) }
  }
}
