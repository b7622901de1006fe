// Suspends deliveries to a failing webhook endpoint, and probes for its recovery.
import Wire

/// The circuit breaker for an endpoint. All times are monotonic.
///
/// A closed circuit allows all requests. An open one allows none until its interval ends, and is then half-open and
/// allows a probe. Any sign of health closes the circuit, and a failure opens it for longer. Application errors may
/// affect only some records, so an endpoint that returns them gets a growing number of concurrent probes.
package struct Circuit: Sendable {
  package enum State: String, Sendable { case closed, open, halfOpen = "half_open" }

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

  mutating func allowProbe(at now: Duration) { openUntil = openUntil.map { min($0, now) } }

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

  // MARK: Storage

  /// Includes the failures of a closed circuit, so that it opens even if the server restarts every second.
  func encoded(_ time: RelativeTime) -> JSONValue {
    func list(_ records: [UInt64]) -> JSONValue { .array(records.map { .string(String($0)) }) }
    return [
      "consecutive_failures": .int(consecutiveFailures), "failing_since": time.encode(failingSince),
      "distinct": list(distinct), "failing": list(failing), "history": .string(String(history)),
      "history_count": .int(historyCount), "open_until": time.encode(openUntil),
      "interval_ms": .integer(interval.milliseconds), "width": .int(width),
    ]
  }

  mutating func restore(_ stored: JSONValue, _ time: RelativeTime) {
    func count(_ name: String) -> Int { max(0, Int(stored[name]?.asInteger ?? 0)) }
    func number(_ value: JSONValue?) -> UInt64? { value?.asString.flatMap { UInt64($0) } }
    consecutiveFailures = count("consecutive_failures")
    failingSince = time.decode(stored["failing_since"])
    distinct = stored["distinct"]?.asArray?.compactMap(number) ?? []
    failing = stored["failing"]?.asArray?.compactMap(number) ?? []
    history = number(stored["history"]) ?? 0
    historyCount = min(count("history_count"), 64)
    openUntil = time.decode(stored["open_until"])
    interval = max(.milliseconds(count("interval_ms")), Self.probeInterval)
    width = max(count("width"), 1)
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
