// Notifies systemd that the server is ready or stopping, using the sd_notify(3) protocol without libsystemd.
import Glibc

struct ServiceManager {
  /// The value of NOTIFY_SOCKET, or nil if it is not set.
  let socketPath: String?

  init(environment: [String: String]) { socketPath = environment["NOTIFY_SOCKET"] }

  func notifyReady() { notify("READY=1") }
  func notifyStopping() { notify("STOPPING=1") }

  private func notify(_ state: String) {
    var address = sockaddr_un()
    let capacity = MemoryLayout.size(ofValue: address.sun_path)
    guard var path = socketPath.map({ Array($0.utf8) }), !path.isEmpty, path.count < capacity else {
      return
    }
    // A leading @ denotes Linux's abstract namespace, whose names start with NUL.
    if path[0] == UInt8(ascii: "@") { path[0] = 0 }
    address.sun_family = sa_family_t(AF_UNIX)
    withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path) }
    let length = socklen_t(MemoryLayout.offset(of: \sockaddr_un.sun_path)! + path.count)
    let descriptor = socket(AF_UNIX, CInt(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    guard descriptor >= 0 else { return }
    defer { close(descriptor) }
    let bytes = Array(state.utf8)
    withUnsafePointer(to: &address) { pointer in
      pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        // Ignore errors, because the notification is best effort.
        _ = sendto(descriptor, bytes, bytes.count, CInt(MSG_NOSIGNAL), address, length)
      }
    }
  }
}
