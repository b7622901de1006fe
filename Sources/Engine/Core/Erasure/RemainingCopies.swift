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
  package mutating func set(_ labels: Set<String>, of id: UInt64, keys: [[UInt8]]?) {
    let digest = keys.map(OpenCascades.digest)
    func salted(_ id: UInt64) -> String { digest.map { OpenCascades.salted($0, for: id) } ?? "" }
    for (index, entry) in entries.enumerated()
    where keys != nil && entry.digest == salted(entry.ids.upperBound) {
      entries[index].labels = Self.limited(labels)
    }
    if !entries.contains(where: { $0.ids.contains(id) }) {
      entries.append(Entry(ids: id...id, digest: salted(id), labels: Self.limited(labels)))
    }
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
    guard !isEmpty else { return }
    members["copies"] = .array(
      entries.map {
        [
          .integer(Int64($0.ids.lowerBound)), .integer(Int64($0.ids.upperBound)),
          .string($0.digest),
          .texts($0.labels),
        ]
      })
  }
}

extension RemainingCopies {
  init(in reader: StoredFields) throws(CatalogLoadError) {
    guard reader["copies"] != nil else { return }
    entries = try reader.array("copies") { stored in
      guard let first = stored[0]?.asInteger, let last = stored[1]?.asInteger, 0 <= first,
        first <= last, let digest = stored[2]?.asString, let labels = stored[3]?.asTexts
      else { return nil }
      return Entry(ids: UInt64(first)...UInt64(last), digest: digest, labels: labels)
    }
  }
}
