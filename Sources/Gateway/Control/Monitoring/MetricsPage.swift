// Renders `/metrics` off the event loops.
import NIOCore
import NIOPosix
import Synchronization
import Wire

/// Renders `/metrics` off the event loops, on one thread at a time. A request that arrives during rendering gets the
/// next result, so a response includes everything that happened before its request.
final class MetricsPage: Sendable {
  typealias Reply = @Sendable (ByteBuffer) -> Void
  private struct State {
    var waiting: [Reply] = []
    var isBusy = false
  }
  private let state = Mutex(State())

  /// Calls `reply` on an arbitrary thread.
  func get(of gateway: Gateway, _ reply: @escaping Reply) {
    let isFirst = state.withLock { state in
      state.waiting.append(reply)
      defer { state.isBusy = true }
      return !state.isBusy
    }
    if isFirst { renderNext(gateway) }
  }

  private func renderNext(_ gateway: Gateway) {
    let replies = state.withLock { state in
      defer { state.waiting = [] }
      state.isBusy = !state.waiting.isEmpty
      return state.waiting
    }
    guard !replies.isEmpty else { return }
    let render: @Sendable ([MetricSample]) -> Void = { transport in
      NIOThreadPool.singleton.submit { [self] _ in
        let text = OperationHandlers.writeMetrics(gateway, transport)
        for reply in replies { reply(text) }
        renderNext(gateway)
      }
    }
    guard let server = gateway.attachedServer else { return render([]) }
    server.counters { render($0.samples) }
  }
}
