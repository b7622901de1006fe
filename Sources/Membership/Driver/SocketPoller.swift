// Notifies an event loop when UDP sockets are readable.
import CPlatform
import Glibc
import NIOCore
import Wire

/// Polls all sockets on a dedicated thread. The object itself is confined to its event loop.
///
/// NIO's datagram channels cannot be used, because they terminate the process on some recoverable socket errors, such
/// as a firewall's "administratively prohibited" response or a refusal that a send has already consumed.
final class SocketPoller {
  /// The maximum number of sockets per wake-up.
  private static let eventsMax = 64

  private let loop: any EventLoop
  private let epoll: CInt
  private let shutdownEvent: CInt
  private var readers: [CInt: () -> Void] = [:]
  private var isClosed = false

  init(on loop: any EventLoop) {
    self.loop = loop
    epoll = epoll_create1(CInt(EPOLL_CLOEXEC))
    shutdownEvent = eventfd(0, CInt(EFD_CLOEXEC))
    precondition(epoll >= 0 && shutdownEvent >= 0, "no descriptor for epoll: errno \(errno)")
    change(EPOLL_CTL_ADD, shutdownEvent, EPOLLIN.rawValue)
    let reference = NIOLoopBound(Weak(self), eventLoop: loop)
    BackgroundThread.run { [loop, epoll, shutdownEvent] in
      precondition(!loop.inEventLoop, "could not start the polling thread")
      while let sockets = Self.wait(epoll, shutdownEvent) {
        loop.execute { reference.value.poller?.read(sockets) }
      }
      Glibc.close(epoll)
      Glibc.close(shutdownEvent)
    }
  }

  private struct Weak {
    weak var poller: SocketPoller?
    init(_ poller: SocketPoller) { self.poller = poller }
  }

  deinit { precondition(isClosed, "a poller was released without being closed") }

  /// Blocks until sockets are readable and returns them. Returns nil after `close()`.
  private static func wait(_ epoll: CInt, _ shutdownEvent: CInt) -> [CInt]? {
    withUnsafeTemporaryAllocation(of: epoll_event.self, capacity: eventsMax) { events in
      while true {
        let count = epoll_wait(epoll, events.baseAddress, CInt(eventsMax), -1)
        if count < 0 {
          precondition(errno == EINTR, "epoll: errno \(errno)")
          continue
        }
        let sockets = events.prefix(Int(count)).map(\.data.fd)
        return sockets.contains(shutdownEvent) ? nil : sockets
      }
    }
  }

  /// - Parameter read: Reads the socket on the event loop. It may be called when no data is available.
  func add(_ socket: CInt, read: @escaping () -> Void) {
    readers[socket] = read
    change(EPOLL_CTL_ADD, socket, Self.once)
  }

  /// Call this before closing the socket.
  func remove(_ socket: CInt) {
    readers[socket] = nil
    epoll_ctl(epoll, EPOLL_CTL_DEL, socket, nil)
  }

  /// Reads all sockets without waiting for the polling thread.
  func readAll() {
    for socket in Array(readers.keys) { readers[socket]?() }
  }

  private func read(_ sockets: [CInt]) {
    for socket in sockets {
      readers[socket]?()
      // The reader may have removed the socket.
      if readers[socket] != nil { change(EPOLL_CTL_MOD, socket, Self.once) }
    }
  }

  /// One-shot mode keeps the thread from waking repeatedly until the event loop has read the socket.
  private static let once = EPOLLIN.rawValue | EPOLLONESHOT.rawValue

  private func change(_ operation: CInt, _ socket: CInt, _ events: UInt32) {
    var event = epoll_event(events: events, data: epoll_data(fd: socket))
    precondition(epoll_ctl(epoll, operation, socket, &event) == 0, "epoll: errno \(errno)")
  }

  func close() {
    guard !isClosed else { return }
    isClosed = true
    readers = [:]
    var one: UInt64 = 1
    Glibc.write(shutdownEvent, &one, 8)
  }
}
