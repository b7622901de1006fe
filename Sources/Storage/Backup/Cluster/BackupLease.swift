// The catalog entry through which one backup at a time has all nodes hold their purges.
import Dispatch
import Synchronization
import Wire

/// Methods that throw block the backup's thread. They stop waiting once the backup is cancelled.
final class BackupLease: Sendable {
  private static let renewalInterval = Duration.seconds(3)
  private static let revoked = BackupFailure.failed(
    "the nodes stopped keeping trimmed and deleted records for it, because NATS storage is nearly "
      + "full or this node could not reach NATS. Check `millrace cluster status`, then retry.")

  private let meta: any MetaStore
  private let hold: Confined<BackupHold>
  private let value: [UInt8]
  private let lost: @Sendable (BackupFailure) -> Void
  private let cancellation = Mutex<BackupFailure?>(nil)

  /// - Parameter lost: called on any thread if a node has revoked the lease.
  init(
    _ meta: any MetaStore, _ hold: Confined<BackupHold>, node: String, id: UInt64,
    lost: @escaping @Sendable (BackupFailure) -> Void
  ) {
    self.meta = meta
    self.hold = hold
    self.lost = lost
    value = Array("\(node) \(id)".utf8)
  }

  /// The catalog's executor. The catalog does not change while a job runs on it.
  var executor: any Executor { hold.executor }

  func acquire() throws(BackupFailure) {
    try put(BackupHold.leaseKey, value, if: .absent)
    scheduleRenewal()
  }

  /// Asks all nodes to send no appends for `time`, or until the next call.
  func pauseAppends(for time: Duration) throws(BackupFailure) {
    try put(BackupHold.pauseKey, Array("\(time.milliseconds)".utf8), if: .always)
  }

  /// Throws unless purges have been held ever since `acquire`.
  func confirm() throws(BackupFailure) {
    let found = try wait { findRevision(reply: $0) }
    guard try found.mapError(BackupFailure.init).get() != nil else { throw Self.revoked }
  }

  func cancel(_ reason: BackupFailure) { cancellation.withLock { $0 = $0 ?? reason } }

  /// If the catalog is unavailable, the lease expires instead.
  func release(reply: @escaping @Sendable () -> Void) {
    cancel(.stopping)
    findRevision { [self] found in
      guard case .success(let revision?) = found else { return reply() }
      meta.delete(BackupHold.bucket, BackupHold.leaseKey, if: .at(revision), on: executor) {
        [self] result in
        // The last renewal was still in flight.
        if case .failure(.conflict) = result { return release(reply: reply) }
        hold.value.update()
        reply()
      }
    }
  }

  private func put(_ key: String, _ value: [UInt8], if condition: MetaCondition)
    throws(BackupFailure)
  {
    let error: MetaError? = try wait { reply in
      meta.put(BackupHold.bucket, key, value, if: condition, on: executor) { [hold] in
        hold.value.update()
        reply($0.failure)
      }
    }
    if case .conflict = error { throw .isRunning }
    if let error { throw BackupFailure(error) }
  }

  /// Replies with nil if the entry is absent or belongs to another backup.
  private func findRevision(reply: @escaping @Sendable (Result<Revision?, MetaError>) -> Void) {
    meta.get(BackupHold.bucket, BackupHold.leaseKey, on: executor) { [value] result in
      reply(result.map { $0?.value == value ? $0?.revision : nil })
    }
  }

  private func scheduleRenewal() {
    executor.schedule(after: Self.renewalInterval) { [self] in
      findRevision { [self] found in
        guard cancellation.withLock({ $0 == nil }) else { return }
        switch found {
        case .failure: scheduleRenewal()
        case .success(nil):
          cancel(Self.revoked)
          lost(Self.revoked)
        case .success(let revision?):
          meta.put(BackupHold.bucket, BackupHold.leaseKey, value, if: .at(revision), on: executor) {
            [self] _ in scheduleRenewal()
          }
        }
      }
    }
  }

  // MARK: Waiting

  /// The reply to an operation that has been started. It can be awaited once.
  final class Pending<Value: Sendable>: Sendable {
    fileprivate let value = Mutex<Value?>(nil)
    fileprivate let arrival = DispatchSemaphore(value: 0)

    init(_ start: (@escaping @Sendable (Value) -> Void) -> Void) {
      start { [self] reply in
        value.withLock { $0 = reply }
        arrival.signal()
      }
    }
  }

  func wait<Value: Sendable>(_ start: (@escaping @Sendable (Value) -> Void) -> Void)
    throws(BackupFailure) -> Value
  { try wait(for: Pending(start)) }

  func wait<Value>(for pending: Pending<Value>) throws(BackupFailure) -> Value {
    while true {
      if let reason = cancellation.withLock({ $0 }) { throw reason }
      if let value = pending.value.withLock({ $0.take() }) { return value }
      _ = pending.arrival.wait(timeout: .now() + .milliseconds(100))
    }
  }
}

extension BackupFailure {
  init(_ error: MetaError) { self = .failed("the catalog is unavailable: \(error)") }
}
