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
struct WebhookCore: Sendable {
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
  }

  struct Decision: Sendable, Equatable {
    var verdict: UnitVerdict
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
  private var succeededAt: Duration?
  private(set) var isDisabled = false
  private var restarts = 0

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
    self = WebhookCore(policy)
    inFlight = old.inFlight
    restarts = old.restarts + 1
    circuit = Circuit(probesInFlight: old.circuit.probesInFlight)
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
        payload.records > 1 ? UnitVerdict.split : next(payload, result, random: &random)
      return Decision(verdict: verdict, disable: disabling(now), circuitChanged: closed)
    case .failed: return failed(attempt, payload, result, now: now, random: &random)
    }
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
    return Decision(
      verdict: isBatchSuspect(payload, now: now) ? .split : next(payload, result, random: &random),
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

  private func next(_ payload: Payload, _ result: Result, random: inout Random) -> UnitVerdict {
    let failures = payload.delivery
    guard failures <= policy.retry.count else {
      return payload.records > 1 ? .split : .exhausted(reason: Self.exhausted)
    }
    let wait = policy.retry[failures - 1].jittered(&random)
    return .retry(after: max(wait, result.retryAfter ?? .zero), countsAsFailure: true)
  }

  private mutating func disabling(_ now: Duration) -> String? {
    let since = failingSince ?? now
    failingSince = since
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

// MARK: - Circuit

/// The circuit breaker for an endpoint. All times are monotonic.
///
/// A closed circuit allows all requests. An open one allows none until its interval ends, and is then half-open and
/// allows a probe. Any sign of health closes the circuit, and a failure opens it for longer. Application errors may
/// affect only some records, so an endpoint that returns them gets a growing number of concurrent probes.
struct Circuit: Sendable {
  enum State: String, Sendable { case closed, open, halfOpen = "half_open" }

  /// The circuit opens when this many different records fail without a success in between. A single failing record says
  /// nothing about the endpoint.
  static let distinctToOpen = 5
  /// Those failures must also last this long or number `consecutiveToOpen`, so that a fast retry schedule can run
  /// first.
  static let failingToOpen = Duration.seconds(1)
  static let consecutiveToOpen = 50
  /// The circuit also opens when this many of the last 64 attempts failed, for at least `distinctToOpen` records.
  static let failuresOf64ToOpen = 58
  static let probeInterval = Duration.seconds(1)
  static let probeIntervalMax = Duration.seconds(60)
  /// The number of records whose failed probes are remembered.
  static let probedMax = 64
  /// The maximum delay, in probe intervals, for a record that keeps failing as a probe. The delay lets others be tried.
  static let waitIntervalsMax = 64

  private(set) var consecutiveFailures = 0
  private var failingSince: Duration?
  /// The distinct records among the consecutive failures, up to `distinctToOpen`.
  private var distinct: [UInt64] = []
  /// The last 64 outcomes while closed. The lowest bit is the newest, and 1 is a failure.
  private var history: UInt64 = 0
  private var historyCount = 0
  /// The distinct records that have failed since the circuit closed, up to `distinctToOpen`.
  private var failing: [UInt64] = []
  /// Set while open or half-open.
  private(set) var openUntil: Duration?
  private var interval = Duration.zero
  /// The limit on concurrent probes.
  private var width = 1
  private(set) var probesInFlight = 0
  /// How often each record failed as a probe since the circuit opened.
  private var probed: [(record: UInt64, times: Int)] = []

  /// - Parameter probesInFlight: carried over from the circuit that this one replaces.
  init(probesInFlight: Int = 0) { self.probesInFlight = probesInFlight }

  func state(now: Duration) -> State {
    guard let openUntil else { return .closed }
    return now < openUntil ? .open : .halfOpen
  }

  /// Returns how many requests may start now, or nil if the circuit imposes no limit.
  func capacity(now: Duration) -> Int? {
    switch state(now: now) {
    case .closed: nil
    case .open: 0
    case .halfOpen: max(0, width - probesInFlight)
    }
  }

  /// Records the start of a request, and returns whether it is a probe.
  mutating func begin() -> Bool {
    guard openUntil != nil else { return false }
    probesInFlight += 1
    return true
  }

  /// Records a response that shows that the endpoint is healthy.
  /// - Returns: true if that closed the circuit.
  @discardableResult
  mutating func succeeded(wasProbe: Bool) -> Bool {
    if wasProbe { probesInFlight -= 1 }
    consecutiveFailures = 0
    failingSince = nil
    distinct.removeAll(keepingCapacity: true)
    if openUntil == nil {
      recordOutcome(failure: false)
      return false
    }
    openUntil = nil
    probed = []
    history = 0
    historyCount = 0
    failing = []
    return true
  }

  /// Records an attempt that says nothing about the endpoint.
  mutating func void(wasProbe: Bool) {
    if wasProbe { probesInFlight -= 1 }
  }

  /// Records the failure of a request that started while the circuit was closed.
  /// - Returns: true if that opened the circuit.
  mutating func failed(_ record: UInt64, now: Duration, random: inout Random) -> Bool {
    consecutiveFailures += 1
    guard openUntil == nil else { return false }
    recordOutcome(failure: true)
    let since = failingSince ?? now
    failingSince = since
    Self.insert(record, into: &distinct)
    Self.insert(record, into: &failing)
    let isRun =
      distinct.count >= Self.distinctToOpen
      && (now - since >= Self.failingToOpen || consecutiveFailures >= Self.consecutiveToOpen)
    let isMostly =
      failing.count >= Self.distinctToOpen && historyCount == 64
      && history.nonzeroBitCount >= Self.failuresOf64ToOpen
    guard isRun || isMostly else { return false }
    interval = Self.probeInterval
    width = 1
    openUntil = now + interval.jittered(&random)
    return true
  }

  /// Records a failed probe, and returns the record's retry delay. The delay grows so that other records get probed
  /// too.
  /// - Parameter widthMax: the limit on concurrent probes if the failure may be specific to the record, otherwise nil.
  mutating func probeFailed(
    _ record: UInt64, widthMax: Int?, now: Duration, random: inout Random
  ) -> Duration {
    probesInFlight -= 1
    consecutiveFailures += 1
    guard let openUntil else { return .zero }
    // The first failed probe of a round reopens the circuit.
    if now >= openUntil {
      width = min(width * 2, widthMax ?? 1)
      interval = min(interval * 2, Self.probeIntervalMax)
      // Keep to about one probe per second, because any other record might succeed.
      if widthMax != nil { interval = min(interval, Self.probeInterval * width) }
      self.openUntil = now + interval.jittered(&random)
    }
    var times = 0
    if let index = probed.firstIndex(where: { $0.record == record }) {
      times = probed[index].times + 1
      probed[index].times = times
    } else {
      if probed.count == Self.probedMax { probed.removeFirst() }
      probed.append((record, 0))
    }
    let backoff = Backoff(from: interval, upTo: interval * Self.waitIntervalsMax)
    return backoff.delay(afterFailures: times + 1).jittered(&random)
  }

  private static func insert(_ record: UInt64, into list: inout [UInt64]) {
    if list.count < distinctToOpen, !list.contains(record) { list.append(record) }
  }

  private mutating func recordOutcome(failure: Bool) {
    history = history << 1 | (failure ? 1 : 0)
    historyCount = min(historyCount + 1, 64)
  }
}

extension Duration {
  /// Varies the duration by up to 20% either way, so that simultaneous failures are not retried simultaneously.
  func jittered(_ random: inout Random) -> Duration {
    let milli = Double(random.below(401)) / 1000
    return self * (0.8 + milli)
  }
}

// MARK: - Adaptive concurrency

/// Adapts the number of concurrent requests to an endpoint's capacity. It uses additive increase and multiplicative
/// decrease (Chiu and Jain, 1989), TCP's slow start (RFC 5681 §3.1), and a decrease on rising latency like Gradient2 in
/// Netflix's concurrency-limits. All times are monotonic.
struct AdaptiveConcurrency: Sendable {
  /// The configured upper limit.
  private(set) var max: Int
  private var limit = 1.0
  /// Below this threshold the limit grows by one per success, and above it by one per round of successes.
  private var slowStartBelow: Double
  private var decreasedAt: Duration?
  /// The short-term and long-term moving averages of successful requests' latency, in seconds.
  private var shortLatency: Double?
  private var longLatency: Double = 0

  init(max: Int) {
    self.max = max
    slowStartBelow = Double(max)
  }

  /// The current limit, from 1 to `max`.
  var current: Int { Int(limit) }

  mutating func change(max: Int) {
    self.max = max
    limit = min(limit, Double(max))
    slowStartBelow = Double(max)
  }

  /// - Parameter inFlight: includes this request. The limit grows only while at least half of it is in use.
  mutating func succeeded(latency: Duration, startedAt: Duration, inFlight: Int, now: Duration) {
    let seconds = latency / .seconds(1)
    let short = shortLatency.map { $0 + (seconds - $0) / 16 } ?? seconds
    longLatency = shortLatency == nil ? seconds : longLatency + (short - longLatency) / 512
    shortLatency = short
    if short > 2 * longLatency + Self.slack {
      return decrease(to: 0.9, startedAt: startedAt, now: now)
    }
    guard Double(inFlight) * 2 >= limit else { return }
    limit = min(limit + (limit < slowStartBelow ? 1 : 1 / limit), Double(max))
  }

  mutating func failed(startedAt: Duration, now: Duration) {
    decrease(to: 0.5, startedAt: startedAt, now: now)
  }

  /// Returns to slow start after an outage.
  mutating func restart() {
    slowStartBelow = Swift.max(limit / 2, 2)
    limit = 1
    shortLatency = nil
  }

  /// Ignores requests that started before the last decrease, because they report the same overload.
  private mutating func decrease(to share: Double, startedAt: Duration, now: Duration) {
    if let decreasedAt, startedAt < decreasedAt { return }
    decreasedAt = now
    limit = Swift.max(limit * share, 1)
    slowStartBelow = limit
  }

  /// Latency increases below this many seconds are noise.
  private static let slack = 0.02
}
