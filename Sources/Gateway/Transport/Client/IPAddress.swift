// IPv4 and IPv6 addresses and CIDR ranges.
import Glibc

package struct IPAddress: Hashable, Sendable, CustomStringConvertible {
  /// The upper 64 bits of an IPv6 address. An IPv4 address uses only the lower 32 bits of `low`.
  let high: UInt64
  let low: UInt64
  let isIPv6: Bool

  init(high: UInt64, low: UInt64) {
    self.high = high
    self.low = low
    isIPv6 = true
  }

  init(ipv4 bits: UInt32) {
    high = 0
    low = UInt64(bits)
    isIPv6 = false
  }

  /// Parses the standard notation, such as "127.0.0.1" or "::1". Rejects brackets, zones, and hexadecimal or short
  /// IPv4.
  package init?(_ text: String) {
    var ipv4 = in_addr()
    if inet_pton(AF_INET, text, &ipv4) == 1 {
      self.init(ipv4: UInt32(bigEndian: ipv4.s_addr))
      return
    }
    var ipv6 = in6_addr()
    guard inet_pton(AF_INET6, text, &ipv6) == 1 else { return nil }
    self.init(ipv6)
  }

  private init(_ ipv6: in6_addr) {
    (high, low) = withUnsafeBytes(of: ipv6) {
      (
        UInt64(bigEndian: $0.loadUnaligned(fromByteOffset: 0, as: UInt64.self)),
        UInt64(bigEndian: $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
      )
    }
    isIPv6 = true
  }

  /// Fails unless the socket address is IPv4 or IPv6.
  init?(_ address: UnsafePointer<sockaddr>, bytes: Int) {
    let raw = UnsafeRawPointer(address)
    switch CInt(address.pointee.sa_family) {
    case AF_INET where bytes >= MemoryLayout<sockaddr_in>.size:
      let bits = raw.loadUnaligned(as: sockaddr_in.self).sin_addr.s_addr
      self.init(ipv4: UInt32(bigEndian: bits))
    case AF_INET6 where bytes >= MemoryLayout<sockaddr_in6>.size:
      self.init(raw.loadUnaligned(as: sockaddr_in6.self).sin6_addr)
    default: return nil
    }
  }

  /// The lower 32 bits as an IPv4 address.
  var lowIPv4: IPAddress { IPAddress(ipv4: UInt32(truncatingIfNeeded: low)) }

  package var description: String {
    withUnsafeTemporaryAllocation(of: CChar.self, capacity: Int(INET6_ADDRSTRLEN)) { text in
      if isIPv6 {
        var parts = (high.bigEndian, low.bigEndian)
        inet_ntop(AF_INET6, &parts, text.baseAddress, socklen_t(text.count))
      } else {
        var bits = UInt32(low).bigEndian
        inet_ntop(AF_INET, &bits, text.baseAddress, socklen_t(text.count))
      }
      return String(cString: text.baseAddress!)
    }
  }
}

/// A CIDR range of IPv4 or IPv6 addresses.
package struct AddressRange: Hashable, Sendable, CustomStringConvertible {
  let first: IPAddress
  let prefixBits: Int

  /// Parses a range such as "10.0.0.0/8" or "fc00::/7". The prefix length is required, and no host bits may be set.
  package init?(_ text: String) {
    let parts = text.split(separator: "/", omittingEmptySubsequences: false)
    guard parts.count == 2, let address = IPAddress(String(parts[0])),
      let bits = Int(parts[1]), parts[1] == String(bits), bits >= 0,
      bits <= (address.isIPv6 ? 128 : 32)
    else { return nil }
    first = address
    prefixBits = bits
    let (high, low) = mask
    guard address.high & ~high == 0, address.low & ~low & Self.familyBits(address) == 0 else {
      return nil
    }
  }

  /// Parses a built-in range, and traps if it is invalid.
  init(special text: StaticString) {
    guard let range = AddressRange("\(text)") else {
      preconditionFailure("\(text) is not an address range")
    }
    self = range
  }

  package func contains(_ address: IPAddress) -> Bool {
    guard address.isIPv6 == first.isIPv6 else { return false }
    let (high, low) = mask
    return address.high & high == first.high && address.low & low == first.low
  }

  package var description: String { "\(first)/\(prefixBits)" }

  private var mask: (high: UInt64, low: UInt64) {
    func ones(_ count: Int) -> UInt64 {
      count <= 0 ? 0 : count >= 64 ? .max : ~(UInt64.max >> UInt64(count))
    }
    return first.isIPv6
      ? (ones(prefixBits), ones(prefixBits - 64)) : (0, ones(prefixBits + 32) & 0xFFFF_FFFF)
  }

  private static func familyBits(_ address: IPAddress) -> UInt64 {
    address.isIPv6 ? .max : 0xFFFF_FFFF
  }
}
