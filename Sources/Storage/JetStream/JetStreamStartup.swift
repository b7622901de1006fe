// Connects to NATS and checks the servers' version, message size limit, sync setting and free space.
import Glibc
import NIOCore
import StorageCore
import Wire

/// Why a node cannot start on these servers, with a suggested fix for the operator.
package struct JetStreamStartError: Error, Sendable, CustomStringConvertible {
  package var description: String
  /// Whether retrying may help, for example if the servers are still starting.
  var isTransient = false
}

extension JetStreamLogs {
  /// Connects to the servers and checks them, and retries for up to `maxWait` while they are not ready. Blocks.
  package static func connect(_ settings: JetStreamSettings, maxWait: Duration = .seconds(20))
    throws(JetStreamStartError) -> JetStreamLogs
  {
    guard let names = JetStreamNames(cluster: settings.name) else {
      throw JetStreamStartError(
        description:
          "The cluster name \"\(settings.name)\" is invalid. Use 1 to 64 characters from a-z, 0-9 "
          + "and -.")
    }
    precondition((1...5).contains(settings.replicas), "\(settings.replicas) replicas")
    do throws(NatsError) {
      try NatsConnection.loadLibrary()
    } catch {
      throw JetStreamStartError(description: error.reason)
    }
    let clock = ThreadExecutor(name: "jetstream")
    let end = SystemTime().monotonic + maxWait
    while true {
      do throws(JetStreamStartError) {
        return try JetStreamStartup.connect(settings, names, clock)
      } catch {
        guard error.isTransient, SystemTime().monotonic < end else {
          clock.stop()
          throw error
        }
        usleep(250_000)
      }
    }
  }
}

private enum JetStreamStartup {
  /// Allows for 4 MiB of records per request, the frame's overhead and future growth.
  static let messageBytesNeeded = 8 << 20

  static func connect(
    _ settings: JetStreamSettings, _ names: JetStreamNames, _ clock: ThreadExecutor
  ) throws(JetStreamStartError) -> JetStreamLogs {
    let name = "millrace \(settings.name)"
    let writing = try open(settings.address, name: name, on: clock)
    do throws(JetStreamStartError) {
      var servers = NatsServerList()
      let remarks = try check(writing.connection, settings, &servers)
      try createHealthLog(by: writing.connection, settings, names, &servers)
      let reading = try open(settings.address, name: name + " reads", on: clock)
      let logs = JetStreamLogs(
        settings, names, remarks: remarks, servers: servers, clock: clock, writing: writing,
        reading: reading)
      logs.health.probe(logs, asNode: SecretBytes.generate(count: 8).map { "\($0)" }.joined())
      return logs
    } catch {
      writing.close()
      throw error
    }
  }

  private static func open(_ address: NatsAddress, name: String, on clock: ThreadExecutor)
    throws(JetStreamStartError) -> NatsExchange
  {
    do throws(NatsError) {
      return try NatsExchange(address, name: name, on: clock)
    } catch {
      throw JetStreamStartError(
        description: """
          Cannot connect to NATS at \(address.servers.joined(separator: ", ")): \(error.reason). \
          Check that NATS is running at this address and that the user and password or the \
          credentials are correct.
          """, isTransient: !error.isFinal)
    }
  }

  /// Returns notices about problems that do not prevent startup.
  private static func check(
    _ connection: NatsConnection, _ settings: JetStreamSettings, _ servers: inout NatsServerList
  )
    throws(JetStreamStartError) -> [String]
  {
    guard connection.messageBytesMax >= messageBytesNeeded else {
      throw JetStreamStartError(
        description: """
          NATS accepts messages of at most \(connection.messageBytesMax) bytes, which is too \
          small. Set max_payload: 8MB in the configuration of each NATS server.
          """)
    }
    switch try request(connection, "INFO") {
    case .failure(let failure) where failure.status >= 500 && failure.code != 10039:
      throw JetStreamStartError(
        description: "JetStream is not ready: \(failure.text).", isTransient: true)
    case .failure(let failure):
      throw JetStreamStartError(
        description: """
          JetStream is not enabled for this NATS account: \(failure.text). In the configuration of \
          each NATS server, add jetstream { … } at the top level and jetstream: enabled in the \
          account.
          """)
    case .success(let response):
      // API level 1 is NATS 2.11, which added batched reads.
      guard response["api"]?["level"]?.asInteger ?? 0 >= 1 else {
        throw JetStreamStartError(
          description:
            "The NATS servers are too old. Version 2.11 or later is required, and 2.15 is "
            + "recommended.")
      }
    }
    return try checkSync(connection, settings, &servers)
  }

  private static func checkSync(
    _ connection: NatsConnection, _ settings: JetStreamSettings, _ servers: inout NatsServerList
  )
    throws(JetStreamStartError) -> [String]
  {
    let sync: JetStreamSync
    do throws(NatsError) {
      sync = try JetStreamSync(of: connection)
    } catch {
      throw connectionLost(error)
    }
    servers = sync.list
    guard let problem = sync.problem else { return sync.remarks + sync.disabledServerNotices }
    guard settings.allowsUnsynced else {
      throw JetStreamStartError(description: problem, isTransient: sync.isTransient)
    }
    return [problem] + sync.disabledServerNotices
  }

  private static func connectionLost(_ error: NatsError) -> JetStreamStartError {
    JetStreamStartError(
      description: "The connection to NATS was lost during startup: \(error.reason).",
      isTransient: true
    )
  }

  /// Creating the health log also proves that the servers support the configured number of replicas.
  private static func createHealthLog(
    by connection: NatsConnection, _ settings: JetStreamSettings, _ names: JetStreamNames,
    _ servers: inout NatsServerList
  ) throws(JetStreamStartError) {
    let stream = names.stream(JetStreamLogs.healthLog)
    let body = names.configuration(
      of: JetStreamLogs.healthLog, JetStreamHealth.logSettings, replicas: settings.replicas)
    let response = try request(connection, "STREAM.CREATE.\(stream)", body)
    if case .success(let status) = response { servers.add(logStatus: status) }
    guard case .failure(let failure) = response, failure.code != JetStreamFailure.exists else {
      return
    }
    if let limit = failure.limitReached {
      if case .success = try request(connection, "STREAM.INFO.\(stream)") { return }
      throw JetStreamStartError(description: "NATS cannot create a log: \(limit).")
    }
    throw JetStreamStartError(
      description: """
        NATS cannot create a log with \(settings.replicas) replicas: \(failure.text). Check that \
        the NATS cluster has that many servers with JetStream enabled, or configure fewer replicas.
        """, isTransient: failure.status >= 500 || failure.code == JetStreamFailure.noPeers)
  }

  private static func request(
    _ connection: NatsConnection, _ operation: String, _ body: JSONValue? = nil
  ) throws(JetStreamStartError) -> Result<JSONValue, JetStreamFailure> {
    do throws(NatsError) {
      let responses = try connection.request(
        "$JS.API.\(operation)", body?.bytes ?? ByteBuffer(), within: .seconds(5))
      guard let response = responses.first else {
        return .failure(.silence("no response within 5 seconds"))
      }
      guard response.status == nil else {
        return .failure(JetStreamFailure(code: 0, status: 404, text: "no responders"))
      }
      return JetStreamResponse.parse(response.payload)
    } catch {
      throw connectionLost(error)
    }
  }
}

/// The servers' responses about whether they sync writes before acknowledging them.
struct JetStreamSync {
  static let subject = "$SYS.REQ.SERVER.PING.JSZ"

  /// The number of servers with JetStream, or 0 if none has reported it.
  private(set) var servers = 0
  private(set) var list = NatsServerList()
  /// True if not even an error was received in time, which suggests that the servers are busy.
  private var isSilent = true
  private var syncing: [String] = []
  /// Servers that acknowledge first and sync within two minutes.
  private var unsynced: [String] = []
  /// Servers on which JetStream is disabled.
  private var disabled: [String] = []

  /// Requests the configuration of all servers. The system account must export that service to this account.
  init(of connection: NatsConnection) throws(NatsError) {
    let maxWait = Duration.seconds(2)
    var found = Self()
    try connection.request(Self.subject, Self.options, within: maxWait) { response in
      found.add(response)
      if response.status != nil || found.isStandalone { return .zero }
      // Wait briefly for servers without JetStream, which the reported count does not include.
      return found.haveAllResponded ? .milliseconds(250) : maxWait
    }
    self = found
  }

  private init() {}

  static let options = JSONValue.members(["config": true]).bytes

  private var isStandalone = false
  private var haveAllResponded: Bool { servers > 0 && syncing.count + unsynced.count >= servers }

  /// The number of JetStream servers that one server reports, or nil if JetStream is disabled on it.
  static func count(in data: JSONValue) -> Int? {
    guard data["config"] != nil, data["disabled"]?.asBool != true else { return nil }
    return Int(data["meta_cluster"]?["cluster_size"]?.asInteger ?? 1)
  }

  private mutating func add(_ response: NatsConnection.Response) {
    isSilent = false
    guard response.status == nil, let document = try? JSONValue.parse(response.payload),
      let data = document["data"], let config = data["config"]
    else { return }
    let name = document["server"]?["name"]?.asString ?? "?"
    // A server on which JetStream is disabled reports an empty configuration, regardless of its file.
    guard let count = Self.count(in: data) else { return disabled.append(name) }
    list.add(document)
    isStandalone = data["meta_cluster"] == nil
    servers = max(servers, count)
    if config["sync_always"]?.asBool == true {
      syncing.append(name)
    } else {
      unsynced.append(name)
    }
  }

  /// Whether a retry may receive other responses.
  var isTransient: Bool { isSilent || servers == 0 && !disabled.isEmpty }

  /// Why the servers cannot be relied on to sync, or nil.
  var problem: String? {
    if !unsynced.isEmpty {
      return """
        NATS acknowledges writes before syncing them on \
        \(unsynced.ordered().joined(separator: ", ")), so a power failure can lose acknowledged \
        records. Set sync_interval: always in the jetstream { … } block of each server's \
        configuration.
        """
    }
    if isSilent { return "The NATS servers did not respond to the request for their sync setting." }
    if servers == 0, !disabled.isEmpty {
      return "The sync setting cannot be checked, because no NATS server with JetStream enabled "
        + "responded."
    }
    if servers == 0 {
      return """
        This account cannot check whether NATS syncs writes before acknowledging them. Export the \
        service \(Self.subject) (response_type: stream) from the system account and import it \
        into this account.
        """
    }
    return nil
  }

  var disabledServerNotices: [String] {
    disabled.isEmpty
      ? []
      : [
        """
        JetStream is disabled on \(disabled.ordered().joined(separator: ", ")), so no records are \
        being stored there. See the NATS server log for the cause. If the disk was full, free some \
        space and restart that server.
        """
      ]
  }

  /// A notice if some servers did not respond, so that their setting is unknown.
  var remarks: [String] {
    syncing.count >= servers
      ? []
      : ["Only \(syncing.count) of \(servers) NATS servers confirmed that they sync every write."]
  }
}

/// The free capacity that the servers report. Sizes are bytes on disk, so a log counts once per replica.
package struct JetStreamRoom: Sendable, Equatable {
  /// The free bytes of each server that responded.
  package var servers: [Int] = []
  /// The free bytes of the account, or nil if it has no limit.
  package var account: Int?
  /// The number of logs that the account can still create, or nil if it has no limit.
  package var logs: Int?

  /// Returns why `logs` more logs with `bytes` in total do not fit on `replicas` servers, or nil if no limit is known.
  package func complaint(bytes: Int, logs: Int, replicas: Int) -> String? {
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
  /// Measures the free capacity, omitting limits that are not reported. Blocks for a few seconds at most.
  package func room() -> JetStreamRoom {
    var room = JetStreamRoom()
    let connection = writing.connection
    if let response = try? connection.request("$JS.API.INFO", within: .seconds(3)).first,
      case .success(let account) = JetStreamResponse.parse(response.payload)
    {
      let usage = AccountUsage(account, replicas)
      room.account = usage.storage.map { max(0, $0.headroom * $0.copies) }
      room.logs = usage.streamsLeft
    }
    let responses =
      (try? connection.request(
        JetStreamSync.subject, JetStreamSync.options, responsesMax: 64, within: .seconds(1))) ?? []
    for response in responses {
      guard let response = try? JSONValue.parse(response.payload),
        let limit = JetStreamLimit(server: response)
      else { continue }
      room.servers.append(max(0, limit.headroom))
    }
    return room
  }
}
