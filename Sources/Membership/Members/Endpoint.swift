// A member's network address: an IPv4 or IPv6 address, and the port of its UDP and TCP sockets.
import Glibc
import NIOCore

/// An address such as `127.0.0.1:7000` or `[::1]:7000`. An IPv4-mapped IPv6 address (`::ffff:…`, RFC 4291 §2.5.5.2)
/// equals the IPv4 address. Zone IDs such as `eth0` are not supported, because they have no meaning on other machines.
package struct Endpoint: Hashable, Comparable, Sendable, CustomStringConvertible {
  /// The upper 64 bits of the IPv6 address. An IPv4 address is stored in its IPv4-mapped form.
  package let high: UInt64
  package let low: UInt64
  /// Never 0.
  package let port: UInt16

  /// Returns nil for port 0.
  package init?(high: UInt64, low: UInt64, port: UInt16) {
    guard port > 0 else { return nil }
    self.high = high
    self.low = low
    self.port = port
  }

  /// Returns nil for port 0. `ipv4` is in host byte order: 127.0.0.1 is 0x7f000001.
  package init?(ipv4: UInt32, port: UInt16) {
    self.init(high: 0, low: Self.mapped << 32 | UInt64(ipv4), port: port)
  }

  /// Parses an IP address with a port in 1...65535. Returns nil for other text, including host names.
  package init?(_ text: String) {
    guard let colon = text.lastIndex(of: ":") else { return nil }
    let digits = text[text.index(after: colon)...]
    guard digits.utf8.allSatisfy({ UInt8(ascii: "0")...UInt8(ascii: "9") ~= $0 }),
      let port = UInt16(digits)
    else { return nil }
    var host = text[..<colon]
    let isBracketed = host.hasPrefix("[") && host.hasSuffix("]")
    if isBracketed { host = host.dropFirst().dropLast() }
    guard host.contains(":") == isBracketed,
      let address = try? SocketAddress(ipAddress: String(host), port: Int(port))
    else { return nil }
    self.init(address)
  }

  /// Returns nil for a Unix domain socket and for port 0.
  package init?(_ address: SocketAddress) {
    switch address {
    case .v4(let box):
      self.init(
        ipv4: UInt32(bigEndian: box.address.sin_addr.s_addr),
        port: UInt16(bigEndian: box.address.sin_port))
    case .v6(let box):
      let (high, low) = withUnsafeBytes(of: box.address.sin6_addr) {
        (
          UInt64(bigEndian: $0.loadUnaligned(fromByteOffset: 0, as: UInt64.self)),
          UInt64(bigEndian: $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
        )
      }
      self.init(high: high, low: low, port: UInt16(bigEndian: box.address.sin6_port))
    case .unixDomainSocket: return nil
    }
  }

  package var socketAddress: SocketAddress {
    if let ipv4 {
      var address = sockaddr_in()
      address.sin_family = sa_family_t(AF_INET)
      address.sin_addr.s_addr = ipv4.bigEndian
      address.sin_port = port.bigEndian
      return SocketAddress(address)
    }
    var address = sockaddr_in6()
    address.sin6_family = sa_family_t(AF_INET6)
    withUnsafeMutableBytes(of: &address.sin6_addr) {
      $0.storeBytes(of: high.bigEndian, as: UInt64.self)
      $0.storeBytes(of: low.bigEndian, toByteOffset: 8, as: UInt64.self)
    }
    address.sin6_port = port.bigEndian
    return SocketAddress(address)
  }

  /// The IPv4 address in host byte order, or nil for an IPv6 address.
  package var ipv4: UInt32? {
    high == 0 && low >> 32 == Self.mapped ? UInt32(truncatingIfNeeded: low) : nil
  }

  /// Whether the address identifies a single host. Callers reject wildcard, multicast and broadcast addresses, so that
  /// a packet cannot make the cluster probe a whole network.
  package var isUnicast: Bool {
    if let ipv4 {
      return ipv4 >> 24 != 0 && ipv4 < 0xe000_0000  // RFC 1122 §3.2.1.3, RFC 5771, RFC 919
    }
    return high | low != 0 && high >> 56 != 0xff  // RFC 4291 §2.5.2, §2.7
  }

  package static func < (left: Endpoint, right: Endpoint) -> Bool {
    if left.high != right.high { return left.high < right.high }
    if left.low != right.low { return left.low < right.low }
    return left.port < right.port
  }

  package var description: String {
    if let ipv4 {
      return "\(ipv4 >> 24).\(ipv4 >> 16 & 255).\(ipv4 >> 8 & 255).\(ipv4 & 255):\(port)"
    }
    return "[\(socketAddress.ipAddress ?? "::")]:\(port)"
  }

  private static let mapped: UInt64 = 0xffff
}
