// Decides when a benchmark phase sends its next append, and when it ends.

/// At a fixed rate, request `n` is due at `start + n * interval`, even if earlier ones are late. Latency is measured
/// from that time, so a stalled server is charged for the requests that it held up (no coordinated omission).
package struct AppendSchedule {
  enum Step {
    case send(number: Int, dueAt: Duration)
    case wait(until: Duration)
    case finish
  }

  /// How long after the end of a phase overdue requests are still sent.
  private static let gracePeriod = Duration.seconds(1)

  package let start: Duration
  private let end: Duration
  private let interval: Duration?
  /// The number of requests that the byte limit still permits.
  private var allowance: Int
  private var sent = 0
  private var pausedUntil = Duration.zero
  package private(set) var reachedByteLimit = false

  init(start: Duration, duration: Duration, interval: Duration?, requestsMax: Int) {
    self.start = start
    self.interval = interval
    end = start + duration
    allowance = requestsMax
  }

  /// The number of requests that were due at the fixed rate, but that the phase ended too early to send.
  package var unsent: Int {
    guard let interval, !reachedByteLimit else { return 0 }
    return max(0, Int(((end - start) / interval - 1e-6).rounded(.up)) - sent)
  }

  /// The length of the finished phase, including the pause or interval after its last request.
  var length: Duration { reachedByteLimit ? (interval ?? .zero) * sent : end - start }

  /// Whether a phase with a fixed rate needed noticeably more time than its requests were scheduled for.
  package func isOverrun(by elapsed: Duration) -> Bool {
    interval != nil && elapsed > length + max(length / 20, .milliseconds(100))
  }

  mutating func next(now: Duration) -> Step {
    let dueAt = interval.map { start + $0 * sent } ?? now
    let sendAt = max(now, dueAt, pausedUntil)
    let isOver = interval == nil ? sendAt >= end : unsent == 0 || sendAt >= end + Self.gracePeriod
    // Even the shortest phase sends one request.
    if isOver, sent > 0 { return .finish }
    guard allowance > 0 else {
      reachedByteLimit = true
      return .finish
    }
    guard sendAt <= now else { return .wait(until: sendAt) }
    allowance -= 1
    sent += 1
    return .send(number: sent - 1, dueAt: dueAt)
  }

  mutating func pause(until time: Duration) { pausedUntil = max(pausedUntil, time) }

  /// Returns the bytes of a request that stored nothing to the allowance.
  mutating func refund() {
    allowance += 1
    reachedByteLimit = false
  }
}
