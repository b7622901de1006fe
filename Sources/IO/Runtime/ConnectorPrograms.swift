// Runs the `spec`, `check` and `discover` commands of connector programs.
import Engine
import NIOCore
import Synchronization
import Wire

/// An executor together with its underlying event loop, which pipes need.
public struct RunPlace: Sendable {
  public var executor: any Executor
  public var eventLoop: any EventLoop
  public init(_ executor: any Executor, _ eventLoop: any EventLoop) {
    self.executor = executor
    self.eventLoop = eventLoop
  }
}

/// The context of a cancellable command. Confined to the executor that runs the command.
final class Question {
  fileprivate var process: ConnectorProcess?
  /// Redacts the result, including secrets that the program renews during the command.
  var scrubber: Scrubber
  /// Receives the program's log output, which is not redacted yet.
  let log: (LogLevel, String) -> Void
  /// Receives a configuration update, which must be kept because a token in the old configuration may now be invalid.
  /// Returns a scrubber that also covers the new secrets.
  private let renewed: ((JSONValue) -> Scrubber)?

  init(
    scrubber: Scrubber, log: @escaping (LogLevel, String) -> Void = { _, _ in },
    renewed: ((JSONValue) -> Scrubber)? = nil
  ) {
    self.scrubber = scrubber
    self.log = log
    self.renewed = renewed
  }

  fileprivate func renew(_ config: JSONValue) {
    if let renewed { scrubber = renewed(config) }
  }

  /// Stops the program. The command then fails.
  func withdraw() { process?.stop() }
}

final class ConnectorPrograms: Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, ConnectorFault>) -> Void
  /// The timeout is long because a real connector's check took 33 s to report a refused connection.
  private static let timeMax = Duration.seconds(180)
  private static let specTimeMax = Duration.seconds(60)

  private enum Known {
    case asked([@Sendable (Result<Specification, ConnectorFault>) -> Void])
    case told(Specification)
    /// Until this time, callers receive the same error and no program is started.
    case failed(ConnectorFault, until: Duration)
  }
  private static let failureKept = Duration.seconds(10)

  let types: ConnectorTypes
  let host: ProcessHost
  private let cache: SpecificationCache
  private let clock: any TimeSource
  /// The specification of each type, cached until the server restarts.
  private let specifications = Mutex<[String: Known]>([:])

  init(
    types: ConnectorTypes, host: ProcessHost, cache: SpecificationCache, clock: any TimeSource
  ) {
    self.clock = clock
    self.types = types
    self.host = host
    self.cache = cache
  }

  /// Replies on `place` with the type's specification. Concurrent callers share one program invocation.
  func specification(
    of type: ConnectorType, at place: RunPlace, reply: @escaping Reply<Specification>
  ) {
    let answer: Reply<Specification> = { result in place.executor.run { reply(result) } }
    enum Next { case ask, wait, tell(Result<Specification, ConnectorFault>) }
    let now = clock.monotonic
    let next = specifications.withLock { known -> Next in
      switch known[type.name] {
      case .told(let specification): return .tell(.success(specification))
      case .failed(let fault, let until) where now < until: return .tell(.failure(fault))
      case .asked(let waiting):
        known[type.name] = .asked(waiting + [answer])
        return .wait
      case nil, .failed:
        if let spec = cache.spec(of: type) {
          let specification = Specification(type: type, spec: spec)
          known[type.name] = .told(specification)
          return .tell(.success(specification))
        }
        known[type.name] = .asked([answer])
        return .ask
      }
    }
    switch next {
    case .tell(let result): answer(result)
    case .wait: break
    case .ask:
      ask(
        type, .spec, for: "SPEC", within: Self.specTimeMax, as: Question(scrubber: .none), at: place
      ) { [self] result in
        learn(
          type,
          result.map { message in
            let spec = message["spec"] ?? .object(JSONObject())
            cache.keep(spec, of: type)
            return Specification(type: type, spec: spec)
          })
      }
    }
  }

  private func learn(_ type: ConnectorType, _ result: Result<Specification, ConnectorFault>) {
    let waiting = specifications.withLock { known in
      defer {
        switch result {
        case .success(let specification): known[type.name] = .told(specification)
        case .failure(let fault):
          known[type.name] = .failed(fault, until: clock.monotonic + Self.failureKept)
        }
      }
      if case .asked(let waiting) = known[type.name] { return waiting }
      return []
    }
    for answer in waiting { answer(result) }
  }

  /// Checks whether `config` works. If not, fails with a `.configuration` error that gives the reason.
  func check(
    _ type: ConnectorType, _ config: JSONValue, as question: Question, at place: RunPlace,
    reply: @escaping Reply<Void>
  ) {
    let asked = Confined(question, to: place.executor)
    ask(
      type, .check(config: config), for: "CONNECTION_STATUS", within: Self.timeMax, as: question,
      at: place
    ) { result in
      reply(
        result.flatMap { message in
          let status = message["connectionStatus"]
          if status?["status"]?.asString == "SUCCEEDED" { return .success(()) }
          let reason = status?["message"]?.asString ?? "The connector did not give a reason."
          return .failure(ConnectorFault(.configuration, asked.value.scrubber.scrub(reason)))
        })
    }
  }

  /// Replies with a source's catalog.
  func discover(
    _ type: ConnectorType, _ config: JSONValue, as question: Question, at place: RunPlace,
    reply: @escaping Reply<JSONValue>
  ) {
    ask(
      type, .discover(config: config), for: "CATALOG", within: Self.timeMax, as: question, at: place
    ) { result in
      reply(result.map { $0["catalog"] ?? .object(JSONObject()) })
    }
  }

  /// Runs a command to completion, and replies on `place` with its message of type `wanted`.
  private func ask(
    _ type: ConnectorType, _ command: ConnectorCommand, for wanted: String,
    within time: Duration, as question: Question, at place: RunPlace,
    reply: @escaping Reply<JSONValue>
  ) {
    let asked = Confined(question, to: place.executor)
    place.executor.run { [host] in
      let listener = MessageListener(wanted, asked.value)
      asked.value.process = OneShot.run(
        ProcessPlan(type, command), host, timeout: time, on: place.eventLoop,
        lines: { lines in lines.forEach { listener.hear($0) } },
        complaint: { listener.complain($0, .warn) },
        done: { end in
          reply(
            listener.answer(end, time).mapError { fault in
              let message = asked.value.scrubber.scrub(fault.message)
              return ConnectorFault(fault.kind, message.cut(toBytes: 4 << 10))
            })
        })
    }
  }
}

/// Extracts one message from a program's output.
private final class MessageListener {
  private let wanted: String
  private let question: Question
  private var message: JSONValue?
  private var fault: ConnectorFault?
  private var lastLine = ""

  init(_ wanted: String, _ question: Question) {
    self.wanted = wanted
    self.question = question
  }

  func hear(_ line: UnsafeRawBufferPointer) {
    switch ConnectorLine.read(line) {
    case .message(let type, let message) where type == wanted: self.message = message
    case .message(type: "TRACE", let message):
      guard let error = message["trace"]?["error"] else { return }
      fault = ConnectorFault(trace: error)
      question.log(.error, ConnectorFault.story(of: error))
    case .message(type: "CONTROL", let message):
      if let config = message.renewedConfig { question.renew(config) }
    case .message(type: "LOG", let message):
      complain(
        message["log"]?["message"]?.asString ?? "",
        LogLevel(airbyte: message["log"]?["level"]?.asString))
    case .other where !line.isEmpty:
      complain(String(decoding: line, as: UTF8.self), .info)
    default: break
    }
  }

  func complain(_ line: String, _ level: LogLevel) {
    lastLine = line
    question.log(level, line)
  }

  func answer(_ end: OneShot.End, _ time: Duration) -> Result<JSONValue, ConnectorFault> {
    if let message { return .success(message) }
    if let fault { return .failure(fault) }
    guard case .ended(let end) = end else {
      return .failure(
        ConnectorFault(
          .transient, "The connector did not respond within \(DurationText.format(time))."))
    }
    var fault = ConnectorFault(end)
    if case .exited = end.cause {
      fault.message =
        "The connector exited without sending a \(wanted) message"
        + (lastLine.isEmpty ? "." : "; its last output line was: \(lastLine)")
    }
    return .failure(fault)
  }
}

extension JSONValue {
  /// Returns this configuration with the fields of `update`. Objects are merged at every level, and other values are
  /// replaced. Unlike in a merge patch, null is a value and removes nothing.
  func updated(with update: JSONValue) -> JSONValue {
    guard var merged = asObject, let changes = update.asObject else { return update }
    for (name, change) in changes {
      merged[name] = .some((merged[name] ?? .null).updated(with: change))
    }
    return .object(merged)
  }

  /// The configuration fields that a CONTROL message changes. Nil for other messages, and if they are not an object.
  var renewedConfig: JSONValue? {
    let control = self["control"]
    guard let type = control?["type"]?.asString, type != "CONNECTOR_CONFIG" else {
      return control?["connectorConfig"]?["config"]?.asObject.map(JSONValue.object)
    }
    return nil
  }
}
