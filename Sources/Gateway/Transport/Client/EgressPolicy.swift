// Prevents server-side request forgery: outbound requests may reach only public addresses and allowed ranges.

/// The policy is applied to the exact address of each connection, so DNS rebinding and redirects cannot bypass it.
package struct EgressPolicy: Sendable, Equatable {
  /// Ranges that are allowed even if they are not public.
  package var allowed: [AddressRange]

  package init(allowing allowed: [AddressRange] = []) { self.allowed = allowed }

  /// Returns the kind of a blocked address, such as "loopback", or nil if the address is allowed.
  package func refusal(of address: IPAddress) -> String? {
    if allowed.contains(where: { $0.contains(address) }) { return nil }
    // Packets for an IPv6 address with an embedded IPv4 address go to that IPv4 address.
    if let embedded = Self.embeddedIPv4(of: address) { return refusal(of: embedded) }
    let ranges = address.isIPv6 ? Self.ipv6 : Self.ipv4
    if let found = ranges.first(where: { $0.range.contains(address) }) { return found.kind }
    if address.isIPv6, !Self.globalUnicast.contains(address) { return "reserved" }
    return nil
  }

  static let allowHint = "the operator can allow address ranges with --webhook-allow"

  /// Returns the error message for a blocked address, including how to allow it.
  static func message(for address: IPAddress, _ kind: String) -> String {
    "\(address) is not a public address (\(kind)) and is blocked; \(allowHint)"
  }

  private static func embeddedIPv4(of address: IPAddress) -> IPAddress? {
    guard address.isIPv6 else { return nil }
    if mapped.contains(address) || translated.contains(address) { return address.lowIPv4 }
    if sixToFour.contains(address) {
      return IPAddress(ipv4: UInt32(truncatingIfNeeded: address.high >> 16))
    }
    return nil
  }

  /// IPv4-mapped addresses (RFC 4291 §2.5.5.2), for which an IPv6 socket uses IPv4.
  private static let mapped = AddressRange(special: "::ffff:0:0/96")
  /// The well-known NAT64 prefix (RFC 6052).
  private static let translated = AddressRange(special: "64:ff9b::/96")
  /// 6to4 addresses (RFC 3056).
  private static let sixToFour = AddressRange(special: "2002::/16")
  /// The only block allocated to networks so far (RFC 4291 §2.4, IANA's "IPv6 Global Unicast Address Assignments").
  private static let globalUnicast = AddressRange(special: "2000::/3")

  typealias Special = (range: AddressRange, kind: String)

  /// The ranges in IANA's "IPv4 Special-Purpose Address Registry" (RFC 6890 and later) that are not globally reachable.
  /// Also includes multicast, class E, and the few anycast addresses in 192.0.0.0/24, which host no webhooks.
  static let ipv4: [Special] = [
    (AddressRange(special: "0.0.0.0/8"), "unspecified"),  // RFC 791: this network
    (AddressRange(special: "10.0.0.0/8"), "private"),  // RFC 1918
    (AddressRange(special: "100.64.0.0/10"), "shared"),  // RFC 6598: carrier-grade NAT
    (AddressRange(special: "127.0.0.0/8"), "loopback"),  // RFC 1122
    // RFC 3927. Cloud metadata services, which hand out credentials, are in this range.
    (AddressRange(special: "169.254.0.0/16"), "link-local"),
    (AddressRange(special: "172.16.0.0/12"), "private"),  // RFC 1918
    (AddressRange(special: "192.0.0.0/24"), "reserved"),  // RFC 6890: protocol assignments
    (AddressRange(special: "192.0.2.0/24"), "documentation"),  // RFC 5737
    (AddressRange(special: "192.88.99.0/24"), "reserved"),  // RFC 7526: former 6to4 relays
    (AddressRange(special: "192.168.0.0/16"), "private"),  // RFC 1918
    (AddressRange(special: "198.18.0.0/15"), "benchmarking"),  // RFC 2544
    (AddressRange(special: "198.51.100.0/24"), "documentation"),  // RFC 5737
    (AddressRange(special: "203.0.113.0/24"), "documentation"),  // RFC 5737
    (AddressRange(special: "224.0.0.0/4"), "multicast"),  // RFC 5771
    (AddressRange(special: "255.255.255.255/32"), "broadcast"),  // RFC 919
    (AddressRange(special: "240.0.0.0/4"), "reserved"),  // RFC 1112
    // Not in any registry, but Azure's host agent serves its virtual machines here ("What is IP address
    // 168.63.129.16?", learn.microsoft.com).
    (AddressRange(special: "168.63.129.16/32"), "link-local"),
  ]

  /// The same selection from IANA's "IPv6 Special-Purpose Address Registry". Ranges outside 2000::/3 are blocked
  /// anyway, and are listed so that errors can name their kind.
  static let ipv6: [Special] = [
    (AddressRange(special: "::/128"), "unspecified"),  // RFC 4291
    (AddressRange(special: "::1/128"), "loopback"),  // RFC 4291
    // RFC 8215: local-use NAT64, where the position of the embedded IPv4 address is unknown.
    (AddressRange(special: "64:ff9b:1::/48"), "private"),
    (AddressRange(special: "100::/64"), "discard"),  // RFC 6666
    (AddressRange(special: "2001::/32"), "tunnel"),  // RFC 4380: Teredo
    (AddressRange(special: "2001:2::/48"), "benchmarking"),  // RFC 5180
    // RFC 2928 and its sub-ranges (ORCHID, ORCHIDv2, drone IDs, anycast for PCP, TURN and AMT) host no web servers.
    (AddressRange(special: "2001::/23"), "reserved"),
    (AddressRange(special: "2001:db8::/32"), "documentation"),  // RFC 3849
    (AddressRange(special: "3fff::/20"), "documentation"),  // RFC 9637
    (AddressRange(special: "5f00::/16"), "reserved"),  // RFC 9602: segment routing
    (AddressRange(special: "fc00::/7"), "private"),  // RFC 4193
    (AddressRange(special: "fe80::/10"), "link-local"),  // RFC 4291
    (AddressRange(special: "fec0::/10"), "private"),  // RFC 3879: formerly site-local
    (AddressRange(special: "ff00::/8"), "multicast"),  // RFC 4291
  ]
}
