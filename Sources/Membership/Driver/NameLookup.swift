// Parses join addresses and resolves their host names.
import Glibc
import Logging
import NIOCore
import Wire

/// A HOST:PORT pair to join through. IPv6 addresses are written in brackets.
package struct JoinTarget: Hashable, Sendable, CustomStringConvertible {
  package let host: String
  package let port: UInt16

  package init?(host: String, port: Int) {
    guard let port = UInt16(exactly: port), port > 0, !host.isEmpty else { return nil }
    self.host = host
    self.port = port
  }

  /// Nil if the host is a name rather than an IP address.
  package var endpoint: Endpoint? {
    (try? SocketAddress(ipAddress: host, port: Int(port))).flatMap { Endpoint($0) }
  }

  package var description: String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }
}

enum NameLookup {
  /// Returns the host's addresses in the system's order of preference, or none if it does not resolve. This call
  /// blocks.
  static func endpoints(of target: JoinTarget) -> [Endpoint] {
    var hints = addrinfo()
    hints.ai_socktype = CInt(SOCK_DGRAM.rawValue)
    var list: UnsafeMutablePointer<addrinfo>?
    guard getaddrinfo(target.host, nil, &hints, &list) == 0 else { return [] }
    defer { freeaddrinfo(list) }
    var endpoints: [Endpoint] = []
    var next = list
    while let entry = next {
      next = entry.pointee.ai_next
      guard let address = entry.pointee.ai_addr else { continue }
      let found: SocketAddress? =
        switch CInt(entry.pointee.ai_family) {
        case AF_INET:
          address.withMemoryRebound(to: sockaddr_in.self, capacity: 1) { SocketAddress($0.pointee) }
        case AF_INET6:
          address.withMemoryRebound(to: sockaddr_in6.self, capacity: 1) {
            // `Endpoint` drops the zone and flow label, which have no meaning on other machines.
            SocketAddress($0.pointee)
          }
        default: nil
        }
      guard var found else { continue }
      found.port = Int(target.port)
      if let endpoint = Endpoint(found), !endpoints.contains(endpoint) {
        endpoints.append(endpoint)
      }
    }
    return endpoints
  }
}

// MARK: - Periodic resolution

/// Resolves join host names at startup, and again while no member is present at their addresses. It is confined to its
/// event loop, and the lookups run on a background thread.
final class JoinResolver {
  /// Retries quickly at first, because a new cluster's DNS records usually appear within seconds. Then slows down, in
  /// case the DNS server has failed.
  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(30))

  private let targets: [JoinTarget]
  private let loop: any EventLoop
  private let logger: Logger
  private let isFound: ([Endpoint]) -> Bool
  private let found: ([Endpoint]) -> Void
  private var rounds = 0
  /// The last result for each name, so that only changes are logged.
  private var known: [JoinTarget: [Endpoint]] = [:]
  private var isStopped = false

  init(
    _ targets: [JoinTarget], on loop: any EventLoop, logger: Logger,
    isFound: @escaping ([Endpoint]) -> Bool, found: @escaping ([Endpoint]) -> Void
  ) {
    self.targets = targets
    self.loop = loop
    self.logger = logger
    self.isFound = isFound
    self.found = found
  }

  func stop() { isStopped = true }

  /// Resolves the names that have no present member, and schedules the next round.
  func resolve() {
    guard !isStopped, !targets.isEmpty else { return }
    let unresolved = targets.filter { !isFound(known[$0] ?? []) }
    guard !unresolved.isEmpty else {
      scheduleNext(after: Self.backoff.maximum)
      return
    }
    let loop = loop
    let names = NIOLoopBound(self, eventLoop: loop)
    BackgroundThread.run {
      let results = unresolved.map { ($0, NameLookup.endpoints(of: $0)) }
      loop.execute { names.value.received(results) }
    }
  }

  private func received(_ results: [(JoinTarget, [Endpoint])]) {
    guard !isStopped else { return }
    for (target, endpoints) in results where known[target] != endpoints {
      known[target] = endpoints
      if endpoints.isEmpty {
        logger.warning(
          "could not resolve a join address; retrying until a member is found",
          metadata: ["join": "\(target)"])
      } else {
        logger.info(
          "resolved a join address",
          metadata: ["join": "\(target)", "addresses": "\(endpoints.map(\.description))"])
        found(endpoints)
      }
    }
    rounds += 1
    scheduleNext(after: Self.backoff.delay(afterFailures: rounds))
  }

  private func scheduleNext(after delay: Duration) {
    loop.assumeIsolated().scheduleTask(in: .nanoseconds(delay.nanoseconds)) { [weak self] in
      self?.resolve()
    }
  }
}
