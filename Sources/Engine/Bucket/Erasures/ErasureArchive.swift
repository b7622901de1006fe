// Uploads the entries of a running store's erasure list to its bucket, and deletes the expired ones there.
import Engine
import NIOCore
import Synchronization
import Wire

/// Thread-safe. Any node may upload an entry, because every upload of it has the same name and meaning.
package final class ErasureArchive: Sendable {
  let owner: BucketOwner
  private let key: SnapshotKey
  /// The objects that are known to exist.
  private let stored = Mutex<Set<ErasureObject>>([])

  package init(_ owner: BucketOwner, key: SnapshotKey) {
    self.owner = owner
    self.key = key
  }

  private var context: BucketContext { owner.context }
  private var reader: BucketReader { BucketReader(owner.objects, on: context.executor) }

  func list() async throws -> [ErasureObject] {
    let objects = try await ErasureObject.list(of: owner.identity.origin, in: reader)
    stored.withLock { $0 = Set(objects) }
    return objects
  }

  func read(_ objects: [ErasureObject], except known: Set<String>) async throws -> ArchivedErasures
  {
    try await ArchivedErasures(objects, for: owner.identity, except: known, in: reader, key: key)
  }

  /// Returns nil if the entry is known to be in the bucket. A copy writes only to a folder of its own.
  private func missingObject(for entry: String) -> ErasureObject? {
    let identity = owner.identity
    let shared = ErasureObject(origin: identity.origin, entry: entry, keyID: key.id)
    var own = shared
    if identity.isRehearsal { own.copy = identity.id }
    return stored.withLock { $0.contains(shared) || $0.contains(own) } ? nil : own
  }

  private func upload(_ value: [UInt8], as object: ErasureObject) async throws {
    let body = ByteBuffer(bytes: key.seal(value, as: object.name))
    try await objectCall { owner.objects.put(object.name, body, on: context.executor, reply: $0) }
    stored.withLock { _ = $0.insert(object) }
  }

  /// Implements `EngineSettings.uploadErasure`.
  package func upload(_ entry: String, reply: @escaping @Sendable (String?) -> Void) {
    context.spawn { [self] in
      do {
        if let object = missingObject(for: entry),
          let record = try await context.update(ErasureList.bucket, entry, { $0?.value })
        {
          try await upload(record.value, as: object)
        }
        reply(nil)
      } catch {
        reply("\(error)")
      }
    }
  }

  /// Uploads the entries that the bucket lacks. Sends no request if all of them are known to be there.
  func complete(with records: [MetaRecord]) async throws {
    guard records.contains(where: { missingObject(for: $0.key) != nil }) else { return }
    _ = try await list()
    for record in records {
      if let object = missingObject(for: record.key) { try await upload(record.value, as: object) }
    }
  }

  /// Returns the expired entries that remain in the bucket, because a copy must not delete those of its original.
  func delete(where hasExpired: (String) -> Bool) async throws -> Set<String> {
    let identity = owner.identity
    var kept: Set<String> = []
    for object in try await list() where hasExpired(object.entry) {
      guard !identity.isRehearsal || object.copy == identity.id else {
        kept.insert(object.entry)
        continue
      }
      try await owner.guarded.delete(object.name)
      stored.withLock { _ = $0.remove(object) }
    }
    return kept
  }
}
