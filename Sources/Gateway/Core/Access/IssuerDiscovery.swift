// Finds an issuer's key set through OpenID Connect Discovery 1.0.
import Wire

package struct IssuerDiscovery: Sendable {
  private let issuer: String
  /// The URL of the issuer's discovery document.
  let target: OutboundTarget

  /// - Throws: If `issuer` is not a URL that keys may be fetched from.
  package init(issuer: String) throws(OutboundURLError) {
    guard !issuer.contains("?") else {
      throw OutboundURLError(reason: "the URL must not have a query string")
    }
    self.issuer = issuer
    let base = issuer.hasSuffix("/") ? String(issuer.dropLast()) : issuer
    target = try KeyFetcher.target(url: base + "/.well-known/openid-configuration")
  }

  /// Returns the key set URL in a discovery document.
  /// - Throws: If the document is for another issuer (§4.3), or if the URL is missing or less secure than the issuer's.
  func keySet(in document: JSONValue) throws(SignatureKeyFault) -> OutboundTarget {
    guard document["issuer"]?.asString == issuer else {
      let found = (document["issuer"] ?? .null).text().prefix(256)
      throw SignatureKeyFault(
        reason: "the discovery document is for the issuer \(found), not for \"\(issuer)\"")
    }
    guard let url = document["jwks_uri"]?.asString else {
      throw SignatureKeyFault(reason: "the discovery document has no jwks_uri")
    }
    let keySet: OutboundTarget
    do throws(OutboundURLError) {
      keySet = try KeyFetcher.target(url: url)
    } catch {
      throw SignatureKeyFault(reason: "the discovery document's jwks_uri is invalid: \(error)")
    }
    guard keySet.isTLS || !target.isTLS else {
      throw SignatureKeyFault(reason: "the discovery document's jwks_uri must use https")
    }
    return keySet
  }
}
