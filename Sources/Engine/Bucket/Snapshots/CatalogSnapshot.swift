// The name and the contents of a catalog snapshot in the bucket. See docs/dev/formats.md.
import Engine
import NIOCore
import Wire

/// `snapshots/STORE/NUMBER-KEY`.
package struct SnapshotName: Sendable, CustomStringConvertible {
  static let root = "snapshots/"

  var store: String
  /// The time in milliseconds, raised if necessary so that it exceeds the store's earlier numbers.
  var number: Int64
  var keyID: String

  package var description: String { "\(Self.root)\(store)/\(number)-\(keyID)" }

  /// Returns the snapshots of all stores, oldest first.
  static func list(in bucket: BucketReader) async throws(ObjectError) -> [SnapshotName] {
    try await bucket.list(root).compactMap { object -> SnapshotName? in
      let parts = object.name.split { $0 == "/" || $0 == "-" }.map(String.init)
      guard parts.count == 4, let number = Int64(parts[2]), number < 1 << 47 else { return nil }
      return SnapshotName(store: parts[1], number: number, keyID: parts[3])
    }.sorted { $0.number < $1.number }
  }
}

struct CatalogSnapshot: Sendable {
  /// Has the keys of the erasure list without their values, which are objects of their own.
  static let erasureKeysBucket = "erasure-keys"

  var time: Timestamp
  /// The contents of the file that holds the key of the connectors' configurations.
  var connectorKey: String
  /// The catalog by bucket. All values are text.
  var entries: [String: [MetaRecord]] = [:]
  var positions = Positions()

  var identity: TierIdentity? {
    entries[TierIdentity.bucket]?.first { $0.key == TierIdentity.key }
      .flatMap { TierIdentity(decoding: $0.value) }
  }

  /// Ignores the time and the claim, which change even in an idle store.
  func hasSameContents(as other: CatalogSnapshot) -> Bool {
    var (own, others) = (identity, other.identity)
    own?.claim = nil
    others?.claim = nil
    return own == others && positions == other.positions
      && entriesWithoutIdentity == other.entriesWithoutIdentity
  }

  private var entriesWithoutIdentity: [String: [MetaRecord]] {
    var entries = entries
    entries[TierIdentity.bucket]?.removeAll { $0.key == TierIdentity.key }
    return entries
  }

  /// Blocks. The buckets are not read atomically, so each one is read before those that its entries refer to.
  static func entries(of meta: any MetaStore) throws(MetaError) -> [String: [MetaRecord]] {
    let last = [StoredStream.bucket, TierIdentity.bucket, ShardIDBlock.bucket]
    var entries: [String: [MetaRecord]] = [:]
    entries[ErasureList.idBucket] = try meta.list(ErasureList.idBucket)
    entries[erasureKeysBucket] = try meta.list(ErasureList.bucket).map {
      MetaRecord(key: $0.key, value: [], revision: Revision(1))
    }
    for bucket in CatalogContents.buckets.filter({ !last.contains($0) }) + last {
      entries[bucket] = try meta.list(bucket)
    }
    entries[ShardIDBlock.bucket] = StoreLayout.Flag.removed(from: entries[ShardIDBlock.bucket])
    return entries
  }

  var encoded: [UInt8] {
    var buffer = ByteBuffer()
    buffer.writePeer(time)
    buffer.writePeer(connectorKey)
    buffer.writePeer(list: Array(entries)) { buffer, bucket in
      buffer.writePeer(bucket.key)
      buffer.writePeer(list: bucket.value) { buffer, record in
        buffer.writePeer(record.key)
        buffer.writePeer(record.value.count)
        buffer.writeBytes(record.value)
        buffer.writePeer(number: record.revision.rawValue)
      }
    }
    positions.write(into: &buffer)
    return Array(buffer: buffer)
  }
}

extension CatalogSnapshot {
  /// Ignores trailing bytes, which a later version may add.
  init(decoding bytes: [UInt8]) throws(PeerDecodingError) {
    var reader = PeerReader(ByteBuffer(bytes: bytes))
    self.init(time: try reader.timestamp(), connectorKey: try reader.text())
    for _ in 0..<(try reader.count()) {
      let bucket = try reader.text()
      entries[bucket] = try reader.list { reader throws(PeerDecodingError) in
        MetaRecord(
          key: try reader.text(), value: Array(try reader.text().utf8),
          revision: Revision(try reader.number()))
      }
    }
    positions = try Positions(reading: &reader)
  }
}
