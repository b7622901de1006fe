// Shows a cluster's logs as they were at a cut, so that an ordinary store can open its shards without fencing them.
import NIOCore
import Synchronization
import Wire

/// Never writes to NATS. The epoch frame of each takeover is kept in memory, as the message after the cut.
final class FrozenLogs: ReplicatedLogs {
  /// The messages of one shard: a dedicated log, or one subject of a shared log.
  private struct Series: Hashable {
    var log: ReplicatedLogName
    var subject: String?

    init(_ log: ReplicatedLogName, _ subject: String?) {
      self.log = log
      self.subject = log.text.hasPrefix(ShardLogNames.prefix) ? nil : subject
    }
  }
  private struct State {
    /// The last sequence number of each log. A log that was only created here has 0.
    var ends: [ReplicatedLogName: UInt64]
    /// The last sequence number of each subject that `last` has found in a shared log.
    var subjectEnds: [Series: UInt64] = [:]
    var appended: [Series: LoggedMessage] = [:]
  }

  private static let readOnly = ReplicatedLogError.refused("a backup only reads the logs")
  private let inner: any ReplicatedLogs
  private let state: Mutex<State>

  init(_ inner: any ReplicatedLogs, at ends: [ReplicatedLogName: UInt64]) {
    self.inner = inner
    state = Mutex(State(ends: ends))
  }

  func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    state.withLock { $0.ends[log] = $0.ends[log] ?? 0 }
    executor.execute { reply(.success(())) }
  }

  func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    let result: Result<UInt64, ReplicatedLogError> = state.withLock { state in
      guard let end = state.ends[log] else { return .failure(.noLog) }
      // A takeover writes there only to prove that its lookup was current, which it is in a cut.
      guard log != .relocations else { return .success(end + 1) }
      let series = Series(log, subject)
      guard state.appended[series] == nil else { return .failure(Self.readOnly) }
      state.appended[series] = LoggedMessage(
        sequence: end + 1, subject: subject, messageID: messageID,
        payload: payload.reduce(into: ByteBuffer()) { $0.writeImmutableBuffer($1) })
      return .success(end + 1)
    }
    executor.execute { reply(result) }
  }

  func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    let series = Series(log, subject)
    let (end, appended) = state.withLock {
      ($0.subjectEnds[series] ?? $0.ends[log], $0.appended[series])
    }
    guard let end else { return executor.execute { reply(.failure(.noLog)) } }
    guard sequence <= end else {
      let found = [appended].compactMap { $0 }
        .filter { $0.sequence >= sequence && $0.subject == subject ?? $0.subject }
      return executor.execute { reply(.success(found)) }
    }
    inner.read(log, subject: subject, from: sequence, bytesMax: bytesMax, on: executor) { result in
      reply(result.map { $0.filter { $0.sequence <= end } })
    }
  }

  func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) {
    guard let end = state.withLock({ $0.ends[log] }) else {
      return executor.execute { reply(.failure(.noLog)) }
    }
    guard end > 0 else { return executor.execute { reply(.success(nil)) } }
    @Sendable func finish(_ message: LoggedMessage?) {
      let series = Series(log, subject)
      if series.subject != nil { state.withLock { $0.subjectEnds[series] = message?.sequence } }
      reply(.success(message))
    }
    // Any replica can serve a read, so only a message after the cut proves that none before it is missing.
    @Sendable func search(after found: LoggedMessage?) {
      inner.read(
        log, subject: subject, from: (found?.sequence ?? 0) + 1, bytesMax: 1 << 20, on: executor,
        reply: onSuccess(else: reply) { messages in
          guard let newest = messages.last else {
            return reply(.failure(.undecided("a replica of the log \(log.text) is behind")))
          }
          guard newest.sequence > end else { return search(after: newest) }
          finish(messages.last { $0.sequence <= end } ?? found)
        })
    }
    inner.last(
      log, subject: subject, on: executor,
      reply: onSuccess(else: reply) { newest in
        if let newest, newest.sequence > end { search(after: nil) } else { finish(newest) }
      })
  }

  func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) { executor.execute { reply(.failure(Self.readOnly)) } }

  func remove(_ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>) {
    executor.execute { reply(.failure(Self.readOnly)) }
  }

  func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    let names = state.withLock { $0.ends.keys.filter { $0.text.hasPrefix(prefix) } }
    executor.execute { reply(.success(names)) }
  }

  func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) { preconditionFailure("only the catalog is watched, and a backup copies it from memory") }

  var unready: String? { nil }
  func close() {}
}
