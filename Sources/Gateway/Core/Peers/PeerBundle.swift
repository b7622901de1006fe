// Combines the small calls to one node from one event-loop iteration into a single request. A separate HTTP/2 stream
// for each call would cost both nodes as much as the append that it carries.
//
// The request is a sequence of length-prefixed messages. The response is a `PeerStreamCall` whose messages each hold a
// call's index and its result. Results are sent as they complete, so no call waits for another. Lengths are UInt32 and
// indexes are UInt16, both little-endian.
import NIOCore

/// The calls that are waiting for the end of the event-loop iteration.
struct PeerBundle {
  /// The size of one HTTP/2 frame. A longer request could be overtaken by the next one.
  private static let bytesMax = 16 << 10

  private(set) var calls: [UnaryTransfer] = []
  private var bytes = 0

  /// Bundled calls share the latest of their deadlines, so the deadlines must be close together.
  func hasRoom(for call: UnaryTransfer) -> Bool {
    guard bytes + 4 + call.bodyBytes <= Self.bytesMax else { return false }
    guard let first = calls.first?.deadline else { return true }
    return call.deadline >= first - PeerLoop.tick && call.deadline <= first + PeerLoop.tick
  }

  mutating func add(_ call: UnaryTransfer) {
    calls.append(call)
    bytes += 4 + call.bodyBytes
  }

  /// The transfer that sends all calls and completes each of them.
  var transfer: PeerTransfer {
    if calls.count == 1 { return calls[0] }
    var body = ByteBufferAllocator().buffer(capacity: bytes)
    for call in calls {
      body.writeInteger(UInt32(call.bodyBytes), endianness: .little)
      body.writeImmutableBuffer(call.body)
    }
    let deadline = calls.lazy.map(\.deadline).max() ?? .distantFuture
    return PeerStreamCall(PeerPath.calls, body, deadline: deadline) { [calls] event in
      switch event {
      case .message(var answer):
        guard let index = answer.readInteger(endianness: .little, as: UInt16.self),
          index < calls.count
        else { return }
        calls[Int(index)].responded(by: answer.slice())
      case .ended(let error):
        for call in calls { call.end(error ?? .lost("the peer did not respond to a message")) }
      }
    }
  }
}

/// The server side of a bundle.
final class PeerBundleResponse {
  private let exchange: any Exchange
  private let count: Int
  private var responded = 0

  private init(_ exchange: any Exchange, count: Int) {
    self.exchange = exchange
    self.count = count
  }

  /// Passes each message to `host`. If the bundle is malformed, no message is processed.
  static func serve(to exchange: any Exchange, by host: any PeerHost, on executor: any Executor) {
    var (body, messages) = (exchange.body, [ByteBuffer]())
    while messages.count < UInt16.max,
      let message = body.readLengthPrefixedSlice(endianness: .little, as: UInt32.self)
    {
      messages.append(message)
    }
    guard body.readableBytes == 0, !messages.isEmpty else {
      // An empty bundle is a probe for whether this node supports bundles.
      exchange.respond(body.readableBytes == 0 ? 200 : 400, Headers(), nil)
      return
    }
    let answer = Confined(PeerBundleResponse(exchange, count: messages.count), to: executor)
    for (index, message) in messages.enumerated() {
      host.answer(message, on: executor) { answer.value.send($0, at: index) }
    }
  }

  private func send(_ message: ByteBuffer, at index: Int) {
    if responded == 0 { exchange.start(200, Headers()) }
    responded += 1
    var head = ByteBufferAllocator().buffer(capacity: 6)
    head.writeInteger(UInt32(2 + message.readableBytes), endianness: .little)
    head.writeInteger(UInt16(index), endianness: .little)
    exchange.write(BodyChunk(unframed: head))
    if message.readableBytes > 0 { exchange.write(BodyChunk(unframed: message)) }
    if responded == count { exchange.finish() }
  }
}
