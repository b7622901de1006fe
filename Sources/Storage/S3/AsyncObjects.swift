// Offers the operations of an `ObjectStore` as async functions, for startup and the offline commands.
import NIOCore
import StorageCore

/// Started on first use.
private let replies = ThreadExecutor(name: "s3-replies")

extension ObjectStore {
  package func put(_ name: String, _ body: ByteBuffer) async throws(ObjectError) {
    try await result { put(name, body, on: replies, reply: $0) }
  }

  package func get(_ name: String, range: Range<Int>? = nil) async throws(ObjectError) -> ByteBuffer
  {
    try await result { get(name, range: range, on: replies, reply: $0) }
  }

  package func delete(_ name: String) async throws(ObjectError) {
    try await result { delete(name, on: replies, reply: $0) }
  }

  package func list(_ prefix: String) async throws(ObjectError) -> [ListedObject] {
    try await result { list(prefix, on: replies, reply: $0) }
  }

  private func result<Value: Sendable>(of start: (@escaping Reply<Value>) -> Void)
    async throws(ObjectError) -> Value
  {
    let result: Result<Value, ObjectError> = await withCheckedContinuation { continuation in
      start { continuation.resume(returning: $0) }
    }
    return try result.get()
  }
}
