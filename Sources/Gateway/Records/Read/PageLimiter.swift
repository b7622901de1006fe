// Limits the pages that one event loop builds concurrently.
import DequeModule
import StorageCore

/// Without a limit, many large pages would starve other connections: encoding 16 MiB takes tens of milliseconds, and an
/// event loop runs all ready tasks before it polls its sockets. The limit still allows enough concurrent reads to keep
/// the disk busy.
package final class PageLimiter {
  /// The maximum combined size of the pages being built.
  private static let bytesMax = 64 << 20
  /// A nonzero delay lets the event loop poll its sockets first.
  private static let pause = Duration.microseconds(200)

  private let executor: any Executor
  private var bytes = 0
  private var waiting: Deque<(bytes: Int, begin: () -> Void)> = []
  private var isScheduled = false

  package init(on executor: any Executor) { self.executor = executor }

  /// Calls `begin` as soon as there is capacity. The caller must later `release` the same number of bytes.
  package func acquire(bytes requested: Int, _ begin: @escaping () -> Void) {
    guard waiting.isEmpty, mayBegin(requested) else { return waiting.append((requested, begin)) }
    bytes += requested
    begin()
  }

  package func release(bytes released: Int) {
    bytes -= released
    precondition(bytes >= 0, "released more bytes than were acquired")
    if waiting.isEmpty || isScheduled { return }
    isScheduled = true
    let limiter = Confined(self, to: executor)
    _ = executor.schedule(after: Self.pause) { limiter.value.beginWaiting() }
  }

  private func mayBegin(_ requested: Int) -> Bool {
    bytes == 0 || bytes + requested <= Self.bytesMax
  }

  private func beginWaiting() {
    isScheduled = false
    var due: [() -> Void] = []
    while let next = waiting.first, mayBegin(next.bytes) {
      bytes += next.bytes
      due.append(waiting.removeFirst().begin)
    }
    for begin in due { begin() }
  }
}
