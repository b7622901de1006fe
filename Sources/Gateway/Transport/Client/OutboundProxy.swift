// The HTTP proxy for outbound requests, and the progress of one request through it.
import Wire

/// An HTTP proxy that supports `CONNECT`. The operator chooses it, so the egress policy does not apply to its address.
package struct OutboundProxy: Sendable, Equatable {
  /// The scheme, host and port.
  let origin: String
  /// `USER:PASSWORD`, percent-encoded.
  let credentials: String?

  /// Parses `http://[USER:PASSWORD@]HOST:PORT`.
  package init?(_ text: String) {
    let scheme = "http://"
    guard text.hasPrefix(scheme), text.utf8.allSatisfy({ $0 > 32 && $0 < 127 }) else { return nil }
    var authority = text.dropFirst(scheme.count)
    if authority.hasSuffix("/") { authority.removeLast() }
    let at = authority.lastIndex(of: "@")
    credentials = at.map { String(authority[..<$0]) }
    if let at { authority = authority[at...].dropFirst() }
    guard !authority.contains(where: "/?".contains),
      let target = try? OutboundTarget(url: scheme + authority)
    else { return nil }
    origin = target.origin
  }

  /// The URL without its credentials.
  package var redacted: String {
    credentials == nil ? origin : "http://****@" + origin.dropFirst("http://".count)
  }

  /// How long a webhook waits after the proxy itself has failed.
  static let outagePause = Duration.seconds(2)
}

/// A proxied request makes two passes through libcurl. The first resolves the host and collects its allowed addresses
/// without opening a socket. The second asks the proxy for a tunnel to one of them, so the proxy never resolves a name.
struct ProxyRoute {
  /// The address of the current tunnel, or nil during the first pass.
  private(set) var address: IPAddress?
  /// The time that earlier passes took.
  private(set) var elapsed = Duration.zero
  private var candidates: [IPAddress] = []

  private static let candidatesMax = 8

  mutating func add(_ candidate: IPAddress) {
    guard !candidates.contains(candidate),
      candidates.count(where: { $0.isIPv6 == candidate.isIPv6 }) < Self.candidatesMax
    else { return }
    candidates.append(candidate)
  }

  /// Moves to the next address, or returns nil if none is left. IPv4 comes first, because many proxies lack IPv6.
  mutating func advance(after time: Duration) -> IPAddress? {
    guard !candidates.isEmpty else { return nil }
    elapsed += time
    address = candidates.remove(at: candidates.firstIndex { !$0.isIPv6 } ?? 0)
    return address
  }
}
