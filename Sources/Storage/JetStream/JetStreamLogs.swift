// Replicated logs in NATS JetStream: each a stream, by its JSON API, over a connection for writing and one for reading.
import NIOCore
import Synchronization
import Wire

public final class JetStreamLogs: ReplicatedLogs {
  /// The servers need 4 to 7 seconds to replace a dead leader; who hears nothing for so long sends the same again.
  private static let maxWait = Duration.seconds(5)

  /// What the operator should know of these servers: sentences, for the log.
  public let remarks: [String]
  /// The largest message that the servers take, in bytes with its headers.
  public var messageBytesMax: Int { writing.connection.messageBytesMax }

  /// The largest frame that fits into one message. Calls between nodes carry at most 64 MiB, which also limits it.
  public var frameBytesMax: Int { min(messageBytesMax, 63 << 20) - JetStreamHeader.bytesMax }
  public let capacity: JetStreamCapacity?

  let replicas: Int
  private let names: JetStreamNames
  /// Where time is kept.
  private let clock: ThreadExecutor
  let writing: NatsExchange
  /// Of its own, so that an acknowledgement does not wait behind megabytes.
  private let reading: NatsExchange
  /// One for each executor that was ever replied to: a few.
  private let mailboxes = Mutex<[ObjectIdentifier: Mailbox]>([:])
  private let health = Mutex(Health())

  init(
    _ settings: JetStreamSettings, _ names: JetStreamNames, remarks: [String],
    clock: ThreadExecutor, writing: NatsExchange, reading: NatsExchange
  ) {
    replicas = settings.replicas
    self.names = names
    self.remarks = remarks
    self.clock = clock
    self.writing = writing
    self.reading = reading
    capacity = JetStreamCapacity(writing, clock: clock, replicas: settings.replicas)
  }

  public func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    let reply = carried(to: executor, reply)
    let body = names.configuration(of: log, settings, replicas: replicas)
    call("STREAM.CREATE.\(names.stream(log))", body) { [self] result in
      switch result {
      // NATS checks its limits first. An existing stream must stay usable after a limit was lowered.
      case .failure(let failure) where failure.limitReached != nil:
        call("STREAM.INFO.\(names.stream(log))", [:]) { info in
          reply(info.map { _ in }.mapError { $0.code == 0 ? $0.meaning : failure.meaning })
        }
      case .failure(let failure) where failure.code != JetStreamFailure.exists:
        reply(.failure(failure.meaning))
      default: reply(.success(()))
      }
    }
  }

  public func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    let reply = carried(to: executor, reply)
    let bytes = payload.reduce(0) { $0 + $1.readableBytes }
    guard bytes + JetStreamHeader.bytesMax <= messageBytesMax else {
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
    let letter = Letter(
      payload: payload, subject: names.subject(subject), log: log, headers: headers,
      until: SystemTime().monotonic + Self.maxWait)
    send(letter, reply)
  }

  public func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    let reply = carried(to: executor, reply)
    let batch = JetStreamBatch(names)
    reading.ask(
      "$JS.API.DIRECT.GET.\(names.stream(log))",
      [batch.request(subject: subject, from: sequence, bytesMax: bytesMax)],
      maxWait: Self.maxWait,
      receive: { [self] answer in
        switch batch.receive(answer) {
        case .unfinished: return false
        case .finished(let messages): reply(.success(messages))
        case .nobody: explainNobody(at: log) { reply(.failure($0.meaning)) }
        case .refused(let reason): reply(.failure(.refused(reason)))
        }
        return true
      },
      fail: { reason in
        let messages = batch.received
        reply(messages.isEmpty ? .failure(.undecided(reason)) : .success(messages))
      })
  }

  public func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) {
    let reply = carried(to: executor, reply)
    let body = JSONValue.members(["last_by_subj": .string(names.subject(subject))])
    call("STREAM.MSG.GET.\(names.stream(log))", body) { [names] result in
      switch result {
      case .success(let answer):
        guard let message = JetStreamAnswer.message(in: answer, names) else {
          return reply(.failure(.undecided("JetStream returned a message in an unknown format")))
        }
        reply(.success(message))
      case .failure(let failure) where failure.code == JetStreamFailure.noMessage:
        reply(.success(nil))
      case .failure(let failure): reply(.failure(failure.meaning))
      }
    }
  }

  public func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    let reply = carried(to: executor, reply)
    // To JetStream 0 means everything.
    guard sequence > 0 else { return reply(.success(())) }
    var body: JSONObject = ["seq": .integer(Int64(sequence))]
    if let subject { body["filter"] = .string(names.subject(subject)) }
    call("STREAM.PURGE.\(names.stream(log))", .object(body)) {
      reply($0.map { _ in }.mapError(\.meaning))
    }
  }

  public func remove(
    _ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    let reply = carried(to: executor, reply)
    call("STREAM.DELETE.\(names.stream(log))", [:]) { result in
      switch result {
      case .failure(let failure) where failure.meaning != .noLog: reply(.failure(failure.meaning))
      default: reply(.success(()))
      }
    }
  }

  public func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    collectNames(prefix: prefix, found: [], offset: 0, carried(to: executor, reply))
  }

  public func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) {
    let mailbox = mailbox(of: executor)
    JetStreamWatch(of: names.stream(log), names, by: reading, clock: clock) { message in
      mailbox.postLater { receive(message) }
    }.begin()
  }

  /// The servers' own word on their health is worth little: what counts is whether an append goes through.
  public var unready: String? { health.withLock { $0.complaint } }

  public var absentServers: [String] { health.withLock { $0.absent } }

  public var servers: LogServers? {
    health.withLock { health in
      // Logs that were made under another setting have as many as before.
      LogServers(
        total: health.servers, copies: min(replicas, health.copies ?? replicas),
        absent: health.absent)
    }
  }

  public var neighbourRemark: String? { health.withLock { $0.neighbours } }

  /// This cluster has no logs yet: looks which others the servers have. Replies on `executor` with a sentence about
  /// them, which is kept; nil if there are none.
  public func lookForNeighbours(
    on executor: any Executor, reply: @escaping @Sendable (String?) -> Void
  ) {
    call("STREAM.NAMES", [:]) { [self] result in
      var found: Set<String> = []
      if case .success(let answer) = result {
        found = Set(
          (answer["streams"]?.asArray ?? []).compactMap {
            $0.asString.flatMap { JetStreamNames.cluster(ofStream: $0) }
          })
      }
      let own = names.cluster
      let others = found.filter { $0 != own }.sorted()
      let remark =
        others.isEmpty
        ? nil
        : "this start created the new cluster \(own), but the NATS servers already store: "
          + others.joined(separator: ", ") + "; to join one of them, correct NAME in --store"
      health.withLock { $0.neighbours = remark }
      executor.execute { reply(remark) }
    }
  }

  /// Calls `changed` with the names of the servers that are away, whenever others are; on a thread of its own.
  public func whenServersChange(_ changed: @escaping @Sendable ([String]) -> Void) {
    health.withLock { $0.changed = changed }
  }

  public func close() {
    writing.close()
    reading.close()
    clock.stop()
  }
}

/// What is known of whether appends go through, and of the servers.
private struct Health {
  var complaint: String?
  var samples: UInt64 = 0
  /// Servers that were silent when they were last looked for, and the time before, too.
  var silent: [String] = []
  var absent: [String] = []
  /// How many servers there are, and how many keep the log of samples.
  var servers: Int?
  var copies: Int?
  var neighbours: String?
  var changed: (@Sendable ([String]) -> Void)?
}

extension JetStreamLogs {
  /// Holds one message: the last sample.
  public static let healthLog = ReplicatedLogName("health")
  static let healthSettings = ReplicatedLogSettings(subjects: ["health"], keepsLastOnly: true)

  /// Appends a sample every few seconds.
  func watchHealth(asNode node: String) {
    let sample = health.withLock { health in
      health.samples += 1
      return health.samples
    }
    capacity?.measure()
    append(
      [], to: "health", of: Self.healthLog, if: .anything, messageID: "\(node) \(sample)",
      isRemoval: false, on: clock
    ) { [weak self] result in
      guard let self else { return }
      switch result {
      case .success: health.withLock { $0.complaint = nil }
      case .failure(let error): health.withLock { $0.complaint = "\(error)" }
      }
      lookForServers()
      // Each server answers, and looks at all its logs for it.
      if sample % 12 == 1 { countServers() }
      let isWell = unready == nil
      clock.schedule(after: .seconds(isWell ? 5 : 1)) { [weak self] in
        self?.watchHealth(asNode: node)
      }
    }
  }
}

extension JetStreamLogs {
  /// Replicas say something every second; those that are taken to be offline have been silent for a minute.
  private static let silence = Duration.seconds(5)

  /// The leader of a log knows which of its replicas it does not hear.
  private func lookForServers() {
    call("STREAM.INFO.\(names.stream(Self.healthLog))", [:]) { [weak self] result in
      guard let self, case .success(let answer) = result else { return }
      let others = answer["cluster"]?["replicas"]?.asArray ?? []
      let silent = others.compactMap { server in
        // 0: this leader has never heard it.
        let silence = server["active"]?.asInteger ?? 0
        let isSilent =
          server["current"]?.asBool == false
          && (silence == 0 || silence > Self.silence.nanoseconds)
        return server["offline"]?.asBool == true || isSilent ? server["name"]?.asString : nil
      }.sorted()
      let copies = answer["config"]?["num_replicas"]?.asInteger
      let changed = health.withLock { health in
        health.copies = copies.map { Int($0) }
        // Twice in a row: a new leader has not heard anybody at first.
        let absent = silent.filter { health.silent.contains($0) }
        defer { (health.silent, health.absent) = (silent, absent) }
        return health.absent == absent ? nil : health.changed
      }
      changed?(absentServers)
    }
  }

  private func countServers() {
    writing.ask(
      JetStreamSync.question, [JetStreamSync.options], maxWait: Self.maxWait,
      receive: { [weak self] answer in
        if answer.status != nil { return true }
        guard let data = (try? JSONValue.parse(answer.payload))?["data"],
          let count = JetStreamSync.count(in: data)
        else { return false }
        self?.health.withLock { $0.servers = count }
        return true
      }, fail: { _ in })
  }
}

/// A message to append, and how long it may be sent again.
private struct Letter: Sendable {
  var payload: [ByteBuffer]
  var subject: String
  var log: ReplicatedLogName
  var headers: [(name: String, value: String)]
  var until: Duration
}

extension JetStreamLogs {
  private func send(_ letter: Letter, _ reply: @escaping Reply<UInt64>) {
    let stream = names.stream(letter.log)
    let left = max(letter.until - SystemTime().monotonic, .seconds(2))
    writing.ask(
      letter.subject, letter.payload, headers: letter.headers, maxWait: left,
      receive: { [self] answer in
        guard answer.status == nil else {
          explainNobody(at: letter.log) { [self] in sendAgain(letter, $0, reply) }
          return true
        }
        switch JetStreamAnswer.acknowledged(answer.payload, by: stream) {
        case .success(let number): reply(.success(number))
        case .failure(let failure) where failure.isPassing: sendAgain(letter, failure, reply)
        case .failure(let failure): reply(.failure(failure.meaning))
        }
        return true
      }, fail: { reply(.failure(.undecided($0))) })
  }

  /// After an answer that says for certain that this attempt had no effect, and that another may.
  private func sendAgain(
    _ letter: Letter, _ failure: JetStreamFailure, _ reply: @escaping Reply<UInt64>
  ) {
    guard failure.meaning != .noLog, SystemTime().monotonic < letter.until else {
      return reply(.failure(failure.meaning))
    }
    let pause = failure.code == 0 ? NatsExchange.pause : .milliseconds(10)
    clock.schedule(after: pause) { [self] in send(letter, reply) }
  }
}

extension JetStreamLogs {
  typealias APIReply = @Sendable (Result<JSONValue, JetStreamFailure>) -> Void

  /// Asks JetStream's API.
  private func call(_ operation: String, _ body: JSONValue, reply: @escaping APIReply) {
    writing.call(operation, body, maxWait: Self.maxWait, reply: reply)
  }

  /// Nobody took a message for `log`: it has no leader now, or it is not there.
  private func explainNobody(
    at log: ReplicatedLogName, then: @escaping @Sendable (JetStreamFailure) -> Void
  ) {
    // Without a leader there may be no answer; the sooner the same is sent again, the better.
    writing.call("STREAM.INFO.\(names.stream(log))", [:], maxWait: .seconds(1)) { result in
      if case .failure(let failure) = result, failure.meaning == .noLog { return then(failure) }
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
      case .failure(let failure): reply(.failure(failure.meaning))
      case .success(let answer):
        let streams = answer["streams"]?.asArray ?? []
        let logs = streams.compactMap { names.log(ofStream: $0.asString ?? "") }
        let found = found + logs.filter { $0.text.hasPrefix(prefix) }
        let next = offset + Int64(streams.count)
        if streams.isEmpty || next >= answer["total"]?.asInteger ?? 0 {
          return reply(.success(found))
        }
        collectNames(prefix: prefix, found: found, offset: next, reply)
      }
    }
  }

  /// Replies there, together with others that come at the same time.
  private func carried<Value: Sendable>(to executor: any Executor, _ reply: @escaping Reply<Value>)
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

// MARK: - Reads of many messages
//
// One read of many messages: a direct get (ADR-31 of NATS), which any replica answers, message by message.

final class JetStreamBatch: Sendable {
  enum Progress {
    case unfinished
    case finished([LoggedMessage])
    /// No replica of the log is there.
    case nobody
    case refused(String)
  }
  /// In one answer; the limit in bytes comes first with all but tiny messages.
  private static let messagesMax: Int64 = 20_000

  private let names: JetStreamNames
  private let messages = Mutex<[LoggedMessage]>([])
  init(_ names: JetStreamNames) { self.names = names }

  func request(subject: String?, from sequence: UInt64, bytesMax: Int) -> ByteBuffer {
    var body: JSONObject = [
      "seq": .integer(Int64(max(sequence, 1))), "batch": .integer(Self.messagesMax),
      "max_bytes": .integer(Int64(max(bytesMax, 1))),
    ]
    if let subject { body["next_by_subj"] = .string(names.subject(subject)) }
    return JSONValue.object(body).bytes
  }

  /// What has come so far: in order, and without a hole.
  var received: [LoggedMessage] { messages.withLock { $0 } }

  func receive(_ answer: borrowing NatsMessage) -> Progress {
    switch answer.status {
    case nil: break
    // The end; nothing from there on.
    case 204, 404: return .finished(received)
    case 503: return .nobody
    case let status?: return .refused("\(status) \(answer.header("Description") ?? "")")
    }
    guard let sequence = answer.header("Nats-Sequence").flatMap({ UInt64($0) }),
      let subject = answer.header("Nats-Subject")
    else { return .refused("a message has no sequence number") }
    let before = answer.header("Nats-Last-Sequence").flatMap { UInt64($0) } ?? 0
    let message = LoggedMessage(answer, sequence: sequence, subject: names.ownSubject(subject))
    return messages.withLock { messages in
      // A broken connection between two servers may have swallowed some.
      guard before == messages.last?.sequence ?? 0 else { return .finished(messages) }
      messages.append(message)
      return .unfinished
    }
  }
}

// MARK: - Answers
//
// What JetStream's answers mean: its errors, acknowledgements, and messages that come as JSON.

/// An error that JetStream answered with, or the lack of an answer.
struct JetStreamFailure: Error {
  /// As in the server's errors.json; 0 without an answer.
  var code: Int64
  /// As in HTTP.
  var status: Int64
  var text: String

  static func silence(_ reason: String) -> JetStreamFailure {
    JetStreamFailure(code: 0, status: 503, text: reason)
  }

  /// There is a stream of that name, kept in another way.
  static let exists: Int64 = 10058
  static let noMessage: Int64 = 10037
  /// Fewer servers than replicas: some may still be starting.
  static let noPeers: Int64 = 10005

  /// The message had no effect, because the same one (10158) or another for that place (10164) is on its way to the
  /// other servers, and may yet fail.
  var isPassing: Bool { code == 10158 || code == 10164 }

  var meaning: ReplicatedLogError {
    switch code {
    // Wrong last sequence, of the stream or the subject.
    case 10071: .sequenceMoved
    case _ where isPassing: .undecided(text)
    case 10059: .noLog
    // One is starting, or away: it passes.
    case Self.noPeers: .undecided(text)
    // Limits of the account, the server or the stream, held against a message before the other servers get it.
    case 10002, 10023, 10028, 10047: .full(limitReached ?? text)
    case 10077 where text.hasPrefix("maximum"): .full(text)
    default: status >= 500 ? .undecided(text) : .refused(limitReached ?? text)
    }
  }
}

enum JetStreamHeader {
  static let messageID = "Nats-Msg-Id"
  static let expectedStream = "Nats-Expected-Stream"
  static let expectedLast = "Nats-Expected-Last-Sequence"
  static let expectedLastOfSubject = "Nats-Expected-Last-Subject-Sequence"
  /// As NATS' own key-value buckets say it, so that its tools show what is gone.
  static let operation = "KV-Operation"
  static let removal = "DEL"
  /// More than all of them together.
  static let bytesMax = 4096
}

enum JetStreamAnswer {
  /// What an answer says, or the error in it.
  static func parse(_ payload: ByteBuffer) -> Result<JSONValue, JetStreamFailure> {
    guard let document = try? JSONValue.parse(payload) else {
      return .failure(.silence("the JetStream response is not valid JSON"))
    }
    guard let error = document["error"] else { return .success(document) }
    return .failure(
      JetStreamFailure(
        code: error["err_code"]?.asInteger ?? 0, status: error["code"]?.asInteger ?? 500,
        text: error["description"]?.asString ?? "JetStream returned an error without a description")
    )
  }

  /// The number that an acknowledged message got in `stream`.
  static func acknowledged(_ payload: ByteBuffer, by stream: String)
    -> Result<UInt64, JetStreamFailure>
  {
    parse(payload).flatMap { answer in
      guard answer["stream"]?.asString == stream, let number = answer["seq"]?.asInteger, number > 0
      else { return .failure(.silence("unexpected acknowledgement: \(answer.text())")) }
      return .success(UInt64(number))
    }
  }

  /// The message in an answer to `STREAM.MSG.GET`; nil if it has another form than expected.
  static func message(in answer: JSONValue, _ names: JetStreamNames) -> LoggedMessage? {
    guard let message = answer["message"], let number = message["seq"]?.asInteger,
      let subject = message["subject"]?.asString,
      let data = Base64.decode(message["data"]?.asString ?? ""),
      let headers = Base64.decode(message["hdrs"]?.asString ?? "")
    else { return nil }
    let lines = String(decoding: headers, as: UTF8.self).split(separator: "\r\n")
    func header(_ name: String) -> String? {
      let line = lines.first { $0.hasPrefix(name + ":") }
      return line.map { String($0.dropFirst(name.count + 1).drop { $0 == " " }) }
    }
    return LoggedMessage(
      sequence: UInt64(number), subject: names.ownSubject(subject),
      messageID: header(JetStreamHeader.messageID),
      isRemoval: header(JetStreamHeader.operation) == JetStreamHeader.removal,
      payload: ByteBuffer(bytes: data))
  }
}

extension LoggedMessage {
  /// A message as a server sends it.
  init(_ message: borrowing NatsMessage, sequence: UInt64, subject: String) {
    self.init(
      sequence: sequence, subject: subject, messageID: message.header(JetStreamHeader.messageID),
      isRemoval: message.header(JetStreamHeader.operation) == JetStreamHeader.removal,
      payload: message.payload)
  }
}

extension NatsExchange {
  /// Asks JetStream's API: a JSON document for another.
  func call(
    _ operation: String, _ body: JSONValue, maxWait: Duration,
    reply: @escaping @Sendable (Result<JSONValue, JetStreamFailure>) -> Void
  ) {
    ask(
      "$JS.API.\(operation)", [body.bytes], maxWait: maxWait,
      receive: { answer in
        reply(
          answer.status == nil
            ? JetStreamAnswer.parse(answer.payload)
            : .failure(.silence("JetStream currently has no leader")))
        return true
      }, fail: { reply(.failure(.silence($0))) })
  }
}

extension JSONValue {
  var bytes: ByteBuffer {
    var buffer = ByteBuffer()
    write(into: &buffer)
    return buffer
  }
}

// MARK: - Replicated logs
//
// What a cluster's stores ask of NATS JetStream, and all that they know of it: logs of messages with fenced appends.
//
// Behind it stands the client library, or the simulator's servers. What was measured of the servers, and the rules that
// follow, are in docs/decisions/012-jetstream.md.

/// A log of messages, each under a subject, numbered from 1 on across its subjects.
public struct ReplicatedLogName: Hashable, Sendable {
  /// Of the log: letters, digits, - and _.
  public var text: String
  public init(_ text: String) { self.text = text }
}

public struct LoggedMessage: Sendable {
  public var sequence: UInt64
  public var subject: String
  /// What its writer called it.
  public var messageID: String?
  /// It says that its subject holds nothing any more.
  public var isRemoval: Bool
  public var payload: ByteBuffer
  /// How many newer ones the log had when it gave out this one to somebody who watches it.
  public var behind: UInt64
  public init(
    sequence: UInt64, subject: String, messageID: String? = nil, isRemoval: Bool = false,
    payload: ByteBuffer, behind: UInt64 = 0
  ) {
    self.behind = behind
    self.sequence = sequence
    self.subject = subject
    self.messageID = messageID
    self.isRemoval = isRemoval
    self.payload = payload
  }
}

/// What must hold for a message to be appended.
public enum AppendExpectation: Sendable, Equatable {
  case anything
  /// The log's last message has this number; 0: it has none.
  case last(UInt64)
  /// The last message of the same subject has this number; 0: there is none.
  case lastOfSubject(UInt64)
}

public enum ReplicatedLogError: Error, Sendable, Equatable {
  /// What was expected does not hold. Nothing was appended *by this attempt*: an earlier one with the same id may have
  /// been, and is found by reading.
  case sequenceMoved
  /// No answer, or one that says to try again: nobody knows. The same message under the same id may be sent again.
  case undecided(String)
  /// No room; nothing was appended.
  case full(String)
  /// There is no such log.
  case noLog
  /// Nothing happened, and trying again does not help.
  case refused(String)
}

extension ReplicatedLogError: CustomStringConvertible {
  public var description: String {
    switch self {
    case .sequenceMoved: "another writer has appended to the log"
    case .undecided(let reason), .refused(let reason): reason
    case .full(let reason): "the NATS servers are out of storage space: \(reason)"
    case .noLog: "the log does not exist on the NATS servers"
    }
  }
}

/// How a log is kept.
public struct ReplicatedLogSettings: Sendable, Equatable {
  /// Patterns of the subjects that belong to it.
  public var subjects: [String]
  /// Of each subject only the last message is kept.
  public var keepsLastOnly: Bool
  public init(subjects: [String], keepsLastOnly: Bool = false) {
    self.subjects = subjects
    self.keepsLastOnly = keepsLastOnly
  }
}

/// Replies come on `executor`, never within the call, once, and within some seconds whatever the servers do.
public protocol ReplicatedLogs: AnyObject, Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, ReplicatedLogError>) -> Void

  /// Makes the log unless it is there.
  func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Appends one message, the buffers one behind another, and replies with its number once most replicas synced it.
  /// - Parameters:
  ///   - messageID: differs from that of every other message; the same one again is appended once.
  ///   - isRemoval: says that the subject holds nothing any more.
  func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>)

  /// Messages from the number `sequence` on, in order, of `subject` only if that is given: one at least if there is
  /// one, about `bytesMax` bytes at most. Any replica may answer, so what was just appended may be missing still: none
  /// proves nothing.
  func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>)

  /// The last message of `subject`, or nil, as the log's present leader has it.
  func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>)

  /// Drops the messages below the number `sequence`, of `subject` only if that is given.
  func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Removes the log with all it holds; not there is fine.
  func remove(_ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>)

  /// The logs whose names begin with `prefix`.
  func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>)

  /// Calls `receive` on `executor` with the last message of each subject, then with every message that follows, in
  /// order and without a hole, whatever happens to connections and servers meanwhile.
  func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void)

  /// Why no append could be taken now, or nil; from any thread.
  var unready: String? { get }

  /// Servers that are away, by their names, as far as that is known; from any thread.
  var absentServers: [String] { get }

  /// The servers that keep the logs, as far as that is known; from any thread.
  var servers: LogServers? { get }

  /// Of a cluster that was new at this start, on servers that have others: its name may have been misspelt.
  var neighbourRemark: String? { get }

  /// Admits records against the servers' storage limits. Nil if the servers have no limits to measure.
  var capacity: JetStreamCapacity? { get }

  /// Lets go of the servers. Nothing replies afterwards.
  func close()
}

extension ReplicatedLogs {
  public var absentServers: [String] { [] }
  public var servers: LogServers? { nil }
  public var neighbourRemark: String? { nil }
  public var capacity: JetStreamCapacity? { nil }
}

// MARK: - Made logs
//
// Which shards' logs were ever made. One that is gone is lost, then, and whoever made it anew would serve an empty one.
//
// A note is there before the first record of its log is acknowledged. It goes with the log when the shard is deleted;
// numbers of shards are not used again.

package struct MadeLogs {
  static let log = ReplicatedLogName("made")
  private static let settings = ReplicatedLogSettings(subjects: ["made.>"], keepsLastOnly: true)
  let logs: any ReplicatedLogs
  let executor: any Executor

  package init(logs: any ReplicatedLogs, executor: any Executor) {
    self.logs = logs
    self.executor = executor
  }

  private static func subject(_ shard: ShardID) -> String { "made.\(shard)" }

  func contains(
    _ shard: ShardID, reply: @escaping @Sendable (Result<Bool, ReplicatedLogError>) -> Void
  ) {
    logs.last(Self.log, subject: Self.subject(shard), on: executor) { result in
      switch result {
      case .success(let note): reply(.success(note != nil))
      case .failure(.noLog): reply(.success(false))
      case .failure(let error): reply(.failure(error))
      }
    }
  }

  /// Succeeds also if the shard's log was noted before.
  package func add(
    _ shard: ShardID, reply: @escaping @Sendable (Result<Void, ReplicatedLogError>) -> Void
  ) {
    append(shard) { [self] result in
      guard case .failure(.noLog) = result else { return reply(result) }
      logs.create(Self.log, Self.settings, on: executor) { result in
        guard case .success = result else { return reply(result) }
        append(shard, reply)
      }
    }
  }

  private func append(
    _ shard: ShardID, _ reply: @escaping @Sendable (Result<Void, ReplicatedLogError>) -> Void
  ) {
    // The same name from every node: there is one such note.
    let subject = Self.subject(shard)
    logs.append(
      [], to: subject, of: Self.log, if: .lastOfSubject(0), messageID: subject, isRemoval: false,
      on: executor
    ) { result in
      switch result {
      case .success, .failure(.sequenceMoved): reply(.success(()))
      case .failure(let error): reply(.failure(error))
      }
    }
  }

  /// If that fails a note is left that nobody asks for.
  func remove(_ shard: ShardID) {
    logs.purge(Self.log, subject: Self.subject(shard), below: UInt64(Int64.max), on: executor) {
      _ in
    }
  }
}

// MARK: - Log requests
//
// What the cores of a shard's log ask for, one thing at a time, and what they hear; names of logs and of messages.

/// One shard's log and the two subjects in it.
package struct ShardLogNames: Sendable {
  package static let prefix = "shard_"
  package var log: ReplicatedLogName
  /// Of messages of frames.
  package var frames: String
  /// Of what a new owner must know.
  package var states: String

  package init(_ shard: ShardID) {
    log = ReplicatedLogName("\(Self.prefix)\(shard)")
    frames = "shard.\(shard).log"
    states = "shard.\(shard).state"
  }
}

/// Gives messages names that no other has: a run's random number, then a count.
package struct MessageNames: Sendable {
  private static let mark = "mr1."
  private let run: String
  private var count = 0

  package init(run: UInt64) { self.run = Self.mark + String(run, radix: 16) + "." }

  package mutating func next() -> String {
    count += 1
    return run + String(count)
  }

  static func isOurs(_ id: String?) -> Bool { id?.hasPrefix(mark) ?? false }
}

enum LogRequest: Sendable {
  /// Whether the log was ever made.
  case wasMade
  case create
  /// Notes that the log was made.
  case noteMade
  case append(LogAppend)
  /// The last message of the states' subject.
  case lastState
  /// Messages from a number on, of states only if that is said.
  case read(from: UInt64, statesOnly: Bool)
  case wait(Duration)
}

struct LogAppend: Sendable {
  /// Decides whether the message may use the space that is reserved for deletion.
  enum Purpose {
    /// May not use the reserve.
    case records
    /// An empty trim that proves ownership to a reader. May use half of the reserve.
    case proof
    /// A trim, state snapshot or epoch frame. May use all of the reserve.
    case upkeep
  }

  var isState: Bool
  var payload: [ByteBuffer]
  var expectation: AppendExpectation
  var id: String
  var purpose = Purpose.upkeep
}

/// The answer to the request of the same kind.
enum LogReply: Sendable {
  case wasMade(Result<Bool, ReplicatedLogError>)
  case created(Result<Void, ReplicatedLogError>)
  case notedMade(Result<Void, ReplicatedLogError>)
  case appended(Result<UInt64, ReplicatedLogError>)
  case lastState(Result<LoggedMessage?, ReplicatedLogError>)
  case messages(Result<[LoggedMessage], ReplicatedLogError>)
  case waited
}

/// How long to wait before the same request again: longer each time, and never quite as long as others do.
struct RetryPace: Sendable {
  private static let delayMax = Duration.seconds(1)
  private var random: Random
  private var delay = Duration.milliseconds(1)

  init(seed: UInt64) { random = Random(seed: seed) }

  mutating func next() -> Duration {
    defer { delay = min(delay * 2, Self.delayMax) }
    return delay / 2 + delay * random.below(1000) / 2000
  }

  mutating func rest() { delay = .milliseconds(1) }
}
