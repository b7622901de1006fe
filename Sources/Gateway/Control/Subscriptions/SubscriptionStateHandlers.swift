// Handles the routes that show a subscription's status, and that pause and resume it.
import NIOCore
import Wire

enum SubscriptionStateHandlers {
  /// `POST /v1/subscriptions/{subscription}:pause`.
  nonisolated(nonsending) static func pause(_ request: Request) async throws(Problem) {
    try await set(.paused, request)
  }

  /// `POST /v1/subscriptions/{subscription}:resume`.
  nonisolated(nonsending) static func resume(_ request: Request) async throws(Problem) {
    try await set(.active, request)
  }

  nonisolated(nonsending) private static func set(
    _ state: SubscriptionSpec.State, _ request: Request
  ) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    try request.requireNoFields()
    guard subscription.spec.state != .paused || !request.isCustomer(of: subscription) else {
      throw Problem(
        .forbidden, "The operator has paused this webhook. Ask the operator to resume it.")
    }
    let changed = try await request.change(.subscription) {
      request.engine.setState(
        of: subscription, to: state, by: request.access.holder, on: request.executor, reply: $0)
    }
    // After a change of the state, the runner releases the records by itself.
    if state == .active, subscription.spec.state == .active, changed.spec.webhook != nil {
      _ = try await RetryHandlers.release(changed, only: nil, request)
    }
    SubscriptionHandlers.show(changed, request)
  }

  /// `GET /v1/subscriptions/{subscription}`: returns the settings and the status. Never responds with 304, because the
  /// ETag does not cover the status.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    var members = JSONObject()
    if request.engine.source(of: subscription) != nil {
      let result = await request.wait {
        request.engine.status(of: subscription, on: request.executor, reply: $0)
      }
      switch result {
      case .success(var status):
        if !subscription.mayBeQuoted(to: request.access.scopes) { status.filterWarnings = [] }
        members["status"] = SubscriptionStatusDocument.value(status)
      case .failure(.streamReplaced): break
      case .failure(let error): throw Problem(error)
      }
    }
    if subscription.spec.webhook != nil {
      let webhook: WebhookStatus? = await request.wait { reply in
        request.loop.gateway.withRunner(of: subscription) { reply($0?.status) }
      }
      if let webhook { members["webhook"] = webhook.document }
    }
    SubscriptionHandlers.show(subscription, request, extraMembers: members)
  }
}
