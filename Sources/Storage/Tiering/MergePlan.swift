// Chooses the objects that a merge replaces, and divides them among the new objects.
import StorageCore
import Wire

/// An object's name has the ID of its predecessor, so a merge rewrites every object from its first source to the head.
/// The plan removes as many objects as possible, provided that the savings justify the bytes that it copies.
struct MergePlan {
  struct Limits {
    /// The uncompressed size and the period that a merged object may have.
    var bytesMax: Int
    var timeMax: Duration?
    /// The log is evicted by whole objects, so one with records after `evicted` may only cover `localTimeMax`.
    var evicted: Offset
    var localTimeMax: Duration
    /// The number of objects that a merge must save.
    var savedMin: Int
    /// The uncompressed bytes that a merge may copy for each object that it saves.
    var bytesPerSaved: Int
    /// No source may start before this offset.
    var floor: Offset
  }

  /// The sources of each new object, in offset order.
  let groups: [[TierObject]]

  /// Returns nil if no merge is worthwhile.
  init?(_ index: TierIndex, from earliest: Offset, in store: String, _ limits: Limits) {
    guard index.gaps.isEmpty else { return nil }
    let floor = max(limits.floor, index.mergeFloor(of: store))
    let spans = index.spans(from: earliest)
    let worth = limits.bytesPerSaved
    // The groups are built backwards from the head.
    var groups: [[TierObject]] = []
    var (id, end) = (index.entry.head, index.entry.end)
    var (groupBytes, cost, saved, count) = (0, 0, 0, 0)
    var best = (saved: limits.savedMin - 1, count: 0)
    for span in spans.reversed() {
      let object = span.object
      guard object.id == id, object.end == end, object.store == store, object.base >= floor,
        cost <= (saved + spans.count - count) * worth
      else { break }
      if let group = groups.last, Self.canJoin(object, group, of: groupBytes, limits) {
        groups[groups.count - 1].append(object)
        (groupBytes, saved) = (groupBytes + object.bytes, saved + 1)
      } else {
        groups.append([object])
        groupBytes = object.bytes
      }
      (id, end, cost, count) = (object.previous, object.base, cost + object.bytes, count + 1)
      if saved > best.saved, cost <= saved * worth { best = (saved, count) }
    }
    guard best.count > 0 else { return nil }
    var chosen: [[TierObject]] = []
    var remaining = best.count
    for group in groups where remaining > 0 {
      chosen.append(Array(group.prefix(remaining).reversed()))
      remaining -= group.count
    }
    self.groups = chosen.reversed()
  }

  /// Whether `object` may precede `group`, which is in reverse order.
  private static func canJoin(
    _ object: TierObject, _ group: [TierObject], of bytes: Int, _ limits: Limits
  ) -> Bool {
    let (next, lastTime) = (group[group.count - 1], group[0].lastTime)
    if let timeMax = limits.timeMax, lastTime.earlier(by: timeMax) > object.firstTime {
      return false
    }
    if object.end > limits.evicted, lastTime.earlier(by: limits.localTimeMax) > object.firstTime {
      return false
    }
    return object.lastTime <= next.firstTime && bytes + object.bytes <= limits.bytesMax
  }
}
