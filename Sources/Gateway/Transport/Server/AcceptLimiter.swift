// Pauses the listener while too many sockets are open, so that a burst of connections cannot use up the descriptors.
import NIOCore
import Synchronization

/// Further connections wait in the kernel's backlog until rejected ones have closed, and then get their own response.
///
/// Invariant: at most `socketsMax` accepted sockets are open, if the listener accepts at most `batchMax` at a time.
final class AcceptLimiter: ChannelDuplexHandler {
  typealias InboundIn = any Channel
  typealias OutboundIn = Never

  private final class Count: Sendable {
    let sockets = Atomic<Int>(0)
  }

  private let pausesAbove: Int
  private let count = Count()
  private var retry: Scheduled<Void>?

  init(socketsMax: Int, batchMax: Int) { pausesAbove = socketsMax - batchMax }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    count.sockets.add(1, ordering: .relaxed)
    unwrapInboundIn(data).closeFuture.whenComplete { [count] _ in
      count.sockets.subtract(1, ordering: .relaxed)
    }
    context.fireChannelRead(data)
  }

  func read(context: ChannelHandlerContext) {
    guard count.sockets.load(ordering: .relaxed) > pausesAbove else { return context.read() }
    guard retry == nil else { return }
    retry = context.eventLoop.assumeIsolated().scheduleTask(in: .milliseconds(5)) {
      self.retry = nil
      self.read(context: context)
    }
  }

  func handlerRemoved(context: ChannelHandlerContext) { retry?.cancel() }
}
