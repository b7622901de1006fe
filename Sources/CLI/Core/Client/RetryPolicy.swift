// Decides whether and when a failed request is retried.
import Wire

/// A failed request: either an error response or a transport error.
package struct RequestFailure {
  package let fault: CommandError
  private let transfer: TransferError?

  package init(_ outcome: Client.Outcome, _ server: ServerEndpoint) {
    switch outcome {
    case .success(let response):
      fault = ServerProblem(response).fault(server)
      transfer = nil
    case .failure(let failure):
      transfer = failure
      let hint =
        failure.isUnsent && !failure.isPermanent
        ? """
        Check that the server is running. To use another server, set --url, MILLRACE_URL or \
        --profile.
        """
        : nil
      fault = CommandError(
        "\(server.url): \(failure.reason)", hint: hint, code: ExitCodes.unreachable)
    }
  }

  /// Whether the request certainly did not reach the server.
  var isUnsent: Bool { transfer?.isUnsent ?? false }

  /// Whether a retry might succeed.
  package var isTransient: Bool {
    transfer.map { !$0.isPermanent } ?? (fault.problem?.isRetryable == true)
  }

  /// Whether a retry might succeed and cannot apply `request` twice.
  func canRetry(for request: ClientRequest) -> Bool {
    isTransient && (request.isIdempotent || isUnsent || fault.problem?.applied == .no)
  }

  var retryAfter: Duration? { fault.problem?.retryAfter }
}

/// Limits the total time of retries. The delays increase, and are never shorter than the server's `Retry-After`.
package struct RetryPolicy {
  package static let forever = Duration.seconds(100 * 365 * 86400)
  private static let pauses: [Duration] = [
    .milliseconds(100), .milliseconds(200), .milliseconds(500), .seconds(1), .seconds(2),
    .seconds(5),
  ]

  private let limit: Duration
  private var since: Duration?
  private var attempts = 0
  private var random = SystemRandomNumberGenerator()

  package init(_ limit: Duration = .seconds(15)) { self.limit = limit }

  /// Returns the delay before the next attempt, or nil if the time limit would be exceeded.
  package mutating func pause(after failure: RequestFailure) -> Duration? {
    let now = Clock.now
    let began = since ?? now
    since = began
    let longest = Self.pauses[min(attempts, Self.pauses.count - 1)]
    attempts += 1
    // Jitter keeps clients that failed together from retrying together.
    let share = 50 + Int(random.next(upperBound: UInt64(51)))
    let pause = max(longest * share / 100, failure.retryAfter ?? .zero)
    return now + pause - began <= limit ? pause : nil
  }

  /// Restarts the time limit and the delays after a success.
  package mutating func reset() {
    since = nil
    attempts = 0
  }
}
