// Measures the usage of the NATS limits, and holds back or rejects records before a limit is reached.
//
// At its storage limit NATS rejects every write, and a full server cannot lead a stream. The catalog could then not
// record a deletion, so the limit must never be reached (docs/design/cluster.md#logs-in-nats).
import StorageCore
import Synchronization
import Wire

/// Thread-safe.
///
/// Invariants: at most one measurement is in progress. While writes wait, one is in progress or scheduled.
package final class JetStreamCapacity: Sendable {
  private struct Write {
    var bytes: Int
    var reply: @Sendable (_ isAdmitted: Bool) -> Void
  }

  private struct Measurement {
    var number: Int
    var settledBytes: Int
    var hasAccount = false
    var hasServers = false
  }

  private struct State {
    var budget = StorageBudget()
    /// At most one per open shard.
    var waiting: [Write] = []
    var measurement: Measurement?
    var measurementCount = 0
    var measuredAt = Duration.zero
    var servers: [String: (limit: JetStreamLimit, at: Duration)] = [:]
    /// The number of servers that responded last time. A measurement does not wait for more.
    var respondingServers = Int.max
    var account = AccountUsage()
    /// `budget.settledBytes` at the start of the current and the previous period of `accountLag`.
    var settledBefore = (current: 0, previous: 0, since: Duration.zero)
    var lastRejected: (bytes: Int, at: Duration)?
    var rejectedCount = 0
    var reported = false
    var changed: (@Sendable (String?) -> Void)?
  }

  private static let maxWait = Duration.seconds(2)
  /// A write that does not fit a measurement of this age is rejected without measuring again.
  private static let recent = Duration.milliseconds(200)
  /// A silent server's usage, and a rejection, are forgotten after this time.
  private static let memory = Duration.seconds(30)
  /// NATS servers tell each other an account's usage every 1.5 seconds.
  private static let accountLag = Duration.seconds(2)

  private let exchange: NatsExchange
  private let clock: any Executor
  private let replicas: Int
  /// Receives the response of each server, on any thread.
  private let observe: @Sendable (JSONValue) -> Void
  private let state = Mutex(State())

  init(
    _ exchange: NatsExchange, clock: any Executor, replicas: Int,
    observe: @escaping @Sendable (JSONValue) -> Void
  ) {
    self.observe = observe
    self.exchange = exchange
    self.clock = clock
    self.replicas = replicas
  }

  private var now: Duration { SystemTime().monotonic }

  // MARK: Admission

  /// Calls `reply` once, on any thread and possibly within this call. Admitted bytes must be passed to `settle`.
  func admit(_ bytes: Int, reply: @escaping @Sendable (_ isAdmitted: Bool) -> Void) {
    let now = now
    let (decision, isDue) = state.withLock { state -> (StorageBudget.Decision, Bool) in
      if now - state.measuredAt < Self.recent, !state.budget.fits(bytes) {
        Self.reject(bytes, &state, now)
        return (.reject, false)
      }
      if state.waiting.isEmpty, state.budget.decide(bytes, isFresh: false) == .admit {
        return (.admit, state.budget.isMeasurementDue)
      }
      state.waiting.append(Write(bytes: bytes, reply: reply))
      return (.measure, true)
    }
    if decision != .measure { reply(decision == .admit) }
    if isDue { measure() }
  }

  /// Records that NATS has responded to an admitted write, or that the write has timed out.
  func settle(_ bytes: Int) {
    let now = now
    state.withLock { state in
      if now - state.settledBefore.since > Self.accountLag {
        state.settledBefore = (state.budget.settledBytes, state.settledBefore.current, now)
      }
      state.budget.settle(bytes)
    }
  }

  private static func reject(_ bytes: Int, _ state: inout State, _ now: Duration) {
    state.lastRejected = (bytes, now)
    state.rejectedCount += 1
  }

  func setNodeCount(_ count: Int) { state.withLock { $0.budget.nodeCount = max(1, count) } }

  // MARK: Status

  /// True while records are rejected or soon will be, so that trimmed records should be purged without delay.
  package var isLow: Bool { state.withLock { Self.lowLimit($0, now) != nil } }

  /// Whether `bytes` can be written without making storage low.
  func hasRoom(for bytes: Int) -> Bool {
    state.withLock { $0.budget.limits.allSatisfy { $0.headroom - bytes >= $0.reserve / 2 } }
  }

  /// True once half of the reserve is used. No node admits records then.
  var isReserveLow: Bool {
    state.withLock { $0.budget.limits.contains { $0.free < $0.reserve / 2 } }
  }

  private static func lowLimit(_ state: State, _ now: Duration) -> JetStreamLimit? {
    guard let limit = state.budget.tightest else { return nil }
    let isRejecting = state.lastRejected.map {
      now - $0.at < memory && !state.budget.fits($0.bytes)
    }
    return isRejecting == true || limit.headroom < limit.reserve / 2 ? limit : nil
  }

  /// Describes the storage limit that is closest to being reached, and how to make room.
  package var explanation: String {
    state.withLock { $0.budget.tightest?.description }
      ?? "a NATS server has reached max_file_store, or the NATS account has reached max_file "
      + "(max_storage); raise that limit"
  }

  var warnings: [String] {
    state.withLock { state in
      let storage = Self.lowLimit(state, now).map { "NATS storage is full or nearly full: \($0)" }
      return [storage].compactMap { $0 } + state.account.warnings
    }
  }

  var samples: [MetricSample] {
    let (limit, rejected) = state.withLock { ($0.budget.tightest, $0.rejectedCount) }
    let counter = MetricSample(
      "millrace_cluster_log_rejected_messages_total", .counter,
      "Messages of records that were rejected because NATS is close to a storage limit.",
      value: Double(rejected))
    guard let limit else { return [counter] }
    let gauge = MetricSample(
      "millrace_cluster_log_available_bytes", .gauge,
      "Bytes of records that can be appended before the closest NATS storage limit rejects them.",
      value: Double(max(0, limit.headroom)))
    return [counter, gauge]
  }

  /// Calls `changed`, on any thread, with a description when storage becomes low, and with nil when it recovers.
  package func whenStorageChanges(_ changed: @escaping @Sendable (String?) -> Void) {
    state.withLock { $0.changed = changed }
  }

  // MARK: Measuring

  /// Asks the account and every server for their usage, unless a measurement is in progress.
  func measure() {
    let number = state.withLock { state -> Int? in
      guard state.measurement == nil else { return nil }
      state.measurementCount += 1
      state.measurement = Measurement(
        number: state.measurementCount, settledBytes: state.budget.settledBytes,
        hasServers: state.respondingServers == 0)
      return state.measurementCount
    }
    guard let number else { return }
    exchange.call("INFO", [:], maxWait: Self.maxWait) { [weak self, replicas] result in
      self?.update(number) { state, measurement in
        if case .success(let info) = result { state.account = AccountUsage(info, replicas) }
        measurement?.hasAccount = true
      }
    }
    measureServers(number)
  }

  private func measureServers(_ number: Int) {
    let responses = ResponseCount()
    let finish: @Sendable () -> Void = { [weak self] in
      self?.update(number) { state, measurement in
        state.respondingServers = responses.value.load(ordering: .relaxed)
        measurement?.hasServers = true
      }
    }
    exchange.request(
      JetStreamSync.subject, [JetStreamSync.options], maxWait: Self.maxWait,
      receive: { [weak self] response in
        guard let self, response.status == nil else {
          finish()
          return true
        }
        guard let document = try? JSONValue.parse(response.payload), let data = document["data"],
          let total = JetStreamSync.count(in: data)
        else { return false }
        observe(document)
        let (count, now) = (responses.value.add(1, ordering: .relaxed).newValue, now)
        update(number) { state, measurement in
          if let limit = JetStreamLimit(server: document), case .server(let name) = limit.scope {
            state.servers[name] = (limit, now)
          }
          if count >= state.respondingServers { measurement?.hasServers = true }
        }
        if count >= total { finish() }
        return count >= total
      }, fail: { _ in finish() })
  }

  private final class ResponseCount: Sendable { let value = Atomic<Int>(0) }

  /// Applies a response. `change` receives the measurement only if `number` is still in progress.
  private func update(_ number: Int, _ change: (inout State, inout Measurement?) -> Void) {
    let now = now
    let actions = state.withLock { state -> [@Sendable () -> Void] in
      var measurement = state.measurement?.number == number ? state.measurement : nil
      change(&state, &measurement)
      guard let measurement else { return [] }
      state.measurement = measurement
      guard measurement.hasAccount, measurement.hasServers else { return [] }
      state.measurement = nil
      state.measuredAt = now
      state.servers = state.servers.filter { now - $0.value.at < Self.memory }
      state.budget.limits = limits(state, now)
      state.budget.measured(upTo: measurement.settledBytes)
      return decideWaiting(&state, now)
    }
    for action in actions { action() }
  }

  private func limits(_ state: State, _ now: Duration) -> [JetStreamLimit] {
    let servers = state.servers.ordered { $0.key < $1.key }.map(\.value.limit)
    guard var account = state.account.storage else { return servers }
    // In a NATS cluster the account's usage lags, so add an estimate of the latest writes. The servers' usage is
    // current, and the account cannot use more than their sum.
    if replicas > 1, now - state.settledBefore.since < Self.accountLag * 2 {
      let latest = state.budget.settledBytes - state.settledBefore.previous
      let estimate = account.usedBytes + latest * state.budget.nodeCount * replicas
      let total = servers.count < replicas ? Int.max : servers.reduce(0) { $0 + $1.usedBytes }
      account.usedBytes = max(account.usedBytes, min(estimate, total))
    }
    return servers + [account]
  }

  /// Returns the callbacks to run once the lock is released.
  private func decideWaiting(_ state: inout State, _ now: Duration) -> [@Sendable () -> Void] {
    var actions: [@Sendable () -> Void] = []
    var decided = 0
    for write in state.waiting {
      let decision = state.budget.decide(write.bytes, isFresh: true)
      if decision == .measure { break }
      if decision == .reject { Self.reject(write.bytes, &state, now) }
      decided += 1
      actions.append { [reply = write.reply] in reply(decision == .admit) }
    }
    state.waiting.removeFirst(decided)
    if !state.waiting.isEmpty {
      // The remaining writes wait for those in flight, which need a moment.
      actions.append { [weak self, clock] in
        clock.schedule(after: .milliseconds(5)) { [weak self] in self?.measure() }
      }
    }
    let low = Self.lowLimit(state, now)?.description
    if let changed = state.changed, state.reported != (low != nil) {
      state.reported.toggle()
      actions.append { changed(low) }
    }
    return actions
  }
}

extension JetStreamLimit {
  /// Reads one server's response to `JetStreamSync.question`. Returns nil if it names no limit.
  init?(server response: JSONValue) {
    guard let data = response["data"], let limit = data["config"]?["max_storage"]?.asInteger,
      limit > 0
    else { return nil }
    self.init(
      scope: .server(response["server"]?["name"]?.asString ?? "?"),
      usedBytes: Int(data["storage"]?.asInteger ?? 0), limitBytes: Int(limit))
  }
}

/// The limits of the NATS account that apply to Millrace's streams.
struct AccountUsage: Sendable {
  private(set) var storage: JetStreamLimit?
  /// The number of NATS streams that can still be created, or nil if there is no limit.
  private(set) var streamsLeft: Int?
  private(set) var warnings: [String] = []

  init() {}

  /// Reads the response to `$JS.API.INFO`.
  init(_ info: JSONValue, _ replicas: Int) {
    let tier = info["tiers"]?["R\(replicas)"]
    let usage = tier ?? info
    func limit(_ name: String) -> Int? {
      usage["limits"]?[name]?.asInteger.flatMap { $0 > 0 ? Int($0) : nil }
    }
    if let bytes = limit("max_storage") {
      // The usage counts every replica. A tier's limit counts only one.
      storage = JetStreamLimit(
        scope: .account, usedBytes: Int(usage["storage"]?.asInteger ?? 0),
        limitBytes: tier == nil ? bytes : min(bytes, Int.max / 8) * replicas, copies: replicas)
    }
    if let streams = limit("max_streams") {
      streamsLeft = max(0, streams - Int(usage["streams"]?.asInteger ?? 0))
      if streamsLeft == 0 { warnings.append(JetStreamFailure.streamsLimit(streams)) }
    }
    if usage["limits"]?["max_bytes_required"]?.asBool == true {
      warnings.append(JetStreamFailure.maxBytesRequired)
    }
  }
}

extension JetStreamFailure {
  fileprivate static func streamsLimit(_ count: Int?) -> String {
    """
    the NATS account has reached max_streams\(count.map { " (\($0))" } ?? ""), and each new shard, \
    subscription and connector needs NATS streams of its own; delete some of them, or raise that \
    limit
    """
  }

  fileprivate static let maxBytesRequired = """
    the NATS account sets max_bytes_required, but Millrace creates NATS streams without a size \
    limit; remove that setting from the account
    """

  /// Names the NATS limit that caused this failure and how to fix it. Nil for other failures.
  var limitReached: String? {
    switch code {
    case 10002: "the NATS account has reached its storage limit max_file (max_storage); raise it"
    case 10023: "a NATS server has reached its storage limit max_file_store; raise it"
    case 10047:
      "the storage that max_file_store or the NATS account's max_file (max_storage) allows is "
        + "reserved by other streams; raise that limit"
    case 10027: Self.streamsLimit(nil)
    case 10113: Self.maxBytesRequired
    default: nil
    }
  }
}
