// Lets async code wait for an operation that replies through a callback.

/// Returns the value that `operation` replies with. The operation must reply exactly once, on any thread.
package nonisolated(nonsending) func awaitReply<Value: Sendable>(
  _ operation: (@escaping @Sendable (Value) -> Void) -> Void
) async -> Value {
  await withCheckedContinuation { continuation in operation { continuation.resume(returning: $0) } }
}
