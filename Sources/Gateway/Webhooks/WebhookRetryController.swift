// The delivery decisions for one webhook endpoint: concurrency, rate limiting, retries and disabling.
import Engine
import Wire

/// The webhook settings that the core uses.
struct WebhookPolicy: Sendable, Equatable {
  var concurrency = 8
  /// Requests per second, or nil for no limit.
  var rateLimit: Int?
  /// The delay after each successive failure. A record that fails once more is dead-lettered.
  var retry: [Duration]
  /// The subscription is disabled after failing for this long without a success. Nil never disables it.
  var disableAfter: Duration?

  /// Allows bursts of a tenth of a second's requests.
  fileprivate var rate: TokenBucket.Rate? {
    rateLimit.map { TokenBucket.Rate(perSecond: Double($0), burst: max(Double($0) / 10, 1)) }
  }
}

/// A state machine without I/O. The runner reads `credit`, calls `begin` and `finish` for each request, and checks
/// again at `nextDue`. All times are monotonic.
///
/// Invariant: every probe is a request in flight, so `0 <= circuit.probesInFlight <= inFlight`.
struct WebhookRetryController: Sendable {
  /// A request in flight.
  struct Attempt: Sendable {
    fileprivate var startedAt: Duration
    fileprivate var isProbe: Bool
    fileprivate var restarts: Int
  }

  /// Describes the records in a request.
  struct Payload: Sendable {
    /// Identifies the record or batch across all of its attempts.
    var identity: UInt64
    /// The delivery count, starting at 1. It excludes attempts that did not count as failures.
    var delivery: Int
    var records: Int
  }

  /// The result of a request.
  struct Result: Sendable {
    var outcome: AttemptOutcome
    var latency: Duration
    /// The `Retry-After` delay of a 429 or 503 response.
    var retryAfter: Duration?
    /// Whether the failure may be specific to this record.
    var isOwnError = false
    /// Whether a token endpoint or the proxy failed, so that the records never reached the endpoint.
    var isOutage = false
    var isRateLimit = false
  }

  struct Decision: Sendable, Equatable {
    var verdict: DeliveryOutcome
    /// The reason to disable the subscription, or nil if it continues.
    var disable: String?
    /// Whether this result opened or closed the circuit.
    var circuitChanged = false
  }

  private(set) var policy: WebhookPolicy
  private(set) var concurrency: AdaptiveConcurrency
  private(set) var circuit = Circuit()
  private(set) var inFlight = 0
  private var bucket = TokenBucket()
  /// No request starts before this time.
  private(set) var heldUntil: Duration?
  private var failingSince: Duration?
  private var failedAt: Duration?
  private var succeededAt: Duration?
  private(set) var isDisabled = false
  private var restarts = 0
  private var rateLimited = RateLimitBackoff()

  init(_ policy: WebhookPolicy) {
    self.policy = policy
    concurrency = AdaptiveConcurrency(max: policy.concurrency)
  }

  /// Applies new settings and keeps the endpoint's health state.
  mutating func change(_ policy: WebhookPolicy) {
    if policy.concurrency != self.policy.concurrency {
      concurrency.change(max: policy.concurrency)
    }
    if policy.rateLimit != self.policy.rateLimit { bucket = TokenBucket() }
    self.policy = policy
  }

  /// Resets the endpoint's health state, because the URL has changed or the subscription was re-enabled.
  mutating func restart(_ policy: WebhookPolicy) {
    let old = self
    self = WebhookRetryController(policy)
    inFlight = old.inFlight
    restarts = old.restarts + 1
    circuit = Circuit(probesInFlight: old.circuit.probesInFlight)
  }

  /// Lets the next request start now. An open circuit stays open until that request succeeds.
  mutating func endPause(now: Duration) {
    heldUntil = heldUntil.map { min($0, now) }
    circuit.allowProbe(at: now)
  }

  /// Whether the endpoint is reported as down. A webhook with few keys or records never opens its circuit.
  func isDown(now: Duration) -> Bool {
    circuit.openUntil != nil
      || circuit.consecutiveFailures >= 3 && failingSince.map { now - $0 >= .seconds(60) } == true
  }

  /// Returns the endpoint's health state in its stored form.
  func health(now: Duration) -> JSONValue {
    let time = RelativeTime(origin: now)
    return [
      "circuit": circuit.encoded(time), "held_until": time.encode(heldUntil),
      "failing_since": time.encode(failingSince), "succeeded_at": time.encode(succeededAt),
      "failed_at": time.encode(failedAt),
    ]
  }

  /// Continues with the result of `health`.
  /// - Parameter savedAt: The time of that call on this process's monotonic clock, which may be negative.
  mutating func restore(_ health: JSONValue, savedAt: Duration) {
    guard let stored = health["circuit"] else { return }
    let time = RelativeTime(origin: savedAt)
    circuit.restore(stored, time)
    heldUntil = time.decode(health["held_until"])
    failingSince = time.decode(health["failing_since"])
    failedAt = time.decode(health["failed_at"])
    succeededAt = time.decode(health["succeeded_at"])
    if circuit.openUntil != nil { concurrency.restart() }
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition((0...inFlight).contains(circuit.probesInFlight), "a probe is not in flight")
  }

  // MARK: Starting requests

  /// Returns how many more requests may start now.
  mutating func credit(now: Duration) -> Int {
    if isDisabled { return 0 }
    if let heldUntil, now < heldUntil { return 0 }
    var capacity: Int
    if let probes = circuit.capacity(now: now) {
      // Allow one probe even if older requests still use all of the concurrency.
      capacity = max(0, min(probes, max(policy.concurrency - inFlight, 1 - circuit.probesInFlight)))
    } else {
      capacity = max(0, concurrency.current - inFlight)
    }
    if capacity > 0, let rate = policy.rate {
      capacity = min(capacity, max(0, Int(bucket.left(of: rate, at: now))))
    }
    return capacity
  }

  /// Returns the next time at which `credit` may grow without any other event, if there is one.
  func nextDue(now: Duration) -> Duration? {
    if isDisabled { return nil }
    var due: [Duration] = []
    if let heldUntil, heldUntil > now { due.append(heldUntil) }
    if let openUntil = circuit.openUntil, openUntil > now { due.append(openUntil) }
    var bucket = bucket
    if let rate = policy.rate, let wait = bucket.wait(of: rate, at: now) {
      // Add a microsecond, so that rounding cannot cause an early wake-up.
      due.append(now + wait + .microseconds(1))
    }
    // Every one of the delays must have passed.
    return due.max()
  }

  mutating func begin(now: Duration) -> Attempt {
    inFlight += 1
    if let rate = policy.rate { bucket.take(of: rate, at: now) }
    return Attempt(startedAt: now, isProbe: circuit.begin(), restarts: restarts)
  }

  // MARK: Finishing requests

  mutating func finish(
    _ attempt: Attempt, _ payload: Payload, _ result: Result, now: Duration, random: inout Random
  ) -> Decision {
    precondition(inFlight > 0 && payload.delivery > 0 && payload.records > 0)
    checkInvariants()
    defer { inFlight -= 1 }
    if attempt.restarts != restarts, result.outcome != .delivered {
      // The attempt started before the last restart, so its failure says nothing about the current endpoint.
      circuit.void(wasProbe: attempt.isProbe)
      return Decision(verdict: .retry(after: .zero, countsAsFailure: false))
    }
    if payload.delivery == 1, !attempt.isProbe { forgetFailures(ifIdleUntil: attempt.startedAt) }
    if result.isRateLimit, let wait = result.retryAfter {
      return slowDown(attempt, payload, for: wait, now: now)
    }
    rateLimited.forget(payload.identity)
    switch result.outcome {
    case .delivered:
      failingSince = nil
      succeededAt = now
      let closed = circuit.succeeded(wasProbe: attempt.isProbe)
      if closed {
        concurrency.restart()
      } else {
        concurrency.succeeded(
          latency: result.latency, startedAt: attempt.startedAt, inFlight: inFlight, now: now)
      }
      return Decision(verdict: .delivered, circuitChanged: closed)
    case .gone:
      circuit.void(wasProbe: attempt.isProbe)
      isDisabled = true
      return Decision(
        verdict: .retry(after: .zero, countsAsFailure: false),
        disable: "the endpoint returned 410 Gone")
    case .void:
      circuit.void(wasProbe: attempt.isProbe)
      // Pause briefly, because a local failure is unlikely to clear at once.
      hold(until: now + Self.pauseAfterVoid)
      return Decision(verdict: .retry(after: Self.pauseAfterVoid, countsAsFailure: false))
    case .refused:
      let closed = circuit.succeeded(wasProbe: attempt.isProbe)
      if closed { concurrency.restart() }
      // Split a rejected batch, so that its valid records do not wait for the invalid one.
      let verdict =
        payload.records > 1 ? DeliveryOutcome.split : retryOutcome(payload, result, random: &random)
      return Decision(verdict: verdict, disable: disabling(now), circuitChanged: closed)
    case .failed: return failed(attempt, payload, result, now: now, random: &random)
    }
  }

  /// A failure long ago does not show that the endpoint kept failing while there was nothing to send.
  private mutating func forgetFailures(ifIdleUntil time: Duration) {
    guard let failedAt, let period = policy.disableAfter else { return }
    if time - max(failedAt, heldUntil ?? failedAt) >= period / 2 { failingSince = nil }
  }

  /// A request to slow down uses up no attempt and does not open the circuit. Only `disableAfter` bounds it.
  private mutating func slowDown(
    _ attempt: Attempt, _ payload: Payload, for requested: Duration, now: Duration
  )
    -> Decision
  {
    let wait = max(requested, Self.pauseAfterVoid)
    hold(until: now + wait)
    circuit.void(wasProbe: attempt.isProbe)
    concurrency.failed(startedAt: attempt.startedAt, now: now)
    let delay = rateLimited.delay(
      of: payload.identity, pause: wait, succeededAt: succeededAt, now: now)
    return Decision(verdict: .retry(after: delay, countsAsFailure: false), disable: disabling(now))
  }

  private mutating func failed(
    _ attempt: Attempt, _ payload: Payload, _ result: Result, now: Duration, random: inout Random
  ) -> Decision {
    if let retryAfter = result.retryAfter { hold(until: now + retryAfter) }
    concurrency.failed(startedAt: attempt.startedAt, now: now)
    if attempt.isProbe {
      let wait = circuit.probeFailed(
        payload.identity, widthMax: result.isOwnError ? policy.concurrency : nil, now: now,
        random: &random)
      return Decision(
        verdict: .retry(after: max(wait, result.retryAfter ?? .zero), countsAsFailure: false),
        disable: disabling(now))
    }
    let opened = circuit.failed(payload.identity, now: now, random: &random)
    if opened { concurrency.restart() }
    if circuit.consecutiveFailures > 1 { hold(until: now + Self.pauseAfterFailure) }
    if result.isOutage {
      return Decision(
        verdict: .retry(after: result.retryAfter ?? .zero, countsAsFailure: false),
        disable: disabling(now), circuitChanged: opened)
    }
    return Decision(
      verdict: isBatchSuspect(payload, now: now)
        ? .split : retryOutcome(payload, result, random: &random),
      disable: disabling(now), circuitChanged: opened)
  }

  /// Whether a batch has failed repeatedly while the endpoint accepted other requests in between.
  private func isBatchSuspect(_ payload: Payload, now: Duration) -> Bool {
    guard payload.records > 1, payload.delivery > 1, let succeededAt,
      let waited = policy.retry.indices.contains(payload.delivery - 2)
        ? policy.retry[payload.delivery - 2] : nil
    else { return false }
    return now - succeededAt < waited * 0.8
  }

  private func retryOutcome(_ payload: Payload, _ result: Result, random: inout Random)
    -> DeliveryOutcome
  {
    let failures = payload.delivery
    guard failures <= policy.retry.count else {
      return payload.records > 1 ? .split : .exhausted(reason: Self.exhausted)
    }
    let wait = policy.retry[failures - 1].jittered(&random)
    return .retry(after: max(wait, result.retryAfter ?? .zero), countsAsFailure: true)
  }

  private mutating func disabling(_ now: Duration) -> String? {
    let since = failingSince ?? now
    (failingSince, failedAt) = (since, now)
    guard let disableAfter = policy.disableAfter, now - since >= disableAfter, !isDisabled else {
      return nil
    }
    isDisabled = true
    return "all attempts have failed for \(DurationText.format(disableAfter))"
  }

  private mutating func hold(until time: Duration) {
    heldUntil = max(heldUntil ?? time, time)
  }

  static let exhausted = "every attempt failed"
  /// The pause after consecutive failures, which protects a failing endpoint until the circuit opens.
  static let pauseAfterFailure = Duration.milliseconds(20)
  static let pauseAfterVoid = Duration.milliseconds(100)
}
