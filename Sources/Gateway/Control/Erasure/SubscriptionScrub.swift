// Removes the failure reasons and webhook responses of erased records from one subscription's journal.
import Engine
import NIOCore
import Wire

/// A record that was trimmed or cannot be read counts as erased, because its key is unknown.
struct SubscriptionScrub: Sendable {
  private typealias Obstacle = JournalCleaner.Obstacle

  private static let checkTimeMax = Duration.seconds(30)
  private static let batchBytes = 32 << 10

  let subscription: Subscription
  let gateway: Gateway

  private var engine: Engine { gateway.engine }
  private var executor: any Executor { subscription.journal.executor }

  /// Returns the offset before which the journal is trimmed.
  func run() async throws(JournalCleaner.Obstacle) -> Offset {
    guard let stream = engine.source(of: subscription) else {
      throw Obstacle(reason: "Its stream no longer exists. Delete the subscription.")
    }
    await awaitReply { (reply: @escaping @Sendable (()) -> Void) in
      gateway.withRunner(of: subscription) {
        $0?.discardUnstoredResponses()
        reply(())
      }
    }
    defer { engine.cancelRewrite(of: subscription) }
    let rewrite: JournalRewrite = try await step {
      engine.beginRewrite(of: subscription, on: executor, reply: $0)
    }
    var attempts = try await attempts(through: rewrite.lastSerial)
    let positions = rewrite.failed + attempts.filter { $0.answer != nil }.flatMap(\.positions)
    let intact: Set<RecordPosition> = await awaitReply { reply in
      executor.execute {
        ErasureCheck(engine, on: executor, reply: reply)
          .start(positions, in: stream, within: Self.checkTimeMax)
      }
    }
    for index in attempts.indices where !intact.isSuperset(of: attempts[index].positions) {
      attempts[index].eraseAnswer()
    }
    let batches = Self.batches(of: attempts)
    let start: Offset = try await step {
      engine.finishRewrite(
        rewrite, of: subscription, erased: Set(rewrite.failed).subtracting(intact),
        attempts: batches, on: executor, reply: $0)
    }
    let _: Offset = try await step {
      engine.trim(subscription.journal, before: start, on: executor, reply: $0)
    }
    return start
  }

  private func step<Value: Sendable, Failure: Error>(
    _ operation: (@escaping @Sendable (Result<Value, Failure>) -> Void) -> Void
  ) async throws(Obstacle) -> Value {
    try await awaitReply(operation).mapError { error in
      let reason = (error as? any ProblemConvertible)?.asProblem.detail ?? "\(error)."
      return Obstacle(reason: "The journal cannot be rewritten yet: \(reason)")
    }.get()
  }

  /// Oldest first.
  private func attempts(through serial: UInt64) async throws(Obstacle) -> [WebhookAttempt] {
    guard serial > 0 else { return [] }
    let query = AttemptQuery(serials: 0..<(serial + 1))
    let found: [WebhookAttempt] = try await step {
      (reply: @escaping @Sendable (Result<[WebhookAttempt], Problem>) -> Void) in
      executor.execute {
        AttemptSearch(query, limit: .max, of: subscription, engine, reply: reply).start(nil)
      }
    }
    return found.reversed()
  }

  private static func batches(of attempts: [WebhookAttempt])
    -> [(batch: AttemptBatch, time: Timestamp)]
  {
    var batches: [(batch: AttemptBatch, time: Timestamp)] = []
    var (bytes, time) = (ByteBuffer(), Timestamp(milliseconds: 0))
    for (index, attempt) in attempts.enumerated() {
      AttemptFormat.write(attempt, into: &bytes)
      time = max(time, attempt.startedAt)
      guard bytes.readableBytes >= batchBytes || index == attempts.count - 1 else { continue }
      let text = bytes.withUnsafeReadableBytes { Base64.encode($0) }
      batches.append((AttemptBatch(text: text, lastSerial: attempt.serial), time))
      bytes.clear()
    }
    return batches
  }
}
