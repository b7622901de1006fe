// Keeps a store from using a bucket or prefix other than its own.
import Engine
import Synchronization

/// Admits requests only after this process has found the store's marker object. In another bucket, an upload would
/// split the history, and an empty listing would look like data loss.
final class StoreMarker: Sendable {
  /// In a marker, this precedes the ID of the store's first predecessor, or its own.
  static let originLabel = "origin: "

  private let objects: GuardedBucket
  private let identity: TierIdentity
  private let location: String
  private let context: BucketContext
  private let isConfirmed = Atomic(false)

  init(
    of identity: TierIdentity, in objects: GuardedBucket, at location: String,
    _ context: BucketContext
  ) {
    self.objects = objects
    self.identity = identity
    self.location = location
    self.context = context
  }

  static func name(of storeID: String) -> String { "\(storeID)/marker" }

  static func write(for identity: TierIdentity, to objects: GuardedBucket) async throws(ObjectError)
  {
    let text =
      "This object marks the location of a Millrace store. Do not delete it.\n"
      + "\(originLabel)\(identity.origin)\n"
    try await objects.write(text, to: name(of: identity.id))
  }

  func admit(_ access: GuardedBucket.Access, _ reply: @escaping GuardedBucket.Reply<Void>) {
    if isConfirmed.load(ordering: .relaxed) { return reply(.success(())) }
    context.spawn { [self] in
      do throws(ObjectError) {
        try await confirm()
        isConfirmed.store(true, ordering: .relaxed)
        reply(.success(()))
      } catch {
        reply(.failure(error))
      }
    }
  }

  private func confirm() async throws(ObjectError) {
    let marker = Self.name(of: identity.marked)
    if try await objects.text(of: marker) != nil { return }
    // Other objects stand in for a lost marker, except in a new location, to which they may still be being copied.
    if identity.location ?? location == location {
      for store in (identity.predecessors + [identity.id]).reversed() {
        for prefix in ["\(SnapshotName.root)\(store)/", "\(store)/"] {
          if try await !objects.names(under: prefix).isEmpty { return }
        }
      }
    }
    throw .failed(
      """
      the URL \(location) is not this store's bucket and prefix, because it lacks the object \
      \(marker); correct --tier-url and --tier-endpoint, or copy all of the store's objects there, \
      the marker last. If only the marker is lost, create an empty object with that name
      """)
  }
}
