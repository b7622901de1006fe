// The catalog entry that records the source and completion of a migration.
import NIOCore
import Wire

/// The migration marker. A node refuses to start on a store whose marker is unfinished.
package struct MigrationMark: Sendable, Equatable {
  static let bucket = "migration"
  static let key = "from"

  /// A human-readable description of the source.
  package var origin: String
  package var begunAt: Timestamp
  /// Whether all data has been copied. Nodes may have changed the data since.
  package var isFinished: Bool
  /// The identity of the source's data directory, which does not depend on its path.
  var source: String
  /// The epoch of the run that finished. The first node raises the store's epoch above it.
  var epoch: String?

  var encoded: [UInt8] {
    let document: JSONValue = [
      "source": .string(source), "origin": .string(origin),
      "begun_at": .integer(begunAt.milliseconds), "finished": .bool(isFinished),
      "epoch": epoch.map(JSONValue.string) ?? .null,
    ]
    return Array(document.text().utf8)
  }

  init(source: String, origin: String, begunAt: Timestamp, isFinished: Bool) {
    self.source = source
    self.origin = origin
    self.begunAt = begunAt
    self.isFinished = isFinished
  }

  init(_ record: MetaRecord) throws(CatalogLoadError) {
    let reader = try StoredFields(name: record.key, parsing: record.value)
    source = try reader.text("source")
    origin = try reader.text("origin")
    epoch = reader["epoch"]?.asString
    begunAt = Timestamp(milliseconds: try reader.integer("begun_at"))
    guard let isFinished = reader["finished"]?.asBool else { throw reader.damage("finished") }
    self.isFinished = isFinished
  }

  /// Replies on `executor` with the marker of a running or interrupted migration, or with nil. A node must claim its
  /// epoch before this call, so that a migration that starts later sees the epoch and fails.
  package static func unfinished(
    in meta: any MetaStore, on executor: any Executor,
    reply: @escaping @Sendable (Result<MigrationMark?, CatalogLoadError>) -> Void
  ) {
    meta.get(bucket, key, on: executor) { result in
      reply(
        result.mapError(CatalogLoadError.store).flatMap { record in
          Result { () throws(CatalogLoadError) in try record.map(MigrationMark.read) ?? nil }
        })
    }
  }

  /// Whether a node has started on the store, so that it may differ from what was copied into it. Blocks.
  package static func wasServed(_ meta: any MetaStore) throws -> Bool {
    let mark = try meta.list(bucket).first.map { try MigrationMark($0) }
    let epoch = try meta.list(ShardIDBlock.bucket).first { $0.key == CatalogContents.epochKey }
    return mark?.isFinished != false
      && mark?.epoch != epoch.map { String(decoding: $0.value, as: UTF8.self) }
  }

  private static func read(_ record: MetaRecord) throws(CatalogLoadError) -> MigrationMark? {
    let mark = try MigrationMark(record)
    return mark.isFinished ? nil : mark
  }
}
