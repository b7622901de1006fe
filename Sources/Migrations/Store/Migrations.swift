// Lists the migrations of the store format in order, and applies them to catalog entries.
//
// Code outside this folder knows only the latest format. A server reads an earlier one through `ConvertingMeta`,
// until `CatalogMigration` has rewritten it. A single server does that before it listens, and a cluster when
// `ClusterUpgrade` finds that its last node is upgraded.
import EngineCore
import StorageEmbedded
import Wire

struct CatalogEntry: Sendable, Equatable {
  let bucket: String
  var key: String
  var value: [UInt8]
}

/// The step from one format version to the next. Each method must be idempotent, because a crash can interrupt it.
protocol FormatMigration: Sendable {
  /// The version that results.
  var version: Int { get }
  /// The buckets whose entries can be converted or obsolete.
  var buckets: [String] { get }

  /// Returns the entry in its new form. With a new key, the old entry must be obsolete.
  func converted(_ entry: CatalogEntry) -> CatalogEntry
  /// Whether the entry is deleted once all conversions have been verified.
  func isObsolete(_ entry: CatalogEntry) -> Bool
  /// Makes a lane's checkpoint database readable. The earlier format must still accept the result.
  func prepare(checkpoint: SQLiteDatabase) throws(MetaError)
}

/// The migrations that one store still needs.
package struct Migrations: Sendable {
  private static let all: [any FormatMigration] = [Format2()]

  /// The version whose forms the store may have. A store without a version number has format 1.
  package let from: Int
  private let pending: [any FormatMigration]

  /// - Parameter counters: The entries of `StoreFormat.bucket`.
  /// - Throws: `.newerFormat` if this release cannot use the store.
  package init(counters: [MetaRecord]) throws(CatalogLoadError) {
    let format = try StoreFormat.find(in: counters)
    let from = format.map { $0.migratingFrom ?? $0.version } ?? 1
    self.from = from
    pending = Self.all.filter { $0.version > from }
  }

  /// Blocks.
  package init(for meta: any MetaStore) throws(CatalogLoadError) {
    let counters: [MetaRecord]
    do { counters = try meta.list(StoreFormat.bucket) } catch { throw .store(error) }
    try self.init(counters: counters)
  }

  package var isEmpty: Bool { pending.isEmpty }

  var buckets: [String] { Set(pending.flatMap(\.buckets)).sorted() }

  func converted(_ entry: CatalogEntry) -> CatalogEntry {
    pending.reduce(entry) { $1.buckets.contains($0.bucket) ? $1.converted($0) : $0 }
  }

  func converted(_ record: MetaRecord, in bucket: String) -> MetaRecord {
    let entry = converted(CatalogEntry(bucket: bucket, key: record.key, value: record.value))
    return MetaRecord(key: entry.key, value: entry.value, revision: record.revision)
  }

  func isObsolete(_ record: MetaRecord, in bucket: String) -> Bool {
    let entry = CatalogEntry(bucket: bucket, key: record.key, value: record.value)
    return pending.contains { $0.isObsolete(entry) }
  }

  /// Reads the catalog as if it had been migrated, and changes nothing. Blocks.
  package func loadCatalog(_ list: (String) throws(MetaError) -> [MetaRecord])
    throws(CatalogLoadError) -> CatalogContents
  {
    try CatalogContents.load { bucket throws(MetaError) in
      isEmpty ? try list(bucket) : try list(bucket).map { converted($0, in: bucket) }
    }
  }

  /// Opens a lane's checkpoint database, and makes it readable. Call this for each lane before `CatalogMigration`.
  package func openCheckpoint(at path: String) throws(MetaError) -> SQLiteCheckpoint {
    let checkpoint = try SQLiteCheckpoint(path: path)
    for migration in pending { try migration.prepare(checkpoint: checkpoint.database) }
    return checkpoint
  }

  /// Returns a copy of a catalog in the latest format, after checking that it is readable.
  package static func apply(to catalog: [String: [MetaRecord]]) throws(CatalogLoadError)
    -> [String: [MetaRecord]]
  {
    let migrations = try Migrations(counters: catalog[StoreFormat.bucket] ?? [])
    var result = catalog
    for bucket in migrations.buckets {
      let converted = (catalog[bucket] ?? []).map { migrations.converted($0, in: bucket) }
      result[bucket] = converted.filter { !migrations.isObsolete($0, in: bucket) }
    }
    let format = MetaRecord(
      key: StoreFormat.key, value: StoreFormat(StoreFormat.latest).encoded, revision: Revision(1))
    result[StoreFormat.bucket] =
      (result[StoreFormat.bucket] ?? []).filter { $0.key != format.key } + [format]
    _ = try CatalogContents.load { result[$0] ?? [] }
    return result
  }
}
