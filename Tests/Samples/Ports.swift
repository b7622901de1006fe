// Reserves loopback ports for servers that need a fixed port before they start or across restarts.
import Glibc

/// Returns an unused port that stays reserved while this process runs. It is below the ephemeral range, so that no
/// outgoing connection can get it.
package func heldPort() -> UInt16 {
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
    // A server can now listen on the port if it sets the socket option for reuse, as Millrace and NATS do.
    var isShared: CInt = 1
    setsockopt(holder, SOL_SOCKET, SO_REUSEADDR, &isShared, socklen_t(MemoryLayout<CInt>.size))
    return port
  }
}
