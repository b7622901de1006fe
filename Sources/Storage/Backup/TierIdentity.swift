// The catalog entry that names a store in its bucket, and says whose objects the store may delete.
import Wire

/// The entry exists once the store has passed the bucket check.
///
/// Invariants: `adopted` is a subset of `predecessors`. `marked` is `id` or a predecessor.
package struct TierIdentity: Sendable, Equatable {
  package static let bucket = "tiers"
  package static let key = "store"

  /// The first part of the name of every object that this store writes.
  package var id: String
  /// The stores from which this one was restored or copied, oldest first, and the other owners that it replaced.
  package var predecessors: [String] = []
  /// The predecessors whose objects this store may delete.
  package var adopted: [String] = []
  /// The latest store that is known to have a marker object in the bucket.
  package var marked: String
  /// The creation time of a single server's catalog file, which differs in a copy.
  package var catalogFile: String?
  /// The latest claim, which the bucket may not have yet.
  package var claim: StoreClaim?
  /// The bucket, prefix and endpoint in which the marker was last found.
  package var location: String?
  /// Whether a takeover was requested, and has neither completed nor been refused.
  package var isTakingOver = false
  /// The number in this store's fences. It is 0 if no takeover has written fences.
  package var takeoverNumber: Int64 = 0
  /// Whether the last start had `--tier-take-over-force`. A forgotten flag must not undo a later takeover.
  package var wasForced = false
  /// The store that has fenced this one. A restart remembers it even if the bucket is unreachable.
  package var fencedBy: String?
  /// Whether this copy has not yet compared its retention settings with the last ones of its former store.
  package var lacksFormerRetention = false

  package init(id: String) {
    self.id = id
    marked = id
  }

  /// Returns 16 hexadecimal digits: the time in seconds, and 32 random bits.
  package static func newID(now: Timestamp, random: UInt32) -> String {
    let seconds = UInt64(UInt32(truncatingIfNeeded: now.milliseconds / 1000))
    let digits = String(seconds << 32 | UInt64(random), radix: 16)
    return String(repeating: "0", count: 16 - digits.count) + digits
  }

  /// The ID that all restores and copies of a store have in common.
  package var origin: String { predecessors.first ?? id }

  /// Whether another store may still be using some of the objects that this one reads.
  package var isRehearsal: Bool { adopted != predecessors }

  /// Returns the identity of a copy of this store. The copy owns no objects.
  package func succeeded(by id: String) -> TierIdentity {
    var successor = TierIdentity(id: id)
    successor.predecessors = predecessors + [self.id]
    successor.marked = marked
    successor.location = location
    successor.lacksFormerRetention = true
    return successor
  }

  /// Completes a takeover from `stores`, which include all predecessors.
  package mutating func adopt(_ stores: [String], takeoverNumber: Int64) {
    predecessors += stores.filter { !predecessors.contains($0) }
    adopted = predecessors
    isTakingOver = false
    self.takeoverNumber = takeoverNumber
  }

  package var encoded: [UInt8] {
    let document: JSONValue = [
      "id": .string(id), "predecessors": .array(predecessors.map(JSONValue.string)),
      "adopted": .array(adopted.map(JSONValue.string)), "marked": .string(marked),
      "catalog_file": catalogFile.map(JSONValue.string) ?? .null,
      "claim": claim.map { JSONValue.string($0.text) } ?? .null,
      "location": location.map(JSONValue.string) ?? .null, "taking_over": .bool(isTakingOver),
      "takeover_number": .integer(takeoverNumber), "forced": .bool(wasForced),
      "fenced_by": fencedBy.map(JSONValue.string) ?? .null,
      "lacks_former_retention": .bool(lacksFormerRetention),
    ]
    return Array(document.text().utf8)
  }

  package init?(decoding bytes: [UInt8]) {
    guard let document = try? JSONValue.parse(String(decoding: bytes, as: UTF8.self)),
      let id = document["id"]?.asString, let marked = document["marked"]?.asString,
      let predecessors = document["predecessors"]?.asArray,
      let adopted = document["adopted"]?.asArray
    else { return nil }
    self.id = id
    self.marked = marked
    self.predecessors = predecessors.compactMap(\.asString)
    self.adopted = adopted.compactMap(\.asString)
    catalogFile = document["catalog_file"]?.asString
    claim = document["claim"]?.asString.flatMap { StoreClaim($0) }
    location = document["location"]?.asString
    isTakingOver = document["taking_over"]?.asBool ?? false
    takeoverNumber = document["takeover_number"]?.asInteger ?? 0
    wasForced = document["forced"]?.asBool ?? false
    fencedBy = document["fenced_by"]?.asString
    lacksFormerRetention = document["lacks_former_retention"]?.asBool ?? false
  }

  package static func decode(_ record: MetaRecord?) throws(MetaError) -> TierIdentity? {
    guard let record else { return nil }
    guard let identity = TierIdentity(decoding: record.value) else {
      throw .failed("the entry \(bucket)/\(key) is corrupt")
    }
    return identity
  }

  /// Blocks.
  package static func load(from meta: any MetaStore) throws(MetaError) -> TierIdentity? {
    try decode(meta.list(bucket).first { $0.key == key })
  }
}
