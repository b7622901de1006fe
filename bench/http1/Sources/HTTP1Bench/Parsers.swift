// A common interface for the two parsers, which counts parsed requests and rejections.
import Gateway
import NIOCore
import NIOEmbedded
import NIOHTTP1

/// What a parser has produced so far.
struct Outcome {
  /// The number of complete requests.
  var whole = 0
  /// The request targets in order, if `keepsTargets` is set.
  var targets: [String] = []
  var fields = 0
  var bodyBytes = 0
  var isRejected = false
}

/// One connection's parser.
protocol Parsing: AnyObject {
  var outcome: Outcome { get }
  func receive(_ bytes: ByteBuffer)
}

/// Millrace's parser, driven in the same way as by `HTTP1Session`.
final class Strict: Parsing {
  private(set) var outcome = Outcome()
  private let keepsTargets: Bool
  private var parser = HTTP1Parser(limits: TransportLimits(), isTLS: false)
  private var held = ByteBuffer()

  init(keepsTargets: Bool = false) { self.keepsTargets = keepsTargets }

  func receive(_ bytes: ByteBuffer) {
    if held.readableBytes == 0 { held = bytes } else { held.writeImmutableBuffer(bytes) }
    while !outcome.isRejected {
      var position = 0
      let event = held.withUnsafeReadableBytes { parser.next(in: $0, at: &position) }
      switch event {
      case .needsMore:
        held.moveReaderIndex(forwardBy: position)
        if held.readableBytes == 0 { held = ByteBuffer() }
        return
      case .head(let head):
        outcome.fields += head.request.headers.fields.count
        if keepsTargets { outcome.targets.append(head.request.path) }
      case .body(let range):
        let body = held.getSlice(at: held.readerIndex + range.lowerBound, length: range.count)
        outcome.bodyBytes += body?.readableBytes ?? 0
      case .end: outcome.whole += 1
      case .failed: outcome.isRejected = true
      }
      held.moveReaderIndex(forwardBy: position)
    }
  }
}

/// SwiftNIO's `HTTPRequestDecoder` (llhttp) in a channel pipeline, followed by a handler that counts.
final class Decoder: Parsing {
  private final class Counter: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    var outcome = Outcome()
    let keepsTargets: Bool

    init(keepsTargets: Bool) { self.keepsTargets = keepsTargets }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
      switch unwrapInboundIn(data) {
      case .head(let head):
        outcome.fields += head.headers.count
        if keepsTargets { outcome.targets.append(head.uri) }
      case .body(let body): outcome.bodyBytes += body.readableBytes
      case .end: outcome.whole += 1
      }
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { outcome.isRejected = true }
  }

  private let counter: Counter
  private let channel = EmbeddedChannel()
  var outcome: Outcome { counter.outcome }

  init(keepsTargets: Bool = false) {
    counter = Counter(keepsTargets: keepsTargets)
    try? channel.pipeline.syncOperations.addHandlers([
      ByteToMessageHandler(HTTPRequestDecoder(leftOverBytesStrategy: .dropBytes)), counter,
    ])
    channel.pipeline.fireChannelActive()
  }

  func receive(_ bytes: ByteBuffer) {
    channel.pipeline.fireChannelRead(bytes)
    channel.pipeline.fireChannelReadComplete()
  }
}
