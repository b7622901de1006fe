// Shares one listing of the dedicated copies among the shards that a node creates.
import StorageCore
import Synchronization
import Wire

/// Thread-safe. NATS can only list all logs, so a listing for each new shard would take quadratic time.
final class CopyListing: Sendable {
  typealias Copies = [ShardID: ShardLogID]

  /// A newer copy matters only if both registries were lost within this time of its creation.
  private static let ageMax = Duration.seconds(5)

  private struct State {
    var latest: (copies: Copies, time: Duration)?
    /// Not empty while a listing is in progress.
    var waiting: [LogCompletion<Copies>] = []
  }

  private let state = Mutex(State())

  /// Replies on the context's executor, never within the call.
  func copies(_ context: LogContext, reply: @escaping LogCallback<Copies>) {
    let (executor, confined) = (context.executor, context.executor.confine(reply))
    let deliver: LogCompletion<Copies> = { result in executor.execute { confined(result) } }
    if let latest = state.withLock({ $0.latest }),
      context.time.monotonic - latest.time < Self.ageMax
    {
      return deliver(.success(latest.copies))
    }
    let isFirst = state.withLock { state in
      state.waiting.append(deliver)
      return state.waiting.count == 1
    }
    guard isFirst else { return }
    context.logs.names(prefix: ShardLogNames.prefix, on: executor) { [self] listed in
      let result = listed.map { names in
        let logs = names.compactMap { ShardLogID($0) }.filter { $0.number > 0 }
        return Copies(logs.map { ($0.shard, $0) }) { first, _ in first }
      }
      let waiting = state.withLock { state in
        if case .success(let copies) = result { state.latest = (copies, context.time.monotonic) }
        return exchange(&state.waiting, with: [])
      }
      for reply in waiting { reply(result) }
    }
  }
}
