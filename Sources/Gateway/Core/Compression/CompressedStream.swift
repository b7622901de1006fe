// Compresses the chunks of a streamed response in order.
import NIOCore

/// One job at a time is on the pool, and the chunks that arrive meanwhile form the next job. Every job flushes the
/// compressor, so that heartbeats and the rows of a slow query are not held back. Confined to one event loop.
///
/// Invariant: chunks are queued only while a job is running.
final class CompressedStream {
  enum Ending {
    case finish
    /// Sends the queued chunks, which may describe the error, but not the coding's trailer. The body is then incomplete
    /// for the client's decoder as well as for its HTTP parser.
    case abort
  }

  private let exchange: any Exchange
  private let compressor: Compressor
  private let pool: CompressionPool
  private let slot: CompressionPool.StreamSlot
  private let executor: any Executor
  private var queued: [ByteBuffer] = []
  /// Excludes the running job, so that the handler can prepare the next chunk during it.
  private(set) var queuedBytes = 0
  private var isJobRunning = false
  private var ending: Ending?

  init(
    to exchange: any Exchange, _ coding: ContentCoding, _ pool: CompressionPool,
    _ slot: CompressionPool.StreamSlot, on executor: any Executor
  ) {
    self.exchange = exchange
    compressor = Compressor(coding)
    self.pool = pool
    self.slot = slot
    self.executor = executor
  }

  func write(_ bytes: ByteBuffer) {
    precondition(ending == nil, "only a streaming response accepts chunks")
    queued.append(bytes)
    queuedBytes += bytes.readableBytes
    startJob()
  }

  func end(_ ending: Ending) {
    guard self.ending == nil else { return }
    self.ending = ending
    // The handler has finished and expects no more callbacks.
    exchange.removeCallbacks()
    startJob()
  }

  private func startJob() {
    guard !isJobRunning, !queued.isEmpty || ending != nil else { return }
    let (parts, bytes, ending) = (queued, queuedBytes, ending)
    (queued, queuedBytes, isJobRunning) = ([], 0, true)
    pool.run(bytes: bytes, on: executor) { [compressor] in
      BodyChunk.unlessEmpty(bytesHint: bytes / 4) {
        compressor.compress(parts, flush: ending == .finish ? .end : .sync, into: &$0)
      }
    } then: { [self] chunk in
      pool.countBytes(input: bytes, output: chunk?.bytes.readableBytes ?? 0)
      if let chunk { exchange.write(chunk) }
      switch ending {
      case .finish: exchange.finish()
      case .abort: exchange.abort()
      case nil: resume()
      }
    }
  }

  private func resume() {
    isJobRunning = false
    startJob()
    // The transport does not report this, because the bytes that held the handler back were queued here.
    exchange.onDrain?()
  }
}
