// Postpones a node's appends and purges for a backup.
import NIOCore
import Synchronization
import Wire

/// To the store above it, a closed gate looks like slow NATS servers, so the store needs no state for backups.
package final class GatedLogs: MeasurableLogs {
  private struct Target: Hashable {
    var log: ReplicatedLogName
    var subject: String?
  }
  private struct Purge {
    /// `.max` for the removal of the log.
    var limit: UInt64
    var send: @Sendable () -> Void
    var supersede: @Sendable () -> Void
  }

  private let inner: any MeasurableLogs
  /// Nil unless appends are paused. Each shard has only one append in flight, which bounds the list.
  private let pausedAppends = Mutex<[@Sendable () -> Void]?>(nil)
  /// Nil unless purges are held. Only the widest purge of each target is kept.
  private let heldPurges = Mutex<[Target: Purge]?>(nil)

  package init(_ inner: any MeasurableLogs) { self.inner = inner }

  var hasHeldPurges: Bool { heldPurges.withLock { $0?.isEmpty == false } }

  func pauseAppends() { pausedAppends.withLock { $0 = $0 ?? [] } }
  func resumeAppends() { for send in pausedAppends.withLock({ $0.take() }) ?? [] { send() } }
  func holdPurges() { heldPurges.withLock { $0 = $0 ?? [:] } }
  func releasePurges() {
    let held: [Target: Purge]? = heldPurges.withLock { $0.take() }
    for purge in (held ?? [:]).values { purge.send() }
  }

  package func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    let send: @Sendable () -> Void = { [inner] in
      inner.append(
        payload, to: subject, of: log, if: expectation, messageID: messageID, isRemoval: isRemoval,
        on: executor, reply: reply)
    }
    if pausedAppends.withLock({ $0?.append(send) == nil }) { send() }
  }

  package func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    sendOrHold(Target(log: log, subject: subject), below: sequence, executor, reply) { [inner] in
      inner.purge(log, subject: subject, below: sequence, on: executor, reply: reply)
    }
  }

  package func remove(
    _ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    sendOrHold(Target(log: log), below: .max, executor, reply) { [inner] in
      inner.remove(log, on: executor, reply: reply)
    }
  }

  private func sendOrHold(
    _ target: Target, below limit: UInt64, _ executor: any Executor,
    _ reply: @escaping Reply<Void>, send: @escaping @Sendable () -> Void
  ) {
    let purge = Purge(limit: limit, send: send) {
      executor.execute { reply(.failure(.undecided("a running backup still needs the records"))) }
    }
    let next: (@Sendable () -> Void)? = heldPurges.withLock { held in
      guard held != nil else { return send }
      if let earlier = held?[target], earlier.limit >= limit { return purge.supersede }
      return held?.updateValue(purge, forKey: target)?.supersede
    }
    next?()
  }

  // MARK: Calls that are never postponed

  package func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) { inner.create(log, settings, on: executor, reply: reply) }

  package func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    inner.read(
      log, subject: subject, from: sequence, bytesMax: bytesMax, on: executor, reply: reply)
  }

  package func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) { inner.last(log, subject: subject, on: executor, reply: reply) }

  package func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) { inner.names(prefix: prefix, on: executor, reply: reply) }

  package func measure(
    _ log: ReplicatedLogName, listing pattern: String?, on executor: any Executor,
    reply: @escaping Reply<LogUsage>
  ) { inner.measure(log, listing: pattern, on: executor, reply: reply) }

  package func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) { inner.watch(log, on: executor, receive: receive) }

  package func close() { inner.close() }
  package var unready: String? { inner.unready }
  package var absentServers: [String] { inner.absentServers }
  package var servers: LogServers? { inner.servers }
  package var neighbourRemark: String? { inner.neighbourRemark }
  package var capacity: JetStreamCapacity? { inner.capacity }
}
