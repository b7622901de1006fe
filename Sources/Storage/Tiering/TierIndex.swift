// Finds a shard's committed objects in a listing, by following their chain backwards from the catalog entry.
import StorageCore
import Wire

/// Invariants of a new index, whatever the listing contains: each retained record is in exactly one span or gap, and no
/// object of a span is classified as trimmed or unused, which would allow its deletion.
package struct TierIndex: Sendable {
  /// An object, and the end of the records that it provides. That is less than its own end after a truncation, or
  /// if the object was merged after the entry was written.
  package struct Span: Sendable {
    package var object: TierObject
    package var end: Offset
    /// The total sizes of the spans before this one.
    var before = (bytes: 0, stored: 0)

    /// The uncompressed size. It is estimated from the number of records if the span is only a part of its object.
    var bytes: Int {
      guard end < object.end else { return object.bytes }
      let share =
        Double(end.distance(from: object.base)) / Double(object.end.distance(from: object.base))
      return Int(Double(object.bytes) * share)
    }

    /// Whether a former store has merged the span's records with later ones, which must be kept too.
    func isPartOfMerge(besides store: String) -> Bool {
      object.store != store && object.generation > 0 && end < object.end
    }
  }

  /// The entry that this index describes. It must have been read before the listing started.
  private(set) var entry: TierEntry
  /// In offset order, without overlaps.
  package private(set) var spans: [Span] = []
  /// The retained records whose objects are missing, in offset order.
  package private(set) var gaps: [Range<Offset>] = []
  /// The objects of trimmed records.
  private(set) var trimmed: [TierObject] = []
  /// The earlier generations of committed objects.
  private(set) var replaced: [TierObject] = []
  /// The objects whose replacement is only in another store. A backup may not know that store, and then needs them.
  private(set) var shadowed: [TierObject] = []
  /// The objects that `entry` has not committed. An upload that starts at or after its end may still be committed.
  private(set) var uncommitted: [TierObject] = []
  /// The links of the chain that a truncation left without records.
  private var truncated: [TierObject] = []
  private var total = (bytes: 0, stored: 0)

  package init(_ entry: TierEntry, listed: [TierObject]) {
    self.entry = entry
    let listed = listed.sorted {
      ($0.end, $0.id, $0.generation, $0.store, $0.storedBytes)
        < ($1.end, $1.id, $1.generation, $1.store, $1.storedBytes)
    }
    var latest = Dictionary(listed.map { ($0.id, $0) }) { $0.generation > $1.generation ? $0 : $1 }
    let newest = latest
    var linked: [UInt64: TierObject] = [:]
    var chain: [Span] = []
    var substitutes: [Span]?
    var (position, id) = (entry.end, entry.head)
    while position > entry.earliest {
      var limit = Offset(.max)
      // After a missing link, the nearest object continues the chain. All objects of one store agree on the records.
      if latest[id] == nil, substitutes == nil { substitutes = Self.substitutes(listed, entry) }
      while latest[id] == nil, let other = substitutes?.popLast() {
        if other.object.base < min(position, other.end) {
          (id, limit) = (other.object.id, other.end)
        }
      }
      guard let object = latest.removeValue(forKey: id), min(object.end, limit) > entry.earliest
      else { break }
      (linked[object.id], id) = (object, object.previous)
      guard object.base < position else {
        truncated.append(object)
        continue
      }
      let end = min(object.end, limit, position)
      if end < position { gaps.append(end..<position) }
      chain.append(Span(object: object, end: end))
      position = object.base
    }
    if position > entry.earliest { gaps.append(entry.earliest..<position) }
    gaps.reverse()
    for span in chain.reversed() { add(span.object, upTo: span.end) }
    classify(listed, linked: linked, newest: newest)
    if Invariants.isEnabled { checkInvariants() }
  }

  /// Returns the objects that can replace missing or merged ones, the best last. Each provides only the records
  /// that its store had committed, because a later store has other records at the offsets after those.
  private static func substitutes(_ listed: [TierObject], _ entry: TierEntry) -> [Span] {
    // If two objects have the same offsets, one that began after the entry's last record follows a truncation.
    func rank(_ span: Span) -> (Offset, Int) {
      (span.end, span.object.firstTime <= entry.lastTime ? 1 : 0)
    }
    return listed.map { Span(object: $0, end: min($0.end, entry.stores[$0.store] ?? .zero)) }
      .sorted { rank($0) < rank($1) }
  }

  private mutating func classify(
    _ listed: [TierObject], linked: [UInt64: TierObject], newest: [UInt64: TierObject]
  ) {
    var older: [TierObject] = []
    for object in listed where linked[object.id] != object {
      if linked[object.id] != nil || object.end <= entry.earliest && newest[object.id] != object {
        older.append(object)
      } else if object.end <= entry.earliest {
        trimmed.append(object)
      } else {
        uncommitted.append(object)
      }
    }
    let versions = Dictionary(grouping: older, by: \.id)
    for object in older {
      let isReplaced =
        newest[object.id]?.store == object.store
        || versions[object.id, default: []].contains {
          $0.store == object.store && $0.generation > object.generation
        }
      if isReplaced { replaced.append(object) } else { shadowed.append(object) }
    }
  }

  private func checkInvariants() {
    let ranges = (spans.map { $0.object.base..<$0.end } + gaps).sorted {
      $0.lowerBound < $1.lowerBound
    }
    var position = min(entry.earliest, ranges.first?.lowerBound ?? entry.earliest)
    for range in ranges {
      precondition(
        range.lowerBound == position, "the index has a hole or an overlap at \(position)")
      position = range.upperBound
    }
    precondition(position == entry.end, "the index ends at \(position), not at \(entry.end)")
    let needed = Dictionary(grouping: spans.map(\.object), by: \.id)
    for object in trimmed + unused {
      precondition(needed[object.id]?.contains(object) != true, "\(object.name) is still needed")
    }
  }

  /// The objects that no read needs, apart from the trimmed ones.
  var unused: [TierObject] { replaced + shadowed + uncommitted + truncated }

  /// The objects of other stores that this catalog never committed, or has given up. They can have the only copy of
  /// records that were appended after a backup, whatever this store has done with the same offsets. A merged object can
  /// be a leftover and still have a span.
  package func leftovers(besides store: String) -> [TierObject] {
    (uncommitted + truncated).filter { $0.store != store }
      + (trimmed + shadowed).filter { isLeftover($0, besides: store) }
      + spans.filter { $0.isPartOfMerge(besides: store) }.map(\.object)
  }

  /// The committed objects that only backups need.
  func keptForBackups(by store: String) -> [TierObject] {
    (trimmed + shadowed).filter { !isLeftover($0, besides: store) }
  }

  private func isLeftover(_ object: TierObject, besides store: String) -> Bool {
    object.store != store && object.end <= entry.earliest
      && object.end > entry.stores[object.store] ?? .zero
  }

  private mutating func add(_ object: TierObject, upTo end: Offset) {
    let span = Span(object: object, end: end, before: total)
    spans.append(span)
    total = (total.bytes + span.bytes, total.stored + object.storedBytes)
  }

  /// Adds an object that was just committed, unless the index has missed an earlier one.
  mutating func append(_ object: TierObject) {
    guard object.previous == entry.head else { return }
    entry.append(object)
    add(object, upTo: object.end)
  }

  /// Trims do not outdate an index.
  func isCurrent(for other: TierEntry) -> Bool {
    (entry.head, entry.fence) == (other.head, other.fence)
  }

  /// The spans that end after `offset`.
  package func spans(from offset: Offset) -> ArraySlice<Span> {
    spans[spans.partitionIndex { $0.end > offset }...]
  }

  func sizes(from offset: Offset) -> (bytes: Int, stored: Int) {
    let before = spans(from: offset).first?.before ?? total
    return (total.bytes - before.bytes, total.stored - before.stored)
  }

  /// Divides the uncommitted objects of `store` into the results and sources of merges, and the other uploads.
  func strays(in store: String) -> (ofMerges: [TierObject], uploads: [TierObject]) {
    let own = uncommitted.filter { $0.store == store }
    guard !own.isEmpty else { return ([], []) }
    let merged = spans.map(\.object).filter { $0.store == store && $0.generation > 0 }
    func isOfMerge(_ object: TierObject) -> Bool {
      object.generation > 0
        || merged.contains {
          $0.base <= object.base && object.end <= $0.end && $0.firstTime <= object.firstTime
            && object.lastTime <= $0.lastTime
        }
    }
    return (own.filter(isOfMerge), own.filter { !isOfMerge($0) })
  }

  /// Whether another catalog has committed objects in `store`. Only a committed upload ever gets a successor.
  func hasSecondChain(in store: String) -> Bool {
    let own = strays(in: store).uploads
    return !Set(own.map(\.id)).isDisjoint(with: own.map(\.previous))
  }

  /// The offset from which `store` may merge its objects. No other object may have different records at the same
  /// offsets, because a backup finds a merged object by its offsets alone.
  func mergeFloor(of store: String) -> Offset {
    let givenUp = uncommitted + truncated + spans.filter { $0.end < $0.object.end }.map(\.object)
    let ends = givenUp.filter { $0.store == store }.map(\.end)
    return (ends + entry.stores.filter { $0.key != store }.values).max() ?? .zero
  }

  /// The offset below which `policy` has expired whole objects.
  /// - Parameter waitingBytes: The size of the records that follow the objects.
  func expired(_ policy: Retention, from earliest: Offset, waitingBytes: Int, now: Timestamp)
    -> Offset
  {
    var (cut, bytesLeft) = (earliest, sizes(from: earliest).bytes + waitingBytes)
    for span in spans(from: earliest) {
      bytesLeft -= span.bytes
      let isOld = policy.age.map { span.object.lastTime <= now.earlier(by: $0) } ?? false
      if isOld || bytesLeft >= policy.bytes ?? .max {
        cut = span.end
      } else if !span.object.lastTime.isFarAhead(of: now) {
        // An object with future timestamps expires together with the next one.
        break
      }
    }
    return cut
  }

  /// Describes missing objects for a reader or an operator.
  static func describe(_ gap: Range<Offset>) -> String {
    "the objects with the offsets \(gap.lowerBound) to \(gap.upperBound.rawValue - 1) are missing "
      + "from the bucket; restore them, or trim the shard before offset \(gap.upperBound)"
  }
}
