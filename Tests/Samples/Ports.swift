// Ports of loopback for servers that have to know them before they start, or that start again.
import Glibc

/// A port that nobody listens on, and that nobody else who looks for one finds free as long as this process lives.
/// It is below those that the system gives to connections that go out: one of those could take it meanwhile.
public func heldPort() -> UInt16 {
  while true {
    let port = UInt16.random(in: 10_000..<32_000)
    let holder = socket(AF_INET, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    precondition(holder >= 0, "socket: errno \(errno)")
    var address = sockaddr_in()
    address.sin_family = sa_family_t(AF_INET)
    address.sin_addr.s_addr = inet_addr("127.0.0.1")
    address.sin_port = port.bigEndian
    let bound = withUnsafePointer(to: &address) { pointer in
      pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
        bind(holder, $0, socklen_t(MemoryLayout<sockaddr_in>.size))
      }
    }
    guard bound == 0 else {
      close(holder)
      continue
    }
    // From now on a server may listen there, if it says that it shares the port, as ours and NATS do.
    var isShared: CInt = 1
    setsockopt(holder, SOL_SOCKET, SO_REUSEADDR, &isShared, socklen_t(MemoryLayout<CInt>.size))
    return port
  }
}
