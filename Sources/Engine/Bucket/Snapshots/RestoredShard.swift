// Decides where a shard's empty log starts after a restore from the bucket, and which of its records are lost.
import Engine
import Wire

struct RestoredShard {
  let id: ShardID
  /// The shard at the time of the snapshot. Nil if its owner did not report it.
  let before: Positions.Bounds?
  /// Nil if nothing was ever uploaded.
  private(set) var entry: TierEntry?
  /// The records in the bucket. The log starts at their end.
  private(set) var offsets = Offset.zero..<Offset.zero
  /// The records that existed at the time of the snapshot, but were not uploaded.
  private(set) var lost = Offset.zero..<Offset.zero
  /// The parts of `offsets` whose objects are missing.
  private(set) var gaps: [Range<Offset>] = []
  private(set) var lastObject: TierObject?
  var isClosed = false

  var tail: Offset { offsets.upperBound }

  /// - Parameters:
  ///   - incomplete: The names of the listed objects that have the wrong size.
  ///   - store: The ID of the store that wrote the snapshot.
  init(
    _ id: ShardID, of stream: StoredStream, before: Positions.Bounds?, entry stored: TierEntry?,
    listed: [TierObject], incomplete: Set<String>, store: String, includesDeleted: Bool
  ) {
    self.id = id
    self.before = before
    let known = before?.offsets ?? Offset.zero..<Offset.zero
    var entry = stored ?? TierEntry(stream: stream.name, emptyAt: .zero)
    if stream.view != nil {
      // A view without a journal numbers its changes from zero.
      entry.truncate(at: .zero)
      lost = known
    } else {
      entry.extend(with: listed, of: store)
      if includesDeleted {
        entry.undelete(listed, as: stream.name)
      } else {
        entry.trim(before: known.lowerBound)
      }
      lost = entry.end..<max(entry.end, known.upperBound)
      // Without objects to continue from, the lost offsets are skipped, so that readers see them as trimmed.
      if entry.earliest == entry.end { entry.trim(before: lost.upperBound) }
      isClosed = before?.isClosed ?? false
    }
    let intact = incomplete.isEmpty ? listed : listed.filter { !incomplete.contains($0.name) }
    let index = TierIndex(entry, listed: intact.filter { entry.stores[$0.store] != nil })
    entry.bytes = index.spans.reduce(0) { $0 + $1.object.bytes }
    entry.storedBytes = index.spans.reduce(0) { $0 + $1.object.storedBytes }
    (entry.evicted, entry.overlapBytes) = (entry.end, 0)
    (offsets, gaps, lastObject) = (entry.earliest..<entry.end, index.gaps, index.spans.last?.object)
    if stored != nil || !entry.stores.isEmpty { self.entry = entry }
  }

  var checkpoint: ShardCheckpoint? {
    guard tail > .zero || isClosed else { return nil }
    var row = ShardCheckpoint(
      shard: id, earliest: tail, tail: tail,
      lastTimestamp: lastObject?.lastTime ?? before?.lastRecordAt ?? Timestamp(milliseconds: 0),
      epoch: Epoch(0))
    row.writeState.isClosed = isClosed
    return row
  }
}

extension TierEntry {
  /// Makes the entry cover the unbroken run of objects that ends with its head, whether or not they were trimmed.
  fileprivate mutating func undelete(_ listed: [TierObject], as name: String) {
    (stream, deletedAt) = (name, nil)
    var objects = Dictionary(listed.filter { stores[$0.store] != nil }.map { ($0.id, $0) }) { $1 }
    // The object that has replaced the one that ended at `offset`, if that was merged after the snapshot.
    func merged(at offset: Offset, among objects: [UInt64: TierObject]) -> TierObject? {
      objects.values.filter {
        $0.generation > 0 && $0.base < offset && offset <= min($0.end, stores[$0.store] ?? .zero)
      }.min { ($0.base, $0.id) < ($1.base, $1.id) }
    }
    var (id, position) = (head, objects[head]?.end ?? stores.values.max() ?? .zero)
    if earliest == end, position < end, objects[head] ?? merged(at: position, among: objects) != nil
    {
      (earliest, end) = (position, position)
    }
    while let object = objects[id] ?? merged(at: position, among: objects), object.end >= earliest {
      objects[object.id] = nil
      (earliest, id, position) = (min(earliest, object.base), object.previous, object.base)
    }
    (retired, purged) = (min(retired, earliest), min(purged, earliest))
  }
}
