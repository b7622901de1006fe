// Runs S3 requests over a limited number of connections, with retries and deadlines.
import DequeModule
import HTTPTransport
import StorageCore
import Synchronization
import Wire

/// Has one thread that hashes, signs and parses, and one for libcurl. Any thread may call its methods.
///
/// Invariant: requests wait only while all connections are in use. A request keeps its connection between attempts, so
/// that throttling lowers the rate of all requests.
final class RequestQueue: Sendable {
  struct Limits {
    var connections: Int
    /// How long a request may spend waiting, stalled or retrying. A transfer that makes progress can take longer.
    var deadline: Duration
  }

  private struct Job: Sendable {
    var request: S3Request
    let deadline: Duration
    var failures = 0
    /// Replies to the caller, or returns the reason why the response is unusable.
    let accept: @Sendable (OutboundAnswer) -> S3Failure?
    let fail: @Sendable (S3Failure) -> Void
  }

  private struct State {
    /// Ordered by deadline.
    var waiting: Deque<Job> = []
    var running = 0
    var hasExpiryTimer = false
    var random: Random
  }

  private let address: BucketAddress
  private let credentials: S3Credentials
  private let limits: Limits
  private let http: OutboundClient
  private let thread: ThreadExecutor
  private let clock = SystemTime()
  private let state: Mutex<State>

  private static let waitingMax = 4096
  /// Whether a response has shown that the bucket has or had versioning.
  let hasSeenVersion = Atomic(false)

  private static let versionHeader = "x-amz-version-id"
  private static let transferTimeMax = Duration.seconds(900)
  private static let backoff = Backoff(from: .milliseconds(100), upTo: .seconds(2))
  private static let overloaded = S3Failure(
    .permanent, "too many requests are waiting for the bucket; check the service and the network")

  init(
    name: String, _ limits: Limits, _ address: BucketAddress, _ credentials: S3Credentials,
    trust: TrustStore, userAgent: String
  ) {
    self.address = address
    self.credentials = credentials
    self.limits = limits
    var settings = OutboundSettings(userAgent: userAgent)
    // Only the operator chooses the endpoint, which is often on a private network.
    settings.policy = EgressPolicy(allowing: ["0.0.0.0/0", "::/0"].compactMap { AddressRange($0) })
    settings.requestsMax = limits.connections
    settings.answerBytesMax = 1 << 30
    settings.isForObjects = true
    settings.keptHeaders = [
      "content-range", "content-type", "date", "etag", "x-amz-bucket-region", Self.versionHeader,
    ]
    http = OutboundClient(settings, trust: trust)
    thread = ThreadExecutor(name: name)
    var seeds = SystemRandomNumberGenerator()
    state = Mutex(State(random: Random(seed: seeds.next())))
  }

  /// Calls `reply` once, on any thread. `decode` receives only responses that report success.
  func send<Value>(
    _ request: S3Request, decode: @escaping @Sendable (OutboundAnswer) -> Result<Value, S3Failure>,
    reply: @escaping @Sendable (Result<Value, S3Failure>) -> Void
  ) {
    let job = Job(
      request: request, deadline: clock.monotonic + limits.deadline,
      accept: { response in
        let result = decode(response)
        if case .failure(let failure) = result { return failure }
        reply(result)
        return nil
      }, fail: { reply(.failure($0)) })
    let isQueued = state.withLock { state in
      guard state.waiting.count < Self.waitingMax else { return false }
      state.waiting.append(job)
      return true
    }
    if isQueued { thread.execute { self.advance() } } else { job.fail(Self.overloaded) }
  }

  /// Fails all current and future requests. The queue's own thread remains, to deliver those failures.
  func stop() { http.stop() }

  /// Starts the waiting requests that have a connection, and fails those whose deadline has passed.
  private func advance() {
    while let (job, isExpired) = state.withLock({ takeNext(from: &$0) }) {
      if isExpired { job.fail(Self.overloaded) } else { attempt(job) }
    }
  }

  private func takeNext(from state: inout State) -> (Job, isExpired: Bool)? {
    guard let first = state.waiting.first else { return nil }
    let remaining = first.deadline - clock.monotonic
    if remaining <= .zero { return (state.waiting.removeFirst(), true) }
    if state.running < limits.connections {
      state.running += 1
      return (state.waiting.removeFirst(), false)
    }
    guard !state.hasExpiryTimer else { return nil }
    state.hasExpiryTimer = true
    thread.schedule(after: remaining) {
      self.state.withLock { $0.hasExpiryTimer = false }
      self.advance()
    }
    return nil
  }

  private func attempt(_ job: Job) {
    credentials.withKey { [self] result in
      switch result {
      case .failure(let failure): retry(job, after: failure)
      case .success(let key) where thread.isCurrent: attempt(job, with: key)
      case .success(let key): thread.execute { self.attempt(job, with: key) }
      }
    }
  }

  private func attempt(_ job: Job, with key: AccessKey) {
    var job = job
    if !job.request.hasChecksum { job.request.addChecksum() }
    var request: OutboundRequest
    do throws(OutboundURLError) {
      request = try job.request.signed(
        for: address, with: key, at: clock.now, timeout: Self.transferTimeMax)
    } catch {
      return retry(job, after: S3Failure(.permanent, "\(error); check --tier-endpoint"))
    }
    // The first attempt gives up early, because a reused connection may be dead.
    let remaining = job.deadline - clock.monotonic
    request.stallTimeout = job.failures == 0 ? min(remaining, limits.deadline / 3) : remaining
    let diagnosis = S3Diagnosis(
      address: address, credentials: credentials, key: key, action: job.request.action)
    http.send(request, on: thread) { [self, job] result in
      switch result {
      case .failure(let failure): retry(job, after: diagnosis.failure(of: failure))
      case .success(let response):
        if response.headers[Self.versionHeader] != nil {
          hasSeenVersion.store(true, ordering: .relaxed)
        }
        guard let failure = diagnosis.failure(of: response) ?? job.accept(response) else {
          return releaseConnection()
        }
        if failure.kind == .staleKey, let session = credentials.session {
          session.reject(key)
          return retry(job, after: S3Failure(.transient, failure.reason))
        }
        let seconds = response.retryAfter.flatMap { UInt16($0) } ?? 0
        retry(job, after: failure, notBefore: .seconds(seconds))
      }
    }
  }

  /// Schedules another attempt, or fails the request if none is allowed.
  private func retry(_ job: Job, after failure: S3Failure, notBefore pause: Duration = .zero) {
    var job = job
    job.failures += 1
    let attemptsMax = failure.kind == .throttled ? 8 : failure.kind == .transient ? 4 : 1
    let percent = state.withLock { 50 + $0.random.below(51) }
    let jittered = Self.backoff.delay(afterFailures: job.failures) * percent / 100
    let delay = max(jittered, min(pause, Self.backoff.maximum))
    guard job.failures < attemptsMax, clock.monotonic + delay + .seconds(1) < job.deadline else {
      job.fail(failure)
      return releaseConnection()
    }
    thread.schedule(after: delay) { [job] in self.attempt(job) }
  }

  private func releaseConnection() {
    state.withLock { state in
      precondition(state.running > 0, "a request ended without having started")
      state.running -= 1
    }
    thread.execute { self.advance() }
  }
}
