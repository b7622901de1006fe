// Keeps a clone of a store from changing the objects of its original.
import Engine
import NIOCore

/// A change waits until `ClaimKeeper` allows or rejects it. Reads always pass.
final class ClaimedBucket: ObjectStore {
  let claim: ClaimKeeper
  private let inner: MarkedBucket

  init(_ inner: MarkedBucket, _ claim: ClaimKeeper) {
    self.inner = inner
    self.claim = claim
  }

  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    // A higher generation replaces an object for the original too.
    let replaces = (TierObject(name: name)?.generation ?? 0) > 0
    whenAllowed(toDelete: replaces, on: executor, reply) {
      self.inner.put(name, body, on: executor, reply: reply)
    }
  }

  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    whenAllowed(toDelete: true, on: executor, reply) {
      self.inner.delete(name, on: executor, reply: reply)
    }
  }

  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    inner.get(name, range: range, on: executor, reply: reply)
  }

  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>) {
    inner.list(prefix, on: executor, reply: reply)
  }

  private func whenAllowed(
    toDelete: Bool, on executor: any Executor, _ reply: @escaping Reply<Void>,
    send: @escaping @Sendable () -> Void
  ) {
    switch claim.permission(toDelete: toDelete) {
    case .success: send()
    case .failure(let error): executor.execute { reply(.failure(error)) }
    case nil:
      executor.schedule(after: .milliseconds(50)) {
        self.whenAllowed(toDelete: toDelete, on: executor, reply, send: send)
      }
    }
  }
}
