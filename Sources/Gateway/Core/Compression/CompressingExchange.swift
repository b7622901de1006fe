// Compresses a response between its handler and the transport.
import NIOCore

/// Wraps the transport's exchange directly, so that deadlines and byte quotas see the uncompressed response.
///
/// Errors, small bodies and live responses pass through unchanged, as does any response while the pool is at capacity.
package final class CompressingExchange: ExchangeWrapper {
  /// A smaller body fits into one packet with or without compression.
  private static let bodyBytesMin = 1 << 10

  package let exchange: any Exchange
  private let coding: ContentCoding
  private let pool: CompressionPool
  private let executor: any Executor
  /// A handler sets this before it starts a streamed response that is not live. Other streamed responses stay
  /// uncompressed, so that they gain no latency and readers can share their chunks.
  package var compressesStream = false
  /// Set once a compressed streamed response has started.
  private var stream: CompressedStream?
  /// Whether a complete response is on the pool.
  private var isCompressingBody = false
  private var onLost: (() -> Void)?

  init(
    _ exchange: any Exchange, _ coding: ContentCoding, _ pool: CompressionPool,
    on executor: any Executor
  ) {
    self.exchange = exchange
    self.coding = coding
    self.pool = pool
    self.executor = executor
  }

  package var unsentBytes: Int { exchange.unsentBytes + (stream?.queuedBytes ?? 0) }
  package var onClose: (() -> Void)? {
    get { exchange.onClose }
    set { exchange.onClose = newValue }
  }

  // MARK: Complete responses

  /// Returns true for a body that is compressed first. `whenLost` reports if it then cannot be sent.
  package func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    var headers = headers
    // The ETag is weak even if this body stays uncompressed, because a 304 must repeat the ETag without knowing that.
    headers.weakenETag()
    guard status == 200, let body, body.readableBytes >= Self.bodyBytesMin, pool.admitResponse()
    else { return exchange.respond(status, headers, body) }
    // The handler has finished and expects no more callbacks.
    exchange.removeCallbacks()
    isCompressingBody = true
    pool.run(bytes: body.readableBytes, on: executor) { [coding] in
      var output = ByteBufferAllocator().buffer(capacity: body.readableBytes / 4)
      Compressor(coding).compress([body], flush: .end, into: &output)
      return output
    } then: { [self, headers] compressed in
      let isSent = send(smallerOf: body, compressed, headers)
      if !isSent { onLost?() }
      isCompressingBody = false
      onLost = nil
    }
    return true
  }

  /// Calls `handler` if the response that `respond` has just accepted cannot be sent after its compression.
  package func whenLost(_ handler: @escaping () -> Void) {
    if isCompressingBody { onLost = handler }
  }

  private func send(smallerOf plain: ByteBuffer, _ compressed: ByteBuffer, _ headers: Headers)
    -> Bool
  {
    guard compressed.readableBytes < plain.readableBytes else {
      return exchange.respond(200, headers, plain)
    }
    pool.countResponse(coding)
    pool.countBytes(input: plain.readableBytes, output: compressed.readableBytes)
    return exchange.respond(200, withCoding(headers), compressed)
  }

  private func withCoding(_ headers: Headers) -> Headers {
    Headers(headers.fields + [("content-encoding", coding.rawValue)])
  }

  // MARK: Streamed responses

  package func start(_ status: Int, _ headers: Headers) {
    guard status == 200, compressesStream, let slot = pool.admitStream() else {
      return exchange.start(status, headers)
    }
    if !request.isHEAD {
      stream = CompressedStream(to: exchange, coding, pool, slot, on: executor)
      pool.countResponse(coding)
    }
    exchange.start(status, withCoding(headers))
  }

  package func write(_ chunk: BodyChunk) {
    if let stream { stream.write(chunk.bytes) } else { exchange.write(chunk) }
  }

  package func finish() {
    if let stream { stream.end(.finish) } else { exchange.finish() }
  }

  package func abort() {
    if let stream { stream.end(.abort) } else { exchange.abort() }
  }
}
