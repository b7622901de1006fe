// Issues the links that open the console on one webhook.
import Wire

enum EndpointLinkHandler {
  private static let ttl = Duration.seconds(1)...Duration.seconds(86_400)

  /// `POST /v1/subscriptions/{subscription}/links {"ttl":"15m"}`. The node that authenticated the client serves it.
  static func issue(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try WebhookHandlers.webhook(request)
    let fields = try JSONFields(try request.jsonBody() ?? [:], known: ["ttl"])
    let (gateway, access) = (request.loop.gateway, request.access)
    let wanted = gateway.clock.now + (try fields.duration("ttl", in: ttl) ?? .seconds(900))
    guard let issuer = access.basis else {
      throw Problem(
        .forbidden,
        "A link cannot restrict a client while authentication is off. Create a token first.")
    }
    guard !access.isLink else {
      throw Problem(.forbidden, "A link cannot issue another link. Use a token.")
    }
    guard !ResourceName.isSystemStream(subscription.spec.stream) else {
      throw Problem(.forbidden, "A link cannot give access to the records of a system stream.")
    }
    let end = min(wanted, access.expiresAt ?? wanted)
    let link = try EndpointLink.issue(for: subscription, by: issuer, until: end, gateway)
    request.respond(
      [
        // Browsers do not send the fragment, so it stays out of the logs of proxies.
        "url": .string("/console/endpoint/\(subscription.name)#\(link)"), "token": .string(link),
        "expires_at": .time(end),
      ], status: 201, headers: Request.noStore)
  }
}
