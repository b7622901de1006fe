// Recognizes the addresses of this machine's loopback interface.
import Glibc
import NIOCore

extension SocketAddress {
  /// Whether the address is in 127.0.0.0/8, is ::1, or is an IPv4-mapped loopback address.
  package var isLoopback: Bool {
    switch self {
    case .v4(let address):
      return address.address.sin_addr.s_addr.bigEndian >> 24 == 127
    case .v6(let address):
      let bytes = withUnsafeBytes(of: address.address.sin6_addr) { Array($0) }
      let isMapped = bytes[..<10].allSatisfy { $0 == 0 } && bytes[10] == 255 && bytes[11] == 255
      return bytes == Array(repeating: 0, count: 15) + [1] || isMapped && bytes[12] == 127
    case .unixDomainSocket: return true
    }
  }
}
