// Finds the subscription, connector or query runtime that a request uses. Handlers with a hot path call these too.
import GatewayCore
import Wire

extension Request {
  /// Returns the subscription named by the first path parameter.
  package func subscription() throws(Problem) -> Subscription {
    let name = try name()
    guard let subscription = engine.subscription(named: name) else {
      throw Problem(missing: .subscription, name)
    }
    // Every use of a subscription to a system stream requires a scope that names that stream.
    let stream = subscription.spec.stream
    let isCustomer = isCustomer(of: subscription)
    guard !isCustomer || subscription.spec.webhook != nil else {
      throw Problem(.forbidden, "The scope webhooks:operate applies only to webhooks.")
    }
    if ResourceName.isSystemStream(stream) || usesStreams && !isCustomer {
      try require(.readStreams, on: stream)
    }
    return subscription
  }

  /// Returns the connector named by the first path parameter.
  package func connector() throws(Problem) -> Connector {
    let name = try name()
    guard let connector = engine.connector(named: name) else {
      throw Problem(missing: .connector, name)
    }
    if usesStreams { try requireStreams(of: connector) }
    return connector
  }

  /// - Throws: `forbidden` unless the client may write the streams of a source, or read those of a sink.
  package func requireStreams(of connector: Connector) throws(Problem) {
    for stream in connector.streamReferences {
      try require(stream.access == .write ? .appendToStreams : .readStreams, on: stream.name)
    }
  }
}

extension Problem {
  package init(_ error: SubscriptionError) {
    switch error {
    case .notFound:
      self.init(.subscriptionNotFound, "The subscription was deleted.")
    case .streamReplaced:
      self.init(
        .streamReplaced,
        "The subscription's stream was deleted. A new stream with the same name is a different "
          + "stream, so delete and recreate the subscription."
      )
    case .stopping:
      self.init(.stopping, "The server is shutting down. The request was not applied.")
    case .busy(let reason):
      self.init(.overloaded, reason)
    case .tooManyConsumers(let max):
      self.init(
        .tooManyConsumers, "The subscription has reached its limit of \(max) concurrent consumers.",
        facts: Self.limit("consumers_max", max))
    case .wrongDelivery:
      self.init(
        .wrongDelivery,
        "This request requires a subscription with the delivery type pull."
      )
    case .fenced:
      self.init(
        .ownerMoved, "The subscription has moved to another node. The request was not applied.")
    case .diskFull:
      self.init(.diskFull, "No space is left in the data directory. The request was not applied.")
    case .storage(let reason, let applied):
      self.init(.storageFailed, reason, applied: applied)
    case .bucket(let reason): self.init(LogError.bucket(reason))
    case .badPlace(let shard, let tail):
      guard let tail else {
        self.init(
          .shardNotFound, "The stream has no shard \(shard).",
          facts: [("shard", .text(String(shard)))])
        return
      }
      self.init(
        .beyondTail, "The offset is beyond the tail of shard \(shard), which is \(tail).",
        facts: [("shard", .text(String(shard))), ("tail", .long(tail.rawValue))])
    }
  }
}
