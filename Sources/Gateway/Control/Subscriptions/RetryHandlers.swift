// Handles the routes that list the records that wait for a retry, and that retry them now.
import Engine
import Wire

enum RetryHandlers {
  /// `GET /v1/subscriptions/{subscription}/retries`.
  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    let (subscription, page) = try DeliveryListHandlers.parts(request, tokenParts: 2)
    let list = try await request.call {
      request.engine.waitingRetries(
        of: subscription, after: page.after, limit: page.size, on: request.executor, reply: $0)
    }
    let heldUntil: Timestamp? = await request.wait { reply in
      request.loop.gateway.withRunner(of: subscription) { reply($0?.status.heldUntil) }
    }
    request.respond(page, list.items, next: list.next) { retry in
      let next = max(retry.nextAttemptAt, heldUntil ?? retry.nextAttemptAt)
      return [
        "shard": .int(retry.shard), "offset": "\(retry.offset)",
        "deliveries": .int(retry.deliveries),
        "next_attempt": subscription.spec.state == .active ? .time(next) : .null,
      ]
    }
  }

  /// `POST /v1/subscriptions/{subscription}:retry {"shard":0,"offset":"120"}`. Without a body, it retries all records.
  nonisolated(nonsending) static func retry(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let fields = try JSONFields(try request.jsonBody() ?? [:], known: ["shard", "offset"])
    let count = try await release(subscription, only: try position(in: fields), request)
    request.respond(["released": .int(count), "state": "\(subscription.spec.state.name)"])
  }

  private static func position(in fields: JSONFields) throws(Problem) -> RecordPosition? {
    let shard = try fields.integer("shard", in: 0...Int(UInt16.max))
    let text = try fields.text("offset")
    if shard == nil, text == nil { return nil }
    guard let shard, let text else {
      throw Problem(
        .missingField, "To retry one record, provide both \"shard\" and \"offset\".",
        facts: [("pointer", .text(shard == nil ? "/shard" : "/offset"))])
    }
    guard let offset = UInt64(decimal: text) else {
      throw JSONFields.badValue(
        "/offset", "an offset must be an integer in a string, such as \"120\".")
    }
    return RecordPosition(shard: shard, offset: Offset(offset))
  }

  /// Returns the number of records that were waiting.
  nonisolated(nonsending) static func release(
    _ subscription: Subscription, only position: RecordPosition?, _ request: Request
  ) async throws(Problem) -> Int {
    let (engine, executor) = (request.engine, request.executor)
    return try await request.call {
      (reply: @escaping Request.Reply<Result<Int, SubscriptionError>>) in
      request.loop.gateway.withRunner(of: subscription) { runner in
        if let runner { return runner.retryNow(only: position, reply: reply) }
        engine.retryNow(subscription, only: position, on: executor) { reply($0.map(\.count)) }
      }
    }
  }
}
