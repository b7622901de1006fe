// Migrates format 1, which versions 0.1.0 to 0.4.0 wrote, to format 2.
import EngineCore
import StorageEmbedded
import Wire

/// Format 1 has no version number. It has a marker in `counters` for each feature in use, and some subscriptions and
/// connectors have decoy values, whose real ones are in the member `gated`. Its SQL has SQLite's meaning.
struct Format2: FormatMigration {
  static let markerPrefix = "requires-newer-millrace-for-"
  /// The features whose markers become flags.
  private static let flags: [String: StoreLayout.Flag] = [
    markerPrefix + "pools": .pools, markerPrefix + "relocation": .relocations,
  ]

  let version = 2
  let buckets = ["counters", "subscriptions", "connectors", "streams", "queries"]

  func converted(_ entry: CatalogEntry) -> CatalogEntry {
    var entry = entry
    if entry.bucket == "counters" {
      entry.key = Self.flags[entry.key]?.rawValue ?? entry.key
    } else if let stored = (try? entry.value.withUnsafeBytes { try JSONValue.parse($0) }),
      var document = stored.asObject
    {
      for (name, value) in document["gated"]?.asObject ?? [:] { document[name] = value }
      document["gated"] = .none
      let converted = Format1SQL.respelling(entry: .object(document), in: entry.bucket)
      if converted != stored { entry.value = Array(converted.text().utf8) }
    }
    return entry
  }

  func isObsolete(_ entry: CatalogEntry) -> Bool {
    entry.bucket == "counters" && entry.key.hasPrefix(Self.markerPrefix)
      && entry.key != StoreFormat.key
  }

  /// Adds the tables `write_states` and `key_blocks`. A database without the last index of the schema has never been
  /// committed, and must stay recognizable as such.
  func prepare(checkpoint: SQLiteDatabase) throws(MetaError) {
    let names = "'keys_by_time', 'write_states', 'key_blocks_by_time'"
    let rows = try checkpoint.prepare("SELECT name FROM sqlite_schema WHERE name IN (\(names))")
    var found: [String] = []
    while try rows.step() { found.append(rows.text(0)) }
    guard found.contains("keys_by_time"), found.count < 3 else { return }
    try checkpoint.transaction { () throws(MetaError) in
      try checkpoint.run(SQLiteCheckpoint.schema)
    }
  }
}
