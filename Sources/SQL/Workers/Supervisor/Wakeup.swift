// Lets any thread interrupt the `poll` of a worker's supervising thread.
import CPlatform
import Glibc

/// An eventfd. A signal stays pending until `clear`, so none is lost between a check and the next `poll`.
final class Wakeup: Sendable {
  let descriptor: CInt

  /// Returns nil if the process has no free descriptor.
  init?() {
    let descriptor = eventfd(0, O_CLOEXEC | O_NONBLOCK)
    guard descriptor >= 0 else { return nil }
    self.descriptor = descriptor
  }

  deinit { close(descriptor) }

  func signal() { _ = eventfd_write(descriptor, 1) }

  func clear() {
    var count: eventfd_t = 0
    _ = eventfd_read(descriptor, &count)
  }
}
