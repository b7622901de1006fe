// Counts the records, latencies and failed requests of one side of a benchmark phase.

package struct BenchTally {
  /// Error codes come from the server, so their number needs a limit.
  private static let errorKindsMax = 32

  package var records = 0
  /// The time from the start of the phase to its end or to the last response, whichever is later.
  package var elapsed = Duration.zero
  package var latencies = PercentileHistogram()
  /// The number of responses with status 429.
  package private(set) var throttled = 0
  /// The number of other failed requests, by error code.
  package private(set) var errors: [String: Int] = [:]
  package private(set) var firstError: String?

  package var errorCount: Int { errors.values.reduce(0, +) }
  package var recordsPerSecond: Double {
    elapsed > .zero ? Double(records) / (elapsed / .seconds(1)) : 0
  }

  mutating func count(_ failure: RequestFailure) {
    guard let problem = failure.fault.problem else {
      return countError("connection", reason: failure.fault.reason)
    }
    guard problem.status != 429 else { return throttled += 1 }
    countError(
      problem.code.isEmpty ? "http_\(problem.status)" : problem.code, reason: failure.fault.reason)
  }

  mutating func countError(_ code: String, reason: String) {
    errors[errors[code] != nil || errors.count < Self.errorKindsMax ? code : "other", default: 0] +=
      1
    firstError = firstError ?? reason
  }

  package mutating func addFailures(of other: BenchTally) {
    throttled += other.throttled
    errors.merge(other.errors, uniquingKeysWith: +)
    firstError = firstError ?? other.firstError
  }
}

extension RequestFailure {
  /// Whether a benchmark must stop, because the request cannot succeed, or the server is down or short of space.
  var endsBenchmark: Bool {
    !isTransient || isUnsent || fault.problem?.status == 507 || fault.problem?.code == "quota_full"
  }

  /// How long a benchmark waits before its next request.
  var benchmarkPause: Duration { max(retryAfter ?? .zero, .milliseconds(100)) }
}
