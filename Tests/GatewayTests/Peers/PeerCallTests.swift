// Tests calls and streams between two nodes over real sockets, including timeouts and connection failures.
import Engine
import NIOCore
import NIOPosix
import Synchronization
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore

private func feed(
  _ node: TestNode, _ other: TestNode, _ text: String
) -> (AsyncStream<PeerEvent>, PeerStream) {
  let (events, continuation) = AsyncStream.makeStream(of: PeerEvent.self)
  let stream = node.peers.stream(other.id, ByteBuffer(string: text), on: node.executor) {
    continuation.yield($0)
    if case .ended = $0 { continuation.finish() }
  }
  return (events, stream)
}

struct PeerCallTests {
  @Test func `small and large calls succeed in both directions`() async throws {
    try await withNodes { one, two in
      #expect(await one.call(two, "hello").text == "hello")
      #expect(await two.call(one, "and back").text == "and back")
      let large = ByteBuffer(repeating: 97, count: 8 << 20)
      #expect(await one.call(two, large) == .success(large))
      #expect(await one.call(two, ByteBuffer()) == .success(ByteBuffer()))
    }
  }

  @Test func `a thousand concurrent calls each get their own response`() async throws {
    try await withNodes { one, two in
      await withTaskGroup(of: Bool.self) { group in
        for number in 0..<1000 {
          group.addTask { await one.call(two, "message \(number)").text == "message \(number)" }
        }
        for await isRight in group { #expect(isRight) }
      }
    }
  }

  @Test func `a stream delivers all messages in order and then ends`() async throws {
    try await withNodes { one, two in
      var sizes: [Int] = []
      for await event in feed(one, two, "count 600").0 {
        switch event {
        case .message(let message):
          let byte = UInt8(sizes.count & 255)
          #expect(message.readableBytesView.allSatisfy { $0 == byte })
          sizes.append(message.readableBytes)
        case .ended(let error): #expect(error == nil)
        }
      }
      #expect(sizes == Array(0..<600))
    }
  }

  @Test func `cancelling a stream ends it on the other node`() async throws {
    try await withNodes { one, two in
      let (events, stream) = feed(one, two, "flow 10")
      for await _ in events { break }
      #expect(two.host.open.load(ordering: .relaxed) == 1)
      stream.cancel()
      #expect(await one.until { two.host.open.load(ordering: .relaxed) == 0 })
    }
  }

  @Test func `a call that times out is lost, and later calls succeed`() async throws {
    try await withNodes { one, two in
      #expect(await one.call(two, "hello").text == "hello")
      #expect(await one.call(two, "never", within: .milliseconds(50)).text == "lost")
      #expect(await one.call(two, "but then").text == "but then")
    }
  }

  /// nghttp2 sends GOAWAY to a peer that resets hundreds of streams at once, as happens when many clients disconnect.
  @Test func `calls in flight finish after GOAWAY`() async throws {
    try await withNodes { one, two in
      #expect(await one.call(two, "hello").text == "hello")
      async let later = one.call(two, "later", within: .seconds(120))
      await withTaskGroup(of: Void.self) { group in
        for _ in 0..<700 {
          group.addTask { _ = await one.call(two, "never", within: .milliseconds(300)) }
        }
      }
      // A call that is sent before the GOAWAY arrives is not processed, and may be retried.
      var another = await one.call(two, "on another").text
      if another == "unreachable" { another = await one.call(two, "on another").text }
      #expect(another == "on another")
      #expect(await later.text == "later")
    }
  }

  @Test func `a node with an unknown address or a closed port is unreachable`() async throws {
    try await withNodes { one, two in
      one.peers.know([:])
      #expect(await one.call(two, "hello").text == "unreachable")
      one.peers.know([two.id: PeerAddress(host: "127.0.0.1", port: 1, isTLS: false)])
      #expect(await one.call(two, "hello").text == "unreachable")
      one.peers.know([two.id: two.address])
      #expect(await one.call(two, "hello").text == "hello")
    }
  }

  @Test func `calls in flight to a removed node are lost`() async throws {
    try await withNodes { one, two in
      #expect(await one.call(two, "hello").text == "hello")
      async let answer = one.call(two, "never")
      #expect(await two.isRequested())
      one.peers.know([:])
      #expect(await answer.text == "lost")
    }
  }

  @Test func `a call in flight is lost when the server stops`() async throws {
    try await withNodes { one, two in
      #expect(await one.call(two, "hello").text == "hello")
      async let answer = one.call(two, "never")
      #expect(await two.isRequested())
      try await two.server.drain(within: .milliseconds(50))
      #expect(await answer.text == "lost")
      #expect(await one.call(two, "hello").text == "unreachable")
    }
  }

  @Test(arguments: [false, true])
  func `a closed or silent connection is detected while a call is in flight`(isCut: Bool)
    async throws
  {
    try await withNodes { one, two in
      let relay = try await Relay(to: two.server.port, on: one.executor.eventLoop)
      one.peers.know([two.id: PeerAddress(host: "127.0.0.1", port: relay.port, isTLS: false)])
      #expect(await one.call(two, "hello").text == "hello")
      async let answer = one.call(two, "never", within: .seconds(120))
      #expect(await two.isRequested())
      let asked = ContinuousClock.now
      if isCut { relay.cut() } else { relay.freeze(true) }
      #expect(await answer.text == "lost")
      #expect(ContinuousClock.now - asked < .seconds(60))
      relay.freeze(false)
      #expect(await one.call(two, "again").text == "again")
      try await relay.close()
    }
  }
}

/// A TCP proxy that a test can freeze or disconnect.
private final class Relay: Sendable {
  private let valve: Valve
  private let listener: any Channel
  var port: Int { listener.localAddress?.port ?? 0 }

  final class Valve: Sendable {
    /// While this is set, the proxy discards all data.
    let isFrozen = Atomic<Bool>(false)
    let channels = Mutex<[any Channel]>([])
  }

  init(to port: Int, on eventLoop: any EventLoop) async throws {
    let valve = Valve()
    self.valve = valve
    listener = try await ServerBootstrap(group: eventLoop)
      .childChannelInitializer { near in
        ClientBootstrap(group: eventLoop)
          .channelInitializer { far in
            valve.channels.withLock { $0 += [near, far] }
            return far.eventLoop.makeCompletedFuture {
              try far.pipeline.syncOperations.addHandler(Pipe(to: near, valve))
            }
          }
          .connect(host: "127.0.0.1", port: port).flatMapThrowing { far in
            try near.pipeline.syncOperations.addHandler(Pipe(to: far, valve))
          }
      }
      .bind(host: "127.0.0.1", port: 0).get()
  }

  func freeze(_ isFrozen: Bool) { valve.isFrozen.store(isFrozen, ordering: .relaxed) }

  func cut() {
    for channel in valve.channels.withLock({ $0 }) { channel.close(promise: nil) }
  }

  func close() async throws {
    cut()
    try await listener.close()
  }

  private final class Pipe: ChannelInboundHandler {
    typealias InboundIn = ByteBuffer
    private let other: any Channel
    private let valve: Valve

    init(to other: any Channel, _ valve: Valve) {
      self.other = other
      self.valve = valve
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
      if valve.isFrozen.load(ordering: .relaxed) { return }
      other.writeAndFlush(unwrapInboundIn(data), promise: nil)
    }

    func channelInactive(context: ChannelHandlerContext) { other.close(promise: nil) }
  }
}
