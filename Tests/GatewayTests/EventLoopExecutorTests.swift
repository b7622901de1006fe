// Tests that a busy event loop still polls its sockets.
import Engine
import Gateway
import NIOCore
import NIOPosix
import Synchronization
import Testing

struct EventLoopExecutorTests {
  /// Schedules each job from the previous one, until a client has connected.
  private final class Chain: Sendable {
    private let executor: EventLoopExecutor
    let hasCome = Atomic<Bool>(false)
    private let over: EventLoopPromise<Void>

    init(on executor: EventLoopExecutor) {
      self.executor = executor
      over = executor.eventLoop.makePromise()
    }

    var end: EventLoopFuture<Void> { over.futureResult }

    func proceed() {
      if hasCome.load(ordering: .acquiring) { return over.succeed() }
      executor.execute { self.proceed() }
    }
  }

  @Test(.timeLimit(.minutes(1)))
  func `a connection is accepted during an endless sequence of jobs`()
    async throws
  {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let chain = Chain(on: EventLoopExecutor(group.next(), watch: StallMonitor()))
    let server = try await ServerBootstrap(group: group)
      .childChannelInitializer { channel in
        chain.hasCome.store(true, ordering: .releasing)
        return channel.eventLoop.makeSucceededVoidFuture()
      }
      .bind(host: "127.0.0.1", port: 0).get()
    let port = try #require(server.localAddress?.port)
    chain.proceed()
    let others = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let client = try await ClientBootstrap(group: others).connect(host: "127.0.0.1", port: port)
      .get()
    try await chain.end.get()
    try await client.close()
    try await server.close()
    try await group.shutdownGracefully()
    try await others.shutdownGracefully()
  }
}
