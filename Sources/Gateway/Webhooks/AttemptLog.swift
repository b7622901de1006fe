// The recent delivery attempts of one webhook, kept in memory in addition to the durable history.
import DequeModule
import NIOCore
import Wire

/// One attempt to send a request to the endpoint.
package struct WebhookAttempt: Sendable {
  package enum Status: String, Sendable, CaseIterable { case succeeded, failed }
  package enum Cause: String, Sendable {
    case delivery
    case resend
    case test
  }

  /// Increases with each attempt of the subscription. It is 0 until the attempt is added to the log.
  package var serial: UInt64 = 0
  /// The epoch of the server process that made the attempt. A crash can cause serial numbers to be reused.
  package var epoch: UInt64 = 0
  package var cause: Cause
  /// The message's ID, which is the same for all of its attempts.
  package var webhookID: String
  /// The records in the request, in order. Empty for a test message.
  package var records: [AttemptRecords]
  /// The delivery count of the first record.
  package var delivery: Int
  package var startedAt: Timestamp
  package var latency: Duration
  package var status: Status
  package var httpStatus: Int?
  /// A readable description of the failure.
  package var error: String?
  /// The first `AttemptLog.answerBytesMax` bytes of the response body.
  package var answer: ByteBuffer?
  /// Whether the response body was truncated.
  package var isCut = false
  /// Nil if no retry is scheduled.
  package var nextAttemptAt: Timestamp?

  /// Replaces a response body that may quote an erased record. The API lists only attempts with a body as erased.
  package mutating func eraseAnswer() {
    if answer != nil { (answer, isCut) = (ByteBuffer(staticString: "(erased)"), false) }
  }

  /// The approximate memory use.
  var byteCount: Int {
    320 + (answer?.readableBytes ?? 0) + (error?.utf8.count ?? 0) + 48 * records.count
  }
}

/// The offsets of the records from one shard.
package struct AttemptRecords: Sendable, Equatable {
  package var shard: Int
  package var offsets: [Offset]
}

/// Successes and failures have separate count and size limits, so that frequent successes cannot evict a rare failure.
package struct AttemptLog: Sendable {
  static let answerBytesMax = 4 << 10
  private var succeeded: Ring
  private var failed: Ring
  private(set) var nextSerial: UInt64 = 1

  init(countMax: Int = 100, failedCountMax: Int = 400, bytesMax: Int = 128 << 10) {
    succeeded = Ring(countMax: countMax, bytesMax: bytesMax)
    failed = Ring(countMax: failedCountMax, bytesMax: bytesMax)
  }

  /// Continues the numbering after the attempts of an earlier process.
  mutating func skip(to serial: UInt64) { nextSerial = max(nextSerial, serial) }

  /// Stores the attempt, and returns it with its serial number.
  @discardableResult
  mutating func add(_ attempt: WebhookAttempt) -> WebhookAttempt {
    var attempt = attempt
    attempt.serial = nextSerial
    nextSerial += 1
    if let answer = attempt.answer {
      // Copy the bytes, because a slice would keep the whole response alive.
      let kept = min(answer.readableBytes, Self.answerBytesMax)
      attempt.isCut = attempt.isCut || kept < answer.readableBytes
      attempt.answer =
        kept == 0 ? nil : ByteBuffer(bytes: answer.readableBytesView.prefix(kept))
    }
    if attempt.status == .failed { failed.add(attempt) } else { succeeded.add(attempt) }
    return attempt
  }

  /// Returns up to `limit` attempts that are older than `before`, newest first.
  package func page(
    status: WebhookAttempt.Status?, before: UInt64?, limit: Int
  ) -> [WebhookAttempt] {
    var remaining = [Slice<Deque<WebhookAttempt>>]()
    if status != .succeeded { remaining.append(failed.older(than: before)) }
    if status != .failed { remaining.append(succeeded.older(than: before)) }
    var page: [WebhookAttempt] = []
    while page.count < limit {
      guard
        let newest = remaining.indices.filter({ !remaining[$0].isEmpty })
          .max(by: { remaining[$0].last!.serial < remaining[$1].last!.serial })
      else { break }
      page.append(remaining[newest].removeLast())
    }
    return page
  }

  /// The newest attempts of one status, oldest first.
  private struct Ring: Sendable {
    private let countMax: Int
    private let bytesMax: Int
    private var entries: Deque<WebhookAttempt> = []
    private var bytes = 0

    init(countMax: Int, bytesMax: Int) {
      self.countMax = countMax
      self.bytesMax = bytesMax
    }

    mutating func add(_ attempt: WebhookAttempt) {
      entries.append(attempt)
      bytes += attempt.byteCount
      while entries.count > 1, entries.count > countMax || bytes > bytesMax {
        bytes -= entries.removeFirst().byteCount
      }
    }

    func older(than serial: UInt64?) -> Slice<Deque<WebhookAttempt>> {
      let all = entries[...]
      guard let serial else { return all }
      // A linear scan is fast enough, because the log is small and rarely read.
      return all.prefix { $0.serial < serial }
    }
  }
}
