// Names and reads the entries of the erasure list in a bucket. See docs/dev/formats.md.
import Engine
import NIOCore
import Wire

/// `erasures/ORIGIN/ENTRY.KEY`, or `erasures/ORIGIN/STORE/ENTRY.KEY` if a copy wrote it that had not taken over.
struct ErasureObject: Hashable, Sendable {
  var origin: String
  var copy: String?
  /// The `ListedErasure.key`.
  var entry: String
  var keyID: String

  var name: String { "erasures/\(origin)/\(copy.map { $0 + "/" } ?? "")\(entry).\(keyID)" }

  static func list(of origin: String, in bucket: BucketReader) async throws(ObjectError)
    -> [ErasureObject]
  {
    try await bucket.list("erasures/\(origin)/").compactMap { object -> ErasureObject? in
      let parts = object.name.split { $0 == "/" || $0 == "." }.dropFirst(2).map(String.init)
      guard parts.count == 2 || parts.count == 3 else { return nil }
      return ErasureObject(
        origin: origin, copy: parts.count == 3 ? parts[0] : nil, entry: parts[parts.count - 2],
        keyID: parts[parts.count - 1])
    }
  }
}

/// The erasures in a bucket that a store lacks.
package struct ArchivedErasures: Sendable {
  private static let downloadsAtOnce = 16

  package private(set) var erasures: [ListedErasure] = []
  /// Describes the entries that are left out.
  package private(set) var warnings: [String] = []

  /// - Parameter known: The keys of the entries that need no download.
  package static func read(
    for identity: TierIdentity, except known: Set<String>, in bucket: BucketReader, key: SnapshotKey
  ) async throws -> ArchivedErasures {
    let objects = try await ErasureObject.list(of: identity.origin, in: bucket)
    // An empty listing of the wrong prefix must not pass for a list without erasures.
    if objects.isEmpty, try await bucket.list(StoreMarker.name(of: identity.marked)).isEmpty,
      try await bucket.list("\(SnapshotName.root)\(identity.id)/").isEmpty
    {
      throw ObjectError.failed("the bucket and prefix have no objects of this store")
    }
    return try await ArchivedErasures(objects, for: identity, except: known, in: bucket, key: key)
  }

  init(
    _ objects: [ErasureObject], for identity: TierIdentity, except known: Set<String>,
    in bucket: BucketReader, key: SnapshotKey
  ) async throws {
    let (missing, keyID) = (objects.filter { !known.contains($0.entry) }, key.id)
    // An erasure that was tried out in another copy must not destroy this store's records.
    let stores = identity.predecessors + [identity.id]
    let related = missing.filter { stores.contains($0.copy ?? identity.id) }
    let readable = related.filter { $0.keyID == keyID }
    for start in stride(from: 0, to: readable.count, by: Self.downloadsAtOnce) {
      erasures += try await Self.download(
        readable[start...].prefix(Self.downloadsAtOnce), bucket, key)
    }
    let found = Set(erasures.map(\.key))
    let unreadable = related.filter { !found.contains($0.entry) }
    if let first = unreadable.first {
      warnings.append(
        """
        \(unreadable.count) erasures in the bucket were not applied, because their objects, such \
        as \(first.name), are corrupt or encrypted with another --tier-key-file. Apply an exported \
        list with `millrace erasures apply FILE`, or repeat those erasures.
        """)
    }
    let relatedEntries = Set(related.map(\.entry))
    let copies = Set(missing.filter { !relatedEntries.contains($0.entry) }.compactMap(\.copy))
    guard !copies.isEmpty else { return }
    warnings.append(
      """
      The erasures of these copies were not applied, because the copies never took over the \
      bucket: \(copies.sorted().joined(separator: ", ")). If one of them was in production, apply \
      its exported list with `millrace erasures apply FILE`, or repeat its erasures.
      """)
  }

  /// Omits the objects that are corrupt.
  private static func download(
    _ objects: ArraySlice<ErasureObject>, _ bucket: BucketReader, _ key: SnapshotKey
  ) async throws -> [ListedErasure] {
    try await withThrowingTaskGroup(of: ListedErasure?.self) { group in
      for name in objects.map(\.name) {
        group.addTask {
          let sealed = Array(buffer: try await bucket.get(name))
          return key.open(sealed, as: name).flatMap { ListedErasure(decoding: $0) }
        }
      }
      var erasures: [ListedErasure] = []
      for try await erasure in group { if let erasure { erasures.append(erasure) } }
      return erasures
    }
  }
}
