// The recent delivery attempts of one webhook, kept in memory in addition to the durable history.
import DequeModule
import Engine
import NIOCore
import Wire

/// One attempt to send a request to the endpoint.
struct WebhookAttempt: Sendable {
  enum Status: String, Sendable, CaseIterable { case succeeded, failed }
  enum Cause: String, Sendable {
    case delivery
    case resend
    case test
  }

  /// Increases with each attempt of the subscription. It is 0 until the attempt is added to the log.
  var serial: UInt64 = 0
  /// The epoch of the server process that made the attempt. A crash can cause serial numbers to be reused.
  var epoch: UInt64 = 0
  var cause: Cause
  /// The message's ID, which is the same for all of its attempts.
  var webhookID: String
  /// The records in the request, in order. Empty for a test message.
  var records: [AttemptRecords]
  /// The delivery count of the first record.
  var delivery: Int
  var startedAt: Timestamp
  var latency: Duration
  var status: Status
  var httpStatus: Int?
  /// A readable description of the failure.
  var error: String?
  /// The first `AttemptLog.answerBytesMax` bytes of the response body.
  var answer: ByteBuffer?
  /// Whether the response body was truncated.
  var isCut = false
  /// Nil if no retry is scheduled.
  var nextAttemptAt: Timestamp?

  /// The approximate memory use.
  var byteCount: Int {
    320 + (answer?.readableBytes ?? 0) + (error?.utf8.count ?? 0) + 48 * records.count
  }
}

/// The offsets of the records from one shard.
struct AttemptRecords: Sendable, Equatable {
  var shard: Int
  var offsets: [Offset]
}

/// Successes and failures have separate count and size limits, so that frequent successes cannot evict a rare failure.
struct AttemptLog: Sendable {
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
  func page(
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
