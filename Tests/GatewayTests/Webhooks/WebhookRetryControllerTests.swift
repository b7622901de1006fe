// Tests the webhook core's decisions, one rule at a time.
import Testing
import Wire

@testable import Engine
@testable import Gateway
@testable import WebhookDelivery

@Suite struct WebhookRetryControllerTests {
  /// A core with a manual clock and seeded randomness.
  private struct Fixture {
    var core: WebhookRetryController
    var now = Duration.seconds(1000)
    var random = Random(seed: 7)

    init(
      retry: [Duration] = [.seconds(5), .seconds(300)], concurrency: Int = 8,
      rateLimit: Int? = nil, disableAfter: Duration? = nil
    ) {
      core = WebhookRetryController(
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
    ) -> WebhookRetryController.Decision {
      let attempt = core.begin(now: now)
      now += latency
      return end(
        attempt, outcome, record: record, delivery: delivery, records: records, latency: latency,
        retryAfter: retryAfter)
    }

    mutating func end(
      _ attempt: WebhookRetryController.Attempt, _ outcome: AttemptOutcome, record: UInt64 = 1,
      delivery: Int = 1, records: Int = 1, latency: Duration = .milliseconds(5),
      retryAfter: Duration? = nil, isOwnError: Bool = false
    ) -> WebhookRetryController.Decision {
      core.finish(
        attempt, .init(identity: record, delivery: delivery, records: records),
        .init(
          outcome: outcome, latency: latency, retryAfter: retryAfter, isOwnError: isOwnError),
        now: now, random: &random)
    }

    /// The requests in flight, oldest first.
    var inFlightAttempts: [WebhookRetryController.Attempt] = []

    /// Completes `count` requests successfully at full concurrency, and returns the limit after each.
    @discardableResult
    mutating func flow(_ count: Int, latency: Duration = .milliseconds(5)) -> [Int] {
      (0..<count).map { _ in
        while credit > 0 { inFlightAttempts.append(core.begin(now: now)) }
        now += latency / core.inFlight
        _ = end(inFlightAttempts.removeFirst(), .delivered, latency: latency)
        let limit = core.concurrency.current
        while credit > 0 { inFlightAttempts.append(core.begin(now: now)) }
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
  private func pause(_ decision: WebhookRetryController.Decision, counted: Bool = true) -> Duration?
  {
    guard case .retry(let after, counted) = decision.verdict else { return nil }
    return after
  }

  // MARK: Retries

  @Test func `the n-th failure waits for the n-th delay, with 20 percent jitter`() throws {
    var fixture = Fixture()
    var seen: Set<Duration> = []
    for _ in 0..<50 {
      let wait = try #require(pause(fixture.attempt(.refused, delivery: 2)))
      #expect((Duration.seconds(240)...Duration.seconds(360)).contains(wait))
      seen.insert(wait)
    }
    #expect(seen.count > 20, "retries are jittered")
  }

  @Test func `a record is exhausted after its last retry`() {
    var fixture = Fixture()
    #expect(pause(fixture.attempt(.failed, delivery: 2)) != nil)
    #expect(
      fixture.attempt(.failed, delivery: 3).verdict
        == .exhausted(reason: WebhookRetryController.exhausted))
  }

  @Test func `without a retry schedule the first failure is final`() {
    var fixture = Fixture(retry: [])
    #expect(
      fixture.attempt(.failed).verdict == .exhausted(reason: WebhookRetryController.exhausted))
  }

  @Test func `a batch is split before any of its records is exhausted`() {
    var fixture = Fixture()
    #expect(fixture.attempt(.failed, delivery: 3, records: 10).verdict == .split)
    #expect(
      fixture.attempt(.failed, delivery: 4, records: 1).verdict
        == .exhausted(reason: WebhookRetryController.exhausted))
  }

  @Test func `a rejected batch is split immediately`() {
    var fixture = Fixture()
    #expect(fixture.attempt(.refused, records: 10).verdict == .split)
  }

  @Test func `a batch that keeps failing while others succeed is split`() {
    var fixture = Fixture(retry: [.seconds(5), .seconds(300), .seconds(300)])
    #expect(pause(fixture.attempt(.failed, records: 10)) != nil)
    fixture.now += .seconds(5)
    #expect(
      pause(fixture.attempt(.failed, delivery: 2, records: 10)) != nil,
      "no other request has succeeded")
    fixture.now += .seconds(200)
    fixture.attempt(.delivered, record: 2)
    fixture.now += .seconds(50)
    #expect(fixture.attempt(.failed, delivery: 3, records: 10).verdict == .split)
  }

  @Test func `Retry-After delays all requests and the failed record`() throws {
    var fixture = Fixture(retry: [.seconds(1)])
    let decision = fixture.attempt(.failed, retryAfter: .seconds(30))
    #expect(try #require(pause(decision)) == .seconds(30))
    #expect(fixture.credit == 0)
    #expect(fixture.core.nextDue(now: fixture.now) == fixture.now + .seconds(30))
    fixture.now += .seconds(30)
    #expect(fixture.credit == 1)
  }

  @Test func `a Retry-After shorter than the schedule does not shorten it`() throws {
    var fixture = Fixture()
    let decision = fixture.attempt(.failed, retryAfter: .seconds(1))
    #expect(try #require(pause(decision)) >= .seconds(4))
  }

  @Test func `a local failure does not count as an attempt`() {
    var fixture = Fixture(retry: [])
    #expect(pause(fixture.attempt(.void), counted: false) == WebhookRetryController.pauseAfterVoid)
    #expect(fixture.core.circuit.consecutiveFailures == 0)
  }

  // MARK: Disabling

  @Test func `410 disables the webhook and keeps the record`() {
    var fixture = Fixture(retry: [])
    let decision = fixture.attempt(.gone)
    #expect(decision.disable != nil)
    #expect(pause(decision, counted: false) == .zero)
    #expect(fixture.credit == 0)
  }

  @Test func `prolonged failure disables the webhook`() {
    var fixture = Fixture(retry: [.seconds(1)], disableAfter: .seconds(3600))
    #expect(fixture.attempt(.failed).disable == nil)
    for seconds in [1200, 1200, 1199] {
      fixture.now += .seconds(seconds)
      #expect(fixture.attempt(.failed).disable == nil)
    }
    fixture.now += .seconds(2)
    #expect(fixture.attempt(.failed).disable == "all attempts have failed for 1h")
    #expect(fixture.credit == 0)
  }

  @Test func `isolated failures do not disable a quiet webhook`() {
    var fixture = Fixture(retry: [], disableAfter: .seconds(3600))
    for record in UInt64(1)...4 {
      #expect(fixture.attempt(.failed, record: record).disable == nil)
      fixture.now += .seconds(4000)
    }
  }

  @Test func `one success resets the time until disabling`() {
    var fixture = Fixture(retry: [.seconds(1)], disableAfter: .seconds(3600))
    fixture.attempt(.failed)
    fixture.now += .seconds(3000)
    fixture.attempt(.delivered, record: 2)
    fixture.now += .seconds(3000)
    #expect(fixture.attempt(.failed).disable == nil)
  }

  // MARK: Concurrency and rate

  @Test func `concurrency starts at one and grows with each success up to the limit`() {
    var fixture = Fixture(concurrency: 8)
    #expect(fixture.credit == 1)
    #expect(fixture.flow(10) == [2, 3, 4, 5, 6, 7, 8, 8, 8, 8])
    #expect(fixture.credit == 0)
  }

  @Test func `concurrent failures halve the concurrency only once`() {
    var fixture = Fixture(concurrency: 8)
    fixture.flow(10)
    fixture.now += .milliseconds(1)
    for record in UInt64(0)..<4 {
      _ = fixture.end(fixture.inFlightAttempts.removeFirst(), .failed, record: record % 2)
    }
    #expect(fixture.core.concurrency.current == 4)
  }

  @Test func `an unused concurrency limit does not grow`() {
    var fixture = Fixture(concurrency: 100)
    for _ in 0..<1000 { fixture.attempt(.delivered) }
    #expect(fixture.core.concurrency.current <= 3)
  }

  @Test func `rising latency reduces the concurrency`() {
    var fixture = Fixture(concurrency: 64)
    #expect(fixture.flow(500, latency: .milliseconds(20)).last == 64)
    #expect(fixture.flow(500, latency: .seconds(2)).last! < 50)
  }

  @Test func `requests do not exceed the rate limit`() {
    var fixture = Fixture(concurrency: 8, rateLimit: 5)
    #expect(fixture.credit == 1)
    fixture.attempt(.delivered, latency: .milliseconds(1))
    #expect(fixture.credit == 0)
    let due = fixture.core.nextDue(now: fixture.now)!
    #expect((Duration.milliseconds(198)...Duration.milliseconds(201)).contains(due - fixture.now))
    fixture.now = due
    #expect(fixture.credit == 1)
  }

  // MARK: The circuit

  @Test func `consecutive failures of many records open the circuit`() {
    var fixture = Fixture()
    fixture.openCircuit()
    #expect(fixture.circuit == .open)
    #expect(fixture.credit == 0)
  }

  @Test func `repeated failures of one record do not open the circuit`() {
    var fixture = Fixture()
    for _ in 0..<200 {
      fixture.attempt(.failed, latency: .milliseconds(300))
    }
    #expect(fixture.circuit == .closed)
  }

  @Test func `rejected records do not open the circuit`() {
    var fixture = Fixture()
    for record in 0..<200 {
      fixture.attempt(.refused, record: UInt64(record), latency: .milliseconds(300))
    }
    #expect(fixture.circuit == .closed)
  }

  @Test func `a brief burst of failures does not open the circuit`() {
    var fixture = Fixture()
    for record in 0..<UInt64(20) {
      fixture.attempt(.failed, record: record, latency: .milliseconds(10))
    }
    #expect(fixture.circuit == .closed)
  }

  @Test func `a half-open circuit allows one probe and closes if it succeeds`() {
    var fixture = Fixture()
    fixture.openCircuit()
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    #expect(fixture.circuit == .halfOpen)
    #expect(fixture.credit == 1)
    let probe = fixture.core.begin(now: fixture.now)
    #expect(fixture.credit == 0)
    let decision = fixture.end(probe, .delivered)
    #expect(decision.circuitChanged)
    #expect(fixture.circuit == .closed)
    #expect(fixture.credit == 1, "it begins slowly again")
  }

  @Test func `a failed probe uses no retry and delays the next probe`() throws {
    var fixture = Fixture(retry: [])
    fixture.openCircuit()
    var before = Duration.zero
    for _ in 0..<8 {
      fixture.now = fixture.core.nextDue(now: fixture.now)!
      #expect(pause(fixture.attempt(.failed), counted: false) != nil)
      let gap = fixture.core.nextDue(now: fixture.now)! - fixture.now
      #expect(gap > before || gap >= Circuit.probeIntervalMax * 0.8)
      #expect(gap <= Circuit.probeIntervalMax * 1.2)
      before = gap
    }
  }

  @Test func `application errors increase the number of concurrent probes`() {
    for (concurrency, widths) in [
      (8, [1, 2, 4, 8, 8]), (3, [1, 2, 3, 3, 3]), (1, [1, 1, 1, 1, 1]),
    ] {
      var fixture = Fixture(concurrency: concurrency)
      fixture.openCircuit()
      var record: UInt64 = 1000
      let start = fixture.now
      var found: [Int] = []
      for _ in widths {
        fixture.now = fixture.core.nextDue(now: fixture.now)!
        var probes: [WebhookRetryController.Attempt] = []
        while fixture.credit > 0 { probes.append(fixture.core.begin(now: fixture.now)) }
        found.append(probes.count)
        for probe in probes {
          record += 1
          let decision = fixture.end(probe, .failed, record: record, isOwnError: true)
          #expect(pause(decision, counted: false) != nil)
        }
      }
      #expect(found == widths)
      #expect(fixture.now - start < .seconds(widths.reduce(0, +) * 2), "about one a second")
      // One success is enough to close the circuit.
      fixture.now = fixture.core.nextDue(now: fixture.now)!
      #expect(fixture.attempt(.delivered).circuitChanged)
    }
  }

  @Test func `an unavailable endpoint returns to a single probe`() {
    var fixture = Fixture()
    fixture.openCircuit()
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    _ = fixture.end(fixture.core.begin(now: fixture.now), .failed, isOwnError: true)
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    #expect(fixture.credit == 2)
    fixture.attempt(.failed)
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    #expect(fixture.credit == 1)
  }

  @Test func `a record that keeps failing as a probe waits longer than others`() throws {
    var fixture = Fixture()
    fixture.openCircuit()
    for _ in 0..<6 {
      fixture.now = fixture.core.nextDue(now: fixture.now)!
      fixture.attempt(.failed, record: 1)
    }
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    let worn = try #require(pause(fixture.attempt(.failed, record: 1), counted: false))
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    let fresh = try #require(pause(fixture.attempt(.failed, record: 2), counted: false))
    #expect(worn > fresh * 8)
  }

  @Test func `a rejected probe closes the circuit`() {
    var fixture = Fixture()
    fixture.openCircuit()
    fixture.now = fixture.core.nextDue(now: fixture.now)!
    #expect(pause(fixture.attempt(.refused)) != nil, "it counts")
    #expect(fixture.circuit == .closed)
  }

  @Test func `requests from before the circuit opened count and can close it`() {
    var fixture = Fixture(concurrency: 4)
    fixture.flow(10)
    let slow = fixture.inFlightAttempts.removeFirst()
    let slower = fixture.inFlightAttempts.removeFirst()
    fixture.openCircuit()
    #expect(pause(fixture.end(slow, .failed, record: 50)) != nil)
    #expect(fixture.circuit == .open)
    #expect(fixture.end(slower, .delivered, record: 51).circuitChanged)
    #expect(fixture.circuit == .closed)
  }

  @Test func `a high failure rate opens the circuit`() {
    var fixture = Fixture()
    var opened = false
    for round in 0..<70 {
      let decision = fixture.attempt(
        round % 16 == 0 ? .delivered : .failed, record: UInt64(round), latency: .milliseconds(1))
      opened = opened || decision.circuitChanged
    }
    #expect(opened)
  }

  @Test func `a restart resets the circuit`() {
    var fixture = Fixture()
    let old = fixture.core.begin(now: fixture.now)
    fixture.openCircuit()
    fixture.core.restart(WebhookPolicy(concurrency: 2, retry: []))
    #expect(fixture.circuit == .closed)
    #expect(fixture.credit == 0, "one request is still in flight")
    _ = fixture.end(old, .delivered)
    #expect(fixture.credit >= 1)
  }

  @Test(arguments: [AttemptOutcome.gone, .failed, .refused, .void])
  func `failures from before a restart are ignored`(
    outcome: AttemptOutcome
  ) {
    var fixture = Fixture()
    let old = fixture.core.begin(now: fixture.now)
    fixture.core.restart(WebhookPolicy(concurrency: 2, retry: []))
    let decision = fixture.end(old, outcome)
    #expect(decision == .init(verdict: .retry(after: .zero, countsAsFailure: false)))
    #expect(!fixture.core.isDisabled && fixture.circuit == .closed && fixture.credit >= 1)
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
