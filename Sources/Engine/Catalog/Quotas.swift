// Limits of tokens and streams: what each may use, and how much of it is used.
import Storage
import Synchronization
import Wire

/// What can be limited, by its name in requests.
public enum LimitKind: String, CaseIterable, Sendable {
  case requestsPerSecond = "requests_per_second"
  /// Of the bodies of requests, and as many of those of answers.
  case bytesPerSecond = "bytes_per_second"
  case liveConnections = "live_connections"
  case streams
  case storedBytes = "stored_bytes"

  public var isBytes: Bool { self == .bytesPerSecond || self == .storedBytes }
  /// Those of a stream hold for appends.
  public static let ofStreams: [LimitKind] = [.requestsPerSecond, .bytesPerSecond, .storedBytes]
}

/// What is not there has no limit.
public typealias Limits = [LimitKind: Int]
/// nil takes a limit away.
public typealias LimitChanges = [LimitKind: Int?]

extension Limits {
  mutating func patch(_ changes: Field<LimitChanges>) {
    guard case .set(let changes) = changes else { return }
    for (kind, max) in changes { self[kind] = max }
  }

  /// As the catalog keeps them; documents without limits stay as they were before there were any.
  func store(in document: inout JSONValue) {
    guard !isEmpty, case .object(var members) = document else { return }
    let limits = LimitKind.allCases.compactMap { kind in
      self[kind].map { (kind.rawValue, JSONValue.string(String($0))) }
    }
    members["limits"] = .object(JSONObject(limits))
    document = .object(members)
  }

  /// Those that only a later version knows do not hold here.
  init(in reader: StoredFields) throws(CatalogDamage) {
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

/// What is taken comes back at a steady rate. Whoever finds something in it may take more than that, and owes the rest:
/// so nothing large is refused for good. Times are monotonic.
public struct TokenBucket: Sendable {
  public struct Rate: Sendable {
    public let perSecond: Double
    /// What a full bucket holds.
    public let burst: Double

    public init(perSecond: Double, burst: Double) {
      self.perSecond = perSecond
      self.burst = burst
    }

    /// With a second's worth as burst.
    public init(perSecond: Int) {
      self.init(perSecond: Double(perSecond), burst: Double(perSecond))
    }
  }

  /// Taken and not yet come back.
  private var used = 0.0
  private var asOf = Duration.zero
  public init() {}

  /// What may be taken; below 0 it is owed.
  public mutating func left(of rate: Rate, at now: Duration) -> Double {
    if now > asOf {
      used = max(0, used - (now - asOf) / .seconds(1) * rate.perSecond)
      asOf = now
    }
    return rate.burst - used
  }

  /// Until `count` may be taken; nil if they may.
  public mutating func wait(for count: Double = 1, of rate: Rate, at now: Duration) -> Duration? {
    let missing = count - left(of: rate, at: now)
    return missing > 0 ? .seconds(missing / rate.perSecond) : nil
  }

  /// Takes them, there or not.
  public mutating func take(_ count: Int = 1, of rate: Rate, at now: Duration) {
    _ = left(of: rate, at: now)
    used += Double(count)
  }
}

/// The limits of a token or a stream, and what is used of them on this node. Event loops share it, and so does what the
/// token or stream becomes by a change.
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
      /// Bodies of requests, and of answers.
      var received = TokenBucket()
      var sent = TokenBucket()
      var live = 0
      /// Of appends that are under way.
      var heldBytes = 0
      /// What a token's streams held when they were last looked at, with what it has sent since.
      var storedBytes: Int?
      /// When that was; of a stream, when other nodes were asked.
      var lookedAt: Duration?
      /// Streams that are being made.
      var newStreams: Set<String> = []
    }
    let state = Mutex(State())
  }

  /// nil without limits.
  /// - Parameter before: the same one's, before a change.
  init?(_ limits: Limits, of subject: Subject, before: Quota?) {
    guard !limits.isEmpty else { return nil }
    self.subject = subject
    self.limits = limits
    use = before?.use ?? Use()
  }

  /// Why something is refused, and when to come back.
  public struct Refusal: Error, Equatable {
    public var limit: LimitKind
    public var max: Int
    public var wait: Duration
  }

  // MARK: Rates

  /// Counts a request, unless it is refused.
  /// - Parameters:
  ///   - bytes: of its body. Without one it does not matter what those before it have sent.
  ///   - readsMuch: its answer may be long.
  ///   - isComing: only asks, for a request whose body is still to come.
  ///   - now: monotonic.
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
          // Whoever follows a stream takes all there is, as it comes: others may owe a second's worth.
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

  /// Counts a part of a body that is taken while it arrives.
  /// - Returns: how long what follows it rests; nil: not at all.
  public func received(_ bytes: Int, at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    let rate = TokenBucket.Rate(perSecond: max)
    return use.state.withLock { state in
      state.received.take(bytes, of: rate, at: now)
      return state.received.wait(of: rate, at: now)
    }
  }

  /// Counts a part of an answer.
  public func answered(_ bytes: Int, at now: Duration) {
    guard let max = limits[.bytesPerSecond] else { return }
    use.state.withLock { $0.sent.take(bytes, of: .init(perSecond: max), at: now) }
  }

  /// How long a live answer rests before it goes on; nil: not at all.
  public func rest(at now: Duration) -> Duration? {
    guard let max = limits[.bytesPerSecond] else { return nil }
    return use.state.withLock { $0.sent.wait(of: .init(perSecond: max), at: now) }
  }

  // MARK: Live connections

  /// Takes a place for a live connection, to be given back with `leave`.
  public func enter() throws(Refusal) {
    try use.state.withLock { state throws(Refusal) in
      if let max = limits[.liveConnections], state.live >= max {
        throw Refusal(limit: .liveConnections, max: max, wait: .seconds(1))
      }
      state.live += 1
    }
  }

  public func leave() { use.state.withLock { $0.live -= 1 } }

  // MARK: What is left

  /// What is left of one limit; `wait` is until there is more, if there is nothing.
  public struct Rest: Sendable, Equatable {
    public var limit: LimitKind
    public var isOfAnswers = false
    public var max: Int
    public var left: Int
    public var wait = Duration.zero
  }

  /// Of the limits that come back by themselves.
  public func rests(at now: Duration) -> [Rest] {
    use.state.withLock { state in
      var rests: [Rest] = []
      func add(_ kind: LimitKind, isOfAnswers: Bool = false, _ bucket: inout TokenBucket) {
        guard let max = limits[kind] else { return }
        let rate = TokenBucket.Rate(perSecond: max)
        let wait = bucket.wait(of: rate, at: now) ?? .zero
        // The largest limit is above what fits into an Int, as a Double.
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

// MARK: - What is kept
//
// How many streams there are, and how much they hold, against the limits of whoever makes and fills them.

extension Quota {
  /// What is kept for a request until it is over.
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

  /// Records go with the next sweep at the earliest, if nobody trims them.
  fileprivate func refusal(_ kind: LimitKind, _ max: Int) -> Refusal {
    Refusal(limit: kind, max: max, wait: .seconds(10))
  }

  /// Reverts `Engine.countStored` for bytes that will not be appended.
  func refundStored(_ bytes: Int) {
    use.state.withLock { state in state.storedBytes = state.storedBytes.map { max(0, $0 - bytes) } }
  }

  /// Whether it is time to look again at what is stored.
  fileprivate func isOld(at now: Duration, after interval: Duration = .seconds(1)) -> Bool {
    use.state.withLock { state in
      if let last = state.lookedAt, now - last < interval { return false }
      state.lookedAt = now
      return true
    }
  }
}

extension Scopes {
  /// Beginnings of the names that `rights` are had for, and whole ones. None is within another.
  func names(_ rights: Rights) -> (beginnings: [String], whole: [String]) {
    if allowAlways(rights) { return ([""], []) }
    let patterns = Set(all.filter { rights.contains($0.right) }.compactMap(\.pattern)).sorted()
    var beginnings: [String] = []
    // Whatever begins another comes before it.
    for pattern in patterns where pattern.hasSuffix("*") {
      let beginning = String(pattern.dropLast())
      if !beginnings.contains(where: beginning.hasPrefix) { beginnings.append(beginning) }
    }
    let whole = patterns.filter { name in
      !name.hasSuffix("*") && !beginnings.contains(where: name.hasPrefix)
    }
    return (beginnings, whole)
  }
}

extension Engine {
  /// Calls `body` with each stream for which `scopes` have `rights`, until it returns false.
  private func forEachStream(
    _ scopes: Scopes, _ rights: Rights, _ body: (Stream) -> Bool
  ) {
    let (beginnings, whole) = scopes.names(rights)
    for name in whole {
      if let stream = stream(named: name), !body(stream) { return }
    }
    for beginning in beginnings {
      var after: String?
      while true {
        let page = streams(prefix: beginning, after: after, limit: settings.retentionSlice)
        // Whoever may do it to all streams may not do it to the server's own.
        for stream in page where stream.name != ResourceName.auditStream && !body(stream) { return }
        guard page.count == settings.retentionSlice, let last = page.last else { break }
        after = last.name
      }
    }
  }

  /// Keeps a place for the stream `name`, which a token with `scopes` is about to make; nil if it needs none. A token's
  /// streams are those that it may manage, whoever made them.
  public func holdStream(
    _ name: String, _ quota: Quota, _ scopes: Scopes
  ) throws(Quota.Refusal) -> Quota.Hold? {
    guard let max = quota.limits[.streams], stream(named: name) == nil else { return nil }
    return try quota.use.state.withLock { state throws(Quota.Refusal) in
      // Somebody makes it at this moment: one of the two finds that it is there.
      if state.newStreams.contains(name) { return nil }
      var names = state.newStreams
      forEachStream(scopes, .manageStreams) { stream in
        names.insert(stream.name)
        return names.count < max
      }
      guard names.count < max else { throw quota.refusal(.streams, max) }
      state.newStreams.insert(name)
      return Quota.Hold(quota.use, stream: name)
    }
  }

  /// Keeps room for `bytes` that are about to be appended to `stream`; nil if it has no limit. On one machine no append
  /// makes it larger than that; in a cluster the numbers of other nodes may be a second old.
  public func holdRoom(
    for bytes: Int, in stream: Stream, on executor: any Executor
  ) throws(Quota.Refusal) -> Quota.Hold? {
    guard let quota = stream.quota, let max = quota.limits[.storedBytes] else { return nil }
    if services.cluster != nil, quota.isOld(at: services.time.monotonic) {
      refresh(stream.shards, within: .seconds(5), on: executor) { _ in }
    }
    return try quota.use.state.withLock { state throws(Quota.Refusal) in
      let stored = stream.shards.reduce(state.heldBytes) { $0 + $1.bytes }
      guard stored + bytes <= max else { throw quota.refusal(.storedBytes, max) }
      state.heldBytes += bytes
      return Quota.Hold(quota.use, bytes: bytes)
    }
  }

  /// Refuses an append whose records are still to come, if `stream` is full. In a cluster only `holdRoom` knows.
  public func checkRoom(in stream: Stream) throws(Quota.Refusal) {
    guard services.cluster == nil, let quota = stream.quota, let max = quota.limits[.storedBytes]
    else { return }
    let stored = stream.shards.reduce(0) { $0 + $1.bytes }
    if stored >= max { throw quota.refusal(.storedBytes, max) }
  }

  /// Counts `bytes` that a token with `scopes` is about to append. What its streams hold, which are those that it may
  /// append to, is looked at once a second; in a cluster, where others are asked for it, every ten.
  public func countStored(
    _ bytes: Int, _ quota: Quota, _ scopes: Scopes, on executor: any Executor
  ) throws(Quota.Refusal) {
    guard let max = quota.limits[.storedBytes] else { return }
    let isShared = services.cluster != nil
    if quota.isOld(at: services.time.monotonic, after: .seconds(isShared ? 10 : 1)) {
      lookAtStored(quota, scopes, on: executor)
    }
    try quota.use.state.withLock { state throws(Quota.Refusal) in
      let stored = state.storedBytes ?? 0
      guard stored + bytes <= max else { throw quota.refusal(.storedBytes, max) }
      state.storedBytes = stored + bytes
    }
  }

  private func lookAtStored(_ quota: Quota, _ scopes: Scopes, on executor: any Executor) {
    let findShards: @Sendable () -> [Shard] = { [self] in
      var shards: [Shard] = []
      forEachStream(scopes, .appendToStreams) { stream in
        shards += stream.shards
        return true
      }
      return shards
    }
    let look: @Sendable ([Shard]) -> Void = { shards in
      let stored = shards.reduce(0) { $0 + $1.bytes }
      quota.use.state.withLock { $0.storedBytes = stored }
    }
    if services.cluster != nil {
      let shards = findShards()
      refresh(shards, within: .seconds(5), on: executor) { _ in look(shards) }
    } else if catalog.streams.count > settings.retentionSlice,
      quota.use.state.withLock({ $0.storedBytes != nil })
    {
      settings.background { look(findShards()) }
    } else {
      look(findShards())
    }
  }
}
