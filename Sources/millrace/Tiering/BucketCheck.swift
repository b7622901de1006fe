// Checks that a store can write, read, list and delete objects in its bucket.
import Engine
import NIOCore
import S3

struct BucketCheck: Sendable {
  private let objects: any ObjectStore
  private let storeID: String
  /// Differs between processes, because the nodes of a cluster run the check concurrently.
  private let name: String

  init(_ objects: any ObjectStore, storeID: String) {
    self.objects = objects
    self.storeID = storeID
    var random = SystemRandomNumberGenerator()
    name = "\(storeID)/checks/\(random.next())"
  }

  func run() async throws(ObjectError) {
    // A listing exposes a wrong endpoint or addressing style before anything is written.
    _ = try await objects.list(name)
    try await objects.put(name, ByteBuffer(string: "<\(name)>"))
    do throws(ObjectError) {
      try await readBack()
    } catch {
      try? await objects.delete(name)
      throw error
    }
    try await objects.delete(name)
  }

  func writeMarker(origin: String) async throws(ObjectError) {
    let text =
      "This object marks the location of a Millrace store. Do not delete it.\n"
      + "\(RelatedStores.originLabel)\(origin)\n"
    try await objects.put(MarkedBucket.marker(of: storeID), ByteBuffer(string: text))
  }

  private func readBack() async throws(ObjectError) {
    let read = try await objects.get(name, range: 1..<1 + name.utf8.count)
    guard String(buffer: read) == name else {
      throw .failed(
        "the bucket returned other bytes than were written; check --tier-endpoint and any proxy")
    }
    let listed = try await objects.list(name)
    guard listed.map(\.name) == [name] else {
      throw .failed(
        "the bucket does not list an object that was just written; use a service with strongly "
          + "consistent listings")
    }
  }
}
