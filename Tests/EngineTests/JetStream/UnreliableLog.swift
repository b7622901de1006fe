// An in-memory compacted log that loses responses and delays messages.
import Engine
import NIOCore
import Synchronization
import Wire

final class UnreliableLog: ReplicatedLogs {
  private struct Watcher {
    var next: UInt64 = 1
    var isStalled = false
    var executor: any Executor
    var receive: @Sendable (LoggedMessage) -> Void
  }
  private struct State {
    var random: Random
    /// Every message that was ever appended.
    var history: [LoggedMessage] = []
    var watchers: [Watcher] = []
    /// The number of appends out of ten that fail.
    var faults = 0
    var purged: Set<UInt64> = []

    func last(_ subject: String) -> LoggedMessage? {
      history.last { $0.subject == subject && !purged.contains($0.sequence) }
    }
  }
  private let state: Mutex<State>
  /// The executor of the simulated server.
  private let serverExecutor: any Executor

  init(seed: UInt64, on serverExecutor: any Executor) {
    state = Mutex(State(random: Random(seed: seed)))
    self.serverExecutor = serverExecutor
  }

  var history: [LoggedMessage] { state.withLock { $0.history } }
  func last(_ subject: String) -> LoggedMessage? { state.withLock { $0.last(subject) } }
  func setFaults(inTen faults: Int) { state.withLock { $0.faults = faults } }

  /// Stops or resumes the deliveries to the watcher on `executor`.
  func setStalled(_ isStalled: Bool, on executor: any Executor) {
    let watcher = state.withLock { $0.watchers.firstIndex { $0.executor === executor }! }
    state.withLock { $0.watchers[watcher].isStalled = isStalled }
    deliver(watcher)
  }

  private func randomDelay(_ milliseconds: Int) -> Duration {
    .milliseconds(state.withLock { $0.random.below(milliseconds) + 1 })
  }

  func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    var joined = ByteBuffer()
    for part in payload { joined.writeImmutableBuffer(part) }
    let message = LoggedMessage(
      sequence: 0, subject: subject, messageID: messageID, isRemoval: isRemoval, payload: joined)
    let (isFaulty, kind) = state.withLock { state in
      (state.random.below(10) < state.faults, state.random.below(3))
    }
    guard isFaulty else {
      serverExecutor.schedule(after: randomDelay(5)) { [self] in
        let result = store(message, if: expectation)
        executor.schedule(after: randomDelay(5)) { reply(result) }
      }
      return
    }
    // The message is lost, or is appended without a response, or is appended long after the timeout.
    if kind > 0 {
      serverExecutor.schedule(after: randomDelay(kind == 1 ? 5 : 40_000)) { [self] in
        _ = store(message, if: expectation)
      }
    }
    executor.schedule(after: .seconds(5)) { reply(.failure(.undecided("no reply"))) }
  }

  private func store(_ message: LoggedMessage, if expectation: AppendExpectation)
    -> Result<UInt64, ReplicatedLogError>
  {
    let result: Result<UInt64, ReplicatedLogError> = state.withLock { state in
      if let same = state.history.first(where: { $0.messageID == message.messageID }) {
        return .success(same.sequence)
      }
      let last = state.last(message.subject)?.sequence ?? 0
      if case .lastOfSubject(let expected) = expectation, expected != last {
        return .failure(.sequenceMoved)
      }
      var message = message
      message.sequence = UInt64(state.history.count) + 1
      state.history.append(message)
      return .success(message.sequence)
    }
    for watcher in state.withLock({ $0.watchers.indices }) { deliver(watcher) }
    return result
  }

  /// Delivers new messages to a watcher, except those that have been compacted away.
  private func deliver(_ watcher: Int) {
    serverExecutor.schedule(after: randomDelay(20)) { [self] in
      state.withLock { state in
        if state.watchers[watcher].isStalled { return }
        let new = state.history[Int(state.watchers[watcher].next - 1)...]
        state.watchers[watcher].next = UInt64(state.history.count) + 1
        let (executor, receive) = (
          state.watchers[watcher].executor, state.watchers[watcher].receive
        )
        for message in new where !new.contains(where: { $0.replaces(message) }) {
          if state.purged.contains(message.sequence) { continue }
          var message = message
          message.behind = UInt64(state.history.count) - message.sequence
          executor.execute { [message] in receive(message) }
        }
      }
    }
  }

  func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) {
    let watcher = state.withLock { state in
      state.watchers.append(Watcher(executor: executor, receive: receive))
      return state.watchers.count - 1
    }
    deliver(watcher)
  }

  func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    executor.execute { reply(.success(())) }
  }

  func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) {
    let message = last(subject)
    executor.schedule(after: randomDelay(20)) { reply(.success(message)) }
  }

  func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    let removed = history.filter { $0.subject == subject && $0.sequence < sequence }.map(\.sequence)
    state.withLock { $0.purged.formUnion(removed) }
    executor.schedule(after: randomDelay(20)) { reply(.success(())) }
  }

  // The catalog does not use the remaining methods.
  func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    preconditionFailure("not asked for")
  }
  func remove(_ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>) {
    preconditionFailure("not asked for")
  }
  func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    preconditionFailure("not asked for")
  }
  var unready: String? { nil }
  func close() {}
}

extension LoggedMessage {
  fileprivate func replaces(_ other: LoggedMessage) -> Bool {
    subject == other.subject && sequence > other.sequence
  }
}
