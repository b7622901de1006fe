// Runs blocking work, such as a DNS lookup or a file sync, on a temporary thread.
import Glibc

/// Each job gets its own thread. Jobs are rare, so a pool would only keep idle stacks in memory.
public enum BackgroundThread {
  /// Enough for `getaddrinfo`, whose NSS modules keep buffers of several KiB on the stack.
  private static let stackBytes = 512 << 10

  private final class Work: Sendable {
    let body: @Sendable () -> Void
    init(_ body: @escaping @Sendable () -> Void) { self.body = body }
  }

  /// Runs `body` on a new thread, or on the current thread if none can be created.
  public static func run(_ body: @escaping @Sendable () -> Void) {
    var attributes = pthread_attr_t()
    pthread_attr_init(&attributes)
    defer { pthread_attr_destroy(&attributes) }
    pthread_attr_setdetachstate(&attributes, CInt(PTHREAD_CREATE_DETACHED))
    pthread_attr_setstacksize(&attributes, stackBytes)
    let argument = Unmanaged.passRetained(Work(body))
    var thread = pthread_t()
    let failure = pthread_create(
      &thread, &attributes,
      { argument in
        guard let argument else { preconditionFailure("the thread has no argument") }
        Unmanaged<Work>.fromOpaque(argument).takeRetainedValue().body()
        return nil
      }, argument.toOpaque())
    if failure != 0 { argument.takeRetainedValue().body() }
  }
}
