// Extracts the token from an `Authorization` header.
import Wire

enum AuthorizationHeader {
  /// Returns the bearer token (RFC 6750) or the password of Basic authentication (RFC 7617). The user name is ignored.
  ///
  /// Rejections always challenge with `Bearer`. After a `Basic` challenge, a browser would prompt for the token, cache
  /// it, and attach it to requests that other sites trigger.
  /// - Throws: `unauthenticated`
  static func token(in header: String) throws(Problem) -> String {
    let parts = header.split(separator: " ", maxSplits: 1)
    switch parts.count == 2 ? parts[0].lowercased() : "" {
    case "bearer": return parts[1].trimmed()
    case "basic":
      guard let credentials = Base64.decodeAnyVariant(parts[1].trimmed()),
        let colon = credentials.firstIndex(of: UInt8(ascii: ":")), colon + 1 < credentials.count
      else {
        throw Problem(
          unauthenticated:
            "Basic credentials must be USER:TOKEN in base64. Send the token as the password, with "
            + "any user name.")
      }
      return String(decoding: credentials[(colon + 1)...], as: UTF8.self)
    default:
      throw Problem(
        unauthenticated:
          "The Authorization header must have the form Bearer TOKEN, or use Basic authentication "
          + "with the token as the password.")
    }
  }
}
