// Decides for one endpoint: how many requests may begin now, what an answer means for its records, when to try again.
import Engine
import Wire

/// What of a webhook's settings the core goes by.
struct WebhookPolicy: Sendable, Equatable {
  var concurrency = 8
  /// Requests a second; nil: no limit.
  var rateLimit: Int?
  /// The n-th failure waits for the n-th of these; after the last the record is given up.
  var retry: [Duration]
  /// Failing for so long without one success disables the subscription; nil: never.
  var disableAfter: Duration?

  /// What was not used may be made up for at once up to a tenth of a second's worth.
  fileprivate var rate: TokenBucket.Rate? {
    rateLimit.map { TokenBucket.Rate(perSecond: Double($0), burst: max(Double($0) / 10, 1)) }
  }
}

/// A struct without clock or socket. The runner asks for `credit`, says `begin` and `finish` for each request, and
/// looks again at `nextDue`. `now` is monotonic.
struct WebhookCore: Sendable {
  /// A request under way.
  struct Attempt: Sendable {
    fileprivate var startedAt: Duration
    fileprivate var isProbe: Bool
    fileprivate var restarts: Int
  }

  /// What a request carried.
  struct Cargo: Sendable {
    /// The same for every attempt, and another for every other record or batch.
    var identity: UInt64
    /// 1 for the first attempt; attempts that did not count do not count here either.
    var delivery: Int
    var records: Int
  }

  /// What came of it.
  struct Result: Sendable {
    var outcome: AttemptOutcome
    var latency: Duration
    /// Of a 429 or 503.
    var retryAfter: Duration?
    /// A failure that may be about the record alone.
    var isOwnError = false
  }

  struct Decision: Sendable, Equatable {
    var verdict: UnitVerdict
    /// Why the subscription has to be disabled; nil: it goes on.
    var disable: String?
    /// The circuit opened or closed by this.
    var circuitChanged = false
  }

  private(set) var policy: WebhookPolicy
  private(set) var concurrency: AdaptiveConcurrency
  private(set) var circuit = Circuit()
  private(set) var inFlight = 0
  private var bucket = TokenBucket()
  /// Nothing begins before.
  private(set) var heldUntil: Duration?
  private var failingSince: Duration?
  private var succeededAt: Duration?
  private(set) var isDisabled = false
  private var restarts = 0

  init(_ policy: WebhookPolicy) {
    self.policy = policy
    concurrency = AdaptiveConcurrency(max: policy.concurrency)
  }

  /// Takes other settings; what is known of the endpoint stays.
  mutating func change(_ policy: WebhookPolicy) {
    if policy.concurrency != self.policy.concurrency {
      concurrency.change(max: policy.concurrency)
    }
    if policy.rateLimit != self.policy.rateLimit { bucket = TokenBucket() }
    self.policy = policy
  }

  /// Forgets what is known of the endpoint: it is another one, or somebody says that it is well again.
  mutating func restart(_ policy: WebhookPolicy) {
    let old = self
    self = WebhookCore(policy)
    inFlight = old.inFlight
    restarts = old.restarts + 1
    circuit = Circuit(probesInFlight: old.circuit.probesInFlight)
  }

  // MARK: Beginning

  /// How many requests may begin now beside those under way.
  mutating func credit(now: Duration) -> Int {
    if isDisabled { return 0 }
    if let heldUntil, now < heldUntil { return 0 }
    var room: Int
    if let probes = circuit.room(now: now) {
      // One goes whatever is still under way from before.
      room = max(0, min(probes, max(policy.concurrency - inFlight, 1 - circuit.probesInFlight)))
    } else {
      room = max(0, concurrency.current - inFlight)
    }
    if room > 0, let rate = policy.rate {
      room = min(room, max(0, Int(bucket.left(of: rate, at: now))))
    }
    return room
  }

  /// When `credit` may grow by the mere passing of time; nil if not.
  func nextDue(now: Duration) -> Duration? {
    if isDisabled { return nil }
    var due: [Duration] = []
    if let heldUntil, heldUntil > now { due.append(heldUntil) }
    if let openUntil = circuit.openUntil, openUntil > now { due.append(openUntil) }
    var bucket = bucket
    if let rate = policy.rate, let wait = bucket.wait(of: rate, at: now) {
      // A microsecond more, lest rounding wake us a moment too early.
      due.append(now + wait + .microseconds(1))
    }
    // All of them must be over.
    return due.max()
  }

  mutating func begin(now: Duration) -> Attempt {
    inFlight += 1
    if let rate = policy.rate { bucket.take(of: rate, at: now) }
    return Attempt(startedAt: now, isProbe: circuit.begin(), restarts: restarts)
  }

  // MARK: Ending

  mutating func finish(
    _ attempt: Attempt, _ cargo: Cargo, _ result: Result, now: Duration, random: inout Random
  ) -> Decision {
    precondition(inFlight > 0 && cargo.delivery > 0 && cargo.records > 0)
    defer { inFlight -= 1 }
    if attempt.restarts != restarts, result.outcome != .delivered {
      // It speaks of an endpoint that is not asked any more, or that was looked after since.
      circuit.void(wasProbe: attempt.isProbe)
      return Decision(verdict: .retry(after: .zero, countsAsFailure: false))
    }
    switch result.outcome {
    case .delivered:
      failingSince = nil
      succeededAt = now
      let closed = circuit.lives(wasProbe: attempt.isProbe)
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
      // Whatever it was, it is not over in no time.
      hold(until: now + Self.pauseAfterVoid)
      return Decision(verdict: .retry(after: Self.pauseAfterVoid, countsAsFailure: false))
    case .refused:
      let closed = circuit.lives(wasProbe: attempt.isProbe)
      if closed { concurrency.restart() }
      // A batch is no record: whichever of it was meant, the others need not wait.
      let verdict =
        cargo.records > 1 ? UnitVerdict.split : next(cargo, result, random: &random)
      return Decision(verdict: verdict, disable: disabling(now), circuitChanged: closed)
    case .failed: return failed(attempt, cargo, result, now: now, random: &random)
    }
  }

  private mutating func failed(
    _ attempt: Attempt, _ cargo: Cargo, _ result: Result, now: Duration, random: inout Random
  ) -> Decision {
    if let retryAfter = result.retryAfter { hold(until: now + retryAfter) }
    concurrency.failed(startedAt: attempt.startedAt, now: now)
    if attempt.isProbe {
      let wait = circuit.probeFailed(
        cargo.identity, widthMax: result.isOwnError ? policy.concurrency : nil, now: now,
        random: &random)
      return Decision(
        verdict: .retry(after: max(wait, result.retryAfter ?? .zero), countsAsFailure: false),
        disable: disabling(now))
    }
    let opened = circuit.failed(cargo.identity, now: now, random: &random)
    if opened { concurrency.restart() }
    if circuit.consecutiveFailures > 1 { hold(until: now + Self.pauseAfterFailure) }
    return Decision(
      verdict: isAtFault(cargo, now: now) ? .split : next(cargo, result, random: &random),
      disable: disabling(now), circuitChanged: opened)
  }

  /// True for a batch that failed twice while the endpoint took others in between.
  private func isAtFault(_ cargo: Cargo, now: Duration) -> Bool {
    guard cargo.records > 1, cargo.delivery > 1, let succeededAt,
      let waited = policy.retry.indices.contains(cargo.delivery - 2)
        ? policy.retry[cargo.delivery - 2] : nil
    else { return false }
    return now - succeededAt < waited * 0.8
  }

  private func next(_ cargo: Cargo, _ result: Result, random: inout Random) -> UnitVerdict {
    let failures = cargo.delivery
    guard failures <= policy.retry.count else {
      return cargo.records > 1 ? .split : .exhausted(reason: Self.exhausted)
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
  /// After a failure that follows another one: a dead endpoint is not hammered until its circuit opens.
  static let pauseAfterFailure = Duration.milliseconds(20)
  static let pauseAfterVoid = Duration.milliseconds(100)
}

// MARK: - Circuit
//
// Whether an endpoint is worth asking: closed while it answers, open while it does not, with a probe now and then.

/// Closed, everything goes. Open, nothing goes until its time is over; then (half-open) a request is the probe: any
/// sign of life closes the circuit, a failure opens it for longer. An endpoint that answers with errors of its own
/// may have trouble with some records only: it is probed with ever more different ones at once. Times are monotonic.
struct Circuit: Sendable {
  enum State: String, Sendable { case closed, open, halfOpen = "half_open" }

  /// Failures of so many different records in a row, without one success between them. One record that fails alone
  /// says nothing about the endpoint.
  static let distinctToOpen = 5
  /// And these over at least so long, or so many: a schedule of milliseconds has its way first.
  static let failingToOpen = Duration.seconds(1)
  static let consecutiveToOpen = 50
  /// Or so many of the last 64 answers, if so many different records are among them.
  static let failuresOf64ToOpen = 58
  static let probeInterval = Duration.seconds(1)
  static let probeIntervalMax = Duration.seconds(60)
  /// Records that failed as probes and are remembered as such.
  static let probedMax = 64
  /// A record that fails as probe again and again waits for at most so many intervals, so that others are tried, too.
  static let waitIntervalsMax = 64

  private(set) var consecutiveFailures = 0
  private var failingSince: Duration?
  /// Different records among the consecutive failures, up to `distinctToOpen`.
  private var distinct: [UInt64] = []
  /// The last 64 outcomes while closed, newest lowest; 1 is a failure.
  private var history: UInt64 = 0
  private var historyCount = 0
  /// Different records among the failures since it closed, up to `distinctToOpen`.
  private var failing: [UInt64] = []
  /// Set while open or half-open.
  private(set) var openUntil: Duration?
  private var interval = Duration.zero
  /// Probes at once.
  private var width = 1
  private(set) var probesInFlight = 0
  /// How often each record failed as a probe since the circuit opened.
  private var probed: [(record: UInt64, times: Int)] = []

  /// - Parameter probesInFlight: of a circuit that this one takes the place of.
  init(probesInFlight: Int = 0) { self.probesInFlight = probesInFlight }

  func state(now: Duration) -> State {
    guard let openUntil else { return .closed }
    return now < openUntil ? .open : .halfOpen
  }

  /// Requests that may begin now; nil: no limit of the circuit's.
  func room(now: Duration) -> Int? {
    switch state(now: now) {
    case .closed: nil
    case .open: 0
    case .halfOpen: max(0, width - probesInFlight)
    }
  }

  /// A request begins; true if it is a probe.
  mutating func begin() -> Bool {
    guard openUntil != nil else { return false }
    probesInFlight += 1
    return true
  }

  /// A sign of life.
  /// - Returns: true if that closed the circuit.
  @discardableResult
  mutating func lives(wasProbe: Bool) -> Bool {
    if wasProbe { probesInFlight -= 1 }
    consecutiveFailures = 0
    failingSince = nil
    distinct.removeAll(keepingCapacity: true)
    if openUntil == nil {
      note(failure: false)
      return false
    }
    openUntil = nil
    probed = []
    history = 0
    historyCount = 0
    failing = []
    return true
  }

  /// It says nothing of the endpoint.
  mutating func void(wasProbe: Bool) {
    if wasProbe { probesInFlight -= 1 }
  }

  /// A request that began while the circuit was closed failed.
  /// - Returns: true if that opened the circuit.
  mutating func failed(_ record: UInt64, now: Duration, random: inout Random) -> Bool {
    consecutiveFailures += 1
    guard openUntil == nil else { return false }
    note(failure: true)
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

  /// A probe failed. Returns how long its record waits: longer each time, so that no record is all that is tried.
  /// - Parameter widthMax: how many may go at once if it may have been about the record alone; nil: it was not.
  mutating func probeFailed(
    _ record: UInt64, widthMax: Int?, now: Duration, random: inout Random
  ) -> Duration {
    probesInFlight -= 1
    consecutiveFailures += 1
    guard let openUntil else { return .zero }
    // The first failure ends the round for all.
    if now >= openUntil {
      width = min(width * 2, widthMax ?? 1)
      interval = min(interval * 2, Self.probeIntervalMax)
      // About a probe a second until one gets through: each may be the one.
      if widthMax != nil { interval = min(interval, Self.probeInterval * width) }
      self.openUntil = now + interval.jittered(&random)
    }
    var times = 0
    if let place = probed.firstIndex(where: { $0.record == record }) {
      times = probed[place].times + 1
      probed[place].times = times
    } else {
      if probed.count == Self.probedMax { probed.removeFirst() }
      probed.append((record, 0))
    }
    let intervals = min(1 << min(times, 16), Self.waitIntervalsMax)
    return (interval * intervals).jittered(&random)
  }

  private static func insert(_ record: UInt64, into list: inout [UInt64]) {
    if list.count < distinctToOpen, !list.contains(record) { list.append(record) }
  }

  private mutating func note(failure: Bool) {
    history = history << 1 | (failure ? 1 : 0)
    historyCount = min(historyCount + 1, 64)
  }
}

extension Duration {
  /// Give or take a fifth, so that what failed together does not come back together.
  func jittered(_ random: inout Random) -> Duration {
    let milli = Double(random.below(401)) / 1000
    return self * (0.8 + milli)
  }
}

// MARK: - Pace
//
// How many requests at once and how many a second an endpoint is given.

/// Adapts the number of requests at once to what an endpoint can take: additive increase, multiplicative decrease
/// (Chiu and Jain, 1989), started slowly as TCP is (RFC 5681 §3.1), held back when answers grow slow as in Netflix'
/// concurrency-limits (Gradient2). Times are monotonic.
struct AdaptiveConcurrency: Sendable {
  /// As the operator allows it.
  private(set) var max: Int
  private var limit = 1.0
  /// Below it one more for each success, above it one more for each round of them.
  private var slowStartBelow: Double
  private var decreasedAt: Duration?
  /// Seconds that a success takes: of late, and in the long run.
  private var shortLatency: Double?
  private var longLatency: Double = 0

  init(max: Int) {
    self.max = max
    slowStartBelow = Double(max)
  }

  /// Requests at once, now: 1 to `max`.
  var current: Int { Int(limit) }

  mutating func change(max: Int) {
    self.max = max
    limit = min(limit, Double(max))
    slowStartBelow = Double(max)
  }

  /// - Parameter inFlight: with this one. A limit that nobody reaches proves nothing and does not grow.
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

  /// Begins anew: the endpoint was away.
  mutating func restart() {
    slowStartBelow = Swift.max(limit / 2, 2)
    limit = 1
    shortLatency = nil
  }

  /// Once for all requests that were under way at the last decrease: they tell of the same trouble.
  private mutating func decrease(to share: Double, startedAt: Duration, now: Duration) {
    if let decreasedAt, startedAt < decreasedAt { return }
    decreasedAt = now
    limit = Swift.max(limit * share, 1)
    slowStartBelow = limit
  }

  /// Slower by less than this is no sign of anything.
  private static let slack = 0.02
}
