// Runs an asynchronous operation for many items, a limited number at a time.
import Synchronization

/// Calls `each` for `size` items at a time, and then `then`, on any thread, with the values in order.
/// - Parameter executor: Returns an executor on which the batch that starts with an item can be scheduled.
package func gatherInBatches<Item: Sendable, Value: Sendable>(
  _ items: [Item], of size: Int = 256, on executor: @escaping @Sendable (Item) -> any Executor,
  each: @escaping @Sendable (Item, _ reply: @escaping @Sendable (Value) -> Void) -> Void,
  then: @escaping @Sendable ([Value]) -> Void
) {
  let values = GatheredValues<Value>()
  @Sendable func gather(_ remaining: ArraySlice<Item>) {
    guard let first = remaining.first else { return then(values.all.withLock { $0 }) }
    // SwiftNIO runs all due tasks before it polls its sockets, so only a delayed task lets it poll.
    executor(first).schedule(after: .microseconds(10)) {
      let batch = remaining.prefix(size)
      let joined = JoinAll<Value>(batch.count) { found in
        values.all.withLock { $0 += found }
        gather(remaining.dropFirst(batch.count))
      }
      for (index, item) in batch.enumerated() { each(item) { joined.finish(index, $0) } }
    }
  }
  gather(items[...])
}

private final class GatheredValues<Value: Sendable>: Sendable {
  let all = Mutex<[Value]>([])
}

/// Runs `step` for `size` items at a time, and stops after a batch with an error. Steps must reply asynchronously,
/// on the caller's executor.
package func inBatches<Item, Failure: Error>(
  _ items: ArraySlice<Item>, of size: Int = 32, reply: @escaping (Result<Void, Failure>) -> Void,
  step: @escaping (Item, @escaping (Result<Void, Failure>) -> Void) -> Void
) {
  let batch = items.prefix(size)
  guard !batch.isEmpty else { return reply(.success(())) }
  var left = batch.count
  var failure: Failure?
  for item in batch {
    step(item) { result in
      failure = failure ?? result.failure
      left -= 1
      guard left == 0 else { return }
      if let failure { return reply(.failure(failure)) }
      inBatches(items.dropFirst(batch.count), of: size, reply: reply, step: step)
    }
  }
}
