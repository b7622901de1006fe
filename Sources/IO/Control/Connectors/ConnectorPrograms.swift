// Runs the `spec`, `check` and `discover` commands of connector programs.
import Engine
import NIOCore
import Synchronization
import Wire

/// An executor together with its underlying event loop, which pipes need.
package struct RunExecutor: Sendable {
  package var executor: any Executor
  package var eventLoop: any EventLoop
  package init(_ executor: any Executor, _ eventLoop: any EventLoop) {
    self.executor = executor
    self.eventLoop = eventLoop
  }
}

/// The context of a cancellable command. Confined to the executor that runs the command.
final class CommandContext {
  fileprivate var process: ConnectorProcess?
  /// Redacts the result, including secrets that the program renews during the command.
  var redactor: SecretRedactor
  /// Receives the program's log output, which is not redacted yet.
  let log: (LogLevel, String) -> Void
  /// Receives a configuration update, which must be kept because a token in the old configuration may now be invalid.
  /// Returns a redactor that also covers the new secrets.
  private let renewed: ((JSONValue) -> SecretRedactor)?

  init(
    redactor: SecretRedactor, log: @escaping (LogLevel, String) -> Void = { _, _ in },
    renewed: ((JSONValue) -> SecretRedactor)? = nil
  ) {
    self.redactor = redactor
    self.log = log
    self.renewed = renewed
  }

  fileprivate func renew(_ config: JSONValue) {
    if let renewed { redactor = renewed(config) }
  }

  /// Stops the program. The command then fails.
  func cancel() { process?.stop() }
}

final class ConnectorPrograms: Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, ConnectorFailure>) -> Void
  /// The timeout is long because a real connector's check took 33 s to report a refused connection.
  private static let timeMax = Duration.seconds(180)
  private static let specTimeMax = Duration.seconds(60)

  private enum Known {
    case pending([@Sendable (Result<Specification, ConnectorFailure>) -> Void])
    case cached(Specification, ConnectorType)
    /// Until this time, callers receive the same error and no program is started.
    case failed(ConnectorFailure, until: Duration)
  }
  private static let failureKept = Duration.seconds(10)

  var types: ConnectorTypes { registry.types }
  private let registry: TypeRegistry
  let host: ProcessHost
  private let cache: SpecificationCache
  private let clock: any TimeSource
  /// The specification of each type, cached until its definition changes.
  private let specifications = Mutex<[String: Known]>([:])

  init(
    registry: TypeRegistry, host: ProcessHost, cache: SpecificationCache, clock: any TimeSource
  ) {
    self.clock = clock
    self.registry = registry
    self.host = host
    self.cache = cache
  }

  /// Replies on `runExecutor` with the type's specification. Concurrent callers share one program invocation.
  func specification(
    of type: ConnectorType, at runExecutor: RunExecutor, reply: @escaping Reply<Specification>
  ) {
    let deliver: Reply<Specification> = { result in runExecutor.executor.run { reply(result) } }
    enum Next { case ask, wait, notify(Result<Specification, ConnectorFailure>) }
    let now = clock.monotonic
    let next = specifications.withLock { known -> Next in
      switch known[type.name] {
      case .cached(let specification, type): return .notify(.success(specification))
      case .failed(let failure, let until) where now < until: return .notify(.failure(failure))
      case .pending(let waiting):
        known[type.name] = .pending(waiting + [deliver])
        return .wait
      case nil, .failed, .cached:
        if let spec = cache.spec(of: type) {
          let specification = Specification(type: type, spec: spec)
          known[type.name] = .cached(specification, type)
          return .notify(.success(specification))
        }
        known[type.name] = .pending([deliver])
        return .ask
      }
    }
    switch next {
    case .notify(let result): deliver(result)
    case .wait: break
    case .ask:
      ask(
        type, .spec, for: "SPEC", within: Self.specTimeMax, as: CommandContext(redactor: .none),
        at: runExecutor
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

  private func learn(_ type: ConnectorType, _ result: Result<Specification, ConnectorFailure>) {
    let waiting = specifications.withLock { known in
      defer {
        switch result {
        case .success(let specification): known[type.name] = .cached(specification, type)
        case .failure(let failure):
          known[type.name] = .failed(failure, until: clock.monotonic + Self.failureKept)
        }
      }
      if case .pending(let waiting) = known[type.name] { return waiting }
      return []
    }
    for deliver in waiting { deliver(result) }
  }

  /// Runs `check` or `release`, and replies with the message of its success. Otherwise it fails with a `.configuration`
  /// error that gives the reason.
  func findStatus(
    _ type: ConnectorType, _ command: ConnectorCommand, as context: CommandContext,
    at runExecutor: RunExecutor, reply: @escaping Reply<String?>
  ) {
    let pending = Confined(context, to: runExecutor.executor)
    ask(
      type, command, for: "CONNECTION_STATUS", within: Self.timeMax, as: context,
      at: runExecutor
    ) { result in
      reply(
        result.flatMap { message in
          let status = message["connectionStatus"]
          let text = status?["message"]?.asString.map(pending.value.redactor.redact)
          if status?["status"]?.asString == "SUCCEEDED" { return .success(text) }
          let reason = text ?? "The connector did not give a reason."
          return .failure(ConnectorFailure(.configuration, reason, remedy: .init(in: status)))
        })
    }
  }

  /// Replies with a source's catalog.
  func discover(
    _ type: ConnectorType, _ config: JSONValue, as context: CommandContext,
    at runExecutor: RunExecutor,
    reply: @escaping Reply<JSONValue>
  ) {
    ask(
      type, .discover(config: config), for: "CATALOG", within: Self.timeMax, as: context,
      at: runExecutor
    ) { result in
      reply(result.map { $0["catalog"] ?? .object(JSONObject()) })
    }
  }

  /// Runs a command to completion, and replies on `runExecutor` with its message of type `wanted`.
  private func ask(
    _ type: ConnectorType, _ command: ConnectorCommand, for wanted: String,
    within time: Duration, as context: CommandContext, at runExecutor: RunExecutor,
    reply: @escaping Reply<JSONValue>
  ) {
    let pending = Confined(context, to: runExecutor.executor)
    runExecutor.executor.run { [host] in
      let listener = MessageListener(wanted, pending.value)
      pending.value.process = OneShot.run(
        ProcessPlan(type, command), host, timeout: time, on: runExecutor.eventLoop,
        lines: { lines in lines.forEach { listener.handleOutput($0) } },
        errorLine: { listener.logLine($0, .warn) },
        done: { end in
          reply(
            listener.deliver(end, time).mapError { failure in
              failure.redacted(by: pending.value.redactor)
            })
        })
    }
  }
}

extension ConnectorFailure {
  func redacted(by redactor: SecretRedactor) -> ConnectorFailure {
    var failure = self
    failure.message = redactor.redact(message).cut(toBytes: 4 << 10)
    return failure
  }
}

/// Extracts one message from a program's output.
private final class MessageListener {
  private let wanted: String
  private let context: CommandContext
  private var message: JSONValue?
  private var failure: ConnectorFailure?
  private var lastLine = ""

  init(_ wanted: String, _ context: CommandContext) {
    self.wanted = wanted
    self.context = context
  }

  func handleOutput(_ line: UnsafeRawBufferPointer) {
    switch ConnectorLine.read(line) {
    case .message(let type, let message) where type == wanted: self.message = message
    case .message(type: "TRACE", let message):
      guard let error = message["trace"]?["error"] else { return }
      failure = ConnectorFailure(trace: error)
      context.log(.error, ConnectorFailure.details(of: error))
    case .message(type: "CONTROL", let message):
      if let config = message.renewedConfig { context.renew(config) }
    case .message(type: "LOG", let message):
      logLine(
        message["log"]?["message"]?.asString ?? "",
        LogLevel(airbyte: message["log"]?["level"]?.asString))
    case .other where !line.isEmpty:
      logLine(String(decoding: line, as: UTF8.self), .info)
    default: break
    }
  }

  func logLine(_ line: String, _ level: LogLevel) {
    lastLine = line
    context.log(level, line)
  }

  func deliver(_ end: OneShot.End, _ time: Duration) -> Result<JSONValue, ConnectorFailure> {
    if let message { return .success(message) }
    if let failure { return .failure(failure) }
    guard case .ended(let end) = end else {
      return .failure(
        ConnectorFailure(
          .transient, "The connector did not respond within \(DurationText.format(time))."))
    }
    var failure = ConnectorFailure(end)
    if case .exited = end.cause {
      failure.message =
        "The connector exited without sending a \(wanted) message"
        + (lastLine.isEmpty ? "." : "; its last output line was: \(lastLine)")
    }
    return .failure(failure)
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
}
