// Runs compression off the event loops, and limits its threads, backlog and memory.
import NIOCore
import NIOPosix
import Synchronization

/// The pool has its own threads, so that a large page never delays the parsing of appends on the shared thread pool.
package final class CompressionPool: Sendable {
  /// The backlog per thread above which new responses are sent uncompressed. gzip needs about 40 ms for it.
  private static let backlogBytesPerThread = 4 << 20
  /// The fixed cost of a job, as the number of bytes that take equally long to compress.
  private static let jobOverheadBytes = 16 << 10
  /// Each streamed response keeps a compressor of up to 1 MiB for as long as its client reads.
  private static let streamsMax = 128

  private struct State {
    var isStarted = false
    /// The cost of the jobs that are queued or running.
    var backlogBytes = 0
    var streamCount = 0
    var skippedCount = 0
    var responseCounts: [ContentCoding: Int] = [:]
    var inputBytes = 0
    var outputBytes = 0
  }

  /// Permission to compress one streamed response. The slot is free again when this object is released.
  final class StreamSlot: Sendable {
    private let pool: CompressionPool
    fileprivate init(_ pool: CompressionPool) { self.pool = pool }
    deinit { pool.state.withLock { $0.streamCount -= 1 } }
  }

  private let threads: NIOThreadPool
  private let backlogBytesMax: Int
  private let state = Mutex(State())

  /// The threads start with the first job.
  init(threadCount: Int) {
    threads = NIOThreadPool(numberOfThreads: threadCount)
    backlogBytesMax = threadCount * Self.backlogBytesPerThread
  }

  deinit { if state.withLock({ $0.isStarted }) { threads.shutdownGracefully { _ in } } }

  /// Returns whether a complete response may be compressed now, and counts it as skipped if not.
  func admitResponse() -> Bool {
    state.withLock { state in
      let hasCapacity = state.backlogBytes < backlogBytesMax
      if !hasCapacity { state.skippedCount += 1 }
      return hasCapacity
    }
  }

  /// Returns a slot if a streamed response may be compressed now, and counts it as skipped if not.
  func admitStream() -> StreamSlot? {
    let hasCapacity = state.withLock { state in
      let hasCapacity = state.backlogBytes < backlogBytesMax && state.streamCount < Self.streamsMax
      if hasCapacity { state.streamCount += 1 } else { state.skippedCount += 1 }
      return hasCapacity
    }
    return hasCapacity ? StreamSlot(self) : nil
  }

  /// Runs `work`, which compresses `bytes` bytes of an admitted response, and calls `proceed` back on `executor`.
  func run<Output: Sendable>(
    bytes: Int, on executor: any Executor, _ work: @escaping @Sendable () -> Output,
    then proceed: @escaping (Output) -> Void
  ) {
    let cost = bytes + Self.jobOverheadBytes
    state.withLock { state in
      if !state.isStarted { threads.start() }
      state.isStarted = true
      state.backlogBytes += cost
    }
    let confined = Confined(proceed, to: executor)
    threads.submit { [self] _ in
      let output = work()
      state.withLock { $0.backlogBytes -= cost }
      confined.executor.execute { confined.value(output) }
    }
  }

  // MARK: Metrics

  func countResponse(_ coding: ContentCoding) {
    state.withLock { $0.responseCounts[coding, default: 0] += 1 }
  }

  func countBytes(input: Int, output: Int) {
    state.withLock { state in
      state.inputBytes += input
      state.outputBytes += output
    }
  }

  package var samples: [MetricSample] {
    let state = state.withLock { $0 }
    return ContentCoding.allCases.map { coding in
      MetricSample(
        "millrace_compression_responses_total", .counter, "Compressed responses by content coding.",
        labels: [("coding", coding.rawValue)], value: Double(state.responseCounts[coding] ?? 0))
    } + [
      MetricSample(
        "millrace_compression_input_bytes_total", .counter,
        "Size of compressed response bodies before compression.", value: Double(state.inputBytes)),
      MetricSample(
        "millrace_compression_output_bytes_total", .counter,
        "Size of compressed response bodies after compression.", value: Double(state.outputBytes)),
      MetricSample(
        "millrace_compression_skipped_total", .counter,
        "Responses sent uncompressed because compression was at capacity.",
        value: Double(state.skippedCount)),
      MetricSample(
        "millrace_compression_streams", .gauge, "Streamed responses that are being compressed.",
        value: Double(state.streamCount)),
    ]
  }
}
