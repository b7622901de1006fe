// Checks that a store can write, read, list and delete objects in its bucket.
import Engine

struct BucketCheck: Sendable {
  private let objects: GuardedBucket
  /// Differs between processes, because the nodes of a cluster run the check concurrently.
  private let name: String

  init(_ objects: GuardedBucket, storeID: String, _ context: BucketContext) {
    self.objects = objects
    name = "\(storeID)/checks/\(context.nextRandom())"
  }

  func run() async throws(ObjectError) {
    // A listing exposes a wrong endpoint or addressing style before anything is written.
    _ = try await objects.names(under: name)
    try await objects.write("<\(name)>", to: name)
    do throws(ObjectError) {
      try await readBack()
    } catch {
      try? await objects.delete(name)
      throw error
    }
    try await objects.delete(name)
  }

  private func readBack() async throws(ObjectError) {
    guard let read = try await objects.text(of: name, range: 1..<1 + name.utf8.count) else {
      throw .missing(name)
    }
    guard read == name else {
      throw .failed(
        "the bucket returned other bytes than were written; check --tier-endpoint and any proxy")
    }
    guard try await objects.names(under: name) == [name] else {
      throw .failed(
        "the bucket does not list an object that was just written; use a service with strongly "
          + "consistent listings")
    }
  }
}
