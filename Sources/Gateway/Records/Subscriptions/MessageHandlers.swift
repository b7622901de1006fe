// Handles the route that streams a subscription's messages as server-sent events.
import GatewayCore
import Wire

package enum MessageHandlers {
  static let parameters = ["consumer", "max_in_flight"]

  /// `GET /v1/subscriptions/{subscription}/messages`.
  package static func messages(_ request: Request) throws(Problem) {
    _ = try request.name()
    let query = try query(request)
    try checkAccept(request)
    if request.loop.messages.isDraining {
      return ReadHandlers.fail(request, isEvents: true, .stopping)
    }
    let subscription = try request.subscription()
    if request.isHead { return request.respondHead(200, ReadFormat.events.liveHeaders) }
    do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    MessageReader(request, subscription, query).start()
  }

  private static func query(_ request: Request) throws(Problem) -> MessageQuery {
    let parameters = try request.query(parameters)
    var query = MessageQuery()
    query.share = try parameters.integer("max_in_flight", in: SubscriptionLimits.maxInFlight)
    if let name = parameters["consumer"] {
      guard ConsumerName.isValid(name) else {
        throw Query.invalid("consumer", ConsumerName.rule)
      }
      query.consumer = name
    }
    return query
  }

  private static func checkAccept(_ request: Request) throws(Problem) {
    let accept = request.head.sharedHeaders.all("accept")
    guard ReadFormat.acceptsEvents(accept) else {
      throw Problem(
        .notAcceptable,
        "This endpoint returns only \(ReadFormat.eventStream). Use POST …:pull to receive JSON.",
        facts: [("offered", .text(ReadFormat.eventStream))])
    }
  }
}
