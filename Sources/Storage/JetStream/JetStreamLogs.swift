// Implements `ReplicatedLogs` with one JetStream stream per log, through JetStream's JSON API.
import NIOCore
import StorageCore
import Synchronization
import Wire

package final class JetStreamLogs: ReplicatedLogs, MeasurableLogs {
  /// The servers need 4 to 7 seconds to replace a failed leader. Callers retry after this timeout.
  static let maxWait = Duration.seconds(5)
  /// The log that health probes are appended to. It keeps only the latest probe.
  package static let healthLog = ReplicatedLogName("health")

  /// Notices about these servers, for the server's log.
  package let remarks: [String]
  /// The servers' maximum message size, including headers.
  package var messageBytesMax: Int { writing.connection.messageBytesMax }

  /// The largest frame that fits into one message. Calls between nodes carry at most 64 MiB, which also limits it.
  package var frameBytesMax: Int { min(messageBytesMax, 63 << 20) - JetStreamHeader.bytesMax }
  package let capacity: JetStreamCapacity?

  let replicas: Int
  private let names: JetStreamNames
  /// Runs timers.
  private let clock: ThreadExecutor
  let writing: NatsExchange
  /// A separate connection, so that acknowledgements do not wait behind large reads.
  private let reading: NatsExchange
  /// One for each executor that has received a reply.
  private let mailboxes = Mutex<[ObjectIdentifier: Mailbox]>([:])
  let health: JetStreamHealth

  init(
    _ settings: JetStreamSettings, _ names: JetStreamNames, remarks: [String],
    servers: NatsServerList,
    clock: ThreadExecutor, writing: NatsExchange, reading: NatsExchange
  ) {
    replicas = settings.replicas
    self.names = names
    self.remarks = remarks
    self.clock = clock
    self.writing = writing
    self.reading = reading
    health = JetStreamHealth(
      writing, names, clock: clock, replicas: settings.replicas, list: servers)
    capacity = JetStreamCapacity(writing, clock: clock, replicas: settings.replicas) { [health] in
      health.observe(server: $0)
    }
  }

  package func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    let reply = batched(to: executor, reply)
    let body = names.configuration(of: log, settings, replicas: replicas)
    call("STREAM.CREATE.\(names.stream(log))", body) { [self] result in
      switch result {
      // NATS checks its limits first. An existing stream must stay usable after a limit was lowered.
      case .failure(let failure) where failure.limitReached != nil:
        call("STREAM.INFO.\(names.stream(log))", [:]) { info in
          reply(info.map { _ in }.mapError { $0.code == 0 ? $0.logError : failure.logError })
        }
      case .failure(let failure) where failure.code != JetStreamFailure.exists:
        reply(.failure(failure.logError))
      default: reply(.success(()))
      }
    }
  }

  package func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    let reply = batched(to: executor, reply)
    let bytes = payload.reduce(0) { $0 + $1.readableBytes }
    // The space for headers also covers the header of a pooled message.
    let excluded = log.text.hasPrefix(PoolID.prefix) ? PooledMessage.headerBytes : 0
    guard bytes - excluded + JetStreamHeader.bytesMax <= messageBytesMax else {
      return reply(
        .failure(
          .refused(
            "the message is \(bytes) bytes, but the NATS servers accept at most \(messageBytesMax)")
        ))
    }
    var headers = [
      (name: JetStreamHeader.messageID, value: messageID),
      (name: JetStreamHeader.expectedStream, value: names.stream(log)),
    ]
    switch expectation {
    case .anything: break
    case .last(let number): headers.append((JetStreamHeader.expectedLast, "\(number)"))
    case .lastOfSubject(let number):
      headers.append((JetStreamHeader.expectedLastOfSubject, "\(number)"))
    }
    if isRemoval { headers.append((JetStreamHeader.operation, JetStreamHeader.removal)) }
    let message = PendingAppend(
      payload: payload, subject: names.subject(subject), log: log, headers: headers,
      deadline: SystemTime().monotonic + Self.maxWait)
    send(message, reply)
  }

  package func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    let reply = batched(to: executor, reply)
    let batch = JetStreamBatch(names)
    reading.request(
      "$JS.API.DIRECT.GET.\(names.stream(log))",
      [batch.request(subject: subject, from: sequence, bytesMax: bytesMax)],
      maxWait: Self.maxWait,
      receive: { [self] response in
        switch batch.receive(response) {
        case .unfinished: return false
        case .finished(let messages): reply(.success(messages))
        case .noResponders: diagnoseNoResponders(at: log) { reply(.failure($0.logError)) }
        case .refused(let reason): reply(.failure(.refused(reason)))
        }
        return true
      },
      fail: { reason in
        let messages = batch.received
        reply(messages.isEmpty ? .failure(.undecided(reason)) : .success(messages))
      })
  }

  package func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) {
    let reply = batched(to: executor, reply)
    let body = JSONValue.members(["last_by_subj": .string(names.subject(subject))])
    call("STREAM.MSG.GET.\(names.stream(log))", body) { [names] result in
      switch result {
      case .success(let response):
        guard let message = JetStreamResponse.message(in: response, names) else {
          return reply(.failure(.undecided("JetStream returned a message in an unknown format")))
        }
        reply(.success(message))
      case .failure(let failure) where failure.code == JetStreamFailure.noMessage:
        reply(.success(nil))
      case .failure(let failure): reply(.failure(failure.logError))
      }
    }
  }

  package func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    let reply = batched(to: executor, reply)
    // JetStream would interpret 0 and 1 as a request to purge everything.
    guard sequence > 1 else { return reply(.success(())) }
    var body: JSONObject = ["seq": .integer(Int64(sequence))]
    if let subject { body["filter"] = .string(names.subject(subject)) }
    call("STREAM.PURGE.\(names.stream(log))", .object(body)) {
      reply($0.map { _ in }.mapError(\.logError))
    }
  }

  package func remove(
    _ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    let reply = batched(to: executor, reply)
    call("STREAM.DELETE.\(names.stream(log))", [:]) { result in
      switch result {
      case .failure(let failure) where failure.logError != .noLog: reply(.failure(failure.logError))
      default: reply(.success(()))
      }
    }
  }

  package func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    collectNames(prefix: prefix, found: [], offset: 0, batched(to: executor, reply))
  }

  package func measure(
    _ log: ReplicatedLogName, listing pattern: String?, on executor: any Executor,
    reply: @escaping Reply<LogUsage>
  ) {
    let reply = batched(to: executor, reply)
    var body = JSONObject()
    if let pattern { body["subjects_filter"] = .string(names.subject(pattern)) }
    // The timeout is short, because a pool without a leader must not delay the survey of the others.
    reading.call("STREAM.INFO.\(names.stream(log))", .object(body), maxWait: .seconds(2)) {
      result in
      let info: JSONValue
      switch result {
      case .success(let value): info = value
      case .failure(let error): return reply(.failure(error.logError))
      }
      // Without a leader, a replica responds that may lack messages.
      guard let state = info["state"], info["cluster"] == nil || info["cluster"]?["leader"] != nil
      else {
        return reply(.failure(.undecided("the log \(log.text) currently has no leader")))
      }
      let subjects = (state["subjects"]?.asObject ?? JSONObject()).map { name, _ in name }
      guard info["total"]?.asInteger ?? 0 <= subjects.count else {
        return reply(.failure(.refused("the log \(log.text) has too many subjects to list")))
      }
      var usage = LogUsage(
        bytes: Int(state["bytes"]?.asInteger ?? 0),
        subjectCount: Int(state["num_subjects"]?.asInteger ?? 0),
        subjects: subjects, lastSequence: UInt64(clamping: state["last_seq"]?.asInteger ?? 0))
      usage.outdatedReplicas = ReplicaStatus.all(in: info).filter(\.isOutdated).map(\.server)
      reply(.success(usage))
    }
  }

  package func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) {
    let mailbox = mailbox(of: executor)
    JetStreamWatch(of: names.stream(log), names, by: reading, clock: clock) { message in
      mailbox.postLater { receive(message) }
    }.begin()
  }

  /// Based on a probe append, which is more reliable than the health that the servers report.
  package var unready: String? { health.unready }

  package var absentServers: [String] { health.absentServers }

  package var servers: LogServers? { health.servers }
  package var neighbourRemark: String? { health.otherClustersNotice }

  /// Called for a new cluster. Replies on `executor` with a notice that names the other clusters on these servers, or
  /// nil if there are none. `neighbourRemark` keeps the notice.
  package func lookForNeighbours(
    on executor: any Executor, reply: @escaping @Sendable (String?) -> Void
  ) {
    health.findOtherClusters { remark in executor.execute { reply(remark) } }
  }

  /// Calls `changed` on a background thread whenever the list of unreachable servers changes.
  package func whenServersChange(_ changed: @escaping @Sendable ([String]) -> Void) {
    health.whenServersChange(changed)
  }

  package func close() {
    writing.close()
    reading.close()
    clock.stop()
  }

  /// A message to append, and the deadline for its retries.
  private struct PendingAppend: Sendable {
    var payload: [ByteBuffer]
    var subject: String
    var log: ReplicatedLogName
    var headers: [(name: String, value: String)]
    var deadline: Duration
  }

  private func send(_ message: PendingAppend, _ reply: @escaping Reply<UInt64>) {
    let stream = names.stream(message.log)
    let left = max(message.deadline - SystemTime().monotonic, .seconds(2))
    writing.request(
      message.subject, message.payload, headers: message.headers, maxWait: left,
      receive: { [self] response in
        guard response.status == nil else {
          diagnoseNoResponders(at: message.log) { [self] in retry(message, $0, reply) }
          return true
        }
        switch JetStreamResponse.acknowledged(response.payload, by: stream) {
        case .success(let number): reply(.success(number))
        case .failure(let failure) where failure.isReplicating: retry(message, failure, reply)
        case .failure(let failure): reply(.failure(failure.logError))
        }
        return true
      }, fail: { reply(.failure(.undecided($0))) })
  }

  /// Retries after a response that proves that the attempt had no effect.
  private func retry(
    _ message: PendingAppend, _ failure: JetStreamFailure, _ reply: @escaping Reply<UInt64>
  ) {
    guard failure.logError != .noLog, SystemTime().monotonic < message.deadline else {
      return reply(.failure(failure.logError))
    }
    let delay = failure.code == 0 ? NatsExchange.retryDelay : .milliseconds(10)
    clock.schedule(after: delay) { [self] in send(message, reply) }
  }

  typealias APIReply = @Sendable (Result<JSONValue, JetStreamFailure>) -> Void

  private func call(_ operation: String, _ body: JSONValue, reply: @escaping APIReply) {
    writing.call(operation, body, maxWait: Self.maxWait, reply: reply)
  }

  /// After a "no responders" status, determines whether `log` is missing or only has no leader.
  private func diagnoseNoResponders(
    at log: ReplicatedLogName, then: @escaping @Sendable (JetStreamFailure) -> Void
  ) {
    // The timeout is short, because a log without a leader may not respond and the append should be retried soon.
    writing.call("STREAM.INFO.\(names.stream(log))", [:], maxWait: .seconds(1)) { result in
      if case .failure(let failure) = result, failure.logError == .noLog { return then(failure) }
      then(.silence("the log currently has no leader"))
    }
  }

  private func collectNames(
    prefix: String, found: [ReplicatedLogName], offset: Int64,
    _ reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    let body = JSONValue.members([
      "subject": .string(names.subject(">")), "offset": .integer(offset),
    ])
    call("STREAM.NAMES", body) { [self] result in
      switch result {
      case .failure(let failure): reply(.failure(failure.logError))
      case .success(let response):
        let streams = response["streams"]?.asArray ?? []
        let logs = streams.compactMap { names.log(ofStream: $0.asString ?? "") }
        let found = found + logs.filter { $0.text.hasPrefix(prefix) }
        let next = offset + Int64(streams.count)
        if streams.isEmpty || next >= response["total"]?.asInteger ?? 0 {
          return reply(.success(found))
        }
        collectNames(prefix: prefix, found: found, offset: next, reply)
      }
    }
  }

  /// Returns a callback that delivers `reply` to `executor`, batched with other replies.
  private func batched<Value: Sendable>(to executor: any Executor, _ reply: @escaping Reply<Value>)
    -> Reply<Value>
  {
    let mailbox = mailbox(of: executor)
    return { result in mailbox.postLater { reply(result) } }
  }

  private func mailbox(of executor: any Executor) -> Mailbox {
    mailboxes.withLock { mailboxes in
      let id = ObjectIdentifier(executor)
      if let known = mailboxes[id] { return known }
      let mailbox = Mailbox(executor)
      mailboxes[id] = mailbox
      return mailbox
    }
  }
}
