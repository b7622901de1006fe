// A short-lived bearer credential with which a customer operates one webhook.
import Wire

/// The text is the prefix, an `AccessSeal` of the issuer's token, and the subscription that the seal is valid for.
package enum EndpointLink {
  static let prefix = "mrlink_"

  /// Whether `scopes` allow everything that a link to the subscription would.
  private static func cover(_ name: String, on stream: String, _ scopes: Scopes) -> Bool {
    scopes.allow(.operateWebhooks, on: name)
      || scopes.allow(.manageSubscriptions, on: name) && scopes.allow(.readStreams, on: stream)
  }

  private static func scopes(for name: String) -> Scopes {
    Scopes("webhooks:operate:\(name)") ?? .nothing
  }

  /// The caller must have checked that `issuer` may operate the webhook.
  package static func issue(
    for subscription: Subscription, by issuer: (token: Token, key: TokenKey), until end: Timestamp,
    _ gateway: Gateway
  ) throws(Problem) -> String {
    let (token, key) = try gateway.sealed(issuer.token, issuer.key, scopes(for: subscription.name))
    let target = "/\(subscription.incarnation)/\(subscription.spec.stream)/\(subscription.name)"
    let seal = AccessSeal(.endpointLink, until: end, node: "", token: token)
    return prefix + seal.text(key.sealing, for: target) + target
  }

  /// Returns nil if the link is forged, its issuer has lost its rights, or its subscription was replaced.
  static func verify(_ text: String, _ gateway: Gateway)
    -> (token: Token, key: TokenKey, scopes: Scopes, end: Timestamp)?
  {
    let parts = text.dropFirst(prefix.count).split(separator: "/").map(String.init)
    guard parts.count == 4,
      let (seal, token, key) = gateway.basis(
        of: parts[0], .endpointLink, for: "/" + parts[1...].joined(separator: "/")),
      cover(parts[3], on: parts[2], token.spec.scopes),
      // This node may not have learned of a new subscription yet.
      gateway.engine.subscription(named: parts[3]).map({ "\($0.incarnation)" == parts[1] }) ?? true
    else { return nil }
    return (token, key, scopes(for: parts[3]), seal.expiresAt)
  }
}
