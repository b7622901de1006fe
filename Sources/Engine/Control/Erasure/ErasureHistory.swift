// The erasures of one incarnation of a stream, which stay in the catalog after its deletion (docs/dev/formats.md).
import NIOCore
import Wire

/// Has neither keys nor hashes. An entry is written before the deletion, so its stream may still exist.
package struct ErasureHistory: Sendable {
  package static let bucket = "erasure-history"
  private static let partSuffix = "-part"

  package let name: String
  package let incarnation: UInt64
  package let createdAt: Timestamp
  /// Oldest first.
  package let erasures: [ErasureSummary]
  /// Whether earlier erasures have completed and left `erasures`.
  package let hasOlder: Bool
  package let openCascades: [UInt64]
  /// The cascades that include a pending erasure.
  package let origins: [ErasureOrigin]
  /// Nil once the stream is deleted.
  package let stream: Stream?

  package init(of stream: Stream) {
    let stored = stream.erasures ?? StreamErasures()
    (name, incarnation, self.stream) = (stream.name, stream.incarnation, stream)
    createdAt = stream.createdAt
    erasures = stored.recent + stored.pending.map(\.summary)
    hasOlder = stored.completedKeys > stored.recent.reduce(0) { $0 + $1.keyCount }
    openCascades = stored.openCascades.ids
    origins = stored.pending.flatMap(\.origins).filter { $0 != .first }
  }

  /// Begins like a key of the erasure list, with which it expires. Nil if there is no erasure.
  fileprivate var key: String? {
    erasures.last.map {
      "\($0.id)-\(incarnation)-\(Self.hash(name))\(origins.isEmpty ? "" : Self.partSuffix)"
    }
  }

  private static func hash(_ name: String) -> String {
    String(Array(name.utf8).withUnsafeBytes { KeyHash.xxh64($0) }, radix: 16)
  }

  /// Selects the entries that can be about `name` or its cascades, so that the others need not be decoded.
  fileprivate static func select(_ records: [MetaRecord], for name: String) -> [MetaRecord] {
    let suffix = hash(name)
    return records.filter { $0.key.hasSuffix(suffix) || $0.key.hasSuffix(partSuffix) }
  }

  fileprivate var encoded: [UInt8] {
    let rows = erasures.map { erasure -> JSONValue in
      [
        .integer(Int64(erasure.id)), .int(erasure.keyCount),
        .integer(erasure.requestedAt.milliseconds),
        erasure.completedAt.map { .integer($0.milliseconds) } ?? .null, .texts(erasure.missedBy),
      ]
    }
    let value: JSONValue = [
      "name": .string(name), "incarnation": .integer(Int64(incarnation)), "erasures": .array(rows),
      "created_at": .integer(createdAt.milliseconds),
      "has_older": .bool(hasOlder), "origins": .array(origins.map(\.value)),
      "open_cascades": .array(openCascades.map { .integer(Int64($0)) }),
    ]
    return Array(value.text().utf8)
  }

  /// Returns nil if the entry is corrupt.
  fileprivate init?(decoding bytes: [UInt8]) {
    guard let value = try? JSONValue.parse(ByteBuffer(bytes: bytes)),
      let name = value["name"]?.asString, let incarnation = value["incarnation"]?.asInteger,
      let rows = value["erasures"]?.asArray, let origins = value["origins"]?.asArray,
      let open = value["open_cascades"]?.asArray
    else { return nil }
    (self.name, self.incarnation, stream) = (name, UInt64(clamping: incarnation), nil)
    createdAt = Timestamp(milliseconds: value["created_at"]?.asInteger ?? 0)
    hasOlder = value["has_older"] == true
    openCascades = open.compactMap(\.asInteger).map { UInt64(clamping: $0) }
    self.origins = origins.compactMap { ErasureOrigin($0) }
    erasures = rows.compactMap { row -> ErasureSummary? in
      guard let id = row[0]?.asInteger, let keyCount = row[1]?.asInteger,
        let requested = row[2]?.asInteger
      else { return nil }
      return ErasureSummary(
        UInt64(clamping: id), keyCount: Int(keyCount),
        requestedAt: Timestamp(milliseconds: requested),
        completedAt: row[3]?.asInteger.map { Timestamp(milliseconds: $0) },
        missedBy: row[4]?.asArray?.compactMap(\.asString) ?? [])
    }
    guard erasures.count == rows.count else { return nil }
  }
}

extension Engine {
  /// Saves the status of the stream's erasures, and their remaining work. Must succeed before `stream` is deleted.
  func keepErasures(
    of stream: Stream, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    let history = ErasureHistory(of: stream)
    guard let key = history.key else { return reply(.success(())) }
    // Unlike a conditional write, this one can use the reserve of a full disk.
    meta.put(ErasureHistory.bucket, key, history.encoded, if: .always, on: executor) {
      [self] result in
      guard let error = result.failure else {
        return saveErasures(of: stream, on: executor, reply: reply)
      }
      reply(.failure(.failed("the status of the erasures cannot be saved: \(error)", applied: .no)))
    }
  }

  /// Returns the deleted streams that had this name or an unfinished part of any cascade, newest first.
  package func deletedErasureHistories(for name: String) async throws -> [ErasureHistory] {
    let records = try await erasureList.records(in: ErasureHistory.bucket)
    var found: [UInt64: ErasureHistory] = [:]
    // A deletion that failed has left an earlier entry.
    for record in ErasureHistory.select(records, for: name).sorted(by: { $0.revision < $1.revision }
    ) {
      guard let history = ErasureHistory(decoding: record.value) else {
        throw MetaError.failed("the entry \(ErasureHistory.bucket)/\(record.key) is corrupt")
      }
      if catalog.stream(named: history.name, incarnation: history.incarnation) == nil {
        found[history.incarnation] = history
      }
    }
    return found.values.sorted { $0.incarnation > $1.incarnation }
  }

  /// For each deleted stream that may still have erased records in the bucket, its erasures and their cascades.
  package var erasuresAwaitingBucket: [(stream: String, origins: [ErasureOrigin])] {
    (tier?.savedErasures.all ?? [:]).sorted { $0.key < $1.key }.compactMap { _, value in
      guard let stream = StoredStream(savedErasures: value), let erasures = stream.erasures,
        catalog.stream(named: stream.name, incarnation: stream.incarnation) == nil
      else { return nil }
      let own = erasures.pending.map {
        ErasureOrigin(stream: stream.incarnation, id: $0.summary.id)
      }
      return (stream.name, own + erasures.pending.flatMap(\.origins))
    }
  }
}
