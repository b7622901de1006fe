// A wrapper around the simulated replicated logs that observes every append and can plant bugs.
import Engine
import NIOCore
import Wire

/// Bugs that are planted by altering the requests of a correct store.
package enum LogBug: Sendable, CaseIterable {
  /// Each retry uses a different message ID.
  case renamedRetries
  /// The expected last sequence is dropped, which disables fencing.
  case noExpectation
  /// An append is confirmed as soon as it is sent, so that several are in flight.
  case pipeline
}

package final class WatchedLogs: MeasurableLogs {
  /// Receives the subject and payload of every append, including retries.
  package typealias Watcher = @Sendable (String, [ByteBuffer]) -> Void
  private final class Attempts { var count = 0 }

  private let logs: SimReplicatedLogs
  private let bug: LogBug?
  private let watcher: Watcher?
  private let attempts = Held(Attempts())

  package init(_ logs: SimReplicatedLogs, _ bug: LogBug?, watcher: Watcher? = nil) {
    self.logs = logs
    self.bug = bug
    self.watcher = watcher
  }

  package func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    watcher?(subject, payload)
    var (expectation, messageID, reply) = (expectation, messageID, reply)
    if case .last(let last) = expectation {
      switch bug {
      case nil: break
      case .renamedRetries:
        attempts.value.count += 1
        messageID += ".\(attempts.value.count)"
      case .noExpectation: expectation = .anything
      case .pipeline:
        executor.execute { [reply] in reply(.success(last + 1)) }
        reply = { _ in }
      }
    }
    logs.append(
      payload, to: subject, of: log, if: expectation, messageID: messageID, isRemoval: isRemoval,
      on: executor, reply: reply)
  }

  package func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) { logs.create(log, settings, on: executor, reply: reply) }
  package func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    logs.read(log, subject: subject, from: sequence, bytesMax: bytesMax, on: executor, reply: reply)
  }
  package func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) { logs.last(log, subject: subject, on: executor, reply: reply) }
  package func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) { logs.purge(log, subject: subject, below: sequence, on: executor, reply: reply) }
  package func remove(
    _ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>
  ) { logs.remove(log, on: executor, reply: reply) }
  package func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) { logs.names(prefix: prefix, on: executor, reply: reply) }
  package func measure(
    _ log: ReplicatedLogName, listing pattern: String?, on executor: any Executor,
    reply: @escaping Reply<LogUsage>
  ) { logs.measure(log, listing: pattern, on: executor, reply: reply) }
  package func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) { logs.watch(log, on: executor, receive: receive) }
  package var unready: String? { logs.unready }
  package func close() { logs.close() }
}
