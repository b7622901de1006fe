// The log store of a cluster: each shard is a replicated log that its one owner writes.
import Glibc
import NIOCore
import Synchronization
import Wire

/// What a shard holds is known once it is opened here, so `recovered` is empty, and only an owner may read.
public final class JetStreamStore: LogStore {
  private let logs: any ReplicatedLogs
  private let options: JetStreamOptions
  private let loops: [Confined<StoreLoop>]
  private let counters = JetStreamCounters()

  /// - Parameter loops: one or more; shard `s` lives on `loops[s % loops.count]`.
  /// - Parameter readers: where history is checked, one for each loop; the loops themselves will do.
  /// - Parameter random: for names of messages, which no other node or run may use: seed it from the system.
  public init(
    _ logs: any ReplicatedLogs, options: JetStreamOptions, loops: [any Executor],
    readers: [any Executor], time: any TimeSource, random: Random
  ) {
    precondition(!loops.isEmpty && readers.count == loops.count, "each loop has a reader")
    self.logs = logs
    self.options = options
    var random = random
    self.loops = zip(loops, readers).map { [counters] loop, reader in
      let place = StoreLoop(
        logs: logs, options: options, executor: loop, reader: reader, loopCount: loops.count,
        time: time, random: Random(seed: random.next()), counters: counters)
      return Confined(place, to: loop)
    }
  }

  private func loop(of shard: ShardID) -> Confined<StoreLoop> {
    loops[Int(shard.rawValue % UInt64(loops.count))]
  }

  public func executor(of shard: ShardID) -> any Executor { loop(of: shard).executor }

  public var recovered: [ShardID: ShardSummary] { [:] }

  public func open(
    _ shard: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    let loop = loop(of: shard)
    guard !loop.value.isClosing else { return loop.executor.execute { reply(.failure(.gone)) } }
    loop.value.shard(shard).open(epoch: epoch, client: client, reply: reply)
  }

  public var frameBytesMax: Int { options.frameBytesMax }

  public func append(_ frame: Frame) {
    guard let shard = loop(of: frame.shard).value.shards[frame.shard] else {
      preconditionFailure("shard \(frame.shard) was not opened")
    }
    shard.append(frame)
  }

  public func room(for shard: ShardID) -> Int {
    let queued = loop(of: shard).value.shards[shard]?.queuedBytes ?? 0
    return min(
      options.shardQueueBytesMax - queued,
      options.queueBytesMax - counters.queuedBytes.load(ordering: .relaxed))
  }

  public func trim(_ shard: ShardID, before: Offset, epoch: Epoch) {
    guard let open = loop(of: shard).value.shards[shard] else {
      preconditionFailure("shard \(shard) was not opened")
    }
    open.trim(before: before, epoch: epoch)
  }

  /// Whole stretches of messages, of about 256 KiB each; of a quarter of the policy's bytes or an eighth of its age if
  /// that is less. A log of many GiB has longer ones: a four-thousandth of it.
  public func expired(_ shard: ShardID, policy: Retention, now: Timestamp) -> Offset? {
    loop(of: shard).value.shards[shard]?.expired(policy, now: now)
  }

  public func read(
    _ shard: ShardID, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    guard let open = loop(of: shard).value.shards[shard] else {
      return executor.execute { reply(.failed(.notOpen)) }
    }
    open.read(from: from, bytesMax: bytesMax, on: executor, reply: reply)
  }

  public func find(
    _ time: Timestamp, in shard: ShardID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    guard let open = loop(of: shard).value.shards[shard] else {
      return executor.execute { reply(.failure(.notOpen)) }
    }
    open.find(time, on: executor, reply: reply)
  }

  public func release(_ shard: ShardID, reply: @escaping @Sendable () -> Void) {
    let loop = loop(of: shard)
    guard let open = loop.value.shards[shard] else { return loop.executor.execute(reply) }
    open.release {
      // Later: somebody may wait to open it again, and comes first.
      loop.executor.execute {
        loop.value.forget(shard)
        reply()
      }
    }
  }

  public func remove(_ shard: ShardID) { loop(of: shard).value.remove(shard) }

  public func close(reply: @escaping @Sendable () -> Void) {
    let all = JoinAll<Void>(loops.count) { _ in reply() }
    for (place, loop) in loops.enumerated() {
      loop.executor.execute { loop.value.close { all.finish(place) } }
    }
  }

  public func hasLog(_ shard: ShardID, reply: @escaping @Sendable (Bool?) -> Void) {
    let names = ShardLogNames(shard)
    logs.last(names.log, subject: names.states, on: executor(of: shard)) { result in
      switch result {
      case .success: reply(true)
      case .failure(.noLog): reply(false)
      case .failure: reply(nil)
      }
    }
  }

  public func setNodeCount(_ count: Int) { logs.capacity?.setNodeCount(count) }

  public var storageLimit: String? { logs.capacity?.explanation }

  public var unready: String? { logs.unready }

  public var warnings: [String] {
    let absent = logs.absentServers
    let limits = logs.capacity?.warnings ?? []
    guard !absent.isEmpty else { return limits }
    return limits + [
      "\(absent.joined(separator: ", ")) \(absent.count == 1 ? "is" : "are") unreachable; writes "
        + "fail if a majority of the NATS servers that store the records is unreachable"
    ]
  }

  public var remarks: [String] { logs.neighbourRemark.map { [$0] } ?? [] }

  public var servers: LogServers? { logs.servers }

  public var metrics: [MetricSample] {
    counters.samples + (logs.capacity?.samples ?? []) + [
      MetricSample(
        "millrace_cluster_log_absent_servers", .gauge,
        "NATS servers that store records and are unreachable.",
        value: Double(logs.absentServers.count))
    ]
  }
}

extension LogError {
  /// It was let go of; under which epoch another node has it now is not known here.
  static let notOpen = LogError.fenced(by: Epoch(0))
}

/// The shards of one event loop, and what they share.
final class StoreLoop {
  let logs: any ReplicatedLogs
  let options: JetStreamOptions
  let executor: any Executor
  let reader: any Executor
  let time: any TimeSource
  let counters: JetStreamCounters
  var random: Random
  private(set) var shards: [ShardID: ReplicatedShard] = [:]
  private(set) var isClosing = false
  /// What this node wrote last.
  var recent: FrameCache
  /// What was read from the servers last.
  var history: FrameCache

  init(
    logs: any ReplicatedLogs, options: JetStreamOptions, executor: any Executor,
    reader: any Executor, loopCount: Int, time: any TimeSource, random: Random,
    counters: JetStreamCounters
  ) {
    self.logs = logs
    self.options = options
    self.executor = executor
    self.reader = reader
    self.time = time
    self.random = random
    self.counters = counters
    recent = FrameCache(bytesMax: options.recentBytesMax / loopCount)
    history = FrameCache(bytesMax: options.historyBytesMax / loopCount)
  }

  var confined: Confined<StoreLoop> { Confined(self, to: executor) }
  var madeLogs: MadeLogs { MadeLogs(logs: logs, executor: executor) }

  func shard(_ id: ShardID) -> ReplicatedShard {
    if let known = shards[id] { return known }
    let shard = ReplicatedShard(id, loop: self)
    shards[id] = shard
    return shard
  }

  /// Lets go of a shard that was released, unless it was opened again meanwhile.
  func forget(_ id: ShardID) {
    guard let shard = shards[id], shard.isAtRest else { return }
    shard.failReaders(.notOpen)
    drop(id)
  }

  private func drop(_ id: ShardID) {
    shards[id] = nil
    recent.drop(id)
    history.drop(id)
  }

  func remove(_ id: ShardID) {
    let shard = shards[id]
    drop(id)
    shard?.remove()
    removeLog(of: id, pace: RetryPace(seed: random.next()), triesLeft: 30)
  }

  /// What is left after a long outage is for whoever compares the logs with the catalog.
  private func removeLog(of shard: ShardID, pace: RetryPace, triesLeft: Int) {
    let loop = Confined(self, to: executor)
    logs.remove(ShardLogNames(shard).log, on: executor) { result in
      if case .success = result { return loop.value.madeLogs.remove(shard) }
      guard case .failure(.undecided) = result, triesLeft > 0 else { return }
      var pace = pace
      let delay = pace.next()
      loop.executor.schedule(after: delay) { [pace] in
        loop.value.removeLog(of: shard, pace: pace, triesLeft: triesLeft - 1)
      }
    }
  }

  /// Releases every shard, in the order of their ids.
  func close(_ done: @escaping () -> Void) {
    precondition(!isClosing, "a store is closed once")
    isClosing = true
    var left = shards.count
    guard left > 0 else { return done() }
    for shard in shards.values.sorted(by: { $0.id < $1.id }) {
      shard.release { [self] in
        shard.failReaders(.gone)
        drop(shard.id)
        left -= 1
        if left == 0 { done() }
      }
    }
  }
}

// MARK: - Options
//
// Sizes and times of the store over replicated logs.

public struct JetStreamOptions: Sendable {
  /// The largest frame; a message of the servers' must hold it.
  public var frameBytesMax = 4 << 20
  /// A message takes no further frame above this. Measured: 256 KiB bring three quarters of what 1 MiB does, and an
  /// answer in a quarter of the time.
  public var messageBytes = 256 << 10
  /// Bytes that may be queued for one shard, and for all together.
  public var shardQueueBytesMax = 16 << 20
  public var queueBytesMax = 256 << 20
  /// What an owner must know is written down whenever so much of the log would have to be read without it.
  public var stateEveryBytes = 64 << 20
  /// Or whenever so much was trimmed that waits for it before the servers may let go of it.
  public var stateAfterTrimBytes = 4 << 20
  /// Recent frames and history in memory, each, over all shards.
  public var recentBytesMax = 64 << 20
  public var historyBytesMax = 64 << 20
  /// History is read in pieces of this size.
  public var fetchBytes = 4 << 20
  /// When it is unknown for so long whether a message was appended, the shard is given up until it is opened again.
  /// JetStream itself needs up to 9 s to replace a leader.
  public var lostAfter = Duration.seconds(20)
  /// An owner that writes nothing looks so often whether another one has taken its log.
  public var lookEvery = Duration.seconds(2)
  public init() {}
}

// MARK: - Counters
//
// What the store over replicated logs counts for /metrics; written on its loops, read from any thread.

final class JetStreamCounters: Sendable {
  let messages = Atomic<Int>(0)
  let frames = Atomic<Int>(0)
  let bytes = Atomic<Int>(0)
  let queuedBytes = Atomic<Int>(0)
  let retries = Atomic<Int>(0)
  let foreignMessages = Atomic<Int>(0)
  let lostShards = Atomic<Int>(0)
  let readsFromMemory = Atomic<Int>(0)
  let readsFromLog = Atomic<Int>(0)
  let openShards = Atomic<Int>(0)
  let failedTakeovers = Atomic<Int>(0)
  let appendLatency = Mutex(LatencyHistogram())
  let takeoverLatency = Mutex(LatencyHistogram())

  var samples: [MetricSample] {
    func counter(_ name: String, _ help: String, _ value: borrowing Atomic<Int>) -> MetricSample {
      MetricSample(
        "millrace_cluster_log_" + name, .counter, help,
        value: Double(value.load(ordering: .relaxed))
      )
    }
    func gauge(_ name: String, _ help: String, _ value: borrowing Atomic<Int>) -> MetricSample {
      MetricSample(
        "millrace_cluster_log_" + name, .gauge, help, value: Double(value.load(ordering: .relaxed)))
    }
    return [
      counter("messages_total", "NATS messages appended that contain frames.", messages),
      counter("frames_total", "Frames appended.", frames),
      counter("bytes_total", "Bytes of frames appended.", bytes),
      gauge(
        "queued_bytes", "Bytes of frames queued for their shard's next NATS message.", queuedBytes),
      counter("retries_total", "Retried requests to the NATS servers.", retries),
      counter(
        "foreign_messages_total",
        "Messages in shard logs that were not written by the shard's owner at the time. Should "
          + "always be 0.",
        foreignMessages),
      counter(
        "lost_shards_total", "Shards released because the NATS servers did not respond in time.",
        lostShards),
      counter("reads_from_memory_total", "Reads served from memory.", readsFromMemory),
      counter(
        "reads_from_servers_total", "Reads of older records sent to the NATS servers.", readsFromLog
      ),
      gauge("open_shards", "Shards that this node has open for writing.", openShards),
      counter("failed_takeovers_total", "Failed shard takeovers.", failedTakeovers),
      MetricSample(
        "millrace_cluster_log_append_duration_seconds",
        "Time until a majority of replicas has appended and synced a message.",
        appendLatency.withLock { $0 }),
      MetricSample(
        "millrace_cluster_log_takeover_duration_seconds",
        "Time to take over a shard, from the first request to the last.",
        takeoverLatency.withLock { $0 }),
    ]
  }
}

// MARK: - Jet stream settings
//
// Where a cluster's data are in NATS, and under which names.

public struct JetStreamSettings: Sendable {
  public var address: NatsAddress
  public static let nameBytesMax = 64
  /// The cluster's; see `isName`. Clusters of different names share NATS without meeting.
  public var name: String
  /// How many servers hold each log, 1 to 5. What most of them have synced is acknowledged.
  public var replicas = 3
  /// Runs also with servers that acknowledge before they sync, or do not say: a loss of power may then cost
  /// acknowledged records.
  public var allowsUnsynced = false
  public init(address: NatsAddress, name: String) {
    self.address = address
    self.name = name
  }

  /// Whether a cluster may have this name, which is part of those of JetStream's streams and subjects: 1 to 64 of a-z,
  /// 0-9 and -.
  public static func isName(_ text: some StringProtocol) -> Bool {
    1...nameBytesMax ~= text.utf8.count
      && text.utf8.allSatisfy { byte in
        switch byte {
        case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "0")...UInt8(ascii: "9"): true
        default: byte == UInt8(ascii: "-")
        }
      }
  }
}

/// Names of ours as NATS knows them: everything of a cluster begins with its name.
struct JetStreamNames: Sendable {
  /// Of streams; a cluster's name holds no _, so that none is the beginning of another.
  let streamPrefix: String
  let subjectPrefix: String

  let cluster: String

  init?(cluster: String) {
    guard JetStreamSettings.isName(cluster) else { return nil }
    self.cluster = cluster
    streamPrefix = "millrace_\(cluster)_"
    subjectPrefix = "millrace.\(cluster)."
  }

  /// Whose a stream is; nil if it is no cluster's.
  static func cluster(ofStream stream: String) -> String? {
    let parts = stream.split(separator: "_", maxSplits: 2)
    guard parts.count == 3, parts[0] == "millrace", JetStreamSettings.isName(parts[1]) else {
      return nil
    }
    return String(parts[1])
  }

  func stream(_ log: ReplicatedLogName) -> String { streamPrefix + log.text }
  func subject(_ subject: String) -> String { subjectPrefix + subject }

  func log(ofStream stream: String) -> ReplicatedLogName? {
    stream.hasPrefix(streamPrefix)
      ? ReplicatedLogName(String(stream.dropFirst(streamPrefix.count))) : nil
  }

  func ownSubject(_ subject: String) -> String { String(subject.dropFirst(subjectPrefix.count)) }

  /// A stream's, for the servers.
  func configuration(
    of log: ReplicatedLogName, _ settings: ReplicatedLogSettings, replicas: Int
  ) -> JSONValue {
    .members([
      "name": .string(stream(log)),
      "subjects": .array(settings.subjects.map { .string(subject($0)) }),
      "storage": "file", "num_replicas": .integer(Int64(replicas)), "allow_direct": true,
      "max_msgs_per_subject": settings.keepsLastOnly ? 1 : -1,
    ])
  }
}

// MARK: - Where NATS is
//
// Where NATS is, and who we are there.

public struct NatsAddress: Sendable {
  /// URLs: `nats://host:4222`, or `tls://…`. One that answers is enough: it tells of the others.
  public var servers: [String]
  public var user: (name: String, password: String)?
  /// A file with a token and a key, as `nsc` makes it.
  public var credentialsFile: String?
  /// Certificates in PEM that are trusted in place of the system's.
  public var authorityFile: String?
  /// Our certificate and its key, in PEM.
  public var certificateFiles: (chain: String, key: String)?
  public init(servers: [String]) { self.servers = servers }

  /// TLS is used if anything here asks for it.
  var isSecure: Bool {
    authorityFile != nil || certificateFiles != nil || servers.contains { $0.hasPrefix("tls://") }
  }
}

// MARK: - Jet stream start
//
// What is made sure of before a node relies on NATS: that it is there, new enough, large enough, and syncs.

/// Why a node cannot start on these servers, and what to do about it: sentences for the operator.
public struct JetStreamStartError: Error, Sendable, CustomStringConvertible {
  public var description: String
  /// It may pass by itself, as when the servers start at the same time as we.
  var mayPass = false
}

extension JetStreamLogs {
  /// 4 MiB for the records of one request, what a frame says of them, and room to grow.
  static let messageBytesNeeded = 8 << 20

  @available(*, deprecated, renamed: "connect(_:maxWait:)")
  public static func connect(_ settings: JetStreamSettings, patience: Duration)
    throws(JetStreamStartError) -> JetStreamLogs
  {
    try connect(settings, maxWait: patience)
  }

  /// Connects to the servers and checks them, again and again for up to `maxWait` if they are not ready. Blocks.
  public static func connect(_ settings: JetStreamSettings, maxWait: Duration = .seconds(20))
    throws(JetStreamStartError) -> JetStreamLogs
  {
    guard let names = JetStreamNames(cluster: settings.name) else {
      throw JetStreamStartError(
        description:
          "The cluster name \"\(settings.name)\" is invalid. Use 1 to 64 characters from a-z, 0-9 "
          + "and -.")
    }
    precondition((1...5).contains(settings.replicas), "\(settings.replicas) replicas")
    do throws(NatsFault) {
      try NatsConnection.loadLibrary()
    } catch {
      throw JetStreamStartError(description: error.reason)
    }
    let clock = ThreadExecutor(name: "jetstream")
    let end = SystemTime().monotonic + maxWait
    while true {
      do throws(JetStreamStartError) {
        return try connect(settings, names, clock)
      } catch {
        guard error.mayPass, SystemTime().monotonic < end else {
          clock.stop()
          throw error
        }
        usleep(250_000)
      }
    }
  }

  private static func connect(
    _ settings: JetStreamSettings, _ names: JetStreamNames, _ clock: ThreadExecutor
  ) throws(JetStreamStartError) -> JetStreamLogs {
    let name = "millrace \(settings.name)"
    let writing = try open(settings.address, name: name, on: clock)
    do throws(JetStreamStartError) {
      let remarks = try check(writing.connection, settings)
      try makeHealthLog(by: writing.connection, settings, names)
      let reading = try open(settings.address, name: name + " reads", on: clock)
      let logs = JetStreamLogs(
        settings, names, remarks: remarks, clock: clock, writing: writing, reading: reading)
      logs.watchHealth(asNode: SecretBytes.generate(count: 8).map { "\($0)" }.joined())
      return logs
    } catch {
      writing.close()
      throw error
    }
  }

  private static func open(_ address: NatsAddress, name: String, on clock: ThreadExecutor)
    throws(JetStreamStartError) -> NatsExchange
  {
    do throws(NatsFault) {
      return try NatsExchange(address, name: name, on: clock)
    } catch {
      throw JetStreamStartError(
        description: """
          Cannot connect to NATS at \(address.servers.joined(separator: ", ")): \(error.reason). \
          Check that NATS is running at this address and that the user and password or the \
          credentials are correct.
          """, mayPass: !error.isFinal)
    }
  }

  /// Returns what the operator should know all the same.
  private static func check(_ connection: NatsConnection, _ settings: JetStreamSettings)
    throws(JetStreamStartError) -> [String]
  {
    guard connection.messageBytesMax >= messageBytesNeeded else {
      throw JetStreamStartError(
        description: """
          NATS accepts messages of at most \(connection.messageBytesMax) bytes, which is too \
          small. Set max_payload: 8MB in the configuration of each NATS server.
          """)
    }
    switch try ask(connection, "INFO") {
    case .failure(let failure) where failure.status >= 500 && failure.code != 10039:
      throw JetStreamStartError(
        description: "JetStream is not ready: \(failure.text).", mayPass: true)
    case .failure(let failure):
      throw JetStreamStartError(
        description: """
          JetStream is not enabled for this NATS account: \(failure.text). In the configuration of \
          each NATS server, add jetstream { … } at the top level and jetstream: enabled in the \
          account.
          """)
    case .success(let answer):
      // Level 1 came with 2.11, whose batched reads we need.
      guard answer["api"]?["level"]?.asInteger ?? 0 >= 1 else {
        throw JetStreamStartError(
          description:
            "The NATS servers are too old. Version 2.11 or later is required, and 2.15 is "
            + "recommended.")
      }
    }
    return try checkSync(connection, settings)
  }

  private static func checkSync(_ connection: NatsConnection, _ settings: JetStreamSettings)
    throws(JetStreamStartError) -> [String]
  {
    let sync: JetStreamSync
    do throws(NatsFault) {
      sync = try JetStreamSync(of: connection)
    } catch {
      throw broken(error)
    }
    guard let complaint = sync.complaint else { return sync.remarks + sync.remarksOnOff }
    guard settings.allowsUnsynced else {
      throw JetStreamStartError(description: complaint, mayPass: sync.mayPass)
    }
    return [complaint] + sync.remarksOnOff
  }

  private static func broken(_ fault: NatsFault) -> JetStreamStartError {
    JetStreamStartError(
      description: "The connection to NATS was lost during startup: \(fault.reason).", mayPass: true
    )
  }

  /// Makes sure that a log can be kept on as many servers as asked for.
  private static func makeHealthLog(
    by connection: NatsConnection, _ settings: JetStreamSettings, _ names: JetStreamNames
  ) throws(JetStreamStartError) {
    let stream = names.stream(healthLog)
    let body = names.configuration(of: healthLog, healthSettings, replicas: settings.replicas)
    let answer = try ask(connection, "STREAM.CREATE.\(stream)", body)
    guard case .failure(let failure) = answer, failure.code != JetStreamFailure.exists else {
      return
    }
    if let limit = failure.limitReached {
      if case .success = try ask(connection, "STREAM.INFO.\(stream)") { return }
      throw JetStreamStartError(description: "NATS cannot create a log: \(limit).")
    }
    throw JetStreamStartError(
      description: """
        NATS cannot create a log with \(settings.replicas) replicas: \(failure.text). Check that \
        the NATS cluster has that many servers with JetStream enabled, or configure fewer replicas.
        """, mayPass: failure.status >= 500 || failure.code == JetStreamFailure.noPeers)
  }

  private static func ask(
    _ connection: NatsConnection, _ operation: String, _ body: JSONValue? = nil
  ) throws(JetStreamStartError) -> Result<JSONValue, JetStreamFailure> {
    do throws(NatsFault) {
      let answers = try connection.ask(
        "$JS.API.\(operation)", body?.bytes ?? ByteBuffer(), within: .seconds(5))
      guard let answer = answers.first else {
        return .failure(.silence("no response within 5 seconds"))
      }
      guard answer.status == nil else {
        return .failure(JetStreamFailure(code: 0, status: 404, text: "no responders"))
      }
      return JetStreamAnswer.parse(answer.payload)
    } catch {
      throw broken(error)
    }
  }
}

/// Whether the servers sync what they acknowledge, as far as they say so.
struct JetStreamSync {
  static let question = "$SYS.REQ.SERVER.PING.JSZ"

  /// How many servers with JetStream the cluster has; 0: none has said so.
  private(set) var servers = 0
  /// Nobody answered in time, not even that the question is not for this account: busy servers, and others come.
  private var isSilent = true
  private var syncing: [String] = []
  /// These acknowledge first and sync within two minutes.
  private var unsynced: [String] = []
  /// JetStream is off there, so that they keep and acknowledge nothing.
  private var off: [String] = []

  /// Asks all servers for their configuration. It belongs to the system's account, which has to lend us the question.
  init(of connection: NatsConnection) throws(NatsFault) {
    let maxWait = Duration.seconds(2)
    var found = Self()
    try connection.ask(Self.question, Self.options, within: maxWait) { answer in
      found.add(answer)
      if answer.status != nil || found.isAlone { return .zero }
      // Those where JetStream is off are not among the servers that the others count.
      return found.hasHeardAll ? .milliseconds(250) : maxWait
    }
    self = found
  }

  private init() {}

  static let options = JSONValue.members(["config": true]).bytes

  private var isAlone = false
  private var hasHeardAll: Bool { servers > 0 && syncing.count + unsynced.count >= servers }

  /// How many servers with JetStream one of them counts; nil if it is off there.
  static func count(in data: JSONValue) -> Int? {
    guard data["config"] != nil, data["disabled"]?.asBool != true else { return nil }
    return Int(data["meta_cluster"]?["cluster_size"]?.asInteger ?? 1)
  }

  private mutating func add(_ answer: NatsConnection.Answer) {
    isSilent = false
    guard answer.status == nil, let document = try? JSONValue.parse(answer.payload),
      let data = document["data"], let config = data["config"]
    else { return }
    let name = document["server"]?["name"]?.asString ?? "?"
    // Where JetStream is off the configuration is empty, whatever the file says.
    guard let count = Self.count(in: data) else { return off.append(name) }
    isAlone = data["meta_cluster"] == nil
    servers = max(servers, count)
    if config["sync_always"]?.asBool == true {
      syncing.append(name)
    } else {
      unsynced.append(name)
    }
  }

  /// Others may answer at another time.
  var mayPass: Bool { isSilent || servers == 0 && !off.isEmpty }

  /// What is wrong with them, or nil.
  var complaint: String? {
    if !unsynced.isEmpty {
      return """
        NATS acknowledges writes before syncing them on \
        \(unsynced.sorted().joined(separator: ", ")), so a power failure can lose acknowledged \
        records. Set sync_interval: always in the jetstream { … } block of each server's \
        configuration.
        """
    }
    if isSilent { return "The NATS servers did not respond to the request for their sync setting." }
    if servers == 0, !off.isEmpty {
      return "The sync setting cannot be checked, because no NATS server with JetStream enabled "
        + "responded."
    }
    if servers == 0 {
      return """
        This account cannot check whether NATS syncs writes before acknowledging them. Export the \
        service \(Self.question) (response_type: stream) from the system account and import it \
        into this account.
        """
    }
    return nil
  }

  /// Servers that keep nothing.
  var remarksOnOff: [String] {
    off.isEmpty
      ? []
      : [
        """
        JetStream is disabled on \(off.sorted().joined(separator: ", ")), so no records are being \
        stored there. See the NATS server log for the cause. If the disk was full, free some space \
        and restart that server.
        """
      ]
  }

  /// Servers that were away and must be believed.
  var remarks: [String] {
    syncing.count >= servers
      ? []
      : ["Only \(syncing.count) of \(servers) NATS servers confirmed that they sync every write."]
  }
}

// MARK: - Jet stream room
//
// How much more the servers can keep, as far as they say so.

/// Bytes are those of files, so that a log counts once for each server that keeps it.
public struct JetStreamRoom: Sendable, Equatable {
  /// Left on each server that said so.
  public var servers: [Int] = []
  /// Left to our account; nil: as much as the servers have.
  public var account: Int?
  /// How many logs more the account may have; nil: any number.
  public var logs: Int?

  /// What speaks against keeping `bytes` more, in `logs` logs, each on `replicas` servers; nil: nothing that is known.
  public func complaint(bytes: Int, logs: Int, replicas: Int) -> String? {
    if let left = self.logs, logs > left {
      return "\(logs) logs are needed, but this NATS account can create only \(left) more"
    }
    if let account, bytes * replicas > account {
      return "\(bytes * replicas) bytes are needed, but this NATS account has only \(account) left"
    }
    let isTight =
      servers.count > replicas
      ? bytes * replicas > servers.reduce(0, +) : bytes > servers.min() ?? .max
    guard isTight else { return nil }
    let free = servers.map(String.init).joined(separator: ", ")
    return "\(bytes) bytes are needed on each of \(replicas) servers, but the servers have \(free) "
      + "bytes free"
  }
}

extension JetStreamLogs {
  /// Asks the servers; what none tells is left out. Blocks for some seconds at most.
  public func room() -> JetStreamRoom {
    var room = JetStreamRoom()
    let connection = writing.connection
    if let answer = try? connection.ask("$JS.API.INFO", within: .seconds(3)).first,
      case .success(let account) = JetStreamAnswer.parse(answer.payload)
    {
      let usage = AccountUsage(account, replicas)
      room.account = usage.storage.map { max(0, $0.headroom * $0.copies) }
      room.logs = usage.streamsLeft
    }
    let answers =
      (try? connection.ask(
        JetStreamSync.question, JetStreamSync.options, answersMax: 64, within: .seconds(1))) ?? []
    for answer in answers {
      guard let response = try? JSONValue.parse(answer.payload),
        let limit = StorageLimit(server: response)
      else { continue }
      room.servers.append(max(0, limit.headroom))
    }
    return room
  }
}
