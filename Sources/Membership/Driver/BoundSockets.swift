// Binds a member's UDP and TCP sockets to the same port before the member starts.
import Glibc
import NIOCore

/// A failed socket call and its `errno`.
package struct SocketFailure: Error, CustomStringConvertible, Sendable {
  package enum Kind: String, Sendable {
    case datagrams = "UDP"
    case streams = "TCP"
  }
  package var kind: Kind
  package var code: CInt
  package var description: String { "\(kind.rawValue): \(String(cString: strerror(code)))" }
}

/// Owns both sockets and closes them unless they are detached.
package struct BoundSockets: ~Copyable {
  /// -1 after `detach()`.
  private var datagrams: CInt
  private var listener: CInt
  /// The bound address. It has the assigned port if port 0 was requested.
  package let address: SocketAddress

  /// Binds both sockets. For port 0, it finds a port that is free for both protocols.
  package init(_ wanted: SocketAddress) throws(SocketFailure) {
    // A port that is free for UDP may be in use for TCP, so retry with other ports.
    var attemptsLeft = (wanted.port ?? 0) == 0 ? 32 : 1
    while true {
      attemptsLeft -= 1
      let datagrams = try openSocket(.datagrams, wanted)
      do throws(SocketFailure) {
        try bindSocket(datagrams, .datagrams, wanted)
        var address = wanted
        address.port = try boundPort(datagrams)
        let listener = try openSocket(.streams, wanted)
        do throws(SocketFailure) {
          try bindSocket(listener, .streams, address)
          try check(.streams) { listen(listener, 128) }
        } catch {
          close(listener)
          throw error
        }
        self.datagrams = datagrams
        self.listener = listener
        self.address = address
        return
      } catch {
        close(datagrams)
        guard error.code == EADDRINUSE, attemptsLeft > 0 else { throw error }
      }
    }
  }

  deinit {
    if datagrams >= 0 { close(datagrams) }
    if listener >= 0 { close(listener) }
  }

  mutating func detach() -> (datagrams: CInt, listener: CInt) {
    defer { (datagrams, listener) = (-1, -1) }
    return (datagrams, listener)
  }
}

/// Creates a UDP socket connected to `peer`. Only a connected socket receives ICMP "port unreachable" errors.
func connectedDatagramSocket(from local: SocketAddress, to peer: SocketAddress)
  throws(SocketFailure) -> CInt
{
  let descriptor = try openSocket(.datagrams, peer)
  do throws(SocketFailure) {
    var source = local
    source.port = 0
    try bindSocket(descriptor, .datagrams, source)
    try check(.datagrams) {
      peer.withSockAddr { connect(descriptor, $0, socklen_t($1)) }
    }
  } catch {
    close(descriptor)
    throw error
  }
  return descriptor
}

private func openSocket(_ kind: SocketFailure.Kind, _ address: SocketAddress)
  throws(SocketFailure) -> CInt
{
  let type = kind == .datagrams ? SOCK_DGRAM : SOCK_STREAM
  let flags = SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue
  let isIPv6 = address.protocol == .inet6
  return try check(kind) { socket(isIPv6 ? AF_INET6 : AF_INET, CInt(type.rawValue | flags), 0) }
}

private func bindSocket(
  _ descriptor: CInt, _ kind: SocketFailure.Kind, _ address: SocketAddress
) throws(SocketFailure) {
  if kind == .streams {
    // Connections of the previous process may still be in TIME_WAIT.
    try set(descriptor, kind, SOL_SOCKET, SO_REUSEADDR, 1)
  } else {
    // Buffer packet bursts in large clusters. The kernel may grant less.
    try set(descriptor, kind, SOL_SOCKET, SO_RCVBUF, 1 << 20)
  }
  // Make the IPv6 wildcard address accept IPv4 too, regardless of the system default.
  if address.protocol == .inet6 {
    try set(descriptor, kind, CInt(IPPROTO_IPV6), IPV6_V6ONLY, 0)
  }
  try check(kind) { address.withSockAddr { bind(descriptor, $0, socklen_t($1)) } }
}

private func set(
  _ descriptor: CInt, _ kind: SocketFailure.Kind, _ level: CInt, _ name: CInt, _ value: CInt
) throws(SocketFailure) {
  var value = value
  try check(kind) {
    setsockopt(descriptor, level, name, &value, socklen_t(MemoryLayout<CInt>.size))
  }
}

private func boundPort(_ descriptor: CInt) throws(SocketFailure) -> Int {
  var address = sockaddr_in6()
  var length = socklen_t(MemoryLayout<sockaddr_in6>.size)
  try check(.datagrams) {
    withUnsafeMutablePointer(to: &address) { pointer in
      pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
        getsockname(descriptor, $0, &length)
      }
    }
  }
  // The port has the same offset in IPv4 and IPv6 socket addresses.
  return Int(UInt16(bigEndian: address.sin6_port))
}

@discardableResult
private func check(_ kind: SocketFailure.Kind, _ call: () -> CInt) throws(SocketFailure) -> CInt {
  while true {
    let result = call()
    if result >= 0 { return result }
    if errno != EINTR { throw SocketFailure(kind: kind, code: errno) }
  }
}
