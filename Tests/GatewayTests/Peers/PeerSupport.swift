// Two nodes in one process, each with an engine, a gateway and a server on a free loopback port.
import Engine
import Logging
import NIOCore
import NIOPosix
import Synchronization
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore

let clusterKey = [UInt8](repeating: 7, count: 32)

/// A peer host whose behaviour is selected by the first word of each message.
final class TestHost: PeerHost {
  /// The number of open streams.
  let open = Atomic<Int>(0)
  /// The number of streams that were ever opened.
  let opened = Atomic<Int>(0)
  /// The number of received messages that never get a response.
  let unanswered = Atomic<Int>(0)
  /// The first bytes of each received message, in order.
  let received = Mutex<[String]>([])

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    let start = String(decoding: message.readableBytesView.prefix(20), as: UTF8.self)
    received.withLock { $0.append(start) }
    let words = start.split(separator: " ")
    switch words.first {
    case "never": unanswered.add(1, ordering: .relaxed)
    case "later": executor.schedule(after: .milliseconds(1500)) { reply(message) }
    case "bytes": reply(ByteBuffer(repeating: 98, count: Int(words[1])!))
    default: reply(message)
    }
  }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    open.add(1, ordering: .relaxed)
    opened.add(1, ordering: .relaxed)
    let isOpen = Mutex(true)
    let words = String(buffer: message).split(separator: " ")
    if words[0] == "count" {
      for number in 0..<Int(words[1])! {
        send(ByteBuffer(repeating: UInt8(number & 255), count: number))
      }
      send(nil)
      return PeerStream {}
    }
    let host = self
    let message = ByteBuffer(repeating: 102, count: Int(words[1])!)
    let flow = Flow(executor: executor, message: message, send: send)
    flow.run()
    return PeerStream {
      flow.isOver.store(true, ordering: .relaxed)
      if isOpen.withLock({ isOpen in
        defer { isOpen = false }
        return isOpen
      }) {
        host.open.subtract(1, ordering: .relaxed)
      }
    }
  }

  /// Sends messages until it is cancelled.
  private final class Flow: Sendable {
    let isOver = Atomic<Bool>(false)
    let executor: any Executor
    let message: ByteBuffer
    let send: @Sendable (ByteBuffer?) -> Void

    init(
      executor: any Executor, message: ByteBuffer,
      send: @escaping @Sendable (ByteBuffer?) -> Void
    ) {
      self.executor = executor
      self.message = message
      self.send = send
    }

    func run() {
      executor.schedule(after: .milliseconds(1)) { [self] in
        if isOver.load(ordering: .relaxed) { return }
        send(message)
        run()
      }
    }
  }
}

final class TestNode: Sendable {
  let id: NodeID
  let test: TestGateway
  let peers: PeerClients
  let host = TestHost()
  let executor: EventLoopExecutor
  let server: HTTPServer
  /// The owner that this node reports for every journal.
  let home = Mutex<Engine.Home>(.here)

  init(
    _ name: String, _ test: TestGateway, key: [UInt8], tls: TLSConfiguration?,
    limits: TransportLimits
  ) async throws {
    id = NodeID(name)
    self.test = test
    let executor = EventLoopExecutor(test.loop)
    self.executor = executor
    let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
    peers = PeerClients(
      as: id, secret: PeerSecret(clusterKeys: [key]), on: [executor], logger: logger)
    var configuration = HTTPServer.Configuration(host: "127.0.0.1", port: 0, logger: logger)
    configuration.tls = tls
    configuration.limits = limits
    let gateway = test.gateway
    configuration.admit = { gateway.admit($0, contentLength: $1, origin: $2) }
    server = try await HTTPServer.start(configuration, on: test.loop) {
      gateway.handler(on: $0, executor: executor)
    }
    gateway.attach(server)
    gateway.attach(peers: peers, host: host) { [self] _ in home.withLock { $0 } }
  }

  var address: PeerAddress {
    PeerAddress(host: "127.0.0.1", port: server.port, isTLS: server.certificates != nil)
  }

  func call(
    _ node: TestNode, _ text: String, within time: Duration = .seconds(60)
  ) async -> Result<ByteBuffer, PeerError> {
    await call(node, ByteBuffer(string: text), within: time)
  }

  func call(
    _ node: TestNode, _ message: ByteBuffer, within time: Duration = .seconds(60)
  ) async -> Result<ByteBuffer, PeerError> {
    await withCheckedContinuation { continuation in
      peers.call(node.id, message, within: time, on: executor) { [executor] in
        #expect(executor.isCurrent)
        continuation.resume(returning: $0)
      }
    }
  }

  /// Waits up to a minute for `isTrue`.
  func until(_ isTrue: @Sendable () async throws -> Bool) async rethrows -> Bool {
    for _ in 0..<6000 {
      if try await isTrue() { return true }
      await withCheckedContinuation { continuation in
        executor.schedule(after: .milliseconds(10)) { continuation.resume() }
      }
    }
    return false
  }

  /// Waits until the node has received a message that never gets a response.
  func isRequested() async -> Bool {
    await until { [host] in host.unanswered.load(ordering: .relaxed) > 0 }
  }

  func stop() async throws {
    await peers.stop()
    try await server.drain(within: .milliseconds(50))
  }
}

/// Runs `body` with two nodes that know each other.
func withNodes(
  keys: ([UInt8], [UInt8]) = (clusterKey, clusterKey), tls: TLSConfiguration? = nil,
  limits: TransportLimits = TransportLimits(),
  gateway: GatewayConfiguration = GatewayConfiguration(),
  _ body: @Sendable @escaping (TestNode, TestNode) async throws -> Void
) async throws {
  try await TestGateway.with(gateway) { first in
    try await TestGateway.with(gateway) { second in
      let one = try await TestNode("one", first, key: keys.0, tls: tls, limits: limits)
      let two = try await TestNode("two", second, key: keys.1, tls: tls, limits: limits)
      one.peers.know([two.id: two.address])
      two.peers.know([one.id: one.address])
      let result: Result<Void, any Error>
      do { result = .success(try await body(one, two)) } catch { result = .failure(error) }
      try await one.stop()
      try await two.stop()
      try result.get()
    }
  }
}

extension Result where Failure == PeerError, Success == ByteBuffer {
  var text: String {
    switch self {
    case .success(let buffer): String(buffer: buffer)
    case .failure(.unreachable): "unreachable"
    case .failure(.lost): "lost"
    }
  }
}
