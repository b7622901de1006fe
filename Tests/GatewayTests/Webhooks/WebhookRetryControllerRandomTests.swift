// Tests the webhook core's guarantees against endpoints that behave randomly.
import Samples
import Testing
import Wire

@testable import Engine
@testable import Gateway
@testable import WebhookDelivery

/// Simulates a runner, its subscription and an endpoint in virtual time.
private struct CoreSimulation {
  struct Job {
    var record: UInt64
    /// The failures that have counted so far.
    var failures = 0
    var notBefore = Duration.zero
  }
  struct Flight {
    var job: Job
    var attempt: WebhookRetryController.Attempt
    var result: WebhookRetryController.Result
    var endsAt: Duration
    var wasOpen: Bool
  }

  var random: Random
  var policy: WebhookPolicy
  var core: WebhookRetryController
  var now = Duration.seconds(1)
  var waiting: [Job]
  var flights: [Flight] = []
  var delivered: Set<UInt64> = []
  var exhaustedRecords: Set<UInt64> = []
  var begun: [Duration] = []
  /// The endpoint mostly fails before this time, and mostly succeeds after it.
  var healthyFrom: Duration
  let records: Int

  init(seed: UInt64) {
    var random = Random(seed: seed)
    records = 20 + random.below(200)
    var retry: [Duration] = []
    for _ in 0..<random.below(6) { retry.append(.milliseconds(Int64(1 + random.below(5000)))) }
    policy = WebhookPolicy(
      concurrency: 1 + random.below(16),
      rateLimit: random.oneIn(3) ? 1 + random.below(200) : nil, retry: retry, disableAfter: nil)
    core = WebhookRetryController(policy)
    waiting = (0..<UInt64(records)).map { Job(record: $0) }
    healthyFrom = now + .seconds(Int64(random.below(40)))
    self.random = random
  }

  mutating func outcome() -> WebhookRetryController.Result {
    let latency = Duration.milliseconds(Int64(1 + random.below(400)))
    if now >= healthyFrom, !random.oneIn(20) {
      return .init(outcome: .delivered, latency: latency)
    }
    switch random.below(6) {
    case 0: return .init(outcome: .refused, latency: latency)
    case 1:
      let wait = Duration.milliseconds(Int64(random.below(3000)))
      return .init(outcome: .failed, latency: latency, retryAfter: wait)
    case 2: return .init(outcome: .void, latency: latency)
    case 3: return .init(outcome: .delivered, latency: latency)
    default: return .init(outcome: .failed, latency: latency, isOwnError: random.oneIn(2))
    }
  }

  /// Starts every request that may start now.
  mutating func begin() throws {
    while core.credit(now: now) > 0 {
      guard let index = waiting.firstIndex(where: { $0.notBefore <= now }) else { return }
      let state = core.circuit.state(now: now)
      try #require(state != .open, "nothing begins while the circuit is open")
      if let held = core.heldUntil { try #require(held <= now, "nothing begins before its time") }
      let job = waiting.remove(at: index)
      let attempt = core.begin(now: now)
      begun.append(now)
      let result = outcome()
      flights.append(
        Flight(
          job: job, attempt: attempt, result: result, endsAt: now + result.latency,
          wasOpen: state != .closed))
      try #require(core.inFlight == flights.count)
      try #require(core.inFlight <= policy.concurrency + 1, "one probe more at most")
      try #require(
        flights.count { $0.wasOpen } <= policy.concurrency || state == .closed,
        "no more probes than requests at once")
    }
  }

  mutating func end(_ index: Int) throws {
    var flight = flights.remove(at: index)
    let payload = WebhookRetryController.Payload(
      identity: flight.job.record, delivery: flight.job.failures + 1, records: 1)
    let decision = core.finish(flight.attempt, payload, flight.result, now: now, random: &random)
    try #require(decision.disable == nil)
    switch decision.verdict {
    case .delivered:
      try #require(flight.result.outcome == .delivered)
      delivered.insert(flight.job.record)
    case .retry(let after, let counts):
      try #require(flight.result.outcome != .delivered)
      try #require(after >= flight.result.retryAfter ?? .zero)
      if counts {
        let planned = policy.retry[flight.job.failures]
        try #require(after >= planned * 0.79)
        try #require(after <= max(planned * 1.21, flight.result.retryAfter ?? .zero))
        flight.job.failures += 1
      } else {
        try #require(flight.wasOpen || flight.result.outcome == .void, "a failure was not counted")
      }
      flight.job.notBefore = now + after
      waiting.append(flight.job)
    case .exhausted:
      try #require(flight.job.failures == policy.retry.count, "exhausted before the last retry")
      exhaustedRecords.insert(flight.job.record)
    case .split: Issue.record("there is nothing to split")
    }
  }

  /// Advances to the next event. Returns false if there is none.
  mutating func step() throws -> Bool {
    try begin()
    var next = flights.map(\.endsAt)
    if let due = core.nextDue(now: now) { next.append(due) }
    next += waiting.map(\.notBefore).filter { $0 > now }
    guard let time = next.min() else { return false }
    now = max(now, time)
    while let index = flights.indices.first(where: { flights[$0].endsAt <= now }) {
      try end(index)
    }
    return true
  }
}

@Suite struct WebhookRetryControllerRandomTests {
  @Test(arguments: seeds(60, from: 1))
  func `every record is delivered or exhausts its retry schedule`(seed: UInt64) throws {
    var simulation = CoreSimulation(seed: seed)
    var steps = 0
    while simulation.delivered.count + simulation.exhaustedRecords.count < simulation.records {
      steps += 1
      try #require(steps < 100_000, "the simulation does not finish")
      guard try simulation.step() else { break }
    }
    #expect(
      simulation.delivered.count + simulation.exhaustedRecords.count == simulation.records,
      "a record was lost")
    #expect(simulation.delivered.isDisjoint(with: simulation.exhaustedRecords))
    if let rate = simulation.policy.rateLimit {
      // No window may exceed the rate plus the burst.
      let burst = max(Double(rate) / 10, 1)
      for (index, start) in simulation.begun.enumerated() {
        guard index + 50 < simulation.begun.count else { break }
        let span = (simulation.begun[index + 50] - start) / .seconds(1)
        #expect(51 <= span * Double(rate) + burst + 1.01)
      }
    }
  }

  /// Each record has its own key. The subscription delivers new records first unless the circuit is closed.
  @Test(arguments: seeds(40, from: 1))
  func `records that always fail delay others for at most two minutes`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let bad = UInt64(60)
    let policy = WebhookPolicy(
      concurrency: random.element(of: [1, 2, 8, 32]), retry: [.seconds(5), .seconds(300)])
    var now = Duration.seconds(1)
    var core = WebhookRetryController(policy)
    var fresh = Array(0..<(bad + 5))
    var due: [(record: UInt64, delivery: Int, at: Duration)] = []
    var missing = 5
    while missing > 0 {
      var flights: [(record: UInt64, delivery: Int, attempt: WebhookRetryController.Attempt)] = []
      while core.credit(now: now) > 0 {
        let isClosed = core.circuit.state(now: now) == .closed
        let index = due.firstIndex { $0.at <= now }
        if let index, isClosed || fresh.isEmpty {
          let next = due.remove(at: index)
          flights.append((next.record, next.delivery, core.begin(now: now)))
        } else if !fresh.isEmpty {
          flights.append((fresh.removeFirst(), 1, core.begin(now: now)))
        } else {
          break
        }
      }
      if flights.isEmpty {
        // Use the time at which there was no credit, because the circuit's pause may end a moment later.
        let times = [core.nextDue(now: now)].compactMap(\.self) + due.map(\.at)
        now = try #require(times.filter { $0 > now }.min())
        continue
      }
      now += .milliseconds(5)
      for (record, delivery, attempt) in flights {
        let isBad = record < bad
        let decision = core.finish(
          attempt, .init(identity: record, delivery: delivery, records: 1),
          .init(
            outcome: isBad ? .failed : .delivered, latency: .milliseconds(5), isOwnError: isBad),
          now: now, random: &random)
        if !isBad { missing -= 1 }
        if case .retry(let after, let counts) = decision.verdict {
          due.append((record, counts ? delivery + 1 : delivery, now + after))
        }
      }
    }
    #expect(now < .seconds(120))
  }

  @Test func `the same seed produces the same decisions`() throws {
    func run() throws -> [Duration] {
      var simulation = CoreSimulation(seed: 4)
      for _ in 0..<500 { guard try simulation.step() else { break } }
      return simulation.begun
    }
    #expect(try run() == run())
  }
}
