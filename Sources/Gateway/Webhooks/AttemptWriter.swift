// Writes a webhook's attempts to its journal in batches, without delaying deliveries.
import DequeModule
import Engine
import NIOCore
import Wire

/// Confined to the journal's executor. At most one batch is in flight, so serial numbers increase along the journal.
final class AttemptWriter {
  private struct Batch {
    var bytes = ByteBuffer()
    var lastSerial: UInt64 = 0
    var count = 0
  }

  /// How long an attempt waits for others. A crash loses the attempts of this period.
  private static let linger = Duration.milliseconds(100)
  private static let batchBytes = 32 << 10
  /// Further attempts are discarded and counted while this many batches are waiting.
  private static let batchesMax = 64
  private static let retryDelay = Duration.seconds(1)

  private let services: WebhookServices
  private let subscription: Subscription
  /// Returns the endpoint's state, which is stored with each batch, or nil if the runner has ended.
  private let endpoint: () -> String?
  private var batches = Deque<Batch>()
  private var isWriting = false
  private var timer: ScheduledJob?
  private var whenFlushed: (() -> Void)?

  init(
    _ subscription: Subscription, _ services: WebhookServices, endpoint: @escaping () -> String?
  ) {
    self.subscription = subscription
    self.services = services
    self.endpoint = endpoint
  }

  func add(_ attempt: WebhookAttempt) {
    let isFirstInFlight = isWriting && batches.count == 1
    if isFirstInFlight || batches.last.map({ $0.bytes.readableBytes >= Self.batchBytes }) ?? true {
      guard batches.count < Self.batchesMax else { return services.totals.countUnstoredAttempts(1) }
      batches.append(Batch())
    }
    AttemptFormat.write(attempt, into: &batches[batches.count - 1].bytes)
    batches[batches.count - 1].lastSerial = attempt.serial
    batches[batches.count - 1].count += 1
    if batches.count > 1 {
      write()
    } else {
      write(after: Self.linger)
    }
  }

  /// Removes the response bodies from the attempts that are waiting.
  func eraseAnswers() {
    for index in batches.indices {
      let attempts = (try? AttemptFormat.read(Array(batches[index].bytes.readableBytesView))) ?? []
      batches[index].bytes = ByteBuffer()
      for var attempt in attempts {
        attempt.eraseAnswer()
        AttemptFormat.write(attempt, into: &batches[index].bytes)
      }
    }
  }

  /// Writes all waiting attempts now, and calls `then` when they are durable or a write has failed.
  func flush(then: @escaping () -> Void) {
    whenFlushed = then
    write()
  }

  private func write(after delay: Duration) {
    guard timer == nil, !isWriting else { return }
    let writer = Confined(self, to: subscription.journal.executor)
    timer = writer.executor.schedule(after: delay) { writer.value.write() }
  }

  private func write() {
    timer.take()?.cancel()
    guard !isWriting else { return }
    guard let batch = batches.first, let endpoint = endpoint() else {
      discardAll()
      whenFlushed.take()?()
      return
    }
    isWriting = true
    let text = batch.bytes.withUnsafeReadableBytes { Base64.encode($0) }
    let writer = Confined(self, to: subscription.journal.executor)
    services.engine.storeAttempts(
      AttemptBatch(text: text, lastSerial: batch.lastSerial), endpoint: endpoint, of: subscription,
      on: writer.executor
    ) { result in
      // A failure can be reported before `storeAttempts` returns.
      writer.executor.execute { writer.value.written(result) }
    }
  }

  private func discardAll() {
    services.totals.countUnstoredAttempts(batches.reduce(0) { $0 + $1.count })
    batches = []
  }

  private func written(_ result: Result<Offset, SubscriptionError>) {
    isWriting = false
    switch result {
    case .success: batches.removeFirst()
    case .failure(.notFound), .failure(.streamReplaced), .failure(.stopping): discardAll()
    case .failure:
      whenFlushed.take()?()
      return write(after: Self.retryDelay)
    }
    if batches.count == 1, whenFlushed == nil { write(after: Self.linger) } else { write() }
  }
}
