// Tests the webhook core's decisions, one rule at a time.
import Testing
import Wire

@testable import Engine
@testable import Gateway

@Suite struct WebhookCoreTests {
  /// A core with a manual clock and seeded randomness.
  private struct Stage {
    var core: WebhookCore
    var now = Duration.seconds(1000)
    var random = Random(seed: 7)

    init(
      retry: [Duration] = [.seconds(5), .seconds(300)], concurrency: Int = 8,
      rateLimit: Int? = nil, disableAfter: Duration? = nil
    ) {
      core = WebhookCore(
        WebhookPolicy(
          concurrency: concurrency, rateLimit: rateLimit, retry: retry, disableAfter: disableAfter))
    }

    var credit: Int { mutating get { core.credit(now: now) } }
    var circuit: Circuit.State { core.circuit.state(now: now) }

    /// Starts and finishes one request.
    @discardableResult
    mutating func attempt(
      _ outcome: AttemptOutcome, record: UInt64 = 1, delivery: Int = 1, records: Int = 1,
      latency: Duration = .milliseconds(5), retryAfter: Duration? = nil
    ) -> WebhookCore.Decision {
      let attempt = core.begin(now: now)
      now += latency
      return end(
        attempt, outcome, record: record, delivery: delivery, records: records, latency: latency,
        retryAfter: retryAfter)
    }

    mutating func end(
      _ attempt: WebhookCore.Attempt, _ outcome: AttemptOutcome, record: UInt64 = 1,
      delivery: Int = 1, records: Int = 1, latency: Duration = .milliseconds(5),
      retryAfter: Duration? = nil, isOwnError: Bool = false
    ) -> WebhookCore.Decision {
      core.finish(
        attempt, .init(identity: record, delivery: delivery, records: records),
        .init(
          outcome: outcome, latency: latency, retryAfter: retryAfter, isOwnError: isOwnError),
        now: now, random: &random)
    }

    /// The requests in flight, oldest first.
    var flying: [WebhookCore.Attempt] = []

    /// Completes `count` requests successfully at full concurrency, and returns the limit after each.
    @discardableResult
    mutating func flow(_ count: Int, latency: Duration = .milliseconds(5)) -> [Int] {
      (0..<count).map { _ in
        while credit > 0 { flying.append(core.begin(now: now)) }
        now += latency / core.inFlight
        _ = end(flying.removeFirst(), .delivered, latency: latency)
        let limit = core.concurrency.current
        while credit > 0 { flying.append(core.begin(now: now)) }
        return limit
      }
    }

    /// Fails enough distinct records, slowly enough, to open the circuit.
    mutating func openCircuit() {
      for record in 0..<UInt64(Circuit.distinctToOpen) {
        attempt(.failed, record: 100 + record, latency: .milliseconds(300))
      }
    }
  }

  /// Returns the delay of a retry verdict, or nil for any other verdict.
  private func pause(_ decision: WebhookCore.Decision, counted: Bool = true) -> Duration? {
    guard case .retry(let after, counted) = decision.verdict else { return nil }
    return after
  }

  // MARK: Retries

  @Test func `the n-th failure waits for the n-th delay, with 20 percent jitter`() throws {
    var stage = Stage()
    var seen: Set<Duration> = []
    for _ in 0..<50 {
      let wait = try #require(pause(stage.attempt(.refused, delivery: 2)))
      #expect((Duration.seconds(240)...Duration.seconds(360)).contains(wait))
      seen.insert(wait)
    }
    #expect(seen.count > 20, "retries are jittered")
  }

  @Test func `a record is exhausted after its last retry`() {
    var stage = Stage()
    #expect(pause(stage.attempt(.failed, delivery: 2)) != nil)
    #expect(
      stage.attempt(.failed, delivery: 3).verdict == .exhausted(reason: WebhookCore.exhausted))
  }

  @Test func `without a retry schedule the first failure is final`() {
    var stage = Stage(retry: [])
    #expect(stage.attempt(.failed).verdict == .exhausted(reason: WebhookCore.exhausted))
  }

  @Test func `a batch is split before any of its records is exhausted`() {
    var stage = Stage()
    #expect(stage.attempt(.failed, delivery: 3, records: 10).verdict == .split)
    #expect(
      stage.attempt(.failed, delivery: 4, records: 1).verdict
        == .exhausted(reason: WebhookCore.exhausted))
  }

  @Test func `a rejected batch is split immediately`() {
    var stage = Stage()
    #expect(stage.attempt(.refused, records: 10).verdict == .split)
  }

  @Test func `a batch that keeps failing while others succeed is split`() {
    var stage = Stage(retry: [.seconds(5), .seconds(300), .seconds(300)])
    #expect(pause(stage.attempt(.failed, records: 10)) != nil)
    stage.now += .seconds(5)
    #expect(pause(stage.attempt(.failed, delivery: 2, records: 10)) != nil, "no other request has succeeded")
    stage.now += .seconds(200)
    stage.attempt(.delivered, record: 2)
    stage.now += .seconds(50)
    #expect(stage.attempt(.failed, delivery: 3, records: 10).verdict == .split)
  }

  @Test func `Retry-After delays all requests and the failed record`() throws {
    var stage = Stage(retry: [.seconds(1)])
    let decision = stage.attempt(.failed, retryAfter: .seconds(30))
    #expect(try #require(pause(decision)) == .seconds(30))
    #expect(stage.credit == 0)
    #expect(stage.core.nextDue(now: stage.now) == stage.now + .seconds(30))
    stage.now += .seconds(30)
    #expect(stage.credit == 1)
  }

  @Test func `a Retry-After shorter than the schedule does not shorten it`() throws {
    var stage = Stage()
    let decision = stage.attempt(.failed, retryAfter: .seconds(1))
    #expect(try #require(pause(decision)) >= .seconds(4))
  }

  @Test func `a local failure does not count as an attempt`() {
    var stage = Stage(retry: [])
    #expect(pause(stage.attempt(.void), counted: false) == WebhookCore.pauseAfterVoid)
    #expect(stage.core.circuit.consecutiveFailures == 0)
  }

  // MARK: Disabling

  @Test func `410 disables the webhook and keeps the record`() {
    var stage = Stage(retry: [])
    let decision = stage.attempt(.gone)
    #expect(decision.disable != nil)
    #expect(pause(decision, counted: false) == .zero)
    #expect(stage.credit == 0)
  }

  @Test func `prolonged failure disables the webhook`() {
    var stage = Stage(retry: [.seconds(1)], disableAfter: .seconds(3600))
    #expect(stage.attempt(.failed).disable == nil)
    stage.now += .seconds(3599)
    #expect(stage.attempt(.failed).disable == nil)
    stage.now += .seconds(2)
    #expect(stage.attempt(.failed).disable == "all attempts have failed for 1h")
    #expect(stage.credit == 0)
  }

  @Test func `one success resets the time until disabling`() {
    var stage = Stage(retry: [.seconds(1)], disableAfter: .seconds(3600))
    stage.attempt(.failed)
    stage.now += .seconds(3000)
    stage.attempt(.delivered, record: 2)
    stage.now += .seconds(3000)
    #expect(stage.attempt(.failed).disable == nil)
  }

  // MARK: Concurrency and rate

  @Test func `concurrency starts at one and grows with each success up to the limit`() {
    var stage = Stage(concurrency: 8)
    #expect(stage.credit == 1)
    #expect(stage.flow(10) == [2, 3, 4, 5, 6, 7, 8, 8, 8, 8])
    #expect(stage.credit == 0)
  }

  @Test func `concurrent failures halve the concurrency only once`() {
    var stage = Stage(concurrency: 8)
    stage.flow(10)
    stage.now += .milliseconds(1)
    for record in UInt64(0)..<4 {
      _ = stage.end(stage.flying.removeFirst(), .failed, record: record % 2)
    }
    #expect(stage.core.concurrency.current == 4)
  }

  @Test func `an unused concurrency limit does not grow`() {
    var stage = Stage(concurrency: 100)
    for _ in 0..<1000 { stage.attempt(.delivered) }
    #expect(stage.core.concurrency.current <= 3)
  }

  @Test func `rising latency reduces the concurrency`() {
    var stage = Stage(concurrency: 64)
    #expect(stage.flow(500, latency: .milliseconds(20)).last == 64)
    #expect(stage.flow(500, latency: .seconds(2)).last! < 50)
  }

  @Test func `requests do not exceed the rate limit`() {
    var stage = Stage(concurrency: 8, rateLimit: 5)
    #expect(stage.credit == 1)
    stage.attempt(.delivered, latency: .milliseconds(1))
    #expect(stage.credit == 0)
    let due = stage.core.nextDue(now: stage.now)!
    #expect((Duration.milliseconds(198)...Duration.milliseconds(201)).contains(due - stage.now))
    stage.now = due
    #expect(stage.credit == 1)
  }

  // MARK: The circuit

  @Test func `consecutive failures of many records open the circuit`() {
    var stage = Stage()
    stage.openCircuit()
    #expect(stage.circuit == .open)
    #expect(stage.credit == 0)
  }

  @Test func `repeated failures of one record do not open the circuit`() {
    var stage = Stage()
    for _ in 0..<200 {
      stage.attempt(.failed, latency: .milliseconds(300))
    }
    #expect(stage.circuit == .closed)
  }

  @Test func `rejected records do not open the circuit`() {
    var stage = Stage()
    for record in 0..<200 {
      stage.attempt(.refused, record: UInt64(record), latency: .milliseconds(300))
    }
    #expect(stage.circuit == .closed)
  }

  @Test func `a brief burst of failures does not open the circuit`() {
    var stage = Stage()
    for record in 0..<UInt64(20) {
      stage.attempt(.failed, record: record, latency: .milliseconds(10))
    }
    #expect(stage.circuit == .closed)
  }

  @Test func `a half-open circuit allows one probe and closes if it succeeds`() {
    var stage = Stage()
    stage.openCircuit()
    stage.now = stage.core.nextDue(now: stage.now)!
    #expect(stage.circuit == .halfOpen)
    #expect(stage.credit == 1)
    let probe = stage.core.begin(now: stage.now)
    #expect(stage.credit == 0)
    let decision = stage.end(probe, .delivered)
    #expect(decision.circuitChanged)
    #expect(stage.circuit == .closed)
    #expect(stage.credit == 1, "it begins slowly again")
  }

  @Test func `a failed probe uses no retry and delays the next probe`() throws {
    var stage = Stage(retry: [])
    stage.openCircuit()
    var before = Duration.zero
    for _ in 0..<8 {
      stage.now = stage.core.nextDue(now: stage.now)!
      #expect(pause(stage.attempt(.failed), counted: false) != nil)
      let gap = stage.core.nextDue(now: stage.now)! - stage.now
      #expect(gap > before || gap >= Circuit.probeIntervalMax * 0.8)
      #expect(gap <= Circuit.probeIntervalMax * 1.2)
      before = gap
    }
  }

  @Test func `application errors increase the number of concurrent probes`() {
    for (concurrency, widths) in [
      (8, [1, 2, 4, 8, 8]), (3, [1, 2, 3, 3, 3]), (1, [1, 1, 1, 1, 1]),
    ] {
      var stage = Stage(concurrency: concurrency)
      stage.openCircuit()
      var record: UInt64 = 1000
      let start = stage.now
      var found: [Int] = []
      for _ in widths {
        stage.now = stage.core.nextDue(now: stage.now)!
        var probes: [WebhookCore.Attempt] = []
        while stage.credit > 0 { probes.append(stage.core.begin(now: stage.now)) }
        found.append(probes.count)
        for probe in probes {
          record += 1
          let decision = stage.end(probe, .failed, record: record, isOwnError: true)
          #expect(pause(decision, counted: false) != nil)
        }
      }
      #expect(found == widths)
      #expect(stage.now - start < .seconds(widths.reduce(0, +) * 2), "about one a second")
      // One success is enough to close the circuit.
      stage.now = stage.core.nextDue(now: stage.now)!
      #expect(stage.attempt(.delivered).circuitChanged)
    }
  }

  @Test func `an unavailable endpoint returns to a single probe`() {
    var stage = Stage()
    stage.openCircuit()
    stage.now = stage.core.nextDue(now: stage.now)!
    _ = stage.end(stage.core.begin(now: stage.now), .failed, isOwnError: true)
    stage.now = stage.core.nextDue(now: stage.now)!
    #expect(stage.credit == 2)
    stage.attempt(.failed)
    stage.now = stage.core.nextDue(now: stage.now)!
    #expect(stage.credit == 1)
  }

  @Test func `a record that keeps failing as a probe waits longer than others`() throws {
    var stage = Stage()
    stage.openCircuit()
    for _ in 0..<6 {
      stage.now = stage.core.nextDue(now: stage.now)!
      stage.attempt(.failed, record: 1)
    }
    stage.now = stage.core.nextDue(now: stage.now)!
    let worn = try #require(pause(stage.attempt(.failed, record: 1), counted: false))
    stage.now = stage.core.nextDue(now: stage.now)!
    let fresh = try #require(pause(stage.attempt(.failed, record: 2), counted: false))
    #expect(worn > fresh * 8)
  }

  @Test func `a rejected probe closes the circuit`() {
    var stage = Stage()
    stage.openCircuit()
    stage.now = stage.core.nextDue(now: stage.now)!
    #expect(pause(stage.attempt(.refused)) != nil, "it counts")
    #expect(stage.circuit == .closed)
  }

  @Test func `requests from before the circuit opened count and can close it`() {
    var stage = Stage(concurrency: 4)
    stage.flow(10)
    let slow = stage.flying.removeFirst()
    let slower = stage.flying.removeFirst()
    stage.openCircuit()
    #expect(pause(stage.end(slow, .failed, record: 50)) != nil)
    #expect(stage.circuit == .open)
    #expect(stage.end(slower, .delivered, record: 51).circuitChanged)
    #expect(stage.circuit == .closed)
  }

  @Test func `a high failure rate opens the circuit`() {
    var stage = Stage()
    var opened = false
    for round in 0..<70 {
      let decision = stage.attempt(
        round % 16 == 0 ? .delivered : .failed, record: UInt64(round), latency: .milliseconds(1))
      opened = opened || decision.circuitChanged
    }
    #expect(opened)
  }

  @Test func `a restart resets the circuit`() {
    var stage = Stage()
    let old = stage.core.begin(now: stage.now)
    stage.openCircuit()
    stage.core.restart(WebhookPolicy(concurrency: 2, retry: []))
    #expect(stage.circuit == .closed)
    #expect(stage.credit == 0, "one request is still in flight")
    _ = stage.end(old, .delivered)
    #expect(stage.credit >= 1)
  }

  @Test(arguments: [AttemptOutcome.gone, .failed, .refused, .void])
  func `failures from before a restart are ignored`(
    outcome: AttemptOutcome
  ) {
    var stage = Stage()
    let old = stage.core.begin(now: stage.now)
    stage.core.restart(WebhookPolicy(concurrency: 2, retry: []))
    let decision = stage.end(old, outcome)
    #expect(decision == .init(verdict: .retry(after: .zero, countsAsFailure: false)))
    #expect(!stage.core.isDisabled && stage.circuit == .closed && stage.credit >= 1)
  }
}

@Suite struct AttemptOutcomeTests {
  @Test(arguments: [
    (200, AttemptOutcome.delivered), (204, .delivered), (299, .delivered), (301, .failed),
    (304, .failed), (400, .refused), (401, .failed), (404, .failed), (408, .failed), (410, .gone),
    (413, .refused), (422, .refused), (429, .failed), (500, .failed), (503, .failed),
    (999, .failed),
  ])
  func `each status maps to an outcome`(status: Int, outcome: AttemptOutcome) {
    #expect(AttemptOutcome(status: status) == outcome)
  }

  /// Sun, 06 Nov 1994 08:49:37 GMT.
  private let now = Timestamp(milliseconds: 784_111_777_000)

  @Test(arguments: [
    ("0", 0), ("7", 7), (" 120 ", 120), ("3600", 3600), ("999999999999999999999", 3600),
    ("Sun, 06 Nov 1994 08:50:07 GMT", 30), ("Sunday, 06-Nov-94 08:50:07 GMT", 30),
    ("Sun Nov  6 08:50:07 1994", 30), ("Sun, 06 Nov 1994 08:00:00 GMT", 0),
    ("Fri, 31 Dec 9999 23:59:59 GMT", 3600),
  ])
  func `Retry-After is seconds or a date, within an hour`(text: String, seconds: Int) {
    #expect(RetryAfter.parse(text, now: now) == .seconds(seconds))
  }

  @Test(arguments: [
    "", "soon", "-1", "1.5", "1s", "Sun, 06 Nov 1994", "Sun, 06 Xxx 1994 08:50:07 GMT",
    "Sun, 32 Nov 1994 08:50:07 GMT", "Sun, 06 Nov 1994 08:50:07 CET",
  ])
  func `an invalid Retry-After is ignored`(text: String) {
    #expect(RetryAfter.parse(text, now: now) == nil)
  }
}
