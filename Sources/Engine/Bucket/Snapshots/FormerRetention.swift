// Keeps a restored store from expiring the history that its former store had decided to keep after the backup.
import Engine
import Logging
import Wire

extension BucketOwner {
  /// Gives each tiered stream the longer of its own retention and that in the former store's last snapshot. Does
  /// nothing once this store has a snapshot of its own. Load the catalog afterwards.
  package func adoptLongerRetention(key: SnapshotKey) async throws {
    let bucket = BucketReader(objects, on: context.executor)
    let found: [MetaRecord]? = await context.within(.seconds(10)) { [identity] in
      try? await Self.formerStreams(of: identity, in: bucket, key: key)
    }
    guard let found else {
      return context.logger.warning(
        """
        the former store's last snapshot cannot be read, so tiered streams keep the retention and \
        expiry of the backup, even if those were extended later
        """)
    }
    let own = Dictionary(
      uniqueKeysWithValues: try context.entries(of: StoredStream.bucket).map { ($0.key, $0) })
    for record in found {
      guard let former = try? StoredStream(name: record.key, decoding: record.value),
        former.spec.tier != nil, try Self.extended(own[record.key], like: former) != nil
      else { continue }
      try await context.update(StoredStream.bucket, record.key) {
        try Self.extended($0, like: former) ?? $0?.value
      }
      context.logger.warning(
        "extended a stream's retention or expiry, as the former store had done after the backup",
        metadata: ["stream": "\(record.key)"])
    }
  }

  private static func formerStreams(
    of identity: TierIdentity, in bucket: BucketReader, key: SnapshotKey
  ) async throws -> [MetaRecord] {
    let names = try await SnapshotName.list(in: bucket)
    guard !names.contains(where: { $0.store == identity.id }),
      let name = names.last(where: { identity.predecessors.contains($0.store) })
    else { return [] }
    return try await SnapshotChoice(name, of: names, in: bucket, key: key)
      .snapshot.entries[StoredStream.bucket] ?? []
  }

  /// Returns the new document, or nil if it needs no change.
  private static func extended(_ record: MetaRecord?, like former: StoredStream) throws -> [UInt8]?
  {
    guard let record else { return nil }
    let stored = try StoredStream(name: record.key, decoding: record.value)
    guard stored.incarnation == former.incarnation else { return nil }
    var stream = stored
    stream.spec.retention = Retention(
      age: larger(stored.spec.retention.age, former.spec.retention.age),
      bytes: larger(stored.spec.retention.bytes, former.spec.retention.bytes))
    switch (stored.spec.lifecycle.expiry, former.spec.lifecycle.expiry) {
    case (.at(let own), .at(let other)): stream.spec.lifecycle.expiry = .at(max(own, other))
    case (.idle(let own), .idle(let other)): stream.spec.lifecycle.expiry = .idle(max(own, other))
    default: stream.spec.lifecycle.expiry = nil
    }
    return stream == stored ? nil : stream.encoded
  }

  /// Nil means unlimited.
  private static func larger<Limit: Comparable>(_ one: Limit?, _ other: Limit?) -> Limit? {
    one.flatMap { one in other.map { max(one, $0) } }
  }
}
