// Delivers a log's messages in order through an ephemeral consumer, which it recreates after any failure.
import NIOCore
import StorageCore
import Synchronization
import Wire

final class JetStreamWatch: Sendable {
  /// The state of one consumer.
  private struct Run {
    var id: UInt64
    var subscription: NatsSubscription?
    var inbox = ""
    var consumer = ""
    /// The number of messages that the consumer has delivered.
    var delivered: UInt64 = 0
    /// The number of messages that remain of the current pull request.
    var expected = 0
    var lastActivity: Duration
  }
  private struct State {
    /// The sequence number of the last message that was passed to `receive`.
    var last: UInt64 = 0
    var run: Run
  }
  /// The number of messages per pull request. The next request is sent once all of them have arrived.
  private static let batch = 1000
  private static let heartbeat = Duration.seconds(1)
  private static let maxWait = Duration.seconds(3)

  private let stream: String
  private let names: JetStreamNames
  private let exchange: NatsExchange
  private let clock: any Executor
  private let receive: @Sendable (LoggedMessage) -> Void
  private let state = Mutex(State(run: Run(id: 0, lastActivity: .zero)))

  /// `receive` is called serially on the threads of libnats.
  init(
    of stream: String, _ names: JetStreamNames, by exchange: NatsExchange, clock: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) {
    self.stream = stream
    self.names = names
    self.exchange = exchange
    self.clock = clock
    self.receive = receive
  }

  /// Runs until the exchange is closed.
  func begin() {
    exchange.whenReconnected { [self] in restart(nil) }
    restart(nil)
    scheduleLivenessCheck()
  }

  private func scheduleLivenessCheck() {
    clock.schedule(after: Self.heartbeat) { [self] in
      let now = SystemTime().monotonic
      let late = state.withLock { now - $0.run.lastActivity > Self.maxWait ? $0.run.id : nil }
      if let late { restart(late) }
      scheduleLivenessCheck()
    }
  }

  /// Replaces the consumer `old`, or any current one if that is nil, with one that resumes after the last message.
  private func restart(_ old: UInt64?) {
    let now = SystemTime().monotonic
    let started = state.withLock { state -> (id: UInt64, last: UInt64)? in
      guard old == nil || old == state.run.id else { return nil }
      state.run = Run(id: state.run.id + 1, lastActivity: now)
      return (state.run.id, state.last)
    }
    guard let (id, last) = started else { return }
    var config: JSONObject = [
      "ack_policy": "none", "filter_subject": ">", "mem_storage": true, "num_replicas": 1,
      "inactive_threshold": 30_000_000_000, "deliver_policy": "last_per_subject",
    ]
    if last > 0 {
      config["deliver_policy"] = "by_start_sequence"
      config["opt_start_seq"] = .integer(Int64(last + 1))
    }
    exchange.call(
      "CONSUMER.CREATE.\(stream)",
      .members(["stream_name": .string(stream), "config": .object(config)]),
      maxWait: Self.maxWait
    ) { [self] result in
      guard case .success(let response) = result, let consumer = response["name"]?.asString else {
        clock.schedule(after: NatsExchange.retryDelay) { self.restart(id) }
        return
      }
      pull(from: consumer, id)
    }
  }

  private func pull(from consumer: String, _ id: UInt64) {
    do throws(NatsError) {
      let inbox = try NatsConnection.makeInbox()
      let subscription = try exchange.connection.subscribe(to: inbox) { [self] in handle($0, id) }
      let isWanted = state.withLock { state in
        guard state.run.id == id else { return false }
        state.run.subscription = subscription
        state.run.inbox = inbox
        state.run.consumer = consumer
        return true
      }
      if isWanted { pull(id) }
    } catch {
      clock.schedule(after: NatsExchange.retryDelay) { [self] in restart(id) }
    }
  }

  private func pull(_ id: UInt64) {
    let run = state.withLock { state -> Run? in
      guard state.run.id == id else { return nil }
      state.run.expected = Self.batch
      return state.run
    }
    guard let run else { return }
    let body = JSONValue.members([
      "batch": .integer(Int64(Self.batch)), "expires": 30_000_000_000,
      "idle_heartbeat": .integer(Int64(Self.heartbeat / .nanoseconds(1))),
    ])
    do throws(NatsError) {
      try exchange.connection.publish(
        [body.bytes], to: "$JS.API.CONSUMER.MSG.NEXT.\(stream).\(run.consumer)", replyTo: run.inbox)
    } catch {
      clock.schedule(after: NatsExchange.retryDelay) { [self] in restart(id) }
    }
  }

  private enum Step { case wait, pull, restart }

  private func handle(_ message: borrowing NatsMessage, _ id: UInt64) {
    let now = SystemTime().monotonic
    let step: Step
    if let status = message.status {
      state.withLock { if $0.run.id == id { $0.run.lastActivity = now } }
      switch status {
      case 100: step = .wait
      // The pull request has expired.
      case 408: step = .pull
      default: step = .restart
      }
    } else if let sequences = Self.parseSequences(in: message.reply) {
      var logged = LoggedMessage(
        message, sequence: sequences.ofStream, subject: names.ownSubject(message.subject))
      logged.behind = sequences.behind
      step = state.withLock { state in
        guard state.run.id == id else { return .wait }
        guard sequences.ofConsumer == state.run.delivered + 1 else { return .restart }
        state.run.lastActivity = now
        state.run.delivered += 1
        state.run.expected -= 1
        state.last = sequences.ofStream
        // Called under the lock to preserve order, because the next consumer delivers on another thread.
        receive(logged)
        return state.run.expected == 0 ? .pull : .wait
      }
    } else {
      step = .restart
    }
    switch step {
    case .wait: break
    case .pull: pull(id)
    case .restart: clock.schedule(after: NatsExchange.retryDelay) { [self] in restart(id) }
    }
  }

  /// Parses a message's sequence numbers from its acknowledgement subject, in either format of NATS ADR-15.
  static func parseSequences(
    in reply: String?
  ) -> (ofStream: UInt64, ofConsumer: UInt64, behind: UInt64)? {
    guard let tokens = reply?.split(separator: "."), tokens.count >= 9 else { return nil }
    let first = tokens.count == 9 ? 5 : 7
    guard let ofStream = UInt64(tokens[first]), let ofConsumer = UInt64(tokens[first + 1]),
      let behind = UInt64(tokens[first + 3])
    else { return nil }
    return (ofStream, ofConsumer, behind)
  }
}
