// Chains requests to the logs from objects that are confined to one executor.
import StorageCore

/// The same as `ReplicatedLogs.Reply`, which Swift lets only conforming types name.
package typealias LogCompletion<Value> = @Sendable (Result<Value, ReplicatedLogError>) -> Void
/// A callback that stays on its executor.
typealias LogCallback<Value> = (Result<Value, ReplicatedLogError>) -> Void

/// Returns a callback that passes a value to `next`, and an error to `reply`.
func onValue<Value, Final>(
  else reply: @escaping LogCallback<Final>, _ next: @escaping (Value) -> Void
)
  -> LogCallback<Value>
{
  { result in
    switch result {
    case .success(let value): next(value)
    case .failure(let error): reply(.failure(error))
    }
  }
}

extension Result {
  var error: Failure? { if case .failure(let error) = self { error } else { nil } }
}

extension Executor {
  /// Makes `callback` usable as the reply to a request that replies on this executor.
  func bind<Value>(_ callback: @escaping LogCallback<Value>) -> LogCompletion<Value> {
    let callback = Confined(callback, to: self)
    return { callback.value($0) }
  }

  func bind<Value, Final>(
    else reply: @escaping LogCallback<Final>, _ next: @escaping (Value) -> Void
  ) -> LogCompletion<Value> {
    bind(onValue(else: reply, next))
  }

  /// Calls `callback` after the current job.
  func deliver<Value: Sendable>(
    _ result: Result<Value, ReplicatedLogError>, to callback: @escaping LogCallback<Value>
  ) {
    let reply = bind(callback)
    execute { reply(result) }
  }
}

/// Runs `step` for `size` items at a time, and stops after a batch with an error. Steps must reply asynchronously.
func inBatches<Item>(
  _ items: ArraySlice<Item>, of size: Int = 32, reply: @escaping LogCallback<Void>,
  step: @escaping (Item, @escaping LogCallback<Void>) -> Void
) {
  let batch = items.prefix(size)
  guard !batch.isEmpty else { return reply(.success(())) }
  var left = batch.count
  var failure: ReplicatedLogError?
  for item in batch {
    step(item) { result in
      failure = failure ?? result.error
      left -= 1
      guard left == 0 else { return }
      if let failure { return reply(.failure(failure)) }
      inBatches(items.dropFirst(batch.count), of: size, reply: reply, step: step)
    }
  }
}
