// Short-lived UDP sockets that are each connected to one probe target, in order to detect refusals.
import NIOCore

/// Confined to its event loop.
final class ProbeSockets {
  /// Matches the limit on concurrent probes.
  static let countMax = 64
  /// The idle timeout, which is longer than a healthy node's probe.
  private static let idleTimeout = TimeAmount.seconds(3)

  private final class Entry {
    let port: DatagramPort
    var usedAt: NIODeadline
    init(port: DatagramPort, usedAt: NIODeadline) {
      self.port = port
      self.usedAt = usedAt
    }
  }

  private let source: SocketAddress
  private let loop: any EventLoop
  private let poller: SocketPoller
  private let received: (ByteBuffer, SocketAddress) -> Void
  private let refused: (Endpoint) -> Void
  private var entries: [Endpoint: Entry] = [:]
  private var isClosed = false

  init(
    from source: SocketAddress, on loop: any EventLoop, poller: SocketPoller,
    received: @escaping (ByteBuffer, SocketAddress) -> Void, refused: @escaping (Endpoint) -> Void
  ) {
    self.source = source
    self.loop = loop
    self.poller = poller
    self.received = received
    self.refused = refused
  }

  /// Returns the socket for `endpoint`, or nil if the limit is reached or the socket cannot be created.
  func port(to endpoint: Endpoint) -> DatagramPort? {
    guard !isClosed else { return nil }
    if let entry = entries[endpoint] {
      entry.usedAt = .now()
      return entry.port
    }
    let isIPv6 = source.protocol == .inet6
    guard entries.count < Self.countMax, let address = endpoint.address(onIPv6: isIPv6),
      let socket = try? connectedDatagramSocket(from: source, to: address)
    else { return nil }
    let refused = refused
    let port = DatagramPort(
      socket, isIPv6: isIPv6, poller: poller, received: received, refused: { refused(endpoint) })
    let entry = Entry(port: port, usedAt: .now())
    entries[endpoint] = entry
    scheduleExpiry(of: entry, endpoint)
    return port
  }

  private func scheduleExpiry(of entry: Entry, _ endpoint: Endpoint) {
    loop.assumeIsolated().scheduleTask(deadline: entry.usedAt + Self.idleTimeout) { [self] in
      guard !isClosed else { return }
      if entry.usedAt + Self.idleTimeout > .now() {
        scheduleExpiry(of: entry, endpoint)
      } else {
        entries[endpoint] = nil
        entry.port.close()
      }
    }
  }

  func close() {
    isClosed = true
    for entry in entries.values { entry.port.close() }
    entries = [:]
  }
}
