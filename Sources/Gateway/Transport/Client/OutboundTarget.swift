// Parses URLs with libcurl's own parser, so that validation and connection agree on what a URL means.
import CCurl
import Wire

/// Why a URL is unusable. The message quotes at most the URL's host or scheme.
package struct OutboundURLError: Error, Sendable, Equatable, CustomStringConvertible {
  package var reason: String

  package init(reason: String) { self.reason = reason }
  package var description: String { reason }
}

/// An http or https URL with a host and without credentials.
package struct OutboundTarget: Sendable, Hashable {
  /// The normalized URL. IPv4 forms such as 127.1 and 0x7f000001 become dotted quads.
  package let url: String
  /// The scheme, host and port. Requests to one origin share connections.
  package let origin: String
  /// The host without brackets or zone.
  package let host: String
  package let isTLS: Bool

  package static let bytesMax = 2048

  /// - Throws: an error that explains why the URL is invalid.
  package init(url text: String) throws(OutboundURLError) {
    try self.init(url: text, bytesMax: Self.bytesMax)
  }

  package init(url text: String, bytesMax: Int) throws(OutboundURLError) {
    guard text.utf8.count <= bytesMax else {
      throw OutboundURLError(reason: "the URL is longer than \(bytesMax) bytes")
    }
    guard text.utf8.allSatisfy({ $0 > 32 && $0 < 127 }) else {
      throw OutboundURLError(
        reason:
          "the URL contains a space or a non-ASCII character; use Punycode (xn--…) in the host "
          + "name and percent-encoding (%XX) elsewhere")
    }
    let parsed = ParsedURL()
    let result = parsed.set(text)
    if result == CURLUE_USER_NOT_ALLOWED {
      throw OutboundURLError(
        reason:
          "the URL contains a user name or password; send credentials in a header instead, such as "
          + "{\"Authorization\": …}")
    }
    guard result == CURLUE_OK else {
      throw OutboundURLError(reason: "the value must be an http or https URL with a host")
    }
    guard let scheme = parsed.part(CURLUPART_SCHEME), scheme == "http" || scheme == "https" else {
      throw OutboundURLError(reason: "the URL scheme must be http or https")
    }
    // libcurl accepts up to three slashes, where other parsers see a path without a host.
    guard text.dropFirst(scheme.count).hasPrefix("://"),
      !text.dropFirst(scheme.count + 3).hasPrefix("/")
    else { throw OutboundURLError(reason: "the URL has no host") }
    guard parsed.part(CURLUPART_FRAGMENT) == nil, !text.contains("#") else {
      throw OutboundURLError(reason: "the URL must not have a fragment (#…)")
    }
    guard let host = parsed.part(CURLUPART_HOST), !host.isEmpty,
      let port = parsed.part(CURLUPART_PORT, CURLU_DEFAULT_PORT),
      let url = parsed.part(CURLUPART_URL)
    else { throw OutboundURLError(reason: "the URL has no host") }
    self.url = url
    isTLS = scheme == "https"
    origin = "\(scheme)://\(host.lowercased()):\(port)"
    var bare = host
    if bare.hasPrefix("["), bare.hasSuffix("]") { bare = String(bare.dropFirst().dropLast()) }
    if let zone = bare.firstIndex(of: "%") { bare = String(bare[..<zone]) }
    self.host = bare
  }
}

extension EgressPolicy {
  /// Rejects a URL that can never be used: an invalid one, a blocked IP address, or a blocked localhost name. Other
  /// names are checked on each connection.
  package func check(url: String) throws(OutboundURLError) {
    let target = try OutboundTarget(url: url)
    if let address = IPAddress(target.host) {
      guard let kind = refusal(of: address) else { return }
      throw OutboundURLError(reason: EgressPolicy.message(for: address, kind))
    }
    // libcurl resolves these names to loopback without DNS (RFC 6761 §6.3).
    var name = target.host.lowercased()
    if name.hasSuffix(".") { name.removeLast() }
    guard name == "localhost" || name.hasSuffix(".localhost") else { return }
    let loopback = [IPAddress(ipv4: 0x7F00_0001), IPAddress(high: 0, low: 1)]
    guard loopback.allSatisfy({ refusal(of: $0) != nil }) else { return }
    throw OutboundURLError(
      reason: "\(target.host) refers to the local machine and is blocked; \(Self.allowHint)")
  }
}

/// Owns a `CURLU`.
private final class ParsedURL {
  private let handle: OpaquePointer

  init() {
    guard let handle = curl_url() else { preconditionFailure("no memory for a URL") }
    self.handle = handle
  }

  deinit { curl_url_cleanup(handle) }

  func set(_ text: String) -> CURLUcode {
    curl_url_set(handle, CURLUPART_URL, text, UInt32(CURLU_DISALLOW_USER))
  }

  func part(_ part: CURLUPart, _ flags: Int32 = 0) -> String? {
    var text: UnsafeMutablePointer<CChar>?
    guard curl_url_get(handle, part, &text, UInt32(flags)) == CURLUE_OK, let text else {
      return nil
    }
    defer { curl_free(text) }
    return String(cString: text)
  }
}
