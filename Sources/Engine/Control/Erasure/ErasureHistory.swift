// The erasures of one incarnation of a resource, which stay in the catalog after its deletion (docs/dev/formats.md).
import NIOCore
import Wire

/// Has neither keys nor hashes. An entry is written before the deletion, so its resource may still exist.
package struct ErasureHistory: Sendable {
  package static let bucket = "erasure-history"
  private static let partSuffix = "-part"

  /// A view or table counts as its stream. The other kinds have only `origins` and `replayed`.
  package let kind: ResourceKind
  package let name: String
  package let incarnation: UInt64
  package let createdAt: Timestamp
  /// Oldest first.
  package let erasures: [ErasureSummary]
  /// The erasures of a view's rows by their own keys, oldest first.
  package let rowErasures: [ErasureSummary]
  /// Whether earlier erasures have completed and left `erasures`.
  package let hasOlder: Bool
  package let openCascades: [UInt64]
  /// The cascades that include a pending erasure.
  package let origins: [ErasureOrigin]
  /// The times of the original requests for the pending work that comes from an erasure list.
  package let replayed: [Timestamp]
  /// Nil once the stream is deleted.
  package let stream: Stream?

  package init(of stream: Stream) {
    let stored = stream.erasures ?? StreamErasures()
    (name, incarnation, self.stream) = (stream.name, stream.incarnation, stream)
    (kind, createdAt) = (.stream, stream.createdAt)
    erasures = stored.recent + stored.pending.map(\.summary)
    hasOlder = stored.completedKeys > stored.recent.reduce(0) { $0 + $1.keyCount }
    openCascades = stored.openCascades.ids
    let state = stream.rows?.spec.erasures ?? StateErasures()
    rowErasures = (state.recent + state.pending).filter { $0.input == nil }.map(\.summary)
    origins =
      stored.pending.flatMap(\.origins).filter { $0 != .first } + state.pending.flatMap(\.origins)
    replayed = stored.replayedRequests + state.replayedRequests
  }

  fileprivate init(ofJournalOf owner: any JournaledReader) {
    (kind, name, incarnation, stream) = (owner.resourceKind, owner.name, owner.incarnation, nil)
    (erasures, rowErasures, openCascades, hasOlder) = ([], [], [], false)
    createdAt = Timestamp(milliseconds: 0)
    let cleanups = (owner as? any CleanedJournalOwner)?.cleanup.requests.map(\.origin) ?? []
    let state = (owner as? ContinuousQuery)?.spec.erasures ?? StateErasures()
    origins = cleanups + state.pending.flatMap(\.origins)
    replayed = cleanups.compactMap(\.replayedThrough) + state.replayedRequests
  }

  /// Begins like a key of the erasure list, with which it expires. Nil if there is no erasure.
  var key: String? {
    let parts = origins.map(\.id) + replayed.map { UInt64(clamping: $0.milliseconds) }
    return ((erasures + rowErasures).map(\.id) + parts).max().map {
      "\($0)-\(incarnation)-\(Self.hash(name))\(parts.isEmpty ? "" : Self.partSuffix)"
    }
  }

  private static func hash(_ name: String) -> String {
    String(Array(name.utf8).withUnsafeBytes { KeyHash.xxh64($0) }, radix: 16)
  }

  /// Whether the entry with this key can be about `name` or its cascades.
  static func mayConcern(_ name: String, key: String) -> Bool {
    key.hasSuffix(hash(name)) || key.hasSuffix(partSuffix)
  }

  var encoded: [UInt8] {
    func row(_ erasure: ErasureSummary) -> JSONValue {
      [
        .integer(Int64(erasure.id)), .int(erasure.keyCount),
        .integer(erasure.requestedAt.milliseconds),
        erasure.completedAt.map { .integer($0.milliseconds) } ?? .null, .texts(erasure.missedBy),
        .bool(erasure.leavesCopies),
      ]
    }
    let value: JSONValue = [
      "name": .string(name), "incarnation": .integer(Int64(incarnation)),
      "kind": .string(kind.rawValue),
      "erasures": .array(erasures.map(row)), "row_erasures": .array(rowErasures.map(row)),
      "replayed": .array(replayed.map { .integer($0.milliseconds) }),
      "created_at": .integer(createdAt.milliseconds),
      "has_older": .bool(hasOlder), "origins": .array(origins.map(\.value)),
      "open_cascades": .array(openCascades.map { .integer(Int64($0)) }),
    ]
    return Array(value.text().utf8)
  }

  /// Returns nil if the entry is corrupt.
  init?(decoding bytes: [UInt8]) {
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
    kind = value["kind"]?.asString.flatMap { ResourceKind(rawValue: $0) } ?? .stream
    replayed = (value["replayed"]?.asArray ?? []).compactMap(\.asInteger).map {
      Timestamp(milliseconds: $0)
    }
    func summary(_ row: JSONValue) -> ErasureSummary? {
      guard let id = row[0]?.asInteger, let keyCount = row[1]?.asInteger,
        let requested = row[2]?.asInteger
      else { return nil }
      var erasure = ErasureSummary(
        UInt64(clamping: id), keyCount: Int(keyCount),
        requestedAt: Timestamp(milliseconds: requested),
        completedAt: row[3]?.asInteger.map { Timestamp(milliseconds: $0) },
        missedBy: row[4]?.asArray?.compactMap(\.asString) ?? [])
      erasure.leavesCopies = row[5] == true
      return erasure
    }
    erasures = rows.compactMap(summary)
    rowErasures = value["row_erasures"]?.asArray?.compactMap(summary) ?? []
    guard erasures.count == rows.count else { return nil }
  }
}

extension StreamErasures {
  /// The times of the original requests for the pending erasures that come from an erasure list.
  package var replayedRequests: [Timestamp] {
    pending.filter(\.isReplayed).map(\.summary.requestedAt)
  }
}

extension StateErasures {
  fileprivate var replayedRequests: [Timestamp] {
    pending.filter { $0.listedID != nil }.map(\.summary.requestedAt)
  }
}

extension Engine {
  /// Saves the status of the resource's erasures, and their remaining work. Must succeed before `entry` is deleted.
  func keepErasures(
    of entry: some DirectoryEntry, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    if let owner = entry as? any JournaledReader {
      return erasureHistories.save(ErasureHistory(ofJournalOf: owner), on: executor, reply: reply)
    }
    guard let stream = entry as? Stream else { return reply(.success(())) }
    let saved: CatalogReply<Void> = onSuccess(else: reply) { [self] _ in
      saveErasures(of: stream, on: executor, reply: reply)
    }
    erasureHistories.save(ErasureHistory(of: stream), on: executor, reply: saved)
  }

  /// For each deleted stream that may still have erased records in the bucket, its erasures and their cascades.
  package var erasuresAwaitingBucket:
    [(stream: String, origins: [ErasureOrigin], replayed: [Timestamp])]
  {
    (tier?.savedErasures.all ?? [:]).sorted { $0.key < $1.key }.compactMap { _, value in
      guard let stream = StoredStream(savedErasures: value), let erasures = stream.erasures,
        catalog.stream(named: stream.name, incarnation: stream.incarnation) == nil
      else { return nil }
      let own = erasures.pending.map {
        ErasureOrigin(stream: stream.incarnation, id: $0.summary.id)
      }
      return (stream.name, own + erasures.pending.flatMap(\.origins), erasures.replayedRequests)
    }
  }
}
