// Protects the server from requests by untrusted web pages, and adds CORS headers for allowed origins.
import NIOCore
import Wire

/// A web page can make a browser send requests to any address, including loopback. Three rules prevent abuse:
/// - The Origin must be this server or a configured origin.
/// - Without authentication, the Host must be a loopback name or a configured one, which prevents DNS rebinding.
/// - Form content types are rejected, because browsers send them without a preflight request. A route that
///   changes nothing can opt out of this rule. So can an append whose URL names the real format, unless another
///   site may have caused it.
package struct BrowserRules: Sendable {
  private let origins: Set<String>
  private let patterns: [OriginPattern]
  private let anyOrigin: Bool
  private let hasCORS: Bool
  private let checksHost: Bool
  private let allowedHosts: [String]
  private let allowsAddresses: Bool

  package init(_ configuration: GatewayConfiguration) {
    let entries = configuration.allowedOrigins
    origins = Set(entries.filter { !$0.contains("*") }.map(Self.asBrowsersSend))
    patterns = entries.compactMap { try? OriginPattern($0) }
    anyOrigin = entries.contains("*")
    hasCORS = !entries.isEmpty
    (checksHost, allowsAddresses) = (configuration.checksHost, configuration.allowsAddressesAsHost)
    allowedHosts = configuration.allowedHosts.map { $0.lowercased() }
  }

  /// Browsers send an origin in lower case, and without the scheme's default port.
  private static func asBrowsersSend(_ origin: String) -> String {
    let origin = origin.lowercased()
    let port = origin.hasPrefix("https://") ? ":443" : origin.hasPrefix("http://") ? ":80" : ""
    return origin.hasSuffix(port) ? String(origin.dropLast(port.count)) : origin
  }

  /// - Parameter allowsAnyHost: Skips the Host check. Safe when clients must authenticate, which a web page cannot do
  ///   on their behalf.
  /// - Throws: `foreign_host`, `foreign_origin` or `unsupported_media_type`.
  package func admit(_ head: RequestHead, to route: Route? = nil, allowsAnyHost: Bool = false)
    throws(Problem)
  {
    if !allowsAnyHost { try checkHost(head) }
    for (name, value) in head.sharedHeaders.fields {
      if value.utf8.count == 1, value == FieldText.undecodable {
        // `fetch` encodes header values as Latin-1.
        let hint =
          name == "record-key" ? " Send the key in the URL instead, as ?key=Jos%C3%A9." : ""
        throw Problem.invalidHeader(name, "The value is not valid UTF-8.\(hint)")
      }
      switch name.utf8.count {
      case 6 where name == "origin": try checkOrigin(value, head)
      case 12 where name == "content-type": try checkType(value, head, route)
      default: break
      }
    }
  }

  /// A missing Host is allowed, because only HTTP/1.0 can omit it and browsers do not use that version.
  func isAllowedHost(_ head: RequestHead) -> Bool {
    if !checksHost || head.authority.isEmpty || Self.isLoopback(head.authority) { return true }
    let host = head.authority.prefix { $0 != ":" }.lowercased()
    let isAddress = host.hasPrefix("[") || host.utf8.allSatisfy { "0123456789.".utf8.contains($0) }
    return isAddress && allowsAddresses
      || allowedHosts.contains { $0.hasPrefix("*.") ? host.hasSuffix($0.dropFirst()) : host == $0 }
  }

  private func checkHost(_ head: RequestHead) throws(Problem) {
    guard isAllowedHost(head) else {
      throw Problem(
        .foreignHost,
        "The host \(head.authority) is not allowed. Without authentication, this server "
          + "accepts only localhost, 127.0.0.1, [::1] and the names in allowed-hosts. Create a "
          + "token (millrace tokens create) to allow any host name, or add this one there.",
        facts: [("host", .text(head.authority))])
    }
  }

  private func checkOrigin(_ origin: String, _ head: RequestHead) throws(Problem) {
    guard isSameOrigin(origin, head) || isAllowed(origin) else {
      throw Problem(
        .foreignOrigin,
        "Cross-origin requests from \(origin) are not allowed. The operator can allow this origin "
          + "with --cors-origins.",
        facts: [("origin", .text(origin))])
    }
  }

  private func checkType(
    _ contentType: String, _ head: RequestHead, _ route: Route?
  ) throws(Problem) {
    guard contentType != "application/json" else { return }
    let type = MediaType(contentType)
    let isRejected =
      type.isURLEncodedForm
      ? route?.traits.contains(.acceptsForm) != true : type.essence == "multipart/form-data"
    guard isRejected else { return }
    let isAppend = route?.traits.contains(.acceptsOpenBody) == true && head.method == "POST"
    if isAppend, type.isURLEncodedForm, AppendField.overridesContentType(head.query),
      !CrossSiteRule.mayBeForeign(head)
    {
      return
    }
    throw Problem(
      .unsupportedMediaType,
      "Form content types are not accepted; curl -d sends one by default. Use curl --json for "
        + "JSON, or --data-binary with Content-Type: application/x-ndjson for one JSON value per "
        + "line. For other data, send its own Content-Type, such as text/plain, which must match "
        + "the stream's if it has one. For a request without a body, use curl -X POST without -d."
        + (isAppend ? " If the sender cannot set the header, add format=ndjson to the URL." : ""),
      facts: [("content_type", .text(contentType)), ("hint", .text("curl --json"))])
  }

  /// Returns `headers` plus the CORS headers that let an allowed origin read the response.
  func withCORS(_ headers: Headers, for head: RequestHead) -> Headers {
    guard hasCORS else { return headers }
    var headers = headers
    headers.fields.append(("vary", "Origin"))
    guard let origin = head.sharedHeaders["origin"], isAllowed(origin) else { return headers }
    headers.fields.append(("access-control-allow-origin", origin))
    let isDurable = head.path.hasPrefix(DurablePath.prefix)
    headers.fields.append(
      (
        "access-control-expose-headers",
        isDurable ? Self.exposedDurableHeaders : Self.exposedHeaders
      ))
    // Credentials support pages behind a proxy that authenticates by cookie. They are never allowed for the wildcard
    // origin (Fetch §3.2.5).
    if isListed(origin) {
      headers.fields.append(("access-control-allow-credentials", "true"))
    }
    return headers
  }

  /// Keeps a browser from running stored HTML or SVG on this server's origin, which the console shares.
  package static let sandbox: [(name: String, value: String)] = [
    ("content-security-policy", "sandbox"), ("x-content-type-options", "nosniff"),
  ]

  /// Adds the headers for a response whose content type a client chose. Only allowed origins may embed it.
  func isolate(_ headers: inout Headers, for head: RequestHead) {
    let isShared = anyOrigin || hasCORS && head.sharedHeaders["origin"].map(isAllowed) == true
    headers.fields.reserveCapacity(headers.fields.count + Self.sandbox.count + 1)
    headers.fields.append(contentsOf: Self.sandbox)
    headers.fields.append(
      ("cross-origin-resource-policy", isShared ? "cross-origin" : "same-origin"))
  }

  /// Adds the response headers for a CORS preflight request from an allowed origin.
  func addPreflightHeaders(_ head: RequestHead, allow: String, into headers: inout Headers) {
    guard let origin = head.sharedHeaders["origin"], isAllowed(origin),
      head.sharedHeaders["access-control-request-method"] != nil
    else { return }
    headers.fields.append(("access-control-allow-methods", allow))
    headers.fields.append(
      ("access-control-allow-headers", Self.allowedHeaders(head.headers)))
    headers.fields.append(("access-control-max-age", "7200"))
    headers.fields.append(("vary", "Access-Control-Request-Headers"))
    // Chromium requires this header before a public page may call a private address.
    if head.sharedHeaders["access-control-request-private-network"] == "true" {
      headers.fields.append(("access-control-allow-private-network", "true"))
    }
  }

  static let exposedHeaders =
    "ETag, Location, Millrace-Cursor, Millrace-Up-To-Date, RateLimit, RateLimit-Policy, "
    + "Request-Id, Retry-After, Millrace-Skipped, Millrace-Skipped-Count, Millrace-Warnings, "
    + "Millrace-Closed, Millrace-View-State"

  private static let exposedDurableHeaders =
    "ETag, Location, Producer-Epoch, Producer-Expected-Seq, Producer-Received-Seq, Producer-Seq, "
    + "RateLimit, RateLimit-Policy, Request-Id, Retry-After, Stream-Closed, Stream-Cursor, "
    + "Stream-Expires-At, Stream-Next-Offset, Stream-SSE-Data-Encoding, Stream-TTL, "
    + "Stream-Up-To-Date"

  /// Returns the known headers plus all requested ones. Client libraries add many headers, and unknown ones are
  /// harmless.
  private static func allowedHeaders(_ headers: Headers) -> String {
    guard let requested = headers["access-control-request-headers"] else {
      return KnownHeaders.list
    }
    let names = requested.split(separator: ",").map { $0.trimmed().lowercased() }.filter { name in
      !name.isEmpty && name.utf8.allSatisfy(\.isHTTPToken)
    }
    return names.isEmpty
      ? KnownHeaders.list : KnownHeaders.list + ", " + names.joined(separator: ", ")
  }

  private func isAllowed(_ origin: String) -> Bool { anyOrigin || isListed(origin) }

  /// Whether an entry other than `*` allows the origin.
  private func isListed(_ origin: String) -> Bool {
    let origin = origin.lowercased()
    return origins.contains(origin) || patterns.contains { $0.matches(origin) }
  }

  private func isSameOrigin(_ origin: String, _ head: RequestHead) -> Bool {
    origin.lowercased() == (head.isTLS ? "https://" : "http://") + head.authority.lowercased()
  }

  /// Whether `authority` is `localhost`, an address in 127.0.0.0/8 or `[::1]`, with any port. Does not allocate,
  /// because it can run for every request.
  static func isLoopback(_ authority: String) -> Bool {
    var authority = authority
    return authority.withUTF8 { bytes in
      let isBracketed = bytes.first == UInt8(ascii: "[")
      let hostEnd =
        isBracketed
        ? bytes.firstIndex(of: UInt8(ascii: "]")).map { $0 + 1 } ?? bytes.count
        : bytes.firstIndex(of: UInt8(ascii: ":")) ?? bytes.count
      let port = bytes[hostEnd...]
      guard port.isEmpty || port.first == UInt8(ascii: ":"),
        port.dropFirst().allSatisfy({ $0 &- 48 < 10 })
      else { return false }
      let host = UnsafeBufferPointer(rebasing: bytes[..<hostEnd])
      if isBracketed { return equals(host, "[::1]") }
      return equals(host, "localhost") || isLoopbackAddress(host)
    }
  }

  /// Compares case-insensitively. `text` must be in lower case.
  private static func equals(_ host: UnsafeBufferPointer<UInt8>, _ text: String) -> Bool {
    host.elementsEqual(text.utf8) { ($0 &- 65 < 26 ? $0 | 32 : $0) == $1 }
  }

  /// Whether `host` is a dotted IPv4 address that starts with 127 and has no leading zeros.
  private static func isLoopbackAddress(_ host: UnsafeBufferPointer<UInt8>) -> Bool {
    var numbers = 0
    var number = 0
    var digits = 0
    for byte in host {
      if byte == UInt8(ascii: ".") {
        guard digits > 0, numbers > 0 || number == 127 else { return false }
        numbers += 1
        (number, digits) = (0, 0)
      } else {
        guard byte &- 48 < 10, digits == 0 || number > 0 else { return false }
        number = number * 10 + Int(byte) - 48
        digits += 1
        guard number <= 255 else { return false }
      }
    }
    return numbers == 3 && digits > 0
  }
}
