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
    var refusal: CInt = 65
    /// Whether the command receives the complete record as JSON instead of its value.
    var givesRecord = false
    /// The number of messages after which to exit, or nil for no limit.
    var limit: Int?
    /// Whether to exit when the subscription has no backlog.
    var untilEmpty = false
  }

  /// The shortest time by which a lease is extended.
  private static let deadlineMin = Duration.seconds(30)
  private static let killAfter = Duration.seconds(10)
  private static let rememberedMax = 100_000

  private let client: Client
  private let settings: Settings
  private let stream: String
  private let deadline: Duration
  private let workers: [Worker]
  private var taken = 0
  private(set) var succeeded = 0
  private(set) var failed = 0
  private(set) var refused = 0
  /// Whether the shell has found and run the command at least once.
  private var hasStarted = false
  private var isEnding = false
  /// The error or signal that started the shutdown.
  private var fault: Fault?
  /// Records whose command succeeded but whose acknowledgement is not confirmed. A restarted server may redeliver them,
  /// and they are then acknowledged without running the command again.
  private var done: Set<Place> = []

  struct Place: Hashable {
    var shard: Int
    var offset: UInt64
  }

  /// - Parameter deadline: the subscription's `ack_deadline`.
  init(_ client: Client, _ settings: Settings, stream: String, deadline: Duration) {
    self.client = client
    self.settings = settings
    self.stream = stream
    self.deadline = deadline
    workers = (0..<settings.workers).map { _ in Worker(patience: Patience(Patience.forever)) }
  }

  // MARK: - Event loop

  /// Runs until a signal, an error, the limit or an empty backlog stops it. Running commands finish first.
  func run() throws(Fault) {
    while true {
      Child.Ends.clear()
      var next = Clock.now + .seconds(60)
      for worker in workers { step(worker, &next) }
      checkInvariants()
      if workers.allSatisfy(\.hasEnded) { break }
      do throws(Fault) {
        try client.turn(for: max(.zero, next - Clock.now), watching: Child.Ends.watched)
      } catch {
        finish(because: error)
      }
    }
    if let fault { throw fault }
  }

  /// Stops pulling messages and lets the running commands finish.
  private func finish(because fault: Fault) {
    guard !isEnding else { return }
    isEnding = true
    self.fault = fault
    client.isEnding = true
    // Collect the responses that have arrived, so that their messages get a nak. The server takes back the messages of
    // the other pulls when they are cancelled.
    try? client.turn(for: .zero)
    let running = workers.count { $0.run != nil }
    if fault.signal != nil, running > 0 {
      Messages.notice(
        "waiting for \(Words.count(running, "command")) to finish; interrupt again to exit "
          + "immediately")
    }
    for worker in workers {
      if case .asking(let transfer) = worker.state {
        client.cancel(transfer)
        worker.state = .ended
      }
    }
  }

  private func step(_ worker: Worker, _ next: inout Duration) {
    if case .answered(let outcome) = worker.state { take(outcome, worker) }
    if case .running(var run) = worker.state {
      if let end = run.child.end() {
        judge(run, end, worker)
      } else {
        look(after: &run, &next)
        worker.state = .running(run)
      }
    }
    if case .settled(let outcome, let settlement) = worker.state {
      conclude(settlement, outcome, worker)
    }
    let now = Clock.now
    switch worker.state {
    case .due(let time):
      if isEnding || taken >= settings.limit ?? .max {
        worker.state = .ended
      } else if time <= now {
        ask(worker)
      } else {
        next = min(next, time)
      }
    case .unsettled(let time, let settlement):
      if time <= now { settle(settlement, worker) } else { next = min(next, time) }
    // The next step can run immediately.
    case .answered, .settled: next = now
    default: break
    }
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    let running = workers.compactMap { $0.run?.place }
    precondition(Set(running).count == running.count, "two commands process the same record")
    precondition(taken <= settings.limit ?? .max, "more messages were pulled than the limit allows")
  }

  // MARK: - Messages

  private func ask(_ worker: Worker) {
    taken += 1
    let request = Pulled.request(settings.subscription, count: 1, untilEmpty: settings.untilEmpty)
    worker.state = .asking(client.begin(request) { worker.state = .answered($0) })
  }

  private func take(_ outcome: Client.Outcome, _ worker: Worker) {
    guard case .success(let answer) = outcome, answer.isSuccess else {
      taken -= 1
      let trouble = Trouble(outcome, client.server)
      guard trouble.isTransient, let pause = worker.patience.pause(after: trouble) else {
        worker.state = .ended
        return finish(because: trouble.fault)
      }
      client.say(pause, because: trouble)
      worker.state = .due(Clock.now + pause)
      return
    }
    worker.patience.renew()
    guard let pulled = Pulled(answer.body) else {
      worker.state = .ended
      return finish(because: Problem(answer).fault(client.server))
    }
    guard let message = pulled.messages.first else {
      taken -= 1
      let isEmpty = settings.untilEmpty && pulled.backlog == 0
      worker.state = isEmpty ? .ended : .due(.zero)
      return
    }
    begin(message, worker)
  }

  private func begin(_ message: Message, _ worker: Worker) {
    let place = Place(shard: message.record.shard, offset: message.record.offset)
    if done.contains(place) {
      return settle(Settlement(.ack, message.id, place), worker)
    }
    // A restarted server redelivered a record that another worker is processing. That worker takes over the new ack ID.
    if let other = workers.first(where: { $0.run?.place == place }), var run = other.run {
      taken -= 1
      run.id = message.id
      run.extendAt = Clock.now
      other.state = .running(run)
      worker.state = .due(.zero)
      return
    }
    if isEnding || Terminal.output.isUnread {
      settle(Settlement(.back, message.id, place), worker)
      return finish(because: .interrupted(by: SIGPIPE))
    }
    let record = message.record
    var variables = [
      ("MILLRACE_SUBSCRIPTION", settings.subscription), ("MILLRACE_STREAM", stream),
      ("MILLRACE_SHARD", String(record.shard)), ("MILLRACE_OFFSET", String(record.offset)),
      ("MILLRACE_TIMESTAMP", record.time), ("MILLRACE_DELIVERY", String(message.delivery)),
      ("MILLRACE_CONTENT_TYPE", record.contentType), ("MILLRACE_KEY", record.key ?? ""),
    ]
    variables.append(("MILLRACE_HEADERS", record.headersJSON))
    let input = settings.givesRecord ? Array(message.json.bytes) + [0x0a] : record.bytes
    do throws(Fault) {
      let child = try Child(settings.command, input: input, variables: variables)
      let now = Clock.now
      worker.state = .running(
        Run(
          child: child, id: message.id, place: place, delivery: message.delivery,
          extendAt: now + deadline / 3, endAt: settings.timeout.map { now + $0 }))
    } catch {
      settle(Settlement(.back, message.id, place), worker)
      finish(because: error)
    }
  }

  // MARK: - Commands

  private func look(after run: inout Run, _ next: inout Duration) {
    let now = Clock.now
    if let end = run.endAt, end <= now {
      run.child.send(run.isTimedOut ? SIGKILL : SIGTERM)
      run.isTimedOut = true
      run.endAt = now + Self.killAfter
    }
    if run.extendAt <= now {
      let by = max(deadline, Self.deadlineMin)
      run.extendAt = now + by / 3
      let request = Request(
        "POST", Request.path("subscriptions", settings.subscription + ":ack"),
        json: ["extend": [["ack_id": .string(run.id), "by": .string(DurationText.format(by))]]],
        isRepeatable: true)
      // A failure is ignored, because the next extension is also sent before the deadline.
      _ = client.begin(request) { _ in }
    }
    next = min(next, run.extendAt, run.endAt ?? next)
  }

  /// Settles a message according to the exit status of its command.
  private func judge(_ run: Run, _ end: Child.End, _ worker: Worker) {
    let what = "\(stream) shard \(run.place.shard) offset \(run.place.offset)"
    // The command probably failed because standard output is closed, which is no fault of the record.
    if end != .code(0), Terminal.output.isUnread {
      settle(Settlement(.back, run.id, run.place), worker)
      return finish(because: .interrupted(by: SIGPIPE))
    }
    // The shell exits with these codes if the command does not exist or is not executable.
    let isMissing = end == .code(127) || end == .code(126)
    if isMissing, !hasStarted {
      settle(Settlement(.back, run.id, run.place), worker)
      return finish(
        because: Fault(
          "cannot run the command: \(settings.command)",
          remedy:
            "The record was returned to the subscription. Check that the file exists and is "
            + "executable."))
    }
    hasStarted = true
    switch end {
    case .code(0):
      if done.count < Self.rememberedMax { done.insert(run.place) }
      settle(Settlement(.ack, run.id, run.place), worker)
    case .code(settings.refusal):
      Messages.notice(
        "\(what): the command rejected the record (exit code \(settings.refusal)); "
          + "dead-lettering it")
      settle(Settlement(.never, run.id, run.place), worker)
    default:
      let words =
        switch end {
        case _ where run.isTimedOut: "exceeded --timeout"
        case .code(let code): "exited with code \(code)"
        case .signal(let signal): "was terminated by signal \(signal)"
        }
      Messages.notice(
        "\(what): the command \(words) on delivery \(run.delivery); returning the record for retry")
      settle(Settlement(.again, run.id, run.place), worker)
    }
  }

  // MARK: - Settling

  private func settle(_ settlement: Settlement, _ worker: Worker) {
    let id = JSONValue.string(settlement.id)
    let body: JSONValue =
      switch settlement.word {
      case .ack: ["ack": [id]]
      case .again: ["nak": [["ack_id": id]]]
      case .back: ["nak": [["ack_id": id, "delay": "0s"]]]
      case .never:
        [
          "term": [
            ["ack_id": id, "reason": .string("the command exited with code \(settings.refusal)")]
          ]
        ]
      }
    let request = Request(
      "POST", Request.path("subscriptions", settings.subscription + ":ack"), json: body,
      isRepeatable: true)
    worker.state = .settling
    _ = client.begin(request) { worker.state = .settled($0, settlement) }
  }

  private func conclude(_ settlement: Settlement, _ outcome: Client.Outcome, _ worker: Worker) {
    guard case .success(let answer) = outcome, answer.isSuccess else {
      let trouble = Trouble(outcome, client.server)
      // During shutdown, retries are limited, because the server may never return.
      let mayWait = !isEnding || worker.settleTries < 8
      guard mayWait, trouble.isTransient,
        let pause = worker.patience.pause(after: trouble)
      else {
        worker.state = .ended
        return finish(because: trouble.fault)
      }
      worker.settleTries += 1
      client.say(pause, because: trouble)
      worker.state = .unsettled(Clock.now + pause, settlement)
      return
    }
    worker.patience.renew()
    worker.settleTries = 0
    let results = JSONValue.parsing(answer.body)?["results"]
    let isStale = results?[0]?["status"]?.asString == "stale"
    switch settlement.word {
    case .ack:
      if !isStale {
        done.remove(settlement.place)
        succeeded += 1
      }
    case .again: failed += 1
    case .never: refused += 1
    case .back: break
    }
    worker.state = .due(.zero)
  }
}

// MARK: - Workers

private struct Settlement {
  enum Word {
    case ack
    /// Redeliver after the subscription's backoff.
    case again
    /// Redeliver immediately, to any consumer.
    case back
    case never
  }

  var word: Word
  var id: String
  var place: Consumer.Place

  init(_ word: Word, _ id: String, _ place: Consumer.Place) {
    (self.word, self.id, self.place) = (word, id, place)
  }
}

private struct Run {
  var child: Child
  var id: String
  var place: Consumer.Place
  var delivery: Int
  var extendAt: Duration
  var endAt: Duration?
  var isTimedOut = false
}

private final class Worker {
  enum State {
    case due(Duration)
    case asking(Transfer)
    case answered(Client.Outcome)
    case running(Run)
    case settling
    case settled(Client.Outcome, Settlement)
    case unsettled(Duration, Settlement)
    case ended
  }

  var state = State.due(.zero)
  var patience: Patience
  var settleTries = 0

  init(patience: Patience) { self.patience = patience }

  var hasEnded: Bool { if case .ended = state { true } else { false } }
  var run: Run? { if case .running(let run) = state { run } else { nil } }
}
