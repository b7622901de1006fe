// The catalog entry that commits a shard's objects.
import StorageCore
import Wire

/// Invariants:
/// - The chain of objects that ends with `head` holds the records `earliest..<end`.
/// - `purged <= retired <= earliest <= end`. `decode` rejects a stored entry in any other order.
package struct TierEntry: Sendable, Equatable {
  package static let bucket = "tiers"

  package var stream: String
  package var earliest: Offset
  package var end: Offset
  /// The ID of the last committed object, or 0.
  package var head: UInt64 = 0
  /// The timestamp of the last uploaded record.
  package var lastTime = Timestamp(milliseconds: 0)
  /// Raising this makes the commits of running uploads fail, and makes every node list the objects again.
  package var fence: UInt64 = 0
  /// The IDs of the stores that may have objects of this shard, each with the end of its last committed upload.
  package var stores: [String: Offset] = [:]
  /// The uncompressed and the compressed size of the objects that have retained records.
  package var bytes = 0
  package var storedBytes = 0
  /// The uncompressed size of all objects that were ever committed.
  package var totalBytes = 0
  /// Where the local log starts, and how many of its bytes are also in the bucket. Both may lag behind the log.
  package var evicted: Offset
  package var overlapBytes = 0
  /// The records before `retired` were already trimmed at `retiredAt`. The objects before `purged` are deleted.
  package var retired: Offset
  package var retiredAt = Timestamp(milliseconds: 0)
  package var purged: Offset
  /// When the stream was found to be deleted.
  package var deletedAt: Timestamp?

  package init(stream: String, emptyAt offset: Offset) {
    self.stream = stream
    (earliest, end, evicted, retired, purged) = (offset, offset, offset, offset, offset)
  }

  private var isOrdered: Bool { purged <= retired && retired <= earliest && earliest <= end }

  func checkInvariants() {
    precondition(isOrdered, "the offsets of a tier entry are out of order: \(self)")
  }

  /// Makes `object` the head. If it starts after `end`, the records before it were trimmed.
  package mutating func append(_ object: TierObject) {
    if object.base > end { trim(before: object.base) }
    (end, head, lastTime) = (object.end, object.id, object.lastTime)
    stores[object.store] = object.end
    bytes += object.bytes
    totalBytes += object.bytes
    storedBytes += object.storedBytes
  }

  package mutating func trim(before offset: Offset) {
    earliest = max(earliest, offset)
    if earliest >= end { (end, bytes, storedBytes, overlapBytes) = (earliest, 0, 0, 0) }
  }

  /// Gives up the uploaded records after `tail`, because a log that was restored or truncated will reuse their offsets.
  package mutating func truncate(at tail: Offset) {
    guard end > tail else { return }
    (earliest, end) = (min(earliest, tail), tail)
    (retired, purged) = (min(retired, tail), min(purged, tail))
    stores = stores.mapValues { min($0, tail) }
    fence += 1
  }

  /// The shard's earliest offset if its log starts at `local`. Only a real trim takes the log beyond `end`.
  package func earliest(withLogFrom local: Offset) -> Offset { local > end ? local : earliest }

  /// Returns the summary of both tiers.
  package func combined(with local: ShardSummary) -> ShardSummary {
    guard local.earliest <= end else { return local }
    var summary = local
    summary.earliest = min(earliest, local.tail)
    summary.bytes = bytes + waitingBytes(in: local)
    return summary
  }

  /// The size of the records that are not uploaded. It is an estimate if the entry missed the last eviction.
  func waitingBytes(in local: ShardSummary) -> Int {
    local.tail <= end ? 0 : max(0, local.bytes - overlapBytes)
  }

  /// Whether an upload or a listing that started from `other` is still valid.
  func hasSameChain(as other: TierEntry) -> Bool {
    (head, end, fence) == (other.head, other.end, other.fence)
  }
}

extension TierEntry {
  package func encode() -> [UInt8] {
    let document: JSONValue = .members([
      "stream": .string(stream), "earliest": .string("\(earliest)"), "end": .string("\(end)"),
      "head": .string("\(head)"), "fence": .string("\(fence)"),
      "last_record_at": .integer(lastTime.milliseconds),
      "stores": .strings(stores.mapValues(\.description)),
      "bytes": .int(bytes), "stored_bytes": .int(storedBytes), "overlap_bytes": .int(overlapBytes),
      "total_bytes": .int(totalBytes),
      "evicted": .string("\(evicted)"), "retired": .string("\(retired)"),
      "retired_at": .integer(retiredAt.milliseconds), "purged": .string("\(purged)"),
      "deleted_at": deletedAt.map { JSONValue.integer($0.milliseconds) } ?? JSONValue.null,
    ])
    return Array(document.text().utf8)
  }

  /// Returns nil if `value` is not a valid entry.
  package static func decode(_ value: [UInt8]) -> TierEntry? {
    guard let document = try? JSONValue.parse(String(decoding: value, as: UTF8.self)),
      let stream = document["stream"]?.asString, let stores = document["stores"]?.asObject
    else { return nil }
    var isValid = true
    func number(_ value: JSONValue?) -> UInt64 {
      if let number = value?.asString.flatMap({ UInt64($0) }) { return number }
      isValid = false
      return 0
    }
    func integer(_ name: String) -> Int64 {
      if let number = document[name]?.asInteger, number.magnitude < 1 << 60 { return number }
      isValid = false
      return 0
    }
    var entry = TierEntry(stream: stream, emptyAt: Offset(number(document["earliest"])))
    entry.end = Offset(number(document["end"]))
    entry.head = number(document["head"])
    entry.fence = number(document["fence"])
    entry.lastTime = Timestamp(milliseconds: integer("last_record_at"))
    for (id, end) in stores { entry.stores[id] = Offset(number(end)) }
    entry.bytes = Int(integer("bytes"))
    entry.storedBytes = Int(integer("stored_bytes"))
    entry.overlapBytes = Int(integer("overlap_bytes"))
    entry.totalBytes = Int(integer("total_bytes"))
    entry.evicted = Offset(number(document["evicted"]))
    entry.retired = Offset(number(document["retired"]))
    entry.retiredAt = Timestamp(milliseconds: integer("retired_at"))
    entry.purged = Offset(number(document["purged"]))
    entry.deletedAt = document["deleted_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    return isValid && entry.isOrdered ? entry : nil
  }
}
