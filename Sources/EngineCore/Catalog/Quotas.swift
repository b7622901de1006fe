// The limits of tokens and streams, and their current usage on this node.
import Synchronization
import Wire

/// A kind of limit. The raw value is its name in requests.
public enum LimitKind: String, CaseIterable, Sendable {
  case requestsPerSecond = "requests_per_second"
  /// Applies separately to request bodies and to response bodies.
  case bytesPerSecond = "bytes_per_second"
  case liveConnections = "live_connections"
  case streams
  case storedBytes = "stored_bytes"

  public var isBytes: Bool { self == .bytesPerSecond || self == .storedBytes }
  /// The limits that a stream can have. They apply to appends.
  public static let ofStreams: [LimitKind] = [.requestsPerSecond, .bytesPerSecond, .storedBytes]
}

/// A kind that is absent is unlimited.
public typealias Limits = [LimitKind: Int]
/// A nil value removes the limit.
public typealias LimitChanges = [LimitKind: Int?]

extension Limits {
  mutating func patch(_ changes: Field<LimitChanges>) {
    guard case .set(let changes) = changes else { return }
    for (kind, max) in changes { self[kind] = max }
  }

  /// Adds the limits to a stored document. Without limits, the field is omitted, as in earlier versions.
  func store(in document: inout JSONValue) {
    guard !isEmpty, case .object(var members) = document else { return }
    let limits = LimitKind.allCases.compactMap { kind in
      self[kind].map { (kind.rawValue, JSONValue.string(String($0))) }
    }
    members["limits"] = .object(JSONObject(limits))
    document = .object(members)
  }

  /// Ignores the kinds of limits that only a later version knows.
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
public struct Quota: Sendable {
  public enum Subject: Sendable, Equatable {
    case token(String)
    case stream(String)
  }
  public let subject: Subject
  public let limits: Limits
  fileprivate let use: Use

  fileprivate final class Use: Sendable {
    struct State {
      var requests = TokenBucket()
      /// The buckets for request bodies and for response bodies.
      var received = TokenBucket()
      var sent = TokenBucket()
      var live = 0
      /// The bytes reserved by appends that are in flight.
      var heldBytes = 0
      /// The size of a token's streams at the last measurement, plus the bytes that the token has appended since.
      var storedBytes: Int?
      /// The time of the last measurement. For a stream, it is the time at which other nodes were last queried.
      var measuredAt: Duration?
      /// The names of streams that are being created.
      var newStreams: Set<String> = []
    }
    let state = Mutex(State())
  }

  /// Returns nil if `limits` is empty.
  /// - Parameter before: The quota of the previous revision, whose usage is carried over.
  init?(_ limits: Limits, of subject: Subject, before: Quota?) {
    guard !limits.isEmpty else { return nil }
    self.subject = subject
    self.limits = limits
    use = before?.use ?? Use()
  }

  /// A rejection: the limit that was reached, its value, and how long to wait before retrying.
  public struct Refusal: Error, Equatable {
    public var limit: LimitKind
    public var max: Int
    public var wait: Duration
  }

  // MARK: Rates

  /// Counts a request, or throws if it exceeds a rate limit.
  /// - Parameters:
  ///   - bytes: The size of the body. A request without a body is not limited by the bytes of earlier requests.
  ///   - readsMuch: Whether the response may be large.
  ///   - isComing: Whether to check the limits without counting, for a request whose body has not arrived.
  ///   - now: The monotonic time.
  public func admit(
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
  public func received(_ bytes: Int, at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    let rate = TokenBucket.Rate(perSecond: max)
    return use.state.withLock { state in
      state.received.take(bytes, of: rate, at: now)
      return state.received.wait(of: rate, at: now)
    }
  }

  /// Counts a chunk of a response body.
  public func answered(_ bytes: Int, at now: Duration) {
    guard let max = limits[.bytesPerSecond] else { return }
    use.state.withLock { $0.sent.take(bytes, of: .init(perSecond: max), at: now) }
  }

  /// Returns how long a live response must pause before it sends more, or nil to continue.
  public func rest(at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    return use.state.withLock { $0.sent.wait(of: .init(perSecond: max), at: now) }
  }

  // MARK: Live connections

  /// Counts a live connection. Call `leave` when it closes.
  public func enter() throws(Refusal) {
    try use.state.withLock { state throws(Refusal) in
      if let max = limits[.liveConnections], state.live >= max {
        throw Refusal(limit: .liveConnections, max: max, wait: .seconds(1))
      }
      state.live += 1
    }
  }

  public func leave() { use.state.withLock { $0.live -= 1 } }

  // MARK: Remaining quota

  /// The remaining quota of one limit. If `left` is zero, `wait` is the time until more is available.
  public struct Rest: Sendable, Equatable {
    public var limit: LimitKind
    public var isOfAnswers = false
    public var max: Int
    public var left: Int
    public var wait = Duration.zero
  }

  /// Returns the remaining quota of the rate limits and the connection limit.
  public func rests(at now: Duration) -> [Rest] {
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

// MARK: - Storage

extension Quota {
  /// A reservation of bytes or of a stream name for one request. Releasing the object ends the reservation.
  public final class Hold: Sendable {
    private let use: Use
    private let bytes: Int
    private let stream: String?

    fileprivate init(_ use: Use, bytes: Int = 0, stream: String? = nil) {
      self.use = use
      self.bytes = bytes
      self.stream = stream
    }

    deinit {
      use.state.withLock { state in
        state.heldBytes -= bytes
        if let stream { state.newStreams.remove(stream) }
      }
    }
  }

  /// Reverts `Engine.countStored` for bytes that will not be appended.
  func refundStored(_ bytes: Int) {
    use.state.withLock { state in state.storedBytes = state.storedBytes.map { max(0, $0 - bytes) } }
  }
}

extension Scopes {
  /// Returns the prefixes and exact names for which one of `rights` is granted. No two results overlap.
  package func names(_ rights: Rights) -> (prefixes: [String], exactNames: [String]) {
    if allowAlways(rights) { return ([""], []) }
    let patterns = Set(all.filter { rights.contains($0.right) }.compactMap(\.pattern)).sorted()
    var prefixes: [String] = []
    // In sorted order, a prefix comes before the longer patterns that it covers.
    for pattern in patterns where pattern.hasSuffix("*") {
      let prefix = String(pattern.dropLast())
      if !prefixes.contains(where: prefix.hasPrefix) { prefixes.append(prefix) }
    }
    let exactNames = patterns.filter { name in
      !name.hasSuffix("*") && !prefixes.contains(where: name.hasPrefix)
    }
    return (prefixes, exactNames)
  }
}

extension Engine {
  /// Reserves one of the token's `streams` quota for creating `name`. Returns nil if no reservation is needed. The
  /// quota counts every stream that `scopes` can manage, regardless of which token created it.
  public func holdStream(
    _ name: String, _ quota: Quota, _ scopes: Scopes
  ) throws(Quota.Refusal) -> Quota.Hold? {
    try StorageLimit(.streams, of: quota, self)?.holdStream(name, scopes)
  }

  /// Reserves `bytes` of the stream's `stored_bytes` limit for an append. Returns nil if the stream has no such limit.
  /// The limit is exact on a single server. In a cluster, the sizes of remote shards may be a second old.
  public func holdRoom(
    for bytes: Int, in stream: Stream, on executor: any Executor
  ) throws(Quota.Refusal) -> Quota.Hold? {
    try StorageLimit(.storedBytes, of: stream.quota, self)?.hold(bytes, in: stream, on: executor)
  }

  /// Rejects an append before its body arrives if `stream` is full. In a cluster, only `holdRoom` checks the limit.
  public func checkRoom(in stream: Stream) throws(Quota.Refusal) {
    try StorageLimit(.storedBytes, of: stream.quota, self)?.checkNotFull(stream)
  }

  /// Counts `bytes` against the token's `stored_bytes` limit, which covers all streams that `scopes` can append to.
  /// Their size is measured once a second, or every 10 seconds in a cluster, where that requires calls to other nodes.
  public func countStored(
    _ bytes: Int, _ quota: Quota, _ scopes: Scopes, on executor: any Executor
  ) throws(Quota.Refusal) {
    try StorageLimit(.storedBytes, of: quota, self)?.count(bytes, scopes, on: executor)
  }
}

/// Enforces one `streams` or `stored_bytes` limit against the contents of the catalog.
private struct StorageLimit: Sendable {
  private let engine: Engine
  private let use: Quota.Use
  private let kind: LimitKind
  private let max: Int

  /// Returns nil if the quota has no limit of this kind.
  init?(_ kind: LimitKind, of quota: Quota?, _ engine: Engine) {
    guard let quota, let max = quota.limits[kind] else { return nil }
    (self.engine, use, self.kind, self.max) = (engine, quota.use, kind, max)
  }

  /// The suggested wait is 10 seconds, because without a trim no space is freed before the next retention sweep.
  private var rejection: Quota.Refusal { Quota.Refusal(limit: kind, max: max, wait: .seconds(10)) }

  func holdStream(_ name: String, _ scopes: Scopes) throws(Quota.Refusal) -> Quota.Hold? {
    guard engine.stream(named: name) == nil else { return nil }
    return try use.state.withLock { state throws(Quota.Refusal) in
      // A concurrent request has reserved this name, and only one of the two can create the stream.
      if state.newStreams.contains(name) { return nil }
      var names = state.newStreams
      forEachStream(scopes, [.manageStreams, .createStreams]) { stream in
        names.insert(stream.name)
        return names.count < max
      }
      guard names.count < max else { throw rejection }
      state.newStreams.insert(name)
      return Quota.Hold(use, stream: name)
    }
  }

  func hold(_ bytes: Int, in stream: Stream, on executor: any Executor) throws(Quota.Refusal)
    -> Quota.Hold
  {
    if engine.isClustered, isMeasurementDue(after: .seconds(1)) {
      engine.refresh(stream.shards, within: .seconds(5), on: executor) { _ in }
    }
    return try use.state.withLock { state throws(Quota.Refusal) in
      let stored = stream.shards.reduce(state.heldBytes) { $0 + $1.bytes }
      guard stored + bytes <= max else { throw rejection }
      state.heldBytes += bytes
      return Quota.Hold(use, bytes: bytes)
    }
  }

  func checkNotFull(_ stream: Stream) throws(Quota.Refusal) {
    if !engine.isClustered, stream.shards.reduce(0, { $0 + $1.bytes }) >= max { throw rejection }
  }

  func count(_ bytes: Int, _ scopes: Scopes, on executor: any Executor) throws(Quota.Refusal) {
    if isMeasurementDue(after: .seconds(engine.isClustered ? 10 : 1)) {
      measure(scopes, on: executor)
    }
    try use.state.withLock { state throws(Quota.Refusal) in
      let stored = state.storedBytes ?? 0
      guard stored + bytes <= max else { throw rejection }
      state.storedBytes = stored + bytes
    }
  }

  /// Returns true, and restarts the interval, if the stored size is due to be measured again.
  private func isMeasurementDue(after interval: Duration) -> Bool {
    let now = engine.services.time.monotonic
    return use.state.withLock { state in
      if let last = state.measuredAt, now - last < interval { return false }
      state.measuredAt = now
      return true
    }
  }

  private func measure(_ scopes: Scopes, on executor: any Executor) {
    let findShards: @Sendable () -> [Shard] = {
      var shards: [Shard] = []
      forEachStream(scopes, .appendToStreams) { stream in
        shards += stream.shards
        return true
      }
      return shards
    }
    let store: @Sendable ([Shard]) -> Void = { shards in
      let stored = shards.reduce(0) { $0 + $1.bytes }
      use.state.withLock { $0.storedBytes = stored }
    }
    if engine.isClustered {
      let shards = findShards()
      engine.refresh(shards, within: .seconds(5), on: executor) { _ in store(shards) }
    } else if engine.catalog.streams.count > engine.settings.retentionSlice,
      use.state.withLock({ $0.storedBytes != nil })
    {
      engine.settings.background { store(findShards()) }
    } else {
      store(findShards())
    }
  }

  /// Calls `body` with each stream on which `scopes` grant one of `rights`, until it returns false.
  private func forEachStream(_ scopes: Scopes, _ rights: Rights, _ body: (Stream) -> Bool) {
    let (prefixes, exactNames) = scopes.names(rights)
    for name in exactNames {
      if let stream = engine.stream(named: name), !body(stream) { return }
    }
    for prefix in prefixes {
      var after: String?
      while true {
        let page = engine.streams(
          prefix: prefix, after: after, limit: engine.settings.retentionSlice)
        // A wildcard does not cover the system streams.
        for stream in page where !ResourceName.isSystemStream(stream.name) && !body(stream) {
          return
        }
        guard page.count == engine.settings.retentionSlice, let last = page.last else { break }
        after = last.name
      }
    }
  }
}
