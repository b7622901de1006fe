// Sends and receives UDP datagrams with direct system calls.
import Glibc
import NIOCore

/// One UDP socket. Confined to its event loop.
final class DatagramPort {
  enum Outcome: Equatable {
    case sent
    /// The send failed with this `errno`, which is treated as packet loss.
    case failed(CInt)
    /// An earlier datagram caused an ICMP "port unreachable" error (RFC 1122 §4.1.3.3).
    case refused
  }

  /// The limit per read before other work runs. A default kernel buffer of 208 KiB holds fewer packets than this.
  private static let datagramsPerRead = 1024
  /// One byte more than the largest valid datagram, so that oversized datagrams are detected.
  private static let readBytes = 1201

  private let descriptor: CInt
  private let isIPv6: Bool
  private let poller: SocketPoller
  private let received: (ByteBuffer, SocketAddress) -> Void
  private let refused: () -> Void
  private var buffer = ByteBufferAllocator().buffer(capacity: readBytes)
  private var isClosed = false

  /// Takes ownership of a bound socket.
  /// - Parameter received: Called on the event loop with each datagram and its source.
  /// - Parameter refused: Called when the peer of a connected socket is not listening.
  init(
    _ socket: CInt, isIPv6: Bool, poller: SocketPoller,
    received: @escaping (ByteBuffer, SocketAddress) -> Void, refused: @escaping () -> Void
  ) {
    descriptor = socket
    self.isIPv6 = isIPv6
    self.poller = poller
    self.received = received
    self.refused = refused
    poller.add(socket) { [unowned self] in read() }
  }

  private func read() {
    for _ in 0..<Self.datagramsPerRead {
      guard !isClosed else { return }
      switch readOne() {
      case .success(let address): if let address { received(buffer, address) }
      case .failure(let error):
        if error.code == EAGAIN { return }
        // Other errors, such as an interface going down or an ICMP error from a router, leave the socket usable.
        if error.code == ECONNREFUSED { refused() }
      }
    }
  }

  /// Reads one datagram into `buffer` and returns its source.
  private func readOne() -> Result<SocketAddress?, SocketFailure> {
    var source = sockaddr_storage()
    var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
    var failure: CInt?
    buffer.clear()
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: Self.readBytes) { bytes in
      let count = withUnsafeMutablePointer(to: &source) { pointer in
        pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
          recvfrom(descriptor, bytes.baseAddress, Self.readBytes, Self.flags, $0, &length)
        }
      }
      if count < 0 { failure = errno }
      return max(0, count)
    }
    if let failure { return .failure(SocketFailure(kind: .datagrams, code: failure)) }
    return .success(SocketAddress(source))
  }

  deinit { precondition(isClosed, "a socket was released without being closed") }

  func send(_ bytes: ByteBuffer, to endpoint: Endpoint) -> Outcome {
    guard let address = endpoint.address(onIPv6: isIPv6) else { return .failed(EAFNOSUPPORT) }
    return address.withSockAddr { address, length in
      outcome(bytes) {
        sendto(descriptor, $0.baseAddress, $0.count, Self.flags, address, socklen_t(length))
      }
    }
  }

  /// Sends to the connected peer.
  func send(_ bytes: ByteBuffer) -> Outcome {
    outcome(bytes) { Glibc.send(descriptor, $0.baseAddress, $0.count, Self.flags) }
  }

  private static let flags = CInt(MSG_DONTWAIT | MSG_NOSIGNAL)

  private func outcome(_ bytes: ByteBuffer, _ call: (UnsafeRawBufferPointer) -> Int) -> Outcome {
    guard !isClosed else { return .failed(EBADF) }
    return bytes.withUnsafeReadableBytes { bytes in
      while true {
        if call(bytes) >= 0 { return .sent }
        if errno == ECONNREFUSED { return .refused }
        if errno != EINTR { return .failed(errno) }
      }
    }
  }

  func close() {
    guard !isClosed else { return }
    isClosed = true
    poller.remove(descriptor)
    Glibc.close(descriptor)
  }
}

extension SocketAddress {
  fileprivate init?(_ storage: sockaddr_storage) {
    switch CInt(storage.ss_family) {
    case AF_INET: self.init(withUnsafeBytes(of: storage) { $0.load(as: sockaddr_in.self) })
    case AF_INET6: self.init(withUnsafeBytes(of: storage) { $0.load(as: sockaddr_in6.self) })
    default: return nil
    }
  }
}

extension Endpoint {
  /// Returns the address for a socket of the given family, or nil if that socket cannot reach it. An IPv6 socket bound
  /// to the wildcard address reaches IPv4 through mapped addresses (RFC 3493 §3.7).
  func address(onIPv6: Bool) -> SocketAddress? {
    guard let ipv4 else { return onIPv6 ? socketAddress : nil }
    guard onIPv6 else { return socketAddress }
    var address = sockaddr_in6()
    address.sin6_family = sa_family_t(AF_INET6)
    address.sin6_port = port.bigEndian
    withUnsafeMutableBytes(of: &address.sin6_addr) { bytes in
      bytes.storeBytes(of: UInt32(0x0000_ffff).bigEndian, toByteOffset: 8, as: UInt32.self)
      bytes.storeBytes(of: ipv4.bigEndian, toByteOffset: 12, as: UInt32.self)
    }
    return SocketAddress(address)
  }
}
