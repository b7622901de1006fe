// An HTTP connection without a socket, with a handler that uses every kind of response.
import Logging
import NIOCore
import NIOEmbedded

@testable import Gateway
@testable import GatewayCore
@testable import HTTPTransport

/// Runs one connection from its first byte to its close, and checks that it leaks nothing.
final class FuzzConnection {
  /// The method, path and body of each request that reached the handler.
  private(set) var seen: [String] = []
  private let loop = EmbeddedEventLoop()
  private var state: LoopState!
  /// Responses that are deferred until all input has been read.
  private var later: [() -> Void] = []
  private weak var connection: Connection?

  init(limits: TransportLimits) {
    let hooks = TransportHooks(
      admit: { head, _, _ in head.path == "/no" ? BufferedResponse(415) : nil },
      isBulk: { _ in false }, render: { Problem($0).answer(requestID: $1) }, accessLog: nil)
    state = LoopState(
      eventLoop: loop, totals: TransportTotals(), limits: limits, hooks: hooks,
      certificates: nil, logger: Logger(label: "fuzz") { _ in SwiftLogNoOpLogHandler() },
      heldBodyBytesMax: 4096, heldAnswerBytesMax: 1 << 20, requestIDSeed: 1,
      handle: { [unowned self] in handle($0) })
  }

  /// The `Date` header of the responses.
  var date: String { state.dateText }

  /// Sends the chunks, half-closes and then closes. Returns the output without any 100 Continue, because that response
  /// depends on whether the body has already arrived.
  func run(_ chunks: [[UInt8]]) -> [UInt8] {
    var output = converse(chunks)
    // The connection is released only after its channel.
    loop.run()
    check(connection == nil, "a connection is left over")
    check(state.connections.isEmpty, "a connection is still listed")
    check(state.counters.heldBodyBytes == 0, "body bytes are still counted")
    check(state.counters.heldAnswerBytes == 0, "response bytes are still counted")
    check(state.counters.connectionsOpen == 0, "a connection is still counted")
    while let found = output.firstRange(of: Self.interim) { output.removeSubrange(found) }
    return output
  }

  private static let interim = Array("HTTP/1.1 100 Continue\r\n\r\n".utf8)

  private func converse(_ chunks: [[UInt8]]) -> [UInt8] {
    let channel = EmbeddedChannel(loop: loop)
    let connection = Connection(loop: state)
    self.connection = connection
    do {
      try channel.pipeline.syncOperations.addHandler(connection)
    } catch {
      fatalError("no handler: \(error)")
    }
    channel.pipeline.fireChannelActive()
    for chunk in chunks {
      channel.pipeline.fireChannelRead(ByteBuffer(bytes: chunk))
      loop.run()
    }
    channel.pipeline.fireUserInboundEventTriggered(ChannelEvent.inputClosed)
    loop.run()
    while !later.isEmpty {
      let answers = later
      later = []
      for answer in answers { answer() }
      loop.run()
    }
    var output: [UInt8] = []
    while let chunk = try? channel.readOutbound(as: ByteBuffer.self) {
      output += chunk.readableBytesView
    }
    channel.close(promise: nil)
    loop.run()
    return output
  }

  private func handle(_ exchange: any Exchange) {
    let request = exchange.request
    seen.append("\(request.method) \(request.path) \(String(buffer: exchange.body))")
    switch request.path {
    case "/l": later.append { exchange.respond(200, Headers(), exchange.body) }
    case "/s": stream(exchange) { $0.finish() }
    case "/b": stream(exchange) { $0.abort() }
    case "/d":
      exchange.start(200, Headers())
      later.append { [self] in write(exchange) { $0.finish() } }
    case "/e": exchange.start(200, Headers([("content-type", "text/event-stream")]))
    default: exchange.respond(200, Headers(), exchange.body)
    }
  }

  private func stream(_ exchange: any Exchange, _ end: (any Exchange) -> Void) {
    exchange.start(200, Headers())
    write(exchange, end)
  }

  private func write(_ exchange: any Exchange, _ end: (any Exchange) -> Void) {
    for _ in 0..<3 { exchange.write(BodyChunk { $0.writeRepeatingByte(120, count: 700) }) }
    end(exchange)
  }
}
