// Tracks libcurl's sockets in an epoll set, with as few system calls as possible.
import CCurl
import CPlatform
import Glibc
import StorageCore
import Wire

/// Confined to the client's thread.
///
/// For each request on a reused connection, libcurl unregisters the socket and registers it again. Changes are
/// therefore only recorded, and applied before the next wait, by which time most have cancelled out. An idle socket
/// stays in the set until it has an event.
final class OutboundSockets {
  private struct Registration {
    /// The epoll events that libcurl wants. `known` holds those that are registered.
    var wanted: UInt32 = 0
    var known: UInt32 = 0
    /// Whether `open` created the socket, so that `close` will see it close. Other descriptors are libcurl's own pipes.
    var isOurs = false
    var isChanged = false
  }

  private static let readable = EPOLLIN.rawValue
  private static let writable = EPOLLOUT.rawValue

  private let epoll: CInt
  private let wakeUp: CInt
  private var registrations: [Registration] = []
  /// The sockets whose registration may need to change before the next wait.
  private var changed: [CInt] = []
  private let events = UnsafeMutablePointer<epoll_event>.allocate(capacity: eventsMax)
  private static let eventsMax = 256
  /// The number of connection attempts so far.
  private(set) var opened: UInt64 = 0

  init(wakeUp: CInt) {
    self.wakeUp = wakeUp
    epoll = epoll_create1(CInt(EPOLL_CLOEXEC))
    precondition(epoll >= 0, "no epoll: errno \(errno)")
    var event = epoll_event(events: Self.readable, data: epoll_data(fd: wakeUp))
    precondition(epoll_ctl(epoll, EPOLL_CTL_ADD, wakeUp, &event) == 0, "epoll: errno \(errno)")
  }

  deinit {
    Glibc.close(epoll)
    events.deallocate()
  }

  /// Creates a socket for libcurl. Returns -1 on failure.
  func open(_ family: CInt, _ type: CInt, _ transport: CInt) -> CInt {
    let flags = CInt(SOCK_CLOEXEC.rawValue) | CInt(SOCK_NONBLOCK.rawValue)
    let socket = Glibc.socket(family, type | flags, transport)
    guard socket >= 0 else { return socket }
    opened += 1
    withRegistration(socket) { $0 = Registration(isOurs: true, isChanged: $0.isChanged) }
    return socket
  }

  func close(_ socket: CInt) -> CInt {
    withRegistration(socket) { $0 = Registration(isChanged: $0.isChanged) }
    return Glibc.close(socket)
  }

  /// Records the events that libcurl is waiting for, given as a `CURL_POLL_*` value.
  func setInterest(_ setInterest: CInt, for socket: CInt) {
    let wanted =
      switch setInterest {
      case CURL_POLL_IN: Self.readable
      case CURL_POLL_OUT: Self.writable
      case CURL_POLL_INOUT: Self.readable | Self.writable
      default: UInt32(0)
      }
    let isGone = withRegistration(socket) { entry in
      entry.wanted = wanted
      if wanted == 0, !entry.isOurs {
        // libcurl may now close this descriptor without notice, and its number may be reused.
        entry.known = 0
        return true
      }
      if !entry.isChanged, entry.wanted != entry.known {
        entry.isChanged = true
        changed.append(socket)
      }
      return false
    }
    if isGone { epoll_ctl(epoll, EPOLL_CTL_DEL, socket, nil) }
  }

  func isWanted(_ socket: CInt) -> Bool {
    if registrations[Int(socket)].wanted != 0 { return true }
    // An idle connection has received data or closed. libcurl detects that when it tries to reuse the connection.
    forget(socket)
    return false
  }

  /// Applies the recorded changes to the epoll set.
  func apply() {
    for socket in changed {
      let entry = registrations[Int(socket)]
      registrations[Int(socket)].isChanged = false
      if entry.wanted == entry.known { continue }
      if entry.wanted == 0 {
        // Keep the registration, unless it is for writability, which would fire constantly.
        if entry.known & Self.writable != 0 { forget(socket) }
        continue
      }
      var event = epoll_event(events: entry.wanted, data: epoll_data(fd: socket))
      let change = entry.known == 0 ? EPOLL_CTL_ADD : EPOLL_CTL_MOD
      if epoll_ctl(epoll, change, socket, &event) != 0 {
        // The descriptor was closed and its number reused without notice.
        let other = errno == EEXIST ? EPOLL_CTL_MOD : EPOLL_CTL_ADD
        let result = epoll_ctl(epoll, other, socket, &event)
        precondition(result == 0, "epoll: socket \(socket), errno \(errno)")
      }
      registrations[Int(socket)].known = entry.wanted
    }
    changed.removeAll(keepingCapacity: true)
  }

  struct Event {
    var socket: CInt
    /// The `CURL_CSELECT_*` flags. libcurl detects socket errors by itself.
    var mask: CInt
  }

  /// Waits until a socket is ready or the monotonic time `due` is reached. Nil waits indefinitely.
  func wait(until due: Duration?) -> [Event] {
    var milliseconds: CInt = -1
    if let due {
      let left = due - SystemTime().monotonic
      // Round up, because waking early would need another wait.
      milliseconds = left <= .zero ? 0 : CInt(min(left / .milliseconds(1), 60_000)) + 1
    }
    let count = epoll_wait(epoll, events, CInt(Self.eventsMax), milliseconds)
    precondition(count >= 0 || errno == EINTR, "epoll_wait: errno \(errno)")
    guard count > 0 else { return [] }
    return (0..<Int(count)).map { index in
      let event = events[index]
      let hasError = event.events & (EPOLLERR.rawValue | EPOLLHUP.rawValue) != 0
      var mask: CInt = 0
      if hasError || event.events & Self.readable != 0 { mask |= CURL_CSELECT_IN }
      if hasError || event.events & Self.writable != 0 { mask |= CURL_CSELECT_OUT }
      return Event(socket: event.data.fd, mask: mask)
    }
  }

  private func forget(_ socket: CInt) {
    epoll_ctl(epoll, EPOLL_CTL_DEL, socket, nil)
    registrations[Int(socket)].known = 0
  }

  @discardableResult
  private func withRegistration<Result>(_ socket: CInt, _ body: (inout Registration) -> Result)
    -> Result
  {
    while registrations.count <= Int(socket) { registrations.append(Registration()) }
    return body(&registrations[Int(socket)])
  }
}
