// The interface to a bucket, which the S3 client and the simulator implement.
import NIOCore

/// Names are relative to the configured bucket and prefix. Any thread may call the methods. Each replies exactly once,
/// on `executor`, within a bounded time and after its own retries. A failed change may still take effect later.
package protocol ObjectStore: AnyObject, Sendable {
  typealias Reply<Value: Sendable> = @Sendable (Result<Value, ObjectError>) -> Void

  /// Stores the whole object or nothing.
  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>)

  /// Replies with exactly the bytes in `range`, or with the whole object if that is nil.
  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>)

  /// Deleting a missing object succeeds.
  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>)

  /// Replies with all objects whose names start with `prefix`, including every one whose `put` has succeeded.
  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>)

  /// Replies with the versions that a bucket with versioning keeps under `prefix`, except the current objects. Deleting
  /// them in this order never brings an object back.
  func listOldVersions(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ObjectVersion]>)

  /// Deleting a missing version succeeds.
  func delete(_ version: ObjectVersion, on executor: any Executor, reply: @escaping Reply<Void>)
}

package struct ObjectVersion: Sendable {
  package var name: String
  package var id: String

  package init(name: String, id: String) { (self.name, self.id) = (name, id) }
}

package struct ListedObject: Sendable, Equatable {
  package var name: String
  package var bytes: Int

  package init(name: String, bytes: Int) {
    self.name = name
    self.bytes = bytes
  }
}

package enum ObjectError: Error, Sendable, Equatable, CustomStringConvertible {
  /// The bucket exists, but has no object with this name.
  case missing(String)
  /// The message names the cause and never contains credentials.
  case failed(String)

  package var description: String {
    switch self {
    case .missing(let name): "the object \(name) is missing from the bucket"
    case .failed(let reason): reason
    }
  }
}
