// The limits of tokens and streams, and their current usage on this node.
import Synchronization
import Wire

/// A kind of limit. The raw value is its name in requests.
package enum LimitKind: String, CaseIterable, Sendable {
  case requestsPerSecond = "requests_per_second"
  /// Applies separately to request bodies and to response bodies.
  case bytesPerSecond = "bytes_per_second"
  case liveConnections = "live_connections"
  case streams
  case storedBytes = "stored_bytes"
  /// The number of queries and views.
  case queries

  package var isBytes: Bool { self == .bytesPerSecond || self == .storedBytes }
  /// The limits that a stream can have. They apply to appends.
  package static let ofStreams: [LimitKind] = [.requestsPerSecond, .bytesPerSecond, .storedBytes]
}

/// A kind that is absent is unlimited.
package typealias Limits = [LimitKind: Int]
/// A nil value removes the limit.
package typealias LimitChanges = [LimitKind: Int?]

extension Limits {
  mutating func patch(_ changes: Field<LimitChanges>) {
    guard case .set(let changes) = changes else { return }
    for (kind, max) in changes { self[kind] = max }
  }

  /// Adds the limits to a stored document. Without limits, the field is omitted.
  func store(in document: inout JSONValue) {
    guard !isEmpty, case .object(var members) = document else { return }
    let limits = LimitKind.allCases.compactMap { kind in
      self[kind].map { (kind.rawValue, JSONValue.string(String($0))) }
    }
    members["limits"] = .object(JSONObject(limits))
    document = .object(members)
  }

  init(in reader: StoredFields) throws(CatalogLoadError) {
    self = [:]
    guard let stored = reader["limits"], !stored.isNull else { return }
    guard case .object(let members) = stored else { throw reader.damage("limits") }
    for (name, value) in members {
      guard let kind = LimitKind(rawValue: name) else { continue }
      guard let max = value.asString.flatMap({ Int($0) }), max > 0 else {
        throw reader.damage("limits")
      }
      self[kind] = max
    }
  }
}

extension FieldDifferences {
  mutating func compare(_ limits: Field<LimitChanges>, with now: Limits) {
    guard case .set(let wanted) = limits else { return }
    for kind in LimitKind.allCases {
      if let max = wanted[kind], max != now[kind] { names.append("limits.\(kind.rawValue)") }
    }
  }
}

/// The limits of a token or stream and their usage on this node. The usage is shared by all event loops and by later
/// revisions of the token or stream.
package struct Quota: Sendable {
  package enum Subject: Sendable, Equatable {
    case token(String)
    case stream(String)
  }
  package let subject: Subject
  package let limits: Limits
  let use: Use

  final class Use: Sendable {
    struct State {
      var requests = TokenBucket()
      /// The buckets for request bodies and for response bodies.
      var received = TokenBucket()
      var sent = TokenBucket()
      var live = 0
      /// The bytes reserved by appends that are in flight, or by the state of a token's live statements.
      var heldBytes = 0
      /// The size of a token's streams at the last measurement, plus the bytes that the token has appended since.
      var storedBytes: Int?
      /// The time of the last measurement. For a stream, it is the time at which other nodes were last queried.
      var measuredAt: Duration?
      /// The names of streams that are being created.
      var newStreams: Set<String> = []
      /// The number of queries and views that are being created.
      var newQueries = 0
      /// The result of the cluster's last measurement.
      var measuredBytes = 0
      /// Whether this node has completed a measurement of the cluster.
      var isMeasured = false
      /// The total bytes of the steps that this node's queries have begun and finished writing in a cluster.
      var stepBytes = (begun: 0, finished: 0)
      /// The callbacks that wait for the cluster's measurement. Nil if none is in progress.
      var awaitingMeasurement: [@Sendable () -> Void]?
    }
    let state = Mutex(State())
  }

  /// Returns nil if there are no limits.
  /// - Parameter before: The quota of the previous revision, whose usage is carried over.
  init?(_ limits: Limits, of subject: Subject, before: Quota?) {
    guard !limits.isEmpty else { return nil }
    self.subject = subject
    self.limits = limits
    use = before?.use ?? Use()
  }

  /// A rejection: the limit that was reached, its value, and how long to wait before retrying.
  package struct Refusal: Error, Equatable {
    package var limit: LimitKind
    package var max: Int
    package var wait: Duration
  }

  // MARK: Rates

  /// Counts a request, or throws if it exceeds a rate limit.
  /// - Parameters:
  ///   - bytes: The size of the body. A request without a body is not limited by the bytes of earlier requests.
  ///   - readsMuch: Whether the response may be large.
  ///   - isComing: Whether to check the limits without counting, for a request whose body has not arrived.
  ///   - now: The monotonic time.
  package func admit(
    bytes: Int, readsMuch: Bool, isComing: Bool = false, at now: Duration
  ) throws(Refusal) {
    try use.state.withLock { state throws(Refusal) in
      let perSecond = limits[.requestsPerSecond]
      if let max = perSecond, let wait = state.requests.wait(of: .init(perSecond: max), at: now) {
        throw Refusal(limit: .requestsPerSecond, max: max, wait: wait)
      }
      let bytesPerSecond = limits[.bytesPerSecond]
      if let max = bytesPerSecond {
        let rate = TokenBucket.Rate(perSecond: max)
        let wait =
          (bytes > 0 ? state.received.wait(of: rate, at: now) : nil)
          // A live reader can keep the bucket empty, so other requests are allowed up to one second of debt.
          ?? (readsMuch ? state.sent.wait(for: 1 - rate.burst, of: rate, at: now) : nil)
        if let wait { throw Refusal(limit: .bytesPerSecond, max: max, wait: wait) }
      }
      if isComing { return }
      if let perSecond { state.requests.take(of: .init(perSecond: perSecond), at: now) }
      if let bytesPerSecond {
        state.received.take(bytes, of: .init(perSecond: bytesPerSecond), at: now)
      }
    }
  }

  /// Counts a chunk of a streamed request body.
  /// - Returns: How long to pause before reading more, or nil to continue.
  package func received(_ bytes: Int, at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    let rate = TokenBucket.Rate(perSecond: max)
    return use.state.withLock { state in
      state.received.take(bytes, of: rate, at: now)
      return state.received.wait(of: rate, at: now)
    }
  }

  /// Counts a chunk of a response body.
  package func answered(_ bytes: Int, at now: Duration) {
    guard let max = limits[.bytesPerSecond] else { return }
    use.state.withLock { $0.sent.take(bytes, of: .init(perSecond: max), at: now) }
  }

  /// Returns how long a live response must pause before it sends more, or nil to continue.
  package func rest(at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    return use.state.withLock { $0.sent.wait(of: .init(perSecond: max), at: now) }
  }

  // MARK: Live connections

  /// Counts a live connection. Call `leave` when it closes.
  package func enter() throws(Refusal) {
    try use.state.withLock { state throws(Refusal) in
      if let max = limits[.liveConnections], state.live >= max {
        throw Refusal(limit: .liveConnections, max: max, wait: .seconds(1))
      }
      state.live += 1
    }
  }

  package func leave() { use.state.withLock { $0.live -= 1 } }

  // MARK: Remaining quota

  /// The remaining quota of one limit. If `left` is zero, `wait` is the time until more is available.
  package struct Rest: Sendable, Equatable {
    package var limit: LimitKind
    package var isOfAnswers = false
    package var max: Int
    package var left: Int
    package var wait = Duration.zero
  }

  /// Returns the remaining quota of the rate limits and the connection limit.
  package func rests(at now: Duration) -> [Rest] {
    use.state.withLock { state in
      var rests: [Rest] = []
      func add(_ kind: LimitKind, isOfAnswers: Bool = false, _ bucket: inout TokenBucket) {
        guard let max = limits[kind] else { return }
        let rate = TokenBucket.Rate(perSecond: max)
        let wait = bucket.wait(of: rate, at: now) ?? .zero
        // The largest limit exceeds `Int.max` when it is rounded to a `Double`.
        let left = Int(Swift.min(Swift.max(0, bucket.left(of: rate, at: now)), 1e18))
        rests.append(Rest(limit: kind, isOfAnswers: isOfAnswers, max: max, left: left, wait: wait))
      }
      add(.requestsPerSecond, &state.requests)
      add(.bytesPerSecond, &state.received)
      add(.bytesPerSecond, isOfAnswers: true, &state.sent)
      if let max = limits[.liveConnections] {
        rests.append(Rest(limit: .liveConnections, max: max, left: Swift.max(0, max - state.live)))
      }
      return rests
    }
  }
}
