// Collects one value from each of many objects that live on event loops, without flooding those loops.
import Synchronization

/// Calls `each` for a limited number of `items` at a time, and then `then`, on any thread, with the values in order.
/// - Parameter executor: Returns an executor on which the batch that starts with an item can be scheduled.
func gatherInBatches<Item: Sendable, Value: Sendable>(
  _ items: [Item], on executor: @escaping @Sendable (Item) -> any Executor,
  each: @escaping @Sendable (Item, _ reply: @escaping @Sendable (Value) -> Void) -> Void,
  then: @escaping @Sendable ([Value]) -> Void
) {
  let batchMax = 256
  let values = GatheredValues<Value>()
  @Sendable func gather(_ remaining: ArraySlice<Item>) {
    guard let first = remaining.first else { return then(values.all.withLock { $0 }) }
    // SwiftNIO runs all due tasks before it polls its sockets, so only a delayed task lets it poll.
    executor(first).schedule(after: .microseconds(10)) {
      let batch = remaining.prefix(batchMax)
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
