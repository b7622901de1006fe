// Keeps a store from using a bucket or prefix other than its own.
import Engine
import NIOCore
import S3
import Synchronization

/// Passes requests on only after this process has read the store's marker object. In another bucket, an upload would
/// split the history, and an empty listing would look like data loss.
final class MarkedBucket: ObjectStore {
  private let client: S3Client
  private let marker: String
  private let isConfirmed = Atomic(false)

  init(_ client: S3Client, markedBy storeID: String) {
    self.client = client
    marker = Self.marker(of: storeID)
  }

  /// Only the existence of this object matters here.
  static func marker(of storeID: String) -> String { "\(storeID)/marker" }

  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    whenConfirmed(on: executor, reply) { $0.put(name, body, on: executor, reply: reply) }
  }

  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    whenConfirmed(on: executor, reply) { $0.get(name, range: range, on: executor, reply: reply) }
  }

  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    whenConfirmed(on: executor, reply) { $0.delete(name, on: executor, reply: reply) }
  }

  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>) {
    whenConfirmed(on: executor, reply) { $0.list(prefix, on: executor, reply: reply) }
  }

  func listFolders(on executor: any Executor, reply: @escaping Reply<[String]>) {
    whenConfirmed(on: executor, reply) { $0.listFolders(on: executor, reply: reply) }
  }

  private func whenConfirmed<Value: Sendable>(
    on executor: any Executor, _ reply: @escaping Reply<Value>,
    send: @escaping @Sendable (S3Client) -> Void
  ) {
    if isConfirmed.load(ordering: .relaxed) { return send(client) }
    client.get(marker, range: nil, on: executor) { [self] result in
      switch result {
      case .success:
        isConfirmed.store(true, ordering: .relaxed)
        send(client)
      case .failure(.missing):
        let reason = """
          the URL \(client.url) is not this store's bucket and prefix, because it lacks the object \
          \(marker); correct --tier-url and --tier-endpoint, or copy all of the store's objects \
          there, the marker last
          """
        reply(.failure(.failed(reason)))
      case .failure(let error): reply(.failure(error))
      }
    }
  }
}
