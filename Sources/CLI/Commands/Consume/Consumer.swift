// Pulls messages from a subscription, runs a command for each, and settles each according to its exit status.
import Glibc
import Wire

/// Each worker holds one message at a time, so the subscription itself keeps records with the same key in order.
///
/// Invariants: no two commands run for the same record, and the pulled messages never exceed the limit.
final class Consumer {
  struct Settings {
    var subscription: String
    var command: String
    var workers = 1
    /// The time limit for one command, or nil for no limit.
    var timeout: Duration?
    /// The exit code that dead-letters a record without a retry.
    var deadLetterCode: CInt = 65
    /// Whether the command receives the complete record as JSON instead of its value.
    var passesRecord = false
    /// The number of messages after which to exit, or nil for no limit.
    var limit: Int?
    /// Whether to exit when the subscription has no backlog.
    var untilEmpty = false
  }

  /// The shortest time by which a lease is extended.
  private static let extensionMin = Duration.seconds(30)
  private static let killAfter = Duration.seconds(10)
  private static let unconfirmedAcksMax = 100_000

  private let client: Client
  private let settings: Settings
  private let stream: String
  private let deadline: Duration
  private let monitor: FilterMonitor
  private let workers: [Worker]
  private var pulledCount = 0
  private(set) var succeeded = 0
  private(set) var failed = 0
  private(set) var deadLettered = 0
  /// Whether the shell has found and run the command at least once.
  private var hasStarted = false
  private var isShuttingDown = false
  /// The error or signal that started the shutdown.
  private var fault: CommandError?
  /// Records whose command succeeded but whose acknowledgement is not confirmed. A restarted server may redeliver them,
  /// and they are then acknowledged without running the command again.
  private var unconfirmedAcks: Set<Position> = []

  struct Position: Hashable {
    var shard: Int
    var offset: UInt64
  }

  /// - Parameter deadline: the subscription's `ack_deadline`.
  init(
    _ client: Client, _ settings: Settings, stream: String, deadline: Duration,
    monitor: FilterMonitor
  ) {
    self.monitor = monitor
    self.client = client
    self.settings = settings
    self.stream = stream
    self.deadline = deadline
    workers = (0..<settings.workers).map { _ in
      Worker(retryPolicy: RetryPolicy(RetryPolicy.forever))
    }
  }

  // MARK: - Event loop

  /// Runs until a signal, an error, the limit, an empty backlog or a closed end stops it. Running commands finish
  /// first.
  func run() throws(CommandError) {
    while true {
      ChildProcess.ExitPipe.clear()
      var next = Clock.now + .seconds(60)
      for worker in workers { step(worker, &next) }
      checkInvariants()
      if workers.allSatisfy(\.hasEnded) { break }
      do throws(CommandError) {
        try client.poll(for: max(.zero, next - Clock.now), watching: ChildProcess.ExitPipe.watched)
      } catch {
        shutDown(because: error)
      }
    }
    if let fault { throw fault }
    try monitor.finish()
  }

  /// Stops pulling messages and lets the running commands finish.
  private func shutDown(because fault: CommandError) {
    guard !isShuttingDown else { return }
    isShuttingDown = true
    self.fault = fault
    client.isShuttingDown = true
    // Collect the responses that have arrived, so that their messages get a nak. The server takes back the messages of
    // the other pulls when they are cancelled.
    try? client.poll(for: .zero)
    let running = workers.count { $0.run != nil }
    if fault.signal != nil, running > 0 {
      Messages.notice(
        "waiting for \(Readable.count(running, "command")) to finish; interrupt again to exit "
          + "immediately")
    }
    for worker in workers {
      if case .requesting(let transfer) = worker.state {
        client.cancel(transfer)
        worker.state = .ended
      }
    }
  }

  private func step(_ worker: Worker, _ next: inout Duration) {
    if case .responded(let outcome) = worker.state { handlePull(outcome, worker) }
    if case .running(var run) = worker.state {
      if let end = run.child.end() {
        handleExit(run, end, worker)
      } else {
        supervise(after: &run, &next)
        worker.state = .running(run)
      }
    }
    if case .settled(let outcome, let settlement) = worker.state {
      handleSettlement(settlement, outcome, worker)
    }
    let now = Clock.now
    switch worker.state {
    case .due(let time):
      if isShuttingDown || pulledCount >= settings.limit ?? .max {
        worker.state = .ended
      } else if time <= now {
        pull(worker)
      } else {
        next = min(next, time)
      }
    case .unsettled(let time, let settlement):
      if time <= now { settle(settlement, worker) } else { next = min(next, time) }
    // The next step can run immediately.
    case .responded, .settled: next = now
    default: break
    }
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    let running = workers.compactMap { $0.run?.position }
    precondition(Set(running).count == running.count, "two commands process the same record")
    precondition(
      pulledCount <= settings.limit ?? .max, "more messages were pulled than the limit allows")
  }

  // MARK: - Messages

  private func pull(_ worker: Worker) {
    pulledCount += 1
    let request = PulledBatch.request(
      settings.subscription, count: 1, isShort: settings.untilEmpty || monitor.awaitsFirstPull)
    worker.state = .requesting(client.begin(request) { worker.state = .responded($0) })
  }

  private func handlePull(_ outcome: Client.Outcome, _ worker: Worker) {
    guard case .success(let response) = outcome, response.isSuccess else {
      pulledCount -= 1
      let failure = RequestFailure(outcome, client.server)
      guard failure.isTransient, let pause = worker.retryPolicy.pause(after: failure) else {
        worker.state = .ended
        return shutDown(because: failure.fault)
      }
      client.reportRetry(pause, because: failure)
      worker.state = .due(Clock.now + pause)
      return
    }
    worker.retryPolicy.reset()
    guard let pulled = PulledBatch(response.body) else {
      worker.state = .ended
      return shutDown(because: ServerProblem(response).fault(client.server))
    }
    monitor.pulled()
    guard let message = pulled.messages.first else {
      pulledCount -= 1
      let isEmpty = pulled.isClosed || settings.untilEmpty && pulled.backlog == 0
      worker.state = isEmpty ? .ended : .due(.zero)
      return
    }
    begin(message, worker)
  }

  private func begin(_ message: PulledMessage, _ worker: Worker) {
    let position = Position(shard: message.record.shard, offset: message.record.offset)
    if unconfirmedAcks.contains(position) {
      return settle(MessageSettlement(.ack, message.id, position), worker)
    }
    // A restarted server redelivered a record that another worker is processing. That worker takes over the new ack ID.
    if let other = workers.first(where: { $0.run?.position == position }), var run = other.run {
      pulledCount -= 1
      run.id = message.id
      run.extendAt = Clock.now
      other.state = .running(run)
      worker.state = .due(.zero)
      return
    }
    if isShuttingDown || Terminal.output.isPipeClosed {
      settle(MessageSettlement(.release, message.id, position), worker)
      return shutDown(because: .interrupted(by: SIGPIPE))
    }
    let record = message.record
    var variables = [
      ("MILLRACE_SUBSCRIPTION", settings.subscription), ("MILLRACE_STREAM", stream),
      ("MILLRACE_SHARD", String(record.shard)), ("MILLRACE_OFFSET", String(record.offset)),
      ("MILLRACE_TIMESTAMP", record.time), ("MILLRACE_DELIVERY", String(message.delivery)),
      ("MILLRACE_CONTENT_TYPE", record.contentType), ("MILLRACE_KEY", record.key ?? ""),
    ]
    variables.append(("MILLRACE_HEADERS", record.headersJSON))
    let input = settings.passesRecord ? Array(message.json.bytes) + [0x0a] : record.bytes
    do throws(CommandError) {
      let child = try ChildProcess(settings.command, input: input, variables: variables)
      let now = Clock.now
      worker.state = .running(
        Run(
          child: child, id: message.id, position: position, delivery: message.delivery,
          extendAt: now + deadline / 3, endAt: settings.timeout.map { now + $0 }))
    } catch {
      settle(MessageSettlement(.release, message.id, position), worker)
      shutDown(because: error)
    }
  }

  // MARK: - Commands

  private func supervise(after run: inout Run, _ next: inout Duration) {
    let now = Clock.now
    if let end = run.endAt, end <= now {
      run.child.send(run.isTimedOut ? SIGKILL : SIGTERM)
      run.isTimedOut = true
      run.endAt = now + Self.killAfter
    }
    if run.extendAt <= now {
      let by = max(deadline, Self.extensionMin)
      run.extendAt = now + by / 3
      let request = ClientRequest(
        "POST", ClientRequest.path("subscriptions", settings.subscription + ":ack"),
        json: ["extend": [["ack_id": .string(run.id), "by": .string(DurationText.format(by))]]],
        isIdempotent: true)
      // A failure is ignored, because the next extension is also sent before the deadline.
      _ = client.begin(request) { _ in }
    }
    next = min(next, run.extendAt, run.endAt ?? next)
  }

  /// Settles a message according to the exit status of its command.
  private func handleExit(_ run: Run, _ end: ChildProcess.Exit, _ worker: Worker) {
    let subject = "\(stream) shard \(run.position.shard) offset \(run.position.offset)"
    // The command probably failed because standard output is closed, which is no fault of the record.
    if end != .code(0), Terminal.output.isPipeClosed {
      settle(MessageSettlement(.release, run.id, run.position), worker)
      return shutDown(because: .interrupted(by: SIGPIPE))
    }
    // The shell exits with these codes if the command does not exist or is not executable.
    let isMissing = end == .code(127) || end == .code(126)
    if isMissing, !hasStarted {
      settle(MessageSettlement(.release, run.id, run.position), worker)
      return shutDown(
        because: CommandError(
          "cannot run the command: \(settings.command)",
          hint:
            "The record was returned to the subscription. Check that the file exists and is "
            + "executable."))
    }
    hasStarted = true
    switch end {
    case .code(0):
      if unconfirmedAcks.count < Self.unconfirmedAcksMax { unconfirmedAcks.insert(run.position) }
      settle(MessageSettlement(.ack, run.id, run.position), worker)
    case .code(settings.deadLetterCode):
      Messages.notice(
        "\(subject): the command rejected the record (exit code \(settings.deadLetterCode)); "
          + "dead-lettering it")
      settle(MessageSettlement(.deadLetter, run.id, run.position), worker)
    default:
      let outcome =
        switch end {
        case _ where run.isTimedOut: "exceeded --timeout"
        case .code(let code): "exited with code \(code)"
        case .signal(let signal): "was terminated by signal \(signal)"
        }
      Messages.notice(
        "\(subject): the command \(outcome) on delivery \(run.delivery); returning the record "
          + "for retry"
      )
      settle(MessageSettlement(.retry, run.id, run.position), worker)
    }
  }

  // MARK: - Settling

  private func settle(_ settlement: MessageSettlement, _ worker: Worker) {
    let id = JSONValue.string(settlement.id)
    let body: JSONValue =
      switch settlement.kind {
      case .ack: ["ack": [id]]
      case .retry: ["nak": [["ack_id": id]]]
      case .release: ["nak": [["ack_id": id, "delay": "0s"]]]
      case .deadLetter:
        [
          "term": [
            [
              "ack_id": id,
              "reason": .string("the command exited with code \(settings.deadLetterCode)"),
            ]
          ]
        ]
      }
    let request = ClientRequest(
      "POST", ClientRequest.path("subscriptions", settings.subscription + ":ack"), json: body,
      isIdempotent: true)
    worker.state = .settling
    _ = client.begin(request) { worker.state = .settled($0, settlement) }
  }

  private func handleSettlement(
    _ settlement: MessageSettlement, _ outcome: Client.Outcome, _ worker: Worker
  ) {
    guard case .success(let response) = outcome, response.isSuccess else {
      let failure = RequestFailure(outcome, client.server)
      // During shutdown, retries are limited, because the server may never return.
      let mayWait = !isShuttingDown || worker.settleTries < 8
      guard mayWait, failure.isTransient,
        let pause = worker.retryPolicy.pause(after: failure)
      else {
        worker.state = .ended
        return shutDown(because: failure.fault)
      }
      worker.settleTries += 1
      client.reportRetry(pause, because: failure)
      worker.state = .unsettled(Clock.now + pause, settlement)
      return
    }
    worker.retryPolicy.reset()
    worker.settleTries = 0
    let results = JSONValue.parsing(response.body)?["results"]
    let isStale = results?[0]?["status"]?.asString == "stale"
    switch settlement.kind {
    case .ack:
      if !isStale {
        unconfirmedAcks.remove(settlement.position)
        succeeded += 1
      }
    case .retry: failed += 1
    case .deadLetter: deadLettered += 1
    case .release: break
    }
    worker.state = .due(.zero)
  }
}

// MARK: - Workers

private struct MessageSettlement {
  enum Kind {
    case ack
    /// Redeliver after the subscription's backoff.
    case retry
    /// Redeliver immediately, to any consumer.
    case release
    case deadLetter
  }

  var kind: Kind
  var id: String
  var position: Consumer.Position

  init(_ kind: Kind, _ id: String, _ position: Consumer.Position) {
    (self.kind, self.id, self.position) = (kind, id, position)
  }
}

private struct Run {
  var child: ChildProcess
  var id: String
  var position: Consumer.Position
  var delivery: Int
  var extendAt: Duration
  var endAt: Duration?
  var isTimedOut = false
}

private final class Worker {
  enum State {
    case due(Duration)
    case requesting(Transfer)
    case responded(Client.Outcome)
    case running(Run)
    case settling
    case settled(Client.Outcome, MessageSettlement)
    case unsettled(Duration, MessageSettlement)
    case ended
  }

  var state = State.due(.zero)
  var retryPolicy: RetryPolicy
  var settleTries = 0

  init(retryPolicy: RetryPolicy) { self.retryPolicy = retryPolicy }

  var hasEnded: Bool { if case .ended = state { true } else { false } }
  var run: Run? { if case .running(let run) = state { run } else { nil } }
}
