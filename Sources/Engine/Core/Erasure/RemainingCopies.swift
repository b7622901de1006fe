// The copies that the erasures of one stream have left, until they are erased, deleted or dismissed.
import Wire

/// Invariant: the entries are ordered by their IDs, and each has a label.
package struct RemainingCopies: Sendable, Equatable {
  private struct Entry: Equatable {
    /// Several IDs only after the oldest entries have been merged.
    var ids: ClosedRange<UInt64>
    /// The digest of the keys, salted with the last ID. Empty if they are unknown.
    var digest: String
    /// For example `view totals`, or `other`.
    var labels: [String]
  }

  /// The label of the copies that have no name, or exceed the limit.
  package static let other = "other"
  /// These keep the stream's catalog entry small.
  private static let entriesMax = 100
  private static let labelsMax = 10

  private var entries: [Entry] = []

  package init() {}

  package var isEmpty: Bool { entries.isEmpty }
  package var ids: [UInt64] { entries.map(\.ids.upperBound) }

  package func labels(of id: UInt64) -> [String] {
    entries.first { $0.ids.contains(id) }?.labels ?? []
  }

  /// Sets the copies of an erasure, and of the earlier ones with the same keys, which it has repeated.
  package mutating func set(_ labels: Set<String>, of id: UInt64, keys: [[UInt8]]) {
    let digest = OpenCascades.digest(of: keys)
    func salted(_ id: UInt64) -> String { OpenCascades.salted(digest, for: id) }
    for (index, entry) in entries.enumerated()
    where entry.digest == salted(entry.ids.upperBound) {
      entries[index].labels = Self.limited(labels)
    }
    if !entries.contains(where: { $0.ids.contains(id) }) {
      entries.append(Entry(ids: id...id, digest: salted(id), labels: Self.limited(labels)))
    }
    tidy()
  }

  /// Returns the copies of one erasure, which `adopt` adds to those of a restored stream.
  package func stored(of id: UInt64) -> JSONValue? {
    entries.first { $0.ids == id...id }.map(Self.encode)
  }

  /// - Parameter stored: Nil stands for copies that have no name.
  package mutating func adopt(_ stored: JSONValue?, of id: UInt64) {
    var entry = stored.flatMap(Self.decode) ?? Entry(ids: id...id, digest: "", labels: [Self.other])
    if let index = entries.firstIndex(where: { $0.ids.contains(id) }) {
      let earlier = entries.remove(at: index)
      entry = Entry(
        ids: earlier.ids, digest: "", labels: Self.limited(Set(earlier.labels + entry.labels)))
    }
    entries.append(entry)
    tidy()
  }

  private mutating func tidy() {
    entries = entries.filter { !$0.labels.isEmpty }.ordered {
      $0.ids.lowerBound < $1.ids.lowerBound
    }
    guard entries.count > Self.entriesMax else { return }
    let oldest = entries.removeFirst()
    entries[0] = Entry(
      ids: oldest.ids.lowerBound...entries[0].ids.upperBound, digest: "",
      labels: Self.limited(Set(oldest.labels + entries[0].labels)))
  }

  /// - Parameter id: Nil dismisses the copies of all erasures.
  package mutating func dismiss(_ id: UInt64?) {
    entries.removeAll { id.map($0.ids.contains) ?? true }
  }

  private static func limited(_ labels: Set<String>) -> [String] {
    let named = labels.subtracting([other]).ordered().prefix(labelsMax)
    return named + (named.count < labels.count ? [other] : [])
  }

  func write(into members: inout JSONObject) {
    if !isEmpty { members["copies"] = .array(entries.map(Self.encode)) }
  }

  private static func encode(_ entry: Entry) -> JSONValue {
    [
      .integer(Int64(entry.ids.lowerBound)), .integer(Int64(entry.ids.upperBound)),
      .string(entry.digest), .texts(entry.labels),
    ]
  }

  private static func decode(_ stored: JSONValue) -> Entry? {
    guard let first = stored[0]?.asInteger, let last = stored[1]?.asInteger, 0 <= first,
      first <= last, let digest = stored[2]?.asString, let labels = stored[3]?.asTexts
    else { return nil }
    return Entry(ids: UInt64(first)...UInt64(last), digest: digest, labels: labels)
  }
}

extension RemainingCopies {
  init(in reader: StoredFields) throws(CatalogLoadError) {
    if reader["copies"] != nil { entries = try reader.array("copies", Self.decode) }
  }
}
