// A set of offsets that is stored as ranges.
import Wire

/// The ranges are sorted and non-empty, and they neither overlap nor touch. Each set therefore has one representation.
struct OffsetRanges: Sendable, Equatable {
  private(set) var ranges: [Range<Offset>] = []

  init() {}

  init(_ range: Range<Offset>) { if !range.isEmpty { ranges = [range] } }

  /// Creates the union of ranges, which may overlap and may be in any order.
  init(merging unsorted: [Range<Offset>]) {
    ranges = unsorted.filter { !$0.isEmpty }
    coalesce()
  }

  /// Creates a set from offsets, which may repeat and may be in any order.
  init(offsets: some Sequence<UInt64>) {
    var sorted = Array(offsets)
    if !zip(sorted, sorted.dropFirst()).allSatisfy({ $0 < $1 }) { sorted.sort() }
    var first: UInt64 = 0
    var end: UInt64 = 0
    for offset in sorted where offset >= end {
      if offset > end || first == end {
        if first < end { ranges.append(Offset(first)..<Offset(end)) }
        first = offset
      }
      end = offset + 1
    }
    if first < end { ranges.append(Offset(first)..<Offset(end)) }
  }

  var isEmpty: Bool { ranges.isEmpty }

  /// The number of offsets in all ranges.
  var count: Int { ranges.reduce(0) { $0 + $1.upperBound.distance(from: $1.lowerBound) } }

  func contains(_ offset: Offset) -> Bool {
    let index = firstIndex(endingAbove: offset)
    return index < ranges.count && ranges[index].lowerBound <= offset
  }

  /// Returns the index of the first range that ends above `offset`.
  func firstIndex(endingAbove offset: Offset) -> Int {
    ranges.partitionPoint { $0.upperBound <= offset }
  }

  mutating func insert(_ offset: Offset) { insert(offset..<(offset + 1)) }

  mutating func insert(_ range: Range<Offset>) {
    guard !range.isEmpty else { return }
    guard let last = ranges.last, range.lowerBound <= last.upperBound else {
      ranges.append(range)
      return
    }
    // Merge the range with all ranges that it overlaps or touches.
    let low = ranges.partitionPoint { $0.upperBound < range.lowerBound }
    var end = low
    var merged = range
    while end < ranges.count, ranges[end].lowerBound <= range.upperBound {
      let other = ranges[end]
      merged = min(merged.lowerBound, other.lowerBound)..<max(merged.upperBound, other.upperBound)
      end += 1
    }
    ranges.replaceSubrange(low..<end, with: CollectionOfOne(merged))
  }

  mutating func formUnion(_ others: [Range<Offset>]) {
    if others.count <= 8 {
      for range in others { insert(range) }
    } else {
      ranges += others
      coalesce()
    }
  }

  mutating func remove(below offset: Offset) {
    let index = firstIndex(endingAbove: offset)
    ranges.removeFirst(index)
    if let first = ranges.first, first.lowerBound < offset {
      ranges[0] = offset..<first.upperBound
    }
  }

  mutating func subtract(_ other: OffsetRanges) {
    guard !isEmpty, !other.isEmpty else { return }
    var kept: [Range<Offset>] = []
    var index = 0
    for range in ranges {
      var start = range.lowerBound
      while index < other.ranges.count, other.ranges[index].upperBound <= start { index += 1 }
      var candidate = index
      while candidate < other.ranges.count, other.ranges[candidate].lowerBound < range.upperBound {
        let cut = other.ranges[candidate]
        if start < cut.lowerBound { kept.append(start..<cut.lowerBound) }
        start = max(start, cut.upperBound)
        candidate += 1
      }
      if start < range.upperBound { kept.append(start..<range.upperBound) }
    }
    ranges = kept
  }

  func intersection(_ other: OffsetRanges) -> OffsetRanges {
    var outside = self
    outside.subtract(other)
    var inside = self
    inside.subtract(outside)
    return inside
  }

  func clamped(to bounds: Range<Offset>) -> OffsetRanges {
    OffsetRanges(merging: ranges.map { $0.clamped(to: bounds) })
  }

  /// Removes the lowest ranges until `countMax` remain. An excess of one eighth is tolerated, because each removal
  /// moves all other ranges.
  mutating func dropLowest(keeping countMax: Int) {
    if ranges.count > countMax + countMax / 8 { ranges.removeFirst(ranges.count - countMax) }
  }

  private mutating func coalesce() {
    ranges.sort { $0.lowerBound < $1.lowerBound }
    var kept = 0
    for range in ranges {
      if kept > 0, range.lowerBound <= ranges[kept - 1].upperBound {
        let last = ranges[kept - 1]
        ranges[kept - 1] = last.lowerBound..<max(last.upperBound, range.upperBound)
      } else {
        ranges[kept] = range
        kept += 1
      }
    }
    ranges.removeLast(ranges.count - kept)
  }
}
