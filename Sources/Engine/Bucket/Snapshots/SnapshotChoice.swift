// Chooses and decrypts the snapshot to restore, from a prefix that several stores may share.
import Engine
import NIOCore
import Wire

package struct SnapshotChoice {
  package let name: SnapshotName
  let snapshot: CatalogSnapshot
  let identity: TierIdentity

  /// Takes the latest snapshot, if its store has taken over or outlived all others. A copy that never took over may
  /// be a rehearsal or the new production, so only the operator can choose it.
  /// - Parameter wanted: A store ID, or the name of a snapshot. A store whose snapshots were deleted stands for the
  ///   successor that has its records.
  package static func choose(_ wanted: String?, in bucket: BucketReader, key: SnapshotKey)
    async throws
    -> SnapshotChoice
  {
    let names = try await SnapshotName.list(in: bucket)
    guard let newest = names.last else {
      throw BucketFailure(
        reason: "--from: the bucket has no catalog snapshot under this prefix",
        hint: "Use exactly the URL that the server had as --tier-url.")
    }
    if let name = names.last(where: { $0.store == wanted || $0.description == wanted }) {
      return try await SnapshotChoice(name, of: names, in: bucket, key: key)
    }
    let latest = Dictionary(names.map { ($0.store, $0) }) { $1 }.values.sorted {
      $0.number < $1.number
    }
    var identities: [String: TierIdentity] = [:]
    for name in latest where latest.count > 1 || wanted != nil {
      do {
        identities[name.store] = try await SnapshotChoice(name, of: names, in: bucket, key: key)
          .identity
      } catch is BucketFailure {
        // A store with an unreadable snapshot is listed as such.
      }
    }
    // An unreadable snapshot ends the search, because it may be the successor's.
    if let wanted,
      let name = latest.first(where: {
        identities[$0.store].map { !$0.isRehearsal && $0.adopted.contains(wanted) } ?? true
      }), identities[name.store] != nil
    {
      return try await SnapshotChoice(name, of: names, in: bucket, key: key)
    }
    let owned = Set([newest.store] + (identities[newest.store]?.adopted ?? []))
    let isClear = latest.allSatisfy { name in
      owned.contains(name.store)
        || identities[name.store].map { $0.isRehearsal && !owned.isDisjoint(with: $0.predecessors) }
          == true
    }
    guard wanted == nil, isClear else {
      let lines = latest.map {
        "\n  \($0.store)  latest snapshot \(RFC3339.text(Timestamp(milliseconds: $0.number))); "
          + role(of: identities[$0.store])
      }
      let summary =
        wanted.map { "--snapshot: \($0) does not exist. These stores have snapshots:" }
        ?? "several stores have snapshots under this prefix:"
      throw BucketFailure(
        reason: summary + lines.joined(), hint: "Choose one with --snapshot STORE.")
    }
    return try await SnapshotChoice(newest, of: names, in: bucket, key: key)
  }

  static func role(of identity: TierIdentity?) -> String {
    guard let identity else { return "corrupt, or encrypted with another key" }
    guard let source = identity.predecessors.last else { return "an original store" }
    return identity.isRehearsal
      ? "a copy of \(source) that never took over" : "took over from \(source)"
  }

  init(
    _ name: SnapshotName, of names: [SnapshotName], in bucket: BucketReader, key: SnapshotKey
  ) async throws {
    let earlier = names.last {
      $0.store == name.store && $0.number < name.number && $0.keyID == key.id
    }
    let fallback = earlier.map { " To use an earlier snapshot, add --snapshot \($0)" } ?? ""
    guard name.keyID == key.id else {
      throw BucketFailure(
        reason:
          "\(name) is encrypted with the key \(name.keyID), but --tier-key-file has \(key.id)",
        hint: "Use the key file of the server that wrote the snapshot." + fallback)
    }
    let sealed = Array(buffer: try await bucket.get(name.description))
    guard let bytes = key.open(sealed, as: name.description),
      let snapshot = try? CatalogSnapshot(decoding: bytes), let identity = snapshot.identity
    else {
      throw BucketFailure(
        reason: "\(name) is corrupt, or needs a newer version of Millrace",
        hint: "Use the version that the server ran." + fallback)
    }
    self.name = name
    self.snapshot = snapshot
    self.identity = identity
  }
}
