// The version number of a store's data, and its entry in the catalog.
import Wire

/// One number covers the catalog, the logs and the bucket. `Sources/Migrations` converts the earlier versions.
package struct StoreFormat: Sendable, Equatable {
  /// The version that this release writes. It refuses a store with a higher one.
  package static let latest = 2
  package static let bucket = ShardIDBlock.bucket
  /// Releases that have no version number refuse a store with this counter, and quote its name.
  package static let key = "requires-newer-millrace-for-store-format"

  package var version: Int
  /// While a migration is unfinished, the version whose forms some entries may still have.
  package var migratingFrom: Int?

  package init(_ version: Int, migratingFrom: Int? = nil) {
    self.version = version
    self.migratingFrom = migratingFrom
  }

  /// `2`, or `2 from 1` during a migration.
  package var encoded: [UInt8] {
    Array(("\(version)" + (migratingFrom.map { " from \($0)" } ?? "")).utf8)
  }

  /// - Throws: `.newerFormat` if the value starts with a version above `latest`, whatever follows it.
  package init(decoding value: [UInt8]) throws(CatalogLoadError) {
    let words = String(decoding: value, as: UTF8.self).split(separator: " ")
    self.init(words.first.flatMap { Int($0) } ?? 0, migratingFrom: words.last.flatMap { Int($0) })
    guard version <= Self.latest else { throw .newerFormat(version) }
    if words.count == 1 { migratingFrom = nil }
    guard version > 1, (1..<version).contains(migratingFrom ?? 1), encoded == value else {
      throw .document(key: Self.key, reason: "the value is not a format version")
    }
  }

  /// Returns the format among the entries of `bucket`, or nil if they have none.
  package static func find(in counters: [MetaRecord]) throws(CatalogLoadError) -> StoreFormat? {
    guard let record = counters.first(where: { $0.key == key }) else { return nil }
    return try StoreFormat(decoding: record.value)
  }

  static func describeNewer(_ version: Int) -> String {
    "the store has format \(version), which requires a newer version of Millrace. This version "
      + "supports formats up to \(latest)"
  }
}
