// The Engine's API for looking up subscriptions and resolving their start positions.
import Wire

extension Engine {
  /// Returns the current subscription with this name. The call is cheap and safe on any thread.
  package func subscription(named name: String) -> Subscription? {
    catalog.subscriptions.entry(named: name)
  }

  /// Returns up to `limit` subscriptions, in name order, whose names start with `prefix` and sort after `after`.
  package func subscriptions(prefix: String, after: String?, limit: Int) -> [Subscription] {
    catalog.subscriptions.entries(prefix: prefix, after: after, limit: limit)
  }

  /// Lists only the subscriptions that use `stream` as their source or dead-letter stream.
  package func subscriptions(
    using stream: String, prefix: String, after: String?, limit: Int
  ) -> [Subscription] {
    catalog.ledger.users(of: stream, .subscription, prefix: prefix, after: after, limit: limit)
      .compactMap { catalog.subscriptions.entry(named: $0) }
  }

  /// Returns the subscription's source stream, or nil if it was deleted, even if a new stream has the same name.
  package func source(of subscription: Subscription) -> Stream? { catalog.source(of: subscription) }

  package func findOffsets(
    of start: SubscriptionStart, in stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable (Result<[Offset], CatalogError>) -> Void
  ) {
    refresh(stream.shards, on: executor) { [self] error in
      if let error { return reply(.failure(.failed("\(error)", applied: .no))) }
      switch start {
      case .earliest: reply(.success(stream.shards.map(\.earliest)))
      case .tail: reply(.success(stream.shards.map(\.tail)))
      case .time(let time):
        find(time, in: stream.shards, on: executor) { found in
          reply(
            Result { () throws(LogError) in
              try found.map { offset throws(LogError) in try offset.get() }
            }
            .mapError { error in
              error == .gone
                ? .noStream(stream.name, field: "stream") : .failed("\(error)", applied: .no)
            })
        }
      }
    }
  }
}
