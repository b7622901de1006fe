// Fetches an identity provider's JWK set (RFC 7517) at startup, periodically, and when a token has an unknown key.
import Logging
import NIOCore
import Synchronization
import Wire

/// Parses keys on its own thread. A request waits for a fetch only if its token's key is unknown.
package final class KeyFetcher: Sendable {
  private struct State {
    var isFetching = false
    /// The time of the last successful fetch, or the start time before the first one.
    var freshAt = Duration.zero
    var endedAt: Duration?
    /// When a token with an unknown key last triggered a fetch.
    var onDemandAt: Duration?
    var failures = 0
    var next: ScheduledJob?
    var waiting: [(executor: any Executor, job: @Sendable () -> Void)] = []
    var take: @Sendable ([SignatureKey]) -> Void = { _ in }
  }

  private static let answerBytesMax = 256 << 10
  private static let timeout = Duration.seconds(10)
  private static let defaultAge = Duration.seconds(3600)
  private static let ages = Duration.seconds(300)...Duration.seconds(86_400)
  private static let firstPause = Duration.seconds(1)
  private static let backoff = Backoff(from: firstPause, upTo: .seconds(256))
  /// The minimum interval between fetches that tokens trigger, because any client can send an unknown key ID.
  private static let onDemandInterval = Duration.seconds(10)
  private static let waitingMax = 1024

  /// The key set, or the discovery document if `discovery` is set.
  private let target: OutboundTarget
  private let discovery: IssuerDiscovery?
  private let client: OutboundClient
  private let thread = ThreadExecutor(name: "jwt-keys")
  private let clock: any TimeSource
  private let logger: Logger
  private let state = Mutex(State())

  /// - Parameter target: a URL that `target(url:)` has validated.
  package init(
    _ target: OutboundTarget, userAgent: String, trust: TrustStore, clock: any TimeSource,
    logger: Logger
  ) {
    self.target = target
    discovery = nil
    self.clock = clock
    self.logger = logger
    client = Self.client(for: target, userAgent: userAgent, trust: trust)
  }

  /// Looks up the key set's URL before every fetch, so that the provider can move it.
  package init(
    _ discovery: IssuerDiscovery, userAgent: String, trust: TrustStore, clock: any TimeSource,
    logger: Logger
  ) {
    target = discovery.target
    self.discovery = discovery
    self.clock = clock
    self.logger = logger
    client = Self.client(for: discovery.target, userAgent: userAgent, trust: trust)
  }

  private static func client(
    for target: OutboundTarget, userAgent: String, trust: TrustStore
  ) -> OutboundClient {
    var settings = OutboundSettings(userAgent: userAgent)
    settings.answerBytesMax = Self.answerBytesMax
    settings.policy = EgressPolicy(allowing: target.isTLS ? Self.everywhere : Self.thisMachine)
    return OutboundClient(settings, trust: trust)
  }

  /// The operator configures the URL, so it may be on a private network. TLS authenticates the server.
  private static let everywhere = ["0.0.0.0/0", "::/0"].compactMap { AddressRange($0) }
  private static let thisMachine = ["127.0.0.0/8", "::1/128"].compactMap { AddressRange($0) }

  /// Validates a key set URL. It must use https or loopback, because an attacker who can replace keys can forge tokens.
  package static func target(url: String) throws(OutboundURLError) -> OutboundTarget {
    let target = try OutboundTarget(url: url)
    if target.isTLS { return target }
    let isHere =
      IPAddress(target.host).map { address in thisMachine.contains { $0.contains(address) } }
      ?? (target.host.lowercased() == "localhost")
    guard isHere else {
      throw OutboundURLError(reason: "the URL uses http, so the keys could be modified in transit")
    }
    return target
  }

  /// - Parameter take: receives the complete key set after each fetch, on the fetcher's thread.
  func start(_ take: @escaping @Sendable ([SignatureKey]) -> Void) {
    state.withLock {
      $0.take = take
      $0.freshAt = clock.monotonic
      $0.isFetching = true
    }
    fetch()
  }

  func stop() {
    state.withLock {
      $0.next?.cancel()
      // This prevents any further fetch from starting.
      $0.isFetching = true
    }
    client.stop()
    thread.stop()
  }

  /// Fetches the keys because none of them verifies a token, unless a token caused a fetch recently.
  func want() {
    let now = clock.monotonic
    let begins = state.withLock { state in
      guard !state.isFetching, state.onDemandAt.map({ now - $0 >= Self.onDemandInterval }) != false
      else { return false }
      state.onDemandAt = now
      state.isFetching = true
      return true
    }
    if begins { fetch() }
  }

  var metrics: [MetricSample] {
    let age = clock.monotonic - state.withLock { $0.freshAt }
    return [
      MetricSample(
        "millrace_jwt_keys_age_seconds", .gauge,
        "Seconds since the JWT signing keys were last fetched.",
        value: Double(age.milliseconds) / 1000)
    ]
  }

  var isFetching: Bool { state.withLock { $0.isFetching } }

  /// How long a client should wait before it retries with a token whose key is unknown.
  var pause: Duration {
    let now = clock.monotonic
    return state.withLock { state in
      state.isFetching
        ? Self.firstPause : state.onDemandAt.map { $0 + Self.onDemandInterval - now } ?? .zero
    }
  }

  /// Runs `job` on `executor` when the current fetch ends, or at once if one has just ended. Returns false, without
  /// running it, if there is no such fetch or too many jobs are waiting.
  func whenFetched(on executor: any Executor, _ job: @escaping @Sendable () -> Void) -> Bool {
    let now = clock.monotonic
    let isReady: Bool? = state.withLock { state in
      guard state.isFetching else {
        return state.endedAt.map { now - $0 < Self.firstPause } == true ? true : nil
      }
      guard state.waiting.count < Self.waitingMax else { return nil }
      state.waiting.append((executor, job))
      return false
    }
    if isReady == true { executor.execute(job) }
    return isReady != nil
  }

  private func fetch() {
    guard let discovery else { return fetchKeys(from: target) }
    get(target) { [weak self] result in
      do throws(SignatureKeyFault) {
        let keySet = try discovery.keySet(in: Self.read(result).document)
        self?.fetchKeys(from: keySet)
      } catch {
        self?.end(.failure(error), from: discovery.target)
      }
    }
  }

  private func fetchKeys(from keySet: OutboundTarget) {
    get(keySet) { [weak self] result in
      self?.end(Result { () throws(SignatureKeyFault) in try Self.keys(in: result) }, from: keySet)
    }
  }

  /// Calls `then` on the fetcher's thread, unless the fetcher stops first.
  private func get(
    _ target: OutboundTarget,
    then: @escaping @Sendable (Result<OutboundAnswer, OutboundFailure>) -> Void
  ) {
    var headers = OutboundHeaders()
    headers.add("accept", "application/jwk-set+json, application/json")
    var request = OutboundRequest(
      to: target, headers: headers, body: ByteBuffer(), timeout: Self.timeout)
    request.method = "GET"
    client.send(request, on: thread) { result in
      if case .failure(let failure) = result, failure.reason == .stopped { return }
      then(result)
    }
  }

  private func end(
    _ result: Result<([SignatureKey], Duration?), SignatureKeyFault>, from target: OutboundTarget
  ) {
    let age: Duration?
    do throws(SignatureKeyFault) {
      let (keys, maxAge) = try result.get()
      state.withLock { $0.take }(keys)
      age = min(max(maxAge ?? Self.defaultAge, Self.ages.lowerBound), Self.ages.upperBound)
      logger.info(
        "fetched the JWT signing keys",
        metadata: ["from": "\(target.origin)", "keys": "\(keys.count)"])
    } catch {
      age = nil
      // Log only the first of consecutive failures. The previous keys stay in use.
      if state.withLock({ $0.failures }) == 0 {
        logger.warning(
          "could not fetch the JWT signing keys; retrying",
          metadata: ["from": "\(target.origin)", "reason": "\(error)"])
      }
    }
    let waiting = state.withLock { state in
      state.failures = age == nil ? state.failures + 1 : 0
      if age != nil { state.freshAt = clock.monotonic }
      let pause = age ?? Self.backoff.delay(afterFailures: state.failures)
      state.next?.cancel()
      state.next = thread.schedule(after: pause) { [weak self] in self?.refresh() }
      state.isFetching = false
      state.endedAt = clock.monotonic
      defer { state.waiting = [] }
      return state.waiting
    }
    for (executor, job) in waiting { executor.execute(job) }
  }

  private func refresh() {
    let begins = state.withLock { state in
      defer { state.isFetching = true }
      return !state.isFetching
    }
    if begins { fetch() }
  }

  /// Returns the keys in a response, and its `max-age` if it has one.
  private static func keys(
    in result: Result<OutboundAnswer, OutboundFailure>
  ) throws(SignatureKeyFault) -> ([SignatureKey], Duration?) {
    let (set, maxAge) = try read(result)
    let keys = try SignatureKey.keys(set: set, skipsWeak: true)
    guard !keys.isEmpty else {
      throw SignatureKeyFault(reason: "the key set contains no usable key")
    }
    return (keys, maxAge)
  }

  /// The JSON body of a successful response, and its `max-age`.
  private static func read(
    _ result: Result<OutboundAnswer, OutboundFailure>
  ) throws(SignatureKeyFault) -> (document: JSONValue, maxAge: Duration?) {
    let response: OutboundAnswer
    switch result {
    case .success(let success): response = success
    case .failure(let failure): throw SignatureKeyFault(reason: failure.text)
    }
    guard response.status == 200 else {
      throw SignatureKeyFault(reason: "the response has status \(response.status)")
    }
    guard !response.isCut else {
      throw SignatureKeyFault(reason: "the response is larger than \(answerBytesMax) bytes")
    }
    guard let document = try? JSONValue.parse(response.body) else {
      throw SignatureKeyFault(reason: "the response is not valid JSON")
    }
    return (document, response.cacheControl.flatMap(age))
  }

  /// Parses `max-age` from a value such as `public, max-age=600` (RFC 9111 §5.2.2.1).
  static func age(_ cacheControl: String) -> Duration? {
    for part in cacheControl.lowercased().split(separator: ",") {
      let parts = part.split(separator: "=").map { $0.trimmed() }
      if parts.count == 2, parts[0] == "max-age", let seconds = UInt32(parts[1]) {
        return .seconds(Int64(seconds))
      }
    }
    return nil
  }
}
