// Handles the routes that show a subscription's status, and that pause and resume it.
import Engine
import NIOCore
import Wire

enum SubscriptionStateHandlers {
  /// `POST /v1/subscriptions/{subscription}:pause`.
  static func pause(_ request: Request) throws(Problem) { try set(.paused, request) }

  /// `POST /v1/subscriptions/{subscription}:resume`.
  static func resume(_ request: Request) throws(Problem) { try set(.active, request) }

  private static func set(
    _ state: SubscriptionSpec.State, _ request: Request
  ) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    try request.requireNoFields()
    let confined = request.confined
    request.engine.setState(of: subscription, to: state, on: request.executor) {
      switch $0 {
      case .success(let changed): SubscriptionHandlers.show(changed, confined.value)
      case .failure(let error): confined.value.fail(Problem(error, of: .subscription))
      }
    }
  }

  /// `GET /v1/subscriptions/{subscription}`: returns the settings and the status. Never responds with 304, because the
  /// ETag does not cover the status.
  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    guard request.engine.source(of: subscription) != nil else {
      return show(subscription, nil, request)
    }
    let confined = request.confined
    request.engine.status(of: subscription, on: request.executor) { result in
      switch result {
      case .success(let status): show(subscription, status, confined.value)
      case .failure(.streamReplaced): show(subscription, nil, confined.value)
      case .failure(let error): confined.value.fail(Problem(error))
      }
    }
  }

  private static func show(
    _ subscription: Subscription, _ status: SubscriptionStatus?, _ request: Request
  ) {
    WebhookHandlers.withStatus(of: subscription, request) { request, webhook in
      var members = JSONObject()
      if let status { members["status"] = SubscriptionStatusDocument.value(status) }
      if let webhook { members["webhook"] = webhook.document }
      SubscriptionHandlers.show(subscription, request, extraMembers: members)
    }
  }
}
