// Puts a condition before the requests to a bucket, and offers the requests as async functions.
import Engine
import NIOCore

final class GuardedBucket: ObjectStore {
  enum Access { case read, add, delete }
  /// Replies on any thread with whether the request may be sent.
  typealias Guard = @Sendable (Access, @escaping Reply<Void>) -> Void

  private let inner: any ObjectStore
  private let context: BucketContext
  private let admit: Guard

  init(_ inner: any ObjectStore, _ context: BucketContext, admit: @escaping Guard) {
    self.inner = inner
    self.context = context
    self.admit = admit
  }

  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    // A higher generation replaces an object for the original too.
    let replaces = (TierObject(name: name)?.generation ?? 0) > 0
    send(replaces ? .delete : .add, on: executor, reply) {
      $0.put(name, body, on: executor, reply: reply)
    }
  }

  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    send(.delete, on: executor, reply) { $0.delete(name, on: executor, reply: reply) }
  }

  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    send(.read, on: executor, reply) { $0.get(name, range: range, on: executor, reply: reply) }
  }

  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>) {
    send(.read, on: executor, reply) { $0.list(prefix, on: executor, reply: reply) }
  }

  func listOldVersions(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ObjectVersion]>
  ) {
    send(.read, on: executor, reply) { $0.listOldVersions(prefix, on: executor, reply: reply) }
  }

  func delete(_ version: ObjectVersion, on executor: any Executor, reply: @escaping Reply<Void>) {
    send(.delete, on: executor, reply) { $0.delete(version, on: executor, reply: reply) }
  }

  func send<Value: Sendable>(
    _ access: Access, on executor: any Executor, _ reply: @escaping Reply<Value>,
    request: @escaping @Sendable (any ObjectStore) -> Void
  ) {
    admit(access) { [inner] result in
      guard let error = result.failure else { return request(inner) }
      executor.execute { reply(.failure(error)) }
    }
  }

  // MARK: Async functions

  func write(_ text: String, to name: String) async throws(ObjectError) {
    try await call { put(name, ByteBuffer(string: text), on: context.executor, reply: $0) }
  }

  /// Returns nil if the object does not exist.
  func text(of name: String, range: Range<Int>? = nil) async throws(ObjectError) -> String? {
    let result: Result<ByteBuffer, ObjectError> = await context.wait {
      self.get(name, range: range, on: context.executor, reply: $0)
    }
    if case .failure(.missing) = result { return nil }
    return String(buffer: try result.get())
  }

  func delete(_ name: String) async throws(ObjectError) {
    try await call { delete(name, on: context.executor, reply: $0) }
  }

  func names(under prefix: String) async throws(ObjectError) -> [String] {
    let listed: [ListedObject] = try await call { list(prefix, on: context.executor, reply: $0) }
    return listed.map(\.name)
  }

  private func call<Value: Sendable>(_ start: (@escaping Reply<Value>) -> Void)
    async throws(ObjectError) -> Value
  {
    try await context.wait(start).get()
  }
}
