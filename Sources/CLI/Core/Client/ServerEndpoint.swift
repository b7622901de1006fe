// The address and credentials of a server, and the environment variables that supply them.
import ArgumentParser
import Glibc
import Wire

/// The process's environment variables. An empty variable counts as unset.
package enum EnvironmentVariables {
  package static subscript(name: String) -> String? {
    guard let value = getenv(name), value.pointee != 0 else { return nil }
    return String(cString: value)
  }
}

/// A server's URL and the credentials for it.
package struct ServerEndpoint: Sendable {
  package static let defaultURL = "http://localhost:8420"

  /// Has no trailing slash.
  package var url = defaultURL
  package var token: String?
  /// The path of the CA certificates (PEM) to trust.
  package var caFile: String?
  /// The paths of the client certificate and its key (PEM).
  package var certificate: String?
  package var key: String?
  /// Whether proxy variables apply, unless the server is local.
  package var usesProxy = true
  /// Whether requests ask for compressed responses.
  package var asksForCompression = true

  package init(
    url: String = defaultURL, token: String? = nil, caFile: String? = nil,
    certificate: String? = nil, key: String? = nil, usesProxy: Bool = true,
    asksForCompression: Bool = true
  ) {
    self.url = url
    self.token = token
    self.caFile = caFile
    self.certificate = certificate
    self.key = key
    self.usesProxy = usesProxy
    self.asksForCompression = asksForCompression
  }

  /// The host name or address, without the port or IPv6 brackets.
  var host: String {
    let rest = url.split(separator: "/", maxSplits: 2, omittingEmptySubsequences: false)
    guard rest.count > 2 else { return "" }
    let authority = rest[2].prefix { $0 != "/" }
    if authority.first == "[" { return String(authority.dropFirst().prefix { $0 != "]" }) }
    return String(authority.prefix { $0 != ":" })
  }

  /// Whether the server is on this machine, in which case no proxy is used.
  var isLocal: Bool { ["localhost", "::1"].contains(host) || host.hasPrefix("127.") }

  /// Validates and normalizes a URL. The scheme defaults to `http`.
  package static func checked(url text: String, from source: String) throws(CommandError) -> String
  {
    var url = text
    if !url.contains("://") { url = "http://" + url }
    while url.last == "/" { url.removeLast() }
    let scheme = url.lowercased().prefix { $0 != ":" }
    let rest = url.dropFirst(scheme.count + 3)
    let authority = rest.prefix { $0 != "/" }
    guard ["http", "https"].contains(scheme), !authority.isEmpty, !authority.contains("@"),
      url.utf8.allSatisfy({ $0 > 0x20 && $0 != 0x7f }), !url.contains("?"), !url.contains("#")
    else {
      throw CommandError(
        "\(source): invalid server URL",
        hint:
          "Use a URL such as \(defaultURL) or https://streams.example.com.",
        code: ExitCodes.usage)
    }
    return scheme + String(url.dropFirst(scheme.count))
  }

  /// Checks that a token is a valid header value. The error does not contain the token.
  package static func checked(token text: String, from source: String) throws(CommandError)
    -> String
  {
    var token = text[...]
    while let last = token.last, last.isWhitespace { token.removeLast() }
    guard !token.isEmpty, token.utf8.allSatisfy({ $0 > 0x20 && $0 < 0x7f }) else {
      throw CommandError(
        "\(source): a token must be one non-empty line of printable ASCII characters without "
          + "spaces",
        code: ExitCodes.usage)
    }
    return String(token)
  }
}
